"""Queue groups on a real leader in simulated time: assignment, redelivery, leaving, joining and restarts."""

import random

import pytest

from server.broker.delivery import dispatcher as dispatcher_module
from server.config.models.model import StoreLimits
from server.protocol import stan_pb2 as pb
from tests.support.clocks.moved_loop import NS
from tests.support.effort import seeds
from tests.support.leader.harness import leading
from tests.support.leader.timeline import Timeline


def join(client, inboxes, **options):
    """Add a member to queue group g for each inbox, and return their subscription records."""
    options = {"group": "g", **options}
    return [client.subscribe("foo", inbox, **options) for inbox in inboxes.split()]


def got(leader, inboxes):
    """Return the sequences that each inbox has received since the last call."""
    return [leader.seqs(inbox) for inbox in inboxes.split()]


# ---- distribution


@pytest.mark.spec("B305")
def test_equally_loaded_members_are_served_round_robin(leader):
    me = leader.client()
    join(me, "a b c")
    me.publish("foo", 12)
    assert got(leader, "a b c") == [[1, 4, 7, 10], [2, 5, 8, 11], [3, 6, 9, 12]]
    for _ in range(3):
        me.publish("foo")
    assert got(leader, "a b c") == [[13], [14], [15]]


@pytest.mark.spec("B305")
def test_round_robin_order_is_kept_when_a_member_leaves(leader):
    me = leader.client()
    join(me, "a b c d")
    me.end("subclose", "foo", "b")
    me.publish("foo", 3)
    assert got(leader, "a c d") == [[1], [2], [3]]


@pytest.mark.spec("B319")
def test_deliveries_to_all_members_are_written_in_sequence_order(leader):
    me = leader.client()
    join(me, "a b c")
    leader.take()
    me.publish("foo", 9)
    frames = [frame for frame in leader.take() if frame.subject in "abc"]
    assert [pb.MsgProto.FromString(frame.payload).sequence for frame in frames] == list(range(1, 10))
    assert [frame.subject for frame in frames] == ["a", "b", "c"] * 3


@pytest.mark.spec("B300-B302")
def test_every_queue_group_and_every_plain_subscription_gets_all_messages(leader):
    me, you = leader.client("me"), leader.client("you")
    join(me, "a b")
    join(you, "c d", durable="d")
    join(me, "e", group="d:g")
    me.subscribe("foo", "plain")
    me.publish("foo", 4)
    assert got(leader, "a b c d e plain") == [[1, 3], [2, 4], [1, 3], [2, 4], [1, 2, 3, 4], [1, 2, 3, 4]]


@pytest.mark.spec("B303", "B222")
def test_the_start_position_of_a_later_member_is_ignored(leader):
    me = leader.client()
    me.publish("foo", 4)
    join(me, "a", fields={"startPosition": pb.SequenceStart, "startSequence": 3})
    join(me, "b", start=pb.First)
    assert got(leader, "a b") == [[3, 4], []]


@pytest.mark.spec("B305")
def test_the_member_with_the_fewest_pending_messages_is_served_first(leader):
    me = leader.client()
    a, _ = join(me, "a b")
    me.publish("foo", 6)
    assert got(leader, "a b") == [[1, 3, 5], [2, 4, 6]]
    me.ack(a, 1, 3, 5)
    me.publish("foo", 4)
    assert got(leader, "a b") == [[7, 8, 9], [10]]


@pytest.mark.spec("B307", "B304")
def test_a_queue_group_stalls_only_when_every_member_is_at_max_in_flight(leader):
    me = leader.client()
    a, b = [join(me, inbox, max_in_flight=room)[0] for inbox, room in (("a", 1), ("b", 3))]
    me.publish("foo", 9)
    assert got(leader, "a b") == [[1], [2, 3, 4]]
    assert leader.delivery().stalled == 2
    me.ack(b, 3)
    assert got(leader, "a b") == [[], [5]]
    me.ack(a, 1)
    assert got(leader, "a b") == [[6], []]
    join(me, "c", max_in_flight=2)
    assert got(leader, "a b c") == [[], [], [7, 8]]
    assert leader.delivery().waiting == 0


