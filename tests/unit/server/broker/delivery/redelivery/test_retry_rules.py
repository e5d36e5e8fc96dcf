"""Which deliveries count towards max_deliveries, and how a poison message is found, in simulated time."""

import json
from collections import Counter

import pytest

from server.config.models.model import StoreLimits
from server.protocol.responses import OUTCOME_UNKNOWN
from server.protocol.subjects import Subjects
from tests.support.leader.delivery_attempts import KINDS, NEVER_NS, given_up, letters, limits
from tests.support.leader.harness import CLUSTER_ID, leading
from tests.support.tiers import slow


@pytest.fixture
def leader():
    with leading(limits=limits(3), hb_interval_ns=NEVER_NS) as leader:
        yield leader


def interrupt_twice(leader, count, **options):
    """Return a client whose durable was closed twice with `count` messages pending, which makes them suspects."""
    me = leader.client()
    me.publish("foo", count)
    for _ in range(2):
        me.subscribe("foo", "in", durable="d", **options)
        me.end("subclose", "foo", "in")
    leader.take()
    return me


@pytest.mark.spec("B453")
@KINDS
@pytest.mark.parametrize("state", ["absent", "silent"])
def test_deliveries_to_an_unreachable_client_do_not_count_as_attempts(leader, group, state):
    me = leader.client()
    me.subscribe("foo", "in", group=group, ack_wait_s=1)
    getattr(leader, state).add("hb.me")
    me.publish("foo")
    leader.loop.move(100)
    assert given_up(leader) == []
    leader.take()
    getattr(leader, state).clear()
    leader.loop.move(10)
    assert len(leader.seqs("in")) == 3
    assert given_up(leader) == [1]


@pytest.mark.spec("B453")
@KINDS
def test_delivery_to_an_inbox_without_a_listener_does_not_count_towards_max_deliveries(leader, group):
    """The client still answers heartbeats, but has dropped this subscription."""
    me = leader.client()
    me.subscribe("foo", "in", group=group, ack_wait_s=1)
    leader.absent.add("in")
    me.publish("foo")
    leader.loop.move(20)
    assert given_up(leader) == []


@pytest.mark.spec("B453")
@KINDS
def test_delivery_before_the_server_reconnects_to_nats_is_not_an_attempt(leader, group):
    me = leader.client()
    me.subscribe("foo", "in", group=group, ack_wait_s=1)
    me.publish("foo")
    leader.loop.move(0.1)
    leader.leadership.on_connected()
    leader.loop.move(10)
    assert leader.seqs("in") == [1, "1r1", "1r2", "1r3"]


@pytest.mark.spec("B454", "B455", "B279")
@pytest.mark.parametrize(("group", "is_new_id"), [("", False), ("g", False), ("g", True)])
@pytest.mark.parametrize("poison", [{50}, *slow([{1}, {100}, {7, 8, 90}])])
@pytest.mark.parametrize("is_restarted", [False, True])
def test_only_the_poison_messages_are_dead_lettered(leader, group, is_new_id, poison, is_restarted):
    """The worker crashes on a poison message, and loses the acks of the neighbouring messages."""
    leader.client("app").publish("foo", 100)
    done, crashes, life = set(), Counter(), 0
    while len(done) + len(given_up(leader)) < 100:
        life += 1
        assert life <= 3 + 3 * len(poison)
        worker, inbox = leader.client(f"w{life if is_new_id else ''}"), f"in{life}"
        sub = worker.subscribe("foo", inbox, durable="d", group=group, ack_wait_s=2)
        leader.loop.move(0.7)
        while (seqs := [one.sequence for one in leader.received(inbox)]) and not poison.intersection(seqs):
            done.update(seqs)
            worker.ack(sub, *seqs)
        crashes.update(poison.intersection(seqs))
        if is_new_id:
            leader.absent |= {worker.heartbeat_inbox, inbox}
            leader.loop.move(2.5)
        else:
            worker.close()
        if is_restarted and not is_new_id:
            leader.crash()
            leader.restart()
    assert given_up(leader) == sorted(poison)
    assert set(crashes.values()) == {5}


