"""The exact timing, order and count of redeliveries, in simulated time.

Times are whole milliseconds from an origin that each test chooses. `3r2` is the second redelivery of sequence 3.
"""

from functools import partial

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from server.broker.delivery import dispatcher as dispatcher_module
from server.config.models.model import StoreLimits
from server.protocol.subjects import Subjects
from tests.support.clocks.moved_loop import NS
from tests.support.leader.harness import CLUSTER_ID, damage, leading
from tests.support.leader.timeline import Timeline

KIB = 1024
NEVER_NS = 10**18


@pytest.fixture
def leader():
    """Yield a leader that sends no heartbeats."""
    with leading(hb_interval_ns=NEVER_NS) as leader:
        yield leader


# ---- interval and slack


@pytest.mark.spec("B260")
def test_each_message_is_redelivered_exactly_one_ack_wait_after_it_was_last_sent(leader):
    me = leader.client()
    me.subscribe("foo", "in", ack_wait_s=1)
    timeline = Timeline(leader)
    for moment in (300, 800):
        timeline.move(moment)
        me.publish("foo")
    timeline.move(2900)
    assert timeline.sent("in") == [(300, 1), (800, 2), (1300, "1r1"), (1800, "2r1"), (2300, "1r2"), (2800, "2r2")]


@pytest.mark.spec("B260")
def test_redelivery_has_no_limit_and_no_backoff_by_default(leader):
    leader.client().subscribe("foo", "in", ack_wait_s=1)
    timeline = Timeline(leader)
    leader.client("you").publish("foo")
    timeline.move(100_500)
    assert timeline.sent("in") == [(0, 1)] + [(1000 * count, f"1r{count}") for count in range(1, 101)]


@pytest.mark.spec("B260")
def test_a_late_redelivery_does_not_shift_the_next_one(leader):
    """NATS is disconnected at the deadline, and the next deadline still counts from the missed one."""
    me = leader.client()
    me.subscribe("foo", "in", ack_wait_s=1)
    timeline = Timeline(leader)
    me.publish("foo")
    timeline.move(900)
    leader.nats.is_connected = False
    timeline.move(1600)
    leader.nats.is_connected = True
    leader.leadership.on_connected()
    timeline.move(3100)
    assert timeline.sent("in") == [(0, 1), (1600, "1r1"), (2000, "1r2"), (3000, "1r3")]


@pytest.mark.spec("B261")
@pytest.mark.parametrize("ack_wait_s", [1, 7])
def test_messages_due_within_15_ms_of_each_other_are_redelivered_together(leader, ack_wait_s):
    me = leader.client()
    me.subscribe("foo", "in", ack_wait_s=ack_wait_s)
    timeline = Timeline(leader)
    for moment in (0, 7, 15, 31):
        timeline.move(moment)
        me.publish("foo")
    timeline.sent("in")
    timeline.move(2100 * ack_wait_s)
    wait = 1000 * ack_wait_s
    assert timeline.sent("in") == [
        (wait, "1r1", "2r1", "3r1"),
        (wait + 31, "4r1"),
        (2 * wait, "1r2", "2r2", "3r2"),
        (2 * wait + 31, "4r2"),
    ]


@pytest.mark.spec("B261", "B422")
def test_redelivery_is_never_more_than_15_ms_early(leader):
    me = leader.client()
    me.subscribe("foo", "in", ack_wait_s=1)
    timeline = Timeline(leader)
    for moment in range(0, 400, 3):
        timeline.move(moment)
        me.publish("foo")
    timeline.move(1900)
    sent = timeline.sent("in")
    first = {names[0]: moment for moment, *names in sent if isinstance(names[0], int)}
    again = {int(name.split("r")[0]): moment for moment, *names in sent for name in names if isinstance(name, str)}
    assert first.keys() == again.keys() == set(range(1, 135))
    assert all(first[seq] + 985 <= again[seq] <= first[seq] + 1005 for seq in first)


@pytest.mark.spec("B234", "B263")
def test_ack_wait_counts_from_the_delivery_of_a_message_and_not_from_its_publish(leader):
    me = leader.client()
    me.publish("foo", 2)
    leader.loop.move(100)
    timeline = Timeline(leader)
    sub = me.subscribe("foo", "in", ack_wait_s=1, max_in_flight=1)
    timeline.move(600)
    me.ack(sub, 1)
    timeline.move(2700)
    assert timeline.sent("in") == [(0, 1), (600, 2), (1600, "2r1"), (2600, "2r2")]