@pytest.mark.spec("B305", "B306")
def test_members_with_failing_heartbeats_are_avoided_unless_all_are_failing():
    with leading(hb_interval_ns=10**9, hb_timeout_ns=10**8, hb_fail_count=100) as leader:
        me, you = leader.client("me"), leader.client("you")
        join(me, "a")
        join(you, "b")
        leader.take()
        leader.loop.move(1.01)
        beats = {frame.subject: frame for frame in leader.take()}
        leader.answer_request(beats["hb.you"])
        leader.loop.move(0.2)
        me.publish("foo", 4)
        assert got(leader, "a b") == [[], [1, 2, 3, 4]]
        leader.loop.move(1.5)  # nobody answers
        me.publish("foo", 4)
        assert sorted(leader.seqs("a") + leader.seqs("b")) == [5, 6, 7, 8]


@pytest.mark.spec("B305")
def test_members_with_failing_heartbeats_are_also_avoided_during_shutdown():
    with leading(hb_interval_ns=10**9, hb_timeout_ns=10**8, hb_fail_count=100) as leader:
        me, you = leader.client("me"), leader.client("you")
        join(you, "b")
        join(me, "a")
        leader.take()
        leader.loop.move(1.01)
        leader.answer_request(next(frame for frame in leader.take() if frame.subject == "hb.me"))
        leader.loop.move(0.2)
        leader.feed(me.publish_bytes("foo"), runs=False)
        leader.stop()
        assert got(leader, "a b") == [[1], []]


@pytest.mark.spec("B235")
def test_messages_removed_by_a_limit_are_skipped():
    with leading(limits=StoreLimits(max_msgs=3)) as leader:
        me = leader.client()
        (a,) = join(me, "a", max_in_flight=1)
        me.publish("foo")
        me.publish("foo", 8)
        assert leader.seqs("a") == [1]
        me.ack(a, 1)
        assert leader.seqs("a") == [7]
        leader.loop.move(1)
        assert leader.store.state.groups[a.group_id].holders.held() == [7]


# ---- acks and redelivery


@pytest.mark.spec("B275", "B310")
def test_a_message_keeps_its_redelivery_count_and_backoff_when_it_changes_members():
    with leading(limits=StoreLimits(redelivery_backoff_ns=(5 * NS, 7 * NS)), hb_interval_ns=10**18) as leader:
        me = leader.client()
        join(me, "a", ack_wait_s=1)
        join(me, "b", ack_wait_s=3)
        timeline = Timeline(leader)
        me.publish("foo")
        timeline.move(28_000)
        sent = [(*one, inbox) for inbox in "ab" for one in timeline.sent(inbox)]
        assert [one[:2] for one in sorted(sent)] == [
            (0, 1), (1000, "1r1"), (6000, "1r2"), (13_000, "1r3"), (20_000, "1r4"), (27_000, "1r5")
        ]  # fmt: skip
        assert {one[-1] for one in sent} == {"a", "b"}


@pytest.mark.spec("B248", "B249")
def test_an_ack_through_another_member_frees_the_window_of_the_holder(leader):
    me = leader.client()
    _, b = join(me, "a b", max_in_flight=2)
    me.publish("foo", 6)
    assert got(leader, "a b") == [[1, 3], [2, 4]]
    me.ack(b, 3)
    assert got(leader, "a b") == [[5], []]
    leader.loop.move(31)
    assert sorted(leader.seqs("a") + leader.seqs("b")) == ["1r1", "2r1", "4r1", "5r1"]
    assert leader.delivery().pending == 4


@pytest.mark.spec("B309-B311", "B271")
def test_an_overdue_message_moves_to_the_least_loaded_queue_member_and_uses_its_ack_wait(leader):
    """The redelivery count belongs to the queue group, so it continues across members."""
    me, you = leader.client("me"), leader.client("you")
    (a,) = join(me, "a", ack_wait_s=1, max_in_flight=3)
    me.publish("foo", 3)
    assert leader.seqs("a") == [1, 2, 3]
    (b,) = join(you, "b", ack_wait_s=5, max_in_flight=2)
    leader.loop.move(1.001)
    assert got(leader, "a b") == [["3r1"], ["1r1", "2r1"]]  # then b is full
    leader.loop.move(1)
    assert got(leader, "a b") == [["3r2"], []]
    you.ack(b, 1, 2)
    leader.loop.move(1)
    assert got(leader, "a b") == [[], ["3r3"]]
    leader.loop.move(4.9)
    assert got(leader, "a b") == [[], []]
    leader.loop.move(0.2)
    assert leader.seqs("a") + leader.seqs("b") == ["3r4"]
    me.ack(a, 3)
    leader.loop.move(20)
    assert got(leader, "a b") == [[], []]
    assert leader.delivery().pending == 0