@pytest.mark.spec("B458")
@KINDS
@pytest.mark.parametrize("window", [1, 50])
def test_messages_waiting_in_the_client_buffer_do_not_count_towards_max_deliveries(leader, group, window):
    """A slow worker takes many ack waits for its backlog. Only the one message that it never acks is repeated."""
    me = leader.client()
    sub = me.subscribe("foo", "in", group=group, ack_wait_s=1, max_in_flight=window)
    me.publish("foo", 120)
    buffer, done = [], 0
    while leader.delivery().pending:
        buffer += [one.sequence for one in leader.received("in")]
        leader.loop.move(0.1)
        if done < len(buffer):
            me.ack(sub, *{buffer[done]} - {30})
            done += 1
    assert given_up(leader) == [30]
    assert Counter(buffer) == dict.fromkeys(range(1, 121), 1) | {30: 3}


@pytest.mark.spec("B458")
@KINDS
@pytest.mark.parametrize("window", [1, 1024])
@pytest.mark.parametrize("is_resumed", [False, True])
def test_neighbouring_poison_messages_are_delivered_as_often_as_allowed(leader, group, window, is_resumed):
    me, seen = leader.client(), Counter()
    me.publish("foo", 5)
    if is_resumed:
        me.subscribe("foo", "old", group=group, durable="d", max_in_flight=window)
        me.end("subclose", "foo", "old")
    sub = me.subscribe("foo", "in", group=group, durable="d", ack_wait_s=1, max_in_flight=window)
    for _ in range(150):
        seqs = [one.sequence for one in leader.received("in")]
        seen.update(seqs)
        me.ack(sub, *{1, 5}.intersection(seqs))
        leader.loop.move(0.1)
    assert seen == {1: 1, 2: 3, 3: 3, 4: 3, 5: 1}
    assert [(letter.sequence, letter.deliveries) for letter, _ in letters(leader)] == [(2, 3), (3, 3), (4, 3)]


@pytest.mark.spec("B458")
@KINDS
def test_slowly_handled_messages_are_not_redelivered_although_later_ones_are_acked_first(leader, group):
    """The worker handles some messages at once and the others slowly, but keeps acknowledging both kinds."""
    me = leader.client()
    sub = me.subscribe("foo", "in", group=group, ack_wait_s=1)
    me.publish("foo", 40)
    me.ack(sub, *range(2, 41, 2))
    for seq in range(1, 41, 2):
        leader.loop.move(0.4)
        me.ack(sub, seq)
    assert leader.seqs("in") == list(range(1, 41))


@pytest.mark.spec("B458")
@KINDS
@pytest.mark.parametrize("acked", [(), (1,)])
def test_hung_handler_costs_one_dead_letter_per_max_deliveries_ack_waits(leader, group, acked):
    me = leader.client()
    sub = me.subscribe("foo", "in", group=group, ack_wait_s=1)
    me.publish("foo", 600)
    me.ack(sub, *acked)
    leader.loop.move(9.5)
    assert given_up(leader) == [seq + len(acked) for seq in (1, 2, 3)]


@pytest.mark.spec("B458")
@KINDS
def test_expired_ack_wait_counts_towards_max_deliveries_only_for_the_oldest_pending_message(leader, group):
    """Later messages may just be waiting in the client's buffer, so the messages are dead-lettered one by one."""
    me = leader.client()
    me.subscribe("foo", "in", group=group, ack_wait_s=1)
    for pause_s in (0.5, 0.7, 6):
        me.publish("foo")
        leader.loop.move(pause_s)
    assert given_up(leader) == [1, 2]


@pytest.mark.spec("B458")
@KINDS
def test_ack_of_a_later_message_right_after_a_restart_does_not_count_the_earlier_ones_as_failed(group):
    """The new leader has not redelivered them yet, so the ack does not show that the subscriber skipped them."""
    with leading(limits=limits(1), hb_interval_ns=NEVER_NS) as leader:
        me = leader.client()
        sub = me.subscribe("foo", "in", group=group, ack_wait_s=1)
        me.publish("foo", 3)
        leader.stop()
        leader.restart()
        me.ack(sub, 3)
        leader.loop.move(2.5)
        assert given_up(leader) == [1]


@pytest.mark.spec("B458")
def test_time_spent_behind_an_older_pending_message_does_not_count_towards_max_deliveries():
    """A delivery counts as failed only if the message was the oldest pending one for a whole ack wait."""
    with leading(limits=limits(1), hb_interval_ns=NEVER_NS) as leader:
        me = leader.client()
        holder = me.subscribe("foo", "a", group="g", ack_wait_s=1)
        me.publish("foo", 3)
        leader.loop.move(1.5)
        me.ack(holder, 1)
        leader.loop.move(0.7)
        me.ack(me.subscribe("foo", "b", group="g", ack_wait_s=1), 2)
        leader.loop.move(0.5)
        assert given_up(leader) == [1]