@pytest.mark.spec("B263")
def test_redelivery_timer_stops_when_nothing_is_pending(leader):
    """Once everything is acked, the old deadline does not fire and the next message gets a full ack wait."""
    me = leader.client()
    idle = len(leader.loop.timers())
    sub = me.subscribe("foo", "in", ack_wait_s=1)
    timeline = Timeline(leader)
    me.publish("foo", 3)
    me.ack(sub, 1, 2, 3)
    timeline.move(1010)
    assert len(leader.loop.timers()) == idle
    timeline.move(1500)
    me.publish("foo")
    timeline.move(2600)
    assert timeline.sent("in") == [(0, 1, 2, 3), (1500, 4), (2500, "4r1")]


@pytest.mark.spec("B263")
def test_timer_moves_to_the_next_deadline_when_the_earliest_message_is_acked(leader):
    me = leader.client()
    sub = me.subscribe("foo", "in", ack_wait_s=1)
    timeline = Timeline(leader)
    me.publish("foo")
    timeline.move(400)
    me.publish("foo")
    me.ack(sub, 1)
    timeline.move(2500)
    assert timeline.sent("in") == [(0, 1), (400, 2), (1400, "2r1"), (2400, "2r2")]


# ---- backoff


@pytest.mark.spec("B275")
def test_backoff_starts_with_the_second_redelivery_and_repeats_its_last_value():
    with leading(
        limits=StoreLimits(redelivery_backoff_ns=(3 * NS, NS // 2, 10 * NS)), hb_interval_ns=NEVER_NS
    ) as leader:
        me = leader.client()
        sub = me.subscribe("foo", "in", ack_wait_s=2)
        timeline = Timeline(leader)
        me.publish("foo")
        timeline.move(4000)
        me.publish("foo")  # a new message does not wait for an old one
        timeline.move(30_000)
        assert timeline.sent("in") == [
            (0, 1), (2000, "1r1"), (4000, 2), (5000, "1r2"), (5500, "1r3"), (6000, "2r1"), (9000, "2r2"), (9500, "2r3"),
            (15_500, "1r4"), (19_500, "2r4"), (25_500, "1r5"), (29_500, "2r5"),
        ]  # fmt: skip
        me.ack(sub, 1, 2)
        timeline.move(60_000)
        assert timeline.sent("in") == []


@pytest.mark.spec("B275", "B271", "B464")
def test_each_message_keeps_its_own_redelivery_backoff_when_a_durable_is_resumed():
    """Resuming a durable neither ends a backoff, nor starts one for a message that has not failed."""
    with leading(limits=StoreLimits(redelivery_backoff_ns=(3 * NS, 5 * NS)), hb_interval_ns=NEVER_NS) as leader:
        me = leader.client()
        me.subscribe("foo", "old", durable="d", ack_wait_s=1)
        me.publish("foo", 2)
        leader.loop.move(1.5)
        me.publish("foo", 2)
        me.end("subclose", "foo", "old")
        timeline = Timeline(leader)
        me.subscribe("foo", "in", durable="d", ack_wait_s=1)
        timeline.move(8500)
        assert timeline.sent("in") == [
            (0, "3r1", "4r1"), (1000, "3r2", "4r2"), (2500, "1r2", "2r2"), (6000, "3r3", "4r3"), (7500, "1r3", "2r3")
        ]  # fmt: skip


@pytest.mark.spec("B275", "O227")
def test_reloaded_backoff_applies_from_the_next_redelivery():
    """One reload adds a redelivery backoff and a second one removes it.

    A message that is waiting out the removed backoff is redelivered within one ack wait.
    """
    with leading(hb_interval_ns=NEVER_NS) as leader:
        me = leader.client()
        me.subscribe("foo", "in", ack_wait_s=1)
        timeline = Timeline(leader)
        me.publish("foo")
        timeline.move(1500)
        leader.leadership.adopt_limits(StoreLimits(redelivery_backoff_ns=(4 * NS,)))
        timeline.move(7000)
        leader.leadership.adopt_limits(StoreLimits())
        timeline.move(9500)
        assert timeline.sent("in") == [
            (0, 1), (1000, "1r1"), (2000, "1r2"), (6000, "1r3"), (8000, "1r4"), (9000, "1r5")
        ]  # fmt: skip


# ---- order


@pytest.mark.spec("B262")
def test_redeliveries_are_ordered_by_deadline_before_sequence():
    with leading(hb_interval_ns=NEVER_NS) as leader:
        me = leader.client()
        me.subscribe("foo", "in", ack_wait_s=1)
        timeline = Timeline(leader)
        me.publish("foo")
        request = b'{"action": "nak", "client": "me", "channel": "foo", "sequence": 1, "delay": 3}'
        leader.feed(leader.message(Subjects(CLUSTER_ID).ping, request, "reply"))
        timeline.move(1992)
        me.publish("foo")
        timeline.move(3500)
        assert timeline.sent("in") == [(0, 1), (1992, 2), (2992, "2r1", "1r1")]


@pytest.mark.spec("B262")
def test_redeliveries_with_equal_deadlines_are_ordered_by_sequence(leader):
    me = leader.client()
    sub = me.subscribe("foo", "in", ack_wait_s=1)
    me.publish("foo", 9)
    timeline = Timeline(leader)
    me.ack(sub, 4, 1, 8)
    timeline.move(1000)
    assert timeline.sent("in") == [(1000, *(f"{seq}r1" for seq in (2, 3, 5, 6, 7, 9)))]


# ---- after a long pause


@pytest.mark.spec("B264", "B284")
def test_a_durable_that_was_offline_for_long_gets_one_redelivery_per_ack_wait(leader):
    me = leader.client()
    me.subscribe("foo", "old", durable="d", ack_wait_s=1)
    me.publish("foo", 2)
    me.end("subclose", "foo", "old")
    leader.loop.move(500)
    timeline = Timeline(leader)
    me.subscribe("foo", "in", durable="d", ack_wait_s=3)
    timeline.move(9500)
    assert timeline.sent("in") == [(3000 * n, f"1r{n + 1}", f"2r{n + 1}") for n in range(4)]


@pytest.mark.spec("B264", "B363", "B365")
def test_a_long_downtime_causes_one_redelivery_per_ack_wait_and_resets_the_count(leader):
    me = leader.client()
    me.subscribe("foo", "in", ack_wait_s=1)
    me.publish("foo")
    leader.loop.move(2.5)
    leader.stop()
    leader.loop.move(300)
    leader.restart()
    assert leader.seqs("in")[-1:] == ["1r1"]
    timeline = Timeline(leader)
    timeline.move(3100)
    (first, *_), (second, *_), (third, *_) = sent = timeline.sent("in")
    assert [name for _, name in sent] == ["1r2", "1r3", "1r4"]
    assert (second - first, third - second) == (1000, 1000)


@pytest.mark.spec("B363")
def test_restart_computes_deadlines_from_message_timestamps(leader):
    me = leader.client()
    me.subscribe("foo", "in", ack_wait_s=10)
    timeline = Timeline(leader)
    for moment in (0, 3000, 6000):
        timeline.move(moment)
        me.publish("foo")
    timeline.move(7000)
    leader.stop()
    timeline.move(11_000)
    leader.restart()  # includes the 250 ms search for a duplicate server
    timeline.move(27_000)
    sent = timeline.sent("in")
    assert sent[3:6] == [(11_250, "1r1"), (13_000, "2r1"), (16_000, "3r1")]
    assert sent[7:] == [(23_000, "2r2"), (26_000, "3r2")]


@pytest.mark.spec("B364")
def test_a_recently_sent_old_message_is_redelivered_immediately_after_a_restart(leader):
    """This is intended, because a recovered deadline counts from the publish time and not from the delivery."""
    me = leader.client()
    me.publish("foo")
    leader.loop.move(60)
    me.subscribe("foo", "in", ack_wait_s=30)
    assert leader.seqs("in") == [1]
    leader.loop.move(0.1)
    leader.stop()
    leader.restart()
    assert leader.seqs("in") == ["1r1"]


# ---- full subscriptions, limits


@pytest.mark.spec("B265", "B266")
def test_a_full_subscription_gets_only_redeliveries_until_an_ack_makes_room(leader):
    me = leader.client()
    sub = me.subscribe("foo", "in", max_in_flight=2, ack_wait_s=1)
    timeline = Timeline(leader)
    me.publish("foo", 5)
    timeline.move(2100)
    assert timeline.sent("in") == [(0, 1, 2), (1000, "1r1", "2r1"), (2000, "1r2", "2r2")]
    assert leader.delivery().pending == 2
    me.ack(sub, 2)
    timeline.move(3100)
    assert timeline.sent("in") == [(2100, 3), (3000, "1r3"), (3100, "3r1")]


@pytest.mark.spec("B267")
def test_pending_messages_that_a_limit_removed_free_the_window_when_they_are_due():
    with leading(limits=StoreLimits(max_msgs=3), hb_interval_ns=NEVER_NS) as leader:
        me = leader.client()
        sub = me.subscribe("foo", "in", max_in_flight=3, ack_wait_s=1)
        me.publish("foo", 3)
        timeline = Timeline(leader)
        me.publish("foo", 2)
        timeline.move(2100)
        sent = timeline.sent("in")
        names = [name for _, *some in sent for name in some]
        assert sorted(names, key=str) == sorted(["3r1", 4, 5, "3r2", "4r1", "5r1"], key=str)
        me.ack(sub, 3, 4, 5)
        timeline.move(2200)
        assert (sub.floor, sub.last_sent, leader.delivery().pending) == (5, 5, 0)


# ---- paused clients


@pytest.mark.spec("B268")
def test_a_vanished_client_gets_redeliveries_only_until_its_first_heartbeat_fails():
    with leading() as leader:
        me = leader.client()
        timeline = Timeline(leader)
        me.subscribe("foo", "in", ack_wait_s=5)
        me.publish("foo", 3)
        timeline.move(39_900)
        assert [moment for moment, *_ in timeline.sent("in")] == [5000 * number for number in range(8)]
        timeline.move(439_000)
        assert timeline.sent("in") == []
        assert "me" in leader.store.state.clients
        timeline.move(441_000)
        assert leader.store.state.clients == {}
        assert timeline.sent("in") == []


@pytest.mark.spec("B268", "B342")
def test_paused_redelivery_resumes_as_soon_as_a_heartbeat_is_answered():
    with leading(hb_interval_ns=10 * NS, hb_timeout_ns=NS, hb_fail_count=100) as leader:
        me = leader.client()
        me.subscribe("foo", "in", ack_wait_s=3)
        timeline = Timeline(leader)
        timeline.move(9900)
        me.publish("foo")
        timeline.move(20_000)  # rounds at 12.9, 15.9 and 18.9 s are skipped
        assert timeline.sent("in") == [(9900, 1)]
        leader.take()
        leader.feed(me.ping_bytes())
        timeline.move(20_002)
        (beat,) = leader.take("hb.me")
        leader.answer_request(beat)
        timeline.move(25_000)
        assert timeline.sent("in") == [(20_002, "1r1"), (23_002, "1r2")]


@pytest.mark.spec("B268")
def test_redelivery_is_paused_only_for_the_client_that_misses_heartbeats():
    with leading(hb_interval_ns=10 * NS, hb_timeout_ns=NS, hb_fail_count=100) as leader:
        me, you = leader.client("me"), leader.client("you")
        me.subscribe("foo", "mine", ack_wait_s=2)
        you.subscribe("foo", "yours", ack_wait_s=2)
        leader.loop.move(10)
        (beat,) = leader.take("hb.you")
        leader.answer_request(beat)
        leader.loop.move(1.5)
        timeline = Timeline(leader)
        me.publish("foo")
        timeline.move(4100)
        assert (timeline.sent("mine"), timeline.sent("yours")) == ([(0, 1)], [(0, 1), (2000, "1r1"), (4000, "1r2")])


# ---- acks and counts


@pytest.mark.spec("B270")
def test_a_redelivery_round_skips_messages_that_are_acked_between_its_time_slices(leader, monkeypatch):
    monkeypatch.setattr(dispatcher_module, "STEP_MAX_BYTES", 3 * KIB)
    monkeypatch.setattr("server.runtime.time_slices.TIME_SLICE_NS", 0)
    me = leader.client()
    sub = me.subscribe("foo", "in", ack_wait_s=1)
    me.publish("foo", 12, b"x" * KIB)
    leader.take()
    acks = partial(leader.feed, me.ack_bytes(sub, 1, 7, 12), runs=False)

    def ack_behind_the_first_turn():
        leader.nats.on_write = lambda: None
        leader.loop.call_soon(acks)

    leader.nats.on_write = ack_behind_the_first_turn
    leader.loop.move(1)
    got = leader.seqs("in")
    assert got[0] == "1r1"  # acked too late
    assert sorted(got, key=lambda name: int(name[:-2])) == [f"{seq}r1" for seq in (1, 2, 3, 4, 5, 6, 8, 9, 10, 11)]


@pytest.mark.spec("B271", "B272")
def test_redelivery_count_wraps_to_one_and_not_to_zero(leader):
    me = leader.client()
    sub = me.subscribe("foo", "in", ack_wait_s=1)
    me.publish("foo")
    leader.take()
    leader.leadership.components.delivery.dispatchers[sub.subscription_id].window.counts[1] = 2**32 - 2
    leader.loop.move(3)
    assert leader.seqs("in") == [f"1r{2**32 - 1}", "1r1", "1r2"]


@pytest.mark.spec("B271", "B243")
def test_redelivery_counts_are_per_subscription(leader):
    me = leader.client()
    me.subscribe("foo", "one", ack_wait_s=1)
    me.publish("foo")
    leader.loop.move(3)
    me.subscribe("foo", "two", ack_wait_s=1)
    leader.loop.move(1)
    assert (leader.seqs("one"), leader.seqs("two")) == ([1, "1r1", "1r2", "1r3", "1r4"], [1, "1r1"])


@pytest.mark.spec("B272")
def test_redelivered_flag_is_set_exactly_when_the_count_is_positive(leader):
    me = leader.client()
    me.subscribe("foo", "in", ack_wait_s=1, durable="d")
    me.publish("foo", 3)
    leader.loop.move(2)
    me.end("subclose", "foo", "in")
    me.subscribe("foo", "in", ack_wait_s=1, durable="d")
    me.publish("foo")
    leader.loop.move(1)
    messages = leader.received("in")
    leader.crash()
    leader.restart()
    leader.loop.move(2)
    messages += leader.received("in")
    assert len(messages) > 20
    assert all(one.redelivered == (one.redeliveryCount >= 1) for one in messages)


# ---- failing reads


@pytest.mark.spec("B273")
def test_a_failed_read_skips_one_redelivery_without_counting_it(leader):
    me = leader.client()
    me.subscribe("foo", "in", ack_wait_s=4)
    timeline = Timeline(leader)
    me.publish("foo")
    timeline.move(1000)
    _, repair = damage(leader)
    timeline.move(6500)
    repair()
    timeline.move(12_100)
    assert timeline.sent("in") == [(0, 1), (8000, "1r1"), (12_000, "1r2")]


# ---- any traffic


@pytest.mark.spec("B260", "B261", "B270")
@settings(max_examples=40)
@given(data=st.data())
def test_every_message_keeps_its_own_redelivery_schedule_under_random_traffic(data):
    """A redelivery may be 15 ms early, or 5 ms late because nearby sends share a deadline."""
    steps = data.draw(st.lists(st.tuples(st.integers(0, 400), st.integers(0, 3), st.integers(0, 30)), max_size=40))
    wait_s = data.draw(st.sampled_from((1, 2)))
    with leading(hb_interval_ns=NEVER_NS) as leader:
        me = leader.client()
        sub = me.subscribe("foo", "in", ack_wait_s=wait_s)
        timeline = Timeline(leader)
        now = 0
        published: list[int] = []
        acked: dict[int, int] = {}
        for pause, count, ack in steps:
            now += pause
            timeline.move(now)
            if count:
                me.publish("foo", count)
                published += [now] * count
            if 1 <= ack <= len(published):
                me.ack(sub, ack)
                acked.setdefault(ack, now)
        end = now + 2500 * wait_s
        timeline.move(end)
        moments: dict[int, list[int]] = {}
        for moment, *names in timeline.sent("in"):
            for name in names:
                seq, _, count = str(name).partition("r")
                moments.setdefault(int(seq), []).append(moment)
                assert int(count or 0) == len(moments[int(seq)]) - 1
    for seq, first in enumerate(published, 1):
        wanted = range(first, acked.get(seq, end) + 1, 1000 * wait_s)
        found = moments[seq]
        assert found[0] == first
        assert all(-15 <= moment - first - 1000 * wait_s * n <= 5 for n, moment in enumerate(found))
        assert all(moment <= acked.get(seq, end) for moment in found)
        assert len(found) in range(len(wanted) - (acked.get(seq, end) - wanted[-1] < 5), len(wanted) + 2)