@pytest.mark.spec("B269")
def test_redelivery_is_not_paused_by_failing_heartbeats():
    with leading(hb_interval_ns=10**9, hb_timeout_ns=10**8, hb_fail_count=100) as leader:
        me = leader.client()
        join(me, "a", ack_wait_s=3)
        me.publish("foo")
        leader.loop.move(2.9)
        assert leader.seqs("a") == [1]
        leader.loop.move(0.2)
        assert leader.seqs("a") == ["1r1"]


@pytest.mark.spec("B442")
def test_redelivery_pauses_until_many_reassignments_between_queue_members_are_replicated(leader, monkeypatch):
    monkeypatch.setattr(dispatcher_module, "UNREPORTED_MAX", 100)
    me = leader.client()
    join(me, "a", ack_wait_s=1)
    me.publish("foo", 1000)
    join(me, "b")
    leader.loop.move(0.5)
    leader.take()
    leader.log.is_applying_at_once = False
    leader.loop.move(0.6)
    early = leader.seqs("a") + leader.seqs("b")
    assert 100 <= len(early) < 1000
    leader.log.is_applying_at_once = True
    leader.log.apply_next()
    leader.loop.run()
    assert sorted(early + leader.seqs("a") + leader.seqs("b")) == sorted(f"{seq}r1" for seq in range(1, 1001))


# ---- leaving and joining