@pytest.mark.spec("B462", "B464")
@KINDS
def test_message_whose_last_allowed_delivery_got_a_nak_is_dead_lettered_after_a_leader_crash(group):
    """The leader dies before the dead letter is stored, and its successor redelivers nothing."""
    with leading(limits=limits(1), hb_interval_ns=NEVER_NS) as leader:
        me = leader.client()
        me.subscribe("foo", "in", group=group, ack_wait_s=1)
        me.publish("foo")
        leader.loop.move(0.1)
        leader.nats.is_writable = False
        request = {"action": "nak", "client": "me", "channel": "foo", "sequence": 1, "delay": 60}
        leader.feed(leader.message(Subjects(CLUSTER_ID).ping, json.dumps(request).encode(), "reply"))
        assert [json.loads(frame.payload) for frame in leader.take("reply")] == [{"ok": True}]
        leader.leadership.end()
        leader.take()
        leader.nats.is_writable = True
        leader.restart()
        leader.loop.move(1.5)
        assert (leader.seqs("in"), given_up(leader)) == ([], [1])


@pytest.mark.spec("B402")
def test_nak_is_answered_with_outcome_unknown_if_leadership_is_lost_before_it_is_proposed(leader):
    """The leader has already acted on the NAK, so the error must not claim that it had no effect."""
    me = leader.client()
    me.subscribe("foo", "in")
    me.publish("foo")
    leader.log.is_applying_at_once = False
    me.publish("foo")
    request = {"action": "nak", "client": "me", "channel": "foo", "sequence": 1, "delay": 60}
    leader.feed(leader.message(Subjects(CLUSTER_ID).ping, json.dumps(request).encode(), "reply"))
    leader.lose()
    assert [json.loads(frame.payload) for frame in leader.take("reply")] == [{"error": OUTCOME_UNKNOWN}]


@pytest.mark.spec("B458")
def test_only_the_oldest_message_is_charged_an_attempt_after_a_full_write_buffer():
    with leading(limits=limits(1), hb_interval_ns=NEVER_NS) as leader:
        me = leader.client()
        me.subscribe("foo", "in", ack_wait_s=1)
        me.publish("foo", 2)
        leader.loop.move(0.4)
        request = {"action": "in_progress", "client": "me", "channel": "foo", "sequence": 1}
        leader.feed(leader.message(Subjects(CLUSTER_ID).ping, json.dumps(request).encode(), "reply"))
        leader.nats.is_writable = False
        leader.loop.move(2)
        leader.nats.is_writable = True
        leader.leadership.on_writable()
        leader.loop.move(0.1)
        assert given_up(leader) == [1]


@pytest.mark.spec("B363", "B464")
def test_nak_delay_that_ends_during_a_restart_keeps_the_sequence_order(leader):
    me = leader.client()
    me.subscribe("bar", "in", ack_wait_s=2)
    me.publish("bar", 3)
    request = {"action": "nak", "client": "me", "channel": "bar", "sequence": 2, "delay": 1}
    leader.feed(leader.message(Subjects(CLUSTER_ID).ping, json.dumps(request).encode(), "reply"))
    leader.stop()
    leader.loop.move(2.5)
    leader.take()
    leader.restart()
    assert leader.seqs("in") == ["1r1", "2r1", "3r1"]


@pytest.mark.spec("B422", "B462")
def test_ack_wait_starts_when_a_redelivery_delayed_by_backpressure_is_sent(leader):
    """The NAK delay expires while the server's write buffer to NATS is full (B422, B462)."""
    me = leader.client()
    me.subscribe("bar", "in", ack_wait_s=3)
    me.publish("bar")
    leader.nats.is_writable = False
    request = {"action": "nak", "client": "me", "channel": "bar", "sequence": 1, "delay": 2}
    leader.feed(leader.message(Subjects(CLUSTER_ID).ping, json.dumps(request).encode(), "reply"))
    leader.loop.move(2.1)
    leader.nats.is_writable = True
    leader.leadership.on_writable()
    leader.loop.move(2.8)
    assert leader.seqs("in") == [1, "1r1"]


@pytest.mark.spec("B458")
def test_acks_of_one_queue_member_do_not_count_the_messages_of_another_as_failed(leader):
    """Only the subscriber's own ack of a later message shows that it has skipped the earlier ones."""
    me = leader.client()
    me.subscribe("foo", "a", group="g", ack_wait_s=1, max_in_flight=20)
    me.publish("foo", 20)
    sub = me.subscribe("foo", "b", group="g", ack_wait_s=1)
    me.publish("foo")
    me.ack(sub, 21)
    leader.loop.move(6.5)
    assert 0 < len(given_up(leader)) <= 4


@pytest.mark.spec("B453")
def test_message_is_not_redelivered_while_its_client_works_through_another_subscription(leader):
    """Like stan.js, the client has one thread, and handles messages and heartbeats in order of arrival."""
    me = leader.client()
    subs = {name: me.subscribe(name, name, ack_wait_s=1) for name in ("bar", "foo")}
    leader.silent.add("hb.me")
    me.publish("bar", 20)
    leader.loop.move(0.7)
    (earlier,) = leader.probes
    me.publish("foo")
    for seq in range(1, 21):
        leader.loop.move(0.4)
        me.ack(subs["bar"], seq)
        if seq == 3:
            leader.answer_request(earlier)
    assert leader.seqs("foo") == [1]


@pytest.mark.spec("B275")
@KINDS
@pytest.mark.parametrize("max_deliveries", [0, 5])
def test_messages_that_waited_in_the_client_buffer_go_to_the_next_worker_without_backoff(group, max_deliveries):
    with leading(
        limits=limits(max_deliveries, redelivery_backoff_ns=(600 * 10**9,)), hb_interval_ns=NEVER_NS
    ) as leader:
        me = leader.client()
        sub = me.subscribe("foo", "old", group=group, durable="d", ack_wait_s=1)
        me.publish("foo", 20)
        for seq in range(1, 11):
            leader.loop.move(0.3)
            me.ack(sub, seq)
        me.end("subclose", "foo", "old")
        me.subscribe("foo", "new", group=group, durable="d")
        assert leader.seqs("new") == [f"{seq}r1" for seq in range(11, 21)]


@pytest.mark.spec("B275")
def test_messages_of_a_dead_member_start_no_backoff():
    with leading(limits=limits(0, redelivery_backoff_ns=(600 * 10**9,)), hb_interval_ns=NEVER_NS) as leader:
        leader.client("dead").subscribe("foo", "a", group="g", ack_wait_s=1)
        me = leader.client()
        me.publish("foo")
        leader.absent |= {"a", "hb.dead"}
        me.subscribe("foo", "b", group="g")
        leader.loop.move(2)
        me.subscribe("foo", "c", group="g")
        me.end("subclose", "foo", "b")
        leader.loop.move(0.2)
        assert (leader.seqs("b"), len(leader.seqs("c"))) == (["1r1"], 1)