@pytest.mark.spec("B312", "B313", "B440")
@seeds(quick=2, slow=10)
def test_each_pending_message_is_redelivered_once_per_ack_wait_after_rapid_queue_member_changes(
    leader, monkeypatch, seed
):
    """Queue members join and leave faster than their messages are reassigned."""
    monkeypatch.setattr("store.entries.holders.PAGE", 4)
    monkeypatch.setattr("server.runtime.time_slices.TIME_SLICE_NS", 0)
    chance, me = random.Random(seed), leader.client()
    options = {"group": "g", "durable": "d", "ack_wait_s": 1, "max_in_flight": 1000}
    first, *_ = join(me, "m0 m1 m2", **options)
    me.publish("foo", 200)
    state, inboxes, pending = leader.store.state, ["m0", "m1", "m2"], set(range(1, 201))
    for number in range(3, 120):
        online = [one for one in state.subscriptions.values() if one.inbox in inboxes]
        match chance.choice(["leave", "leave", "join", "join", "ack", "wait"]):
            case "leave" if inboxes:
                leader.feed(me.end_bytes("subclose", "foo", inboxes.pop(chance.randrange(len(inboxes)))), runs=False)
            case "join":
                inboxes.append(f"m{number}")
                leader.feed(me.subscribe_bytes("foo", inboxes[-1], **options), runs=False)
            case "ack" if online and (one := chance.choice(online)).ack_inbox.encode() in leader.parser.ack_subjects:
                seq = chance.choice(sorted(pending))
                pending.remove(seq)
                leader.feed(me.ack_bytes(one, seq), runs=False)
            case "wait":
                leader.loop.now_ns += chance.choice((NS // 10, NS))
        for _ in range(chance.randrange(6)):
            leader.loop.iterate()
    join(me, "last", **options)
    leader.loop.move(2.55)
    leader.take()
    leader.loop.move(1)
    assert sorted(
        pb.MsgProto.FromString(frame.payload).sequence for frame in leader.take() if frame.subject != "hb.me"
    ) == sorted(pending)
    leader.loop.move(0.05)
    view = leader.leadership.components.delivery.dispatchers[first.group_id].window
    assert view.holders.held() == state.groups[first.group_id].holders.held() == sorted(pending)
    assert {slot: count for slot, count in view.held.items() if count} == view.holders.counts()
    assert leader.delivery().pending == len(pending)


@pytest.mark.spec("B312")
@pytest.mark.parametrize("verb", ["subclose", "unsub"])
def test_pending_messages_of_a_leaving_member_go_to_the_others(leader, verb):
    """The messages are redelivered about 100 ms later. An ack that arrives with the close still counts."""
    me = leader.client()
    a, b, c = join(me, "a b c")
    me.publish("foo", 9)
    got(leader, "a b c")
    leader.feed(me.ack_bytes(a, 4) + me.end_bytes(verb, "foo", "a"))
    assert not leader.answer(f"r.{verb}.a", pb.SubscriptionResponse).error
    assert got(leader, "a b c") == [[], [], []]
    leader.loop.move(0.101)
    assert sorted(leader.seqs("b") + leader.seqs("c")) == ["1r1", "7r1"]
    assert leader.seqs("a") == []
    group = leader.store.state.groups[b.group_id]
    leader.loop.move(0.1)
    assert group.holders.held() == [1, 2, 3, 5, 6, 7, 8, 9]
    assert set(group.members) == {b.slot, c.slot}
    me.ack(b, 1, 2, 3, 5, 6, 7, 8, 9)
    assert leader.delivery().pending == 0


@pytest.mark.spec("B345", "B312")
def test_closing_a_client_reassigns_the_messages_of_all_its_members(leader):
    me, you = leader.client("me"), leader.client("you")
    join(me, "a b")
    (c,) = join(you, "c")
    me.publish("foo", 6)
    got(leader, "a b c")
    leader.log.is_applying_at_once = False
    leader.feed(me.close_bytes() + you.publish_bytes("foo"))
    while leader.log.proposed:
        leader.log.apply_next()
        leader.loop.run()
    leader.log.is_applying_at_once = True
    leader.loop.move(0.2)
    assert got(leader, "a b") == [[], []]
    assert sorted(map(str, leader.seqs("c"))) == ["1r1", "2r1", "4r1", "5r1", "7"]
    you.ack(c, 1, 2, 3, 4, 5, 6, 7)
    assert leader.delivery().pending == 0


@pytest.mark.spec("B312", "B313", "B394")
def test_no_message_is_lost_if_queue_members_leave_one_after_another_while_commits_are_slow(leader):
    me = leader.client()
    a, b, _ = join(me, "a b c", ack_wait_s=1)
    leader.log.is_applying_at_once = False
    me.publish("foo", 4)
    leader.feed(me.end_bytes("subclose", "foo", "a"))
    leader.log.apply_next()
    leader.loop.run()
    assert got(leader, "a b c") == [[], [1, 3], [2, 4]]
    leader.feed(me.end_bytes("subclose", "foo", "c"))
    for _ in range(2):
        leader.log.apply_next()
        leader.loop.run()
    leader.log.is_applying_at_once = True
    while leader.log.proposed:
        leader.log.apply_next()
    leader.loop.move(0.2)
    assert [seq for seq in leader.seqs("b") if seq in ("2r1", "4r1")] == ["2r1", "4r1"]
    me.ack(b, 1, 3)
    leader.loop.move(0.1)
    assert leader.store.state.groups[a.group_id].holders.held() == [2, 4]
    me.ack(b, 2, 4)
    assert leader.delivery().pending == 0


@pytest.mark.spec("B239", "B345")
def test_queue_members_of_a_closing_client_receive_no_more_messages(leader):
    """Acks that arrive together with the close request would otherwise allow further deliveries."""
    me, you = leader.client("me"), leader.client("you")
    a, b = join(me, "a b", max_in_flight=1)
    join(you, "c", max_in_flight=1)
    me.publish("foo", 5)
    assert got(leader, "a b c") == [[1], [2], [3]]
    leader.feed(me.ack_bytes(a, 1) + me.ack_bytes(b, 2) + me.close_bytes())
    leader.loop.move(1)
    assert got(leader, "a b") == [[], []]


@pytest.mark.spec("B220", "B222", "B315")
def test_the_start_position_applies_if_an_earlier_request_in_the_read_removes_the_group(leader):
    me = leader.client()
    join(me, "a", durable="d")
    me.end("subclose", "foo", "a")
    me.publish("foo", 5)
    options = {"durable": "d", "group": "g"}
    leader.feed(
        me.subscribe_bytes("foo", "b", **options)
        + me.end_bytes("unsub", "foo", "b")
        + me.subscribe_bytes("foo", "c", **options, start=pb.NewOnly)
    )
    assert got(leader, "c") == [[]]
    me.publish("foo")
    assert got(leader, "c") == [[6]]


@pytest.mark.spec("B316", "B318")
def test_a_member_that_joins_as_the_last_one_closes_resumes_the_durable_group(leader):
    """The new member gets all pending messages first, regardless of its maxInFlight."""
    me, you = leader.client("me"), leader.client("you")
    join(me, "a", durable="d")
    me.publish("foo", 4)
    assert leader.seqs("a") == [1, 2, 3, 4]
    leader.feed(
        me.end_bytes("subclose", "foo", "a") + you.subscribe_bytes("foo", "b", durable="d", group="g", max_in_flight=2)
    )
    you.publish("foo", 2)
    assert leader.seqs("b") == ["1r1", "2r1", "3r1", "4r1"]
    assert len(leader.store.state.groups) == 1
    b = next(iter(leader.store.state.subscriptions.values()))
    you.ack(b, 1, 2, 3)
    assert leader.seqs("b") == [5]
    assert leader.seqs("a") == []


@pytest.mark.spec("B315-B317", "B271")
def test_another_client_resumes_an_offline_durable_group_with_its_redelivery_counts(leader):
    me, you = leader.client("me"), leader.client("you")
    (a,) = join(me, "a", durable="d", ack_wait_s=1)
    me.publish("foo", 3)
    leader.loop.move(1.1)
    assert leader.seqs("a") == [1, 2, 3, "1r1", "2r1", "3r1"]
    me.ack(a, 2)
    assert not me.close().error
    you.publish("foo", 2)
    leader.loop.move(5)
    assert leader.seqs("a") == []
    join(you, "b", durable="d", start=pb.NewOnly)
    assert leader.seqs("b") == ["1r2", "3r2", 4, 5]


@pytest.mark.spec("B314", "B315")
@pytest.mark.parametrize(
    ("durable", "verb", "starts_anew"), [("", "subclose", True), ("d", "unsub", True), ("d", "subclose", False)]
)
def test_a_group_is_removed_with_its_last_member_unless_it_is_a_closed_durable(leader, durable, verb, starts_anew):
    me = leader.client()
    join(me, "a", durable=durable)
    me.publish("foo", 2)
    leader.seqs("a")
    me.end(verb, "foo", "a")
    join(me, "b", durable=durable, start=pb.First)
    assert leader.seqs("b") == ([1, 2] if starts_anew else ["1r1", "2r1"])


@pytest.mark.spec("B330")
def test_max_subs_counts_each_member_and_each_offline_queue_group():
    with leading(limits=StoreLimits(max_subs=3)) as leader:
        me = leader.client()
        join(me, "a b")
        join(me, "c", group="h", durable="d")
        full = {"group": "x"}
        leader.feed(me.subscribe_bytes("foo", "n", **full))
        assert leader.answer("r.sub.n", pb.SubscriptionResponse).error == "too many subscriptions per channel"
        me.end("subclose", "foo", "c")
        leader.feed(me.subscribe_bytes("foo", "n", **full))
        assert leader.answer("r.sub.n", pb.SubscriptionResponse).error == "too many subscriptions per channel"
        resume = me.subscribe_bytes("foo", "m", group="h", durable="d")
        leader.feed(resume + me.subscribe_bytes("foo", "n", group="h", durable="d"))
        assert leader.answer("r.sub.m", pb.SubscriptionResponse).error == ""
        assert leader.answer("r.sub.n", pb.SubscriptionResponse).error == "too many subscriptions per channel"


# ---- restarts


@pytest.mark.spec("B363", "B394")
@pytest.mark.parametrize("is_clean", [True, False])
def test_after_a_restart_overdue_messages_are_redelivered_to_the_same_member(leader, is_clean):
    me = leader.client()
    a, b = join(me, "a b", ack_wait_s=1)
    me.publish("foo", 6)
    me.ack(a, 3)
    assert got(leader, "a b") == [[1, 3, 5], [2, 4, 6]]
    leader.loop.move(0.5)
    if is_clean:
        leader.stop()
    else:
        leader.crash()
    leader.loop.move(3)
    leader.take()
    leader.restart()
    assert got(leader, "a b") == [["1r1", "5r1"], ["2r1", "4r1", "6r1"]]
    me.publish("foo", 2)
    assert got(leader, "a b") == [[7], [8]]
    me.ack(b, 1, 2, 4, 5, 6, 7, 8)
    assert leader.delivery().pending == 0


@pytest.mark.spec("B363")
def test_after_a_restart_new_messages_wait_for_the_overdue_ones_of_every_member(leader, monkeypatch):
    monkeypatch.setattr(dispatcher_module, "STEP_MAX_BYTES", 40)
    monkeypatch.setattr("server.runtime.time_slices.TIME_SLICE_NS", 0)
    me = leader.client()
    join(me, "a b", ack_wait_s=1)
    me.publish("foo", 9)
    leader.take()
    leader.nats.is_writable = False
    me.publish("foo", 4)
    leader.stop()
    leader.loop.move(2)
    leader.nats.is_writable = True
    leader.take()
    leader.restart()
    frames = [pb.MsgProto.FromString(frame.payload) for frame in leader.take() if frame.subject in ("a", "b")]
    assert [one.redelivered for one in frames] == [True] * 9 + [False] * 4


@pytest.mark.spec("B394")
def test_messages_that_may_have_been_sent_are_flagged_after_a_crash(leader):
    me = leader.client()
    join(me, "a b")
    me.publish("foo", 4)
    assert got(leader, "a b") == [[1, 3], [2, 4]]
    leader.crash()  # before progress was due
    leader.restart()
    found = leader.received("a") + leader.received("b")
    assert sorted((one.sequence, one.redelivered) for one in found) == [(seq, True) for seq in range(1, 5)]


@pytest.mark.spec("B368")
def test_an_offline_group_gets_nothing_after_a_restart_until_a_member_joins(leader):
    me = leader.client()
    join(me, "a", durable="d")
    me.publish("foo", 2)
    me.end("subclose", "foo", "a")
    leader.stop()
    leader.take()
    leader.restart()
    leader.loop.move(60)
    assert leader.seqs("a") == []
    join(me, "b", durable="d")
    assert leader.seqs("b") == ["1r1", "2r1"]


@pytest.mark.spec("B395")
def test_queue_member_that_closes_during_shutdown_triggers_no_delivery(leader):
    """Such a delivery would not be recorded, so a restart would repeat it without the redelivered flag."""
    me = leader.client()
    leaving, _ = join(me, "a b")
    leader.nats.is_writable = False
    me.publish("foo", 3)
    leader.leadership.components.delivery.stop_all()
    leader.nats.is_writable = True
    leader.leadership.components.delivery.begin_ending(leaving)
    leader.loop.run()
    assert got(leader, "a b") == [[], []]


@pytest.mark.spec("B442", "B267")
def test_queue_group_does_not_stall_after_a_restart_if_it_acks_messages_that_a_limit_removed(monkeypatch):
    monkeypatch.setattr(dispatcher_module, "UNREPORTED_MAX", 10)
    with leading(limits=StoreLimits(max_msgs=20)) as leader:
        me = leader.client()
        (a,) = join(me, "a", max_in_flight=20)
        me.publish("foo", 20)
        me.publish("foo", 20)
        leader.stop()
        assert leader.seqs("a") == list(range(1, 21))
        leader.nats.is_writable = False
        leader.restart()
        me.ack(a, *range(1, 21))
        leader.loop.move(0.1)
        leader.nats.is_writable = True
        leader.leadership.on_writable()
        leader.loop.move(0.1)
        assert leader.seqs("a") == list(range(21, 41))


@pytest.mark.spec("B312")
def test_messages_of_a_queue_member_that_left_are_redelivered_as_soon_as_the_write_buffer_drains(leader):
    """The redelivery delay of 100 ms counts from when the member left, even if the buffer was full then."""
    me = leader.client()
    join(me, "a b")
    me.publish("foo", 2)
    got(leader, "a b")
    leader.nats.is_writable = False
    me.end("subclose", "foo", "a")
    leader.loop.move(0.3)
    leader.nats.is_writable = True
    leader.leadership.on_writable()
    leader.loop.run()
    assert leader.seqs("b") == ["1r1"]


def test_a_repeated_ack_is_replicated_once():
    with leading() as leader:
        me = leader.client()
        member = me.subscribe("foo", "in", group="g")
        me.publish("foo", 3)
        leader.loop.move(1)
        leader.log.applied.clear()
        for _ in range(2):
            me.ack(member, 2)
            leader.loop.move(1)
        assert [progress.acked for (progress,) in leader.log.applied] == [(2,)]