@pytest.mark.spec("B455")
@pytest.mark.parametrize("pause_s", [0.3, 1])
def test_rolling_replacement_of_workers_does_not_count_towards_max_deliveries_of_a_long_job(leader, pause_s):
    workers = [leader.client(f"old{number}") for number in range(12)]
    for number, worker in enumerate(workers):
        worker.subscribe("foo", f"old{number}", group="g", durable="d", ack_wait_s=600)
    leader.client("app").publish("foo")
    for number, worker in enumerate(workers):
        leader.client(f"new{number}").subscribe("foo", f"new{number}", group="g", durable="d", ack_wait_s=600)
        leader.loop.move(pause_s)
        worker.close()
    leader.loop.move(1)
    (group,) = leader.store.state.groups.values()
    assert (group.holders.held(), group.tallies.at(1) // 4) == ([1], 0)


@pytest.mark.spec("B275", "B279")
@KINDS
def test_failed_delivery_counts_towards_max_deliveries_despite_a_restart_during_the_backoff(group):
    """The restart does not end the backoff early either."""
    with leading(limits=limits(3, redelivery_backoff_ns=(100 * 10**9,)), hb_interval_ns=NEVER_NS) as leader:
        me = leader.client()
        me.subscribe("foo", "in", group=group, ack_wait_s=1)
        me.publish("foo")
        leader.loop.move(50)
        assert leader.seqs("in") == [1, "1r1"]
        leader.crash()
        leader.restart()
        leader.loop.move(50)
        assert leader.seqs("in") == []
        leader.loop.move(300)
        assert (leader.seqs("in"), given_up(leader)) == (["1r3"], [1])


@pytest.mark.spec("B455")
def test_poison_retries_neither_delay_nor_wait_for_a_channel_without_max_deliveries(leader):
    """A suspected poison message is normally retried only while its client has no other unacked messages.

    Messages of channels without `max_deliveries` are exempt from that rule.
    """
    me = interrupt_twice(leader, 2)
    me.publish("bar")
    me.subscribe("bar", "reports", ack_wait_s=600)
    me.subscribe("foo", "in", durable="d")
    leader.loop.move(0.6)
    me.publish("bar")
    assert (leader.seqs("in"), leader.seqs("reports")) == (["1r2"], [1, 2])


@pytest.mark.spec("B363", "B455")
def test_suspected_poison_message_does_not_stall_a_queue_group_of_its_client_after_a_restart(leader):
    me = interrupt_twice(leader, 1, ack_wait_s=1)
    member = me.subscribe("foo", "member", group="g", ack_wait_s=1)
    me.subscribe("foo", "busy", ack_wait_s=1)
    me.publish("foo", 1000)
    me.subscribe("foo", "in", durable="d", ack_wait_s=1)
    leader.stop()
    leader.loop.move(2)
    leader.take()
    leader.restart()
    leader.loop.move(5)
    assert "1001r1" in leader.seqs(member.inbox)


@pytest.mark.spec("B455")
def test_other_queue_members_get_new_messages_once_every_suspected_poison_message_has_been_resent(leader):
    """Messages suspected of crashing a subscriber are retried one per member, and one retry is still pending."""
    me = interrupt_twice(leader, 2, group="g")
    me.subscribe("foo", "a", group="g", durable="d")
    me.publish("foo", 2)
    leader.loop.move(0.6)
    assert leader.seqs("a") == ["1r2"]
    second = leader.client("you").subscribe("foo", "b", group="g", durable="d")
    leader.loop.move(0.6)
    assert leader.seqs("b") == ["2r2"]
    me.ack(second, 2)
    assert (leader.seqs("a"), leader.seqs("b")) == ([], [3, 4])


@pytest.mark.spec("B456")
@KINDS
def test_subscriber_that_acks_nothing_still_gets_all_suspected_poison_messages(leader, group):
    """Messages that were in flight during repeated subscriber failures are retried one at a time.

    After one ack wait without an ack, the server sends the rest.
    """
    me = interrupt_twice(leader, 600, group=group)
    me.subscribe("foo", "in", group=group, durable="d", ack_wait_s=1)
    leader.loop.move(2)
    assert {one.sequence for one in leader.received("in")} == set(range(1, 601))


@pytest.mark.spec("B456")
@KINDS
def test_slow_handlers_get_more_suspects_at_once(leader, group):
    me = interrupt_twice(leader, 20, group=group)
    sub = me.subscribe("foo", "in", group=group, durable="d")
    leader.loop.move(0.6)
    sizes = []
    while seqs := [one.sequence for one in leader.received("in")]:
        sizes.append(len(seqs))
        leader.loop.move(1)
        me.ack(sub, *seqs)
    assert sizes == [1, 2, 4, 8, 5]


@pytest.mark.spec("B455")
@KINDS
def test_reload_that_removes_max_deliveries_releases_suspects(leader, group):
    me = interrupt_twice(leader, 3, group=group)
    sub = me.subscribe("foo", "in", group=group, durable="d")
    leader.loop.move(0.6)
    leader.leadership.adopt_limits(StoreLimits())
    me.ack(sub, 1)
    me.publish("foo")
    assert leader.seqs("in") == ["1r2", "2r2", "3r2", 4]


@pytest.mark.spec("B275")
@KINDS
def test_reload_that_removes_the_backoff_releases_messages_within_one_ack_wait(group):
    with leading(limits=StoreLimits(redelivery_backoff_ns=(3600 * 10**9,)), hb_interval_ns=NEVER_NS) as leader:
        me = leader.client()
        me.subscribe("foo", "in", group=group, ack_wait_s=1)
        me.publish("foo")
        leader.loop.move(10)
        leader.leadership.adopt_limits(StoreLimits())
        leader.loop.move(1.5)
        assert leader.seqs("in") == [1, "1r1", "1r2"]


@pytest.mark.spec("B279")
@KINDS
def test_attempt_counts_survive_a_change_of_leader(group):
    with leading(limits=limits(5), hb_interval_ns=NEVER_NS) as leader:
        me = leader.client()
        me.subscribe("foo", "in", group=group, ack_wait_s=1)
        me.publish("foo")
        leader.loop.move(3.5)
        assert leader.seqs("in") == [1, "1r1", "1r2", "1r3"]
        leader.crash()
        leader.restart()
        leader.loop.move(10)
        assert leader.seqs("in") == ["1r4", "1r5"]
        assert [letter.deliveries for letter, _ in letters(leader)] == [5]


@pytest.mark.spec("B279")
@KINDS
def test_count_of_lost_messages_survives_a_close_and_a_restart(group):
    with leading(limits=StoreLimits(max_msgs=2), hb_interval_ns=NEVER_NS) as leader:
        me = leader.client()
        sub = me.subscribe("foo", "in", group=group, durable="d", max_in_flight=1)
        me.publish("foo")
        me.publish("foo", 9)
        me.ack(sub, 1)
        me.end("subclose", "foo", "in")
        leader.crash()
        leader.restart()
        me.subscribe("foo", "in", group=group, durable="d")
        assert [one.lost_total() for one in leader.leadership.components.delivery.dispatchers.values()] == [7]


@pytest.mark.spec("B455")
@pytest.mark.parametrize(
    ("first", "second", "expected"),
    [(("foo", "g"), ("foo", "g"), [1]), (("foo", ""), ("foo", "g"), [1, 1]), (("bar", ""), ("foo", ""), [])],
)
@pytest.mark.parametrize("order", [1, -1])
def test_a_poison_message_does_not_dead_letter_messages_of_other_subscriptions(leader, first, second, expected, order):
    """One worker has two subscriptions, and crashes whenever it receives a certain message on one of them."""
    app = leader.client("app")
    app.publish("foo", 5)
    app.publish("bar", 5)
    for life in range(15):
        worker = leader.client("worker")
        places = dict([(f"x{life}", first), (f"y{life}", second)][::order])
        subs = {
            inbox: worker.subscribe(name, inbox, durable="d", group=group) for inbox, (name, group) in places.items()
        }
        for _ in range(20):
            got = [(inbox, one) for inbox in subs for one in leader.received(inbox)]
            if any((one.subject, one.sequence) == (first[0], 1) for _, one in got):
                break
            leader.loop.move(0.06)
            for inbox, one in got:
                worker.ack(subs[inbox], one.sequence)
        worker.close()
    assert given_up(leader) == expected


@pytest.mark.spec("B455")
@pytest.mark.parametrize("is_late_ack", [False, True])
def test_member_gets_new_messages_again_once_its_suspected_poison_message_is_acked_or_moved(leader, is_late_ack):
    me = interrupt_twice(leader, 1, group="g")
    leader.client("tried").subscribe("foo", "a", group="g", durable="d", ack_wait_s=1)
    other = me.subscribe("foo", "b", group="g", durable="d")
    leader.loop.move(1 if is_late_ack else 2)
    me.ack(other, 1)
    leader.take()
    me.publish("foo", 4)
    assert (len(leader.seqs("a")), len(leader.seqs("b"))) == (2, 2)


@pytest.mark.spec("B454")
def test_message_sent_to_two_already_dead_queue_members_is_not_suspected_to_be_poison(leader):
    """A suspected message is retried alone, so it would wait until the live member had acked message 1."""
    for name in ("live", "dead1", "dead2"):
        leader.client(name).subscribe("foo", name, group="g", ack_wait_s=300)
    app = leader.client("app")
    app.publish("foo")
    leader.loop.move(1)
    leader.absent |= {"dead1", "dead2", "hb.dead1", "hb.dead2"}
    app.publish("foo")
    leader.loop.move(0.1)
    app.publish("foo")
    assert leader.seqs("live") == [1, "2r2", 3]


@pytest.mark.spec("B242", "B451")
def test_idle_client_that_missed_a_heartbeat_gets_new_messages():
    with leading(limits=limits(3)) as leader:
        leader.client().subscribe("foo", "in")
        leader.loop.move(41)
        leader.client("app").publish("foo")
        assert leader.seqs("in") == [1]


@pytest.mark.spec("B305", "B455")
def test_new_queue_member_gets_new_messages_at_once_if_the_suspected_poison_message_is_acked_before_its_retry(leader):
    """The server had kept the member idle, to retry that message in isolation 0.5 s after it joined."""
    me = interrupt_twice(leader, 1, group="g")
    first = me.subscribe("foo", "a", group="g", durable="d")
    me.subscribe("foo", "b", group="g", durable="d")
    me.ack(first, 1)
    me.publish("foo", 2)
    assert (len(leader.seqs("a")), len(leader.seqs("b"))) == (1, 1)
