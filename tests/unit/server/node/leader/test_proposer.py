"""When the open batch becomes an entry, its contents and their order, and which callbacks are notified."""

import asyncio
import logging
from unittest.mock import Mock

import pytest

from server.broker.ingest.batches import EARLY_PROGRESS_MAX
from server.node.leader import proposer
from server.node.leader.proposer import MESSAGE_MAX_BYTES
from server.protocol import responses
from server.protocol import stan_pb2 as pb
from store.entries.message import seq
from store.entries.operations import (
    Append,
    CleanStop,
    CloseClient,
    CloseSubscription,
    ConnectClient,
    CreateChannel,
    Expire,
    GroupProgress,
    LeaderLimits,
    Limits,
    OfferChannel,
    Progress,
    Subscribe,
)
from store.machine.state import Refusal
from tests.support.leader.harness import Client as StanClient
from tests.support.leader.harness import leading
from tests.unit.store.builders import append, log_entry, messages

MIB = 1024 * 1024


def kinds(operations):
    return [type(operation) for operation in operations]


def progress_entries(leader):
    return [operations for operations in leader.log.applied if Progress in kinds(operations)]


# ---- what an entry holds


@pytest.mark.spec("B126")
def test_entry_holds_new_channels_then_messages_then_progress_then_requests(leader):
    me = leader.client()
    sub = me.subscribe("foo", "in.foo", durable="d")
    me.publish("foo", 2)
    leader.loop.move(1)
    leader.log.applied.clear()
    leader.feed(
        me.subscribe_bytes("bar", "in.bar")
        + me.ack_bytes(sub, 1)
        + me.publish_bytes("new")
        + me.end_bytes("subclose", "foo", "in.foo")
        + me.publish_bytes("foo")
        + me.close_bytes()
    )
    (operations,) = leader.log.applied
    assert kinds(operations) == [
        CreateChannel, CreateChannel, Append, Append,
        Subscribe, Progress, CloseSubscription, CloseClient,
    ]  # fmt: skip
    assert [one.name for one in operations[:2]] == ["bar", "new"]
    assert operations[5] == Progress(sub.subscription_id, 2, 1, ())


def test_progress_follows_the_messages_that_it_refers_to(leader):
    me = leader.client()
    me.subscribe("foo", "in")
    leader.log.applied.clear()
    leader.log.is_applying_at_once = False
    for _ in range(3):
        me.publish("foo", 2)
    while leader.log.proposed:
        leader.log.apply_next()
        leader.loop.run()
        leader.loop.move(0.02)
    for operations in leader.log.applied:
        assert kinds(operations) == sorted(kinds(operations), key=[CreateChannel, Append, Progress].index)
    assert leader.store.state.subscriptions[1].last_sent == 6


@pytest.mark.spec("B99", "B200")
def test_sequences_have_no_gaps_across_entries_and_blocks(leader):
    me = leader.client()
    leader.log.applied.clear()
    leader.log.is_applying_at_once = False
    for _ in range(3):
        me.publish("foo", 5, b"x" * 30_000)
    while leader.log.proposed:
        leader.log.apply_next()
    appends = [one for operations in leader.log.applied for one in operations if isinstance(one, Append)]
    assert [one.first_seq for one in appends] == [1, 3, 5, 6, 8, 10, 12, 14]
    assert leader.channel("foo").last_seq == 15
    _, found = leader.store.reads.read_messages(leader.channel("foo"), 1, 100, MIB)
    assert [seq(one) for one in found] == list(range(1, 16))


# ---- in flight


@pytest.mark.spec("B211", "B212")
def test_nothing_is_acked_or_delivered_before_it_is_applied(leader):
    me = leader.client()
    me.subscribe("foo", "in")
    leader.log.is_applying_at_once = False
    me.publish("foo", 3)
    leader.loop.move(5)
    assert leader.take() == []
    leader.log.apply_next()
    assert [frame.subject for frame in leader.take()] == ["in", "in", "in", "acks", "acks", "acks"]


def test_next_batch_is_proposed_before_the_previous_results_are_sent(leader):
    """The disk can then write the next entry while the acks and deliveries of the previous one are being sent."""
    me = leader.client()
    me.subscribe("foo", "in")
    leader.log.is_applying_at_once = False
    me.publish("foo")
    me.publish("foo")
    assert len(leader.log.proposed) == 1
    leader.events.clear()
    leader.log.apply_next()
    assert leader.events == ["propose", "write"]


def test_only_one_entry_is_in_flight_and_the_rest_waits_in_one_batch(leader):
    me = leader.client()
    leader.log.is_applying_at_once = False
    for _ in range(5):
        me.publish("foo", 2)
    assert len(leader.log.proposed) == 1
    leader.log.apply_next()
    assert len(leader.log.proposed) == 1
    (append_operation,) = leader.log.proposed[0].operations
    assert (append_operation.first_seq, append_operation.count) == (3, 8)
    leader.log.apply_next()
    assert leader.log.proposed == []
    assert len(leader.pub_acks()) == 10


@pytest.mark.spec("B81", "O248")
def test_subscribe_that_waited_too_long_is_not_proposed(leader):
    me = leader.client()
    leader.log.is_applying_at_once = False
    me.publish("foo")
    leader.feed(me.subscribe_bytes("foo", "in.old") + me.ping_bytes())
    leader.loop.move(2.1)
    leader.feed(me.subscribe_bytes("foo", "in.new") + me.publish_bytes("foo"))
    leader.log.apply_next()
    (entry,) = leader.log.proposed
    assert [one.inbox for one in entry.operations if isinstance(one, Subscribe)] == ["in.new"]
    leader.log.is_applying_at_once = True
    leader.log.apply_next()
    assert [one.inbox for one in leader.store.state.subscriptions.values()] == ["in.new"]
    assert me.end("subclose", "foo", "in.old").error == responses.INVALID_SUBSCRIPTION


def test_messages_that_the_store_refuses_stop_the_server_and_are_not_acked(leader):
    """The store refuses messages whose sequences do not continue the channel, which means a bug in the leader."""
    me = leader.client()
    me.publish("foo")
    leader.pub_acks()
    operation, data = append(1, 2, messages(2, 1))
    leader.store.apply([log_entry(leader.store.last_applied()[0] + 1, [operation], [data])])
    me.publish("foo")
    assert [str(error).split(":")[0] for error in leader.fatal] == ["a block was refused"]
    assert leader.pub_acks() == []


def test_nothing_is_proposed_or_answered_after_the_store_refuses_messages(leader):
    """The store refuses messages whose sequences do not continue the channel, which is a fatal error."""
    me = leader.client()
    me.subscribe("foo", "in")
    me.publish("foo")
    leader.take()
    operation, data = append(1, 2, messages(2, 1))
    leader.store.apply([log_entry(leader.store.last_applied()[0] + 1, [operation], [data])])
    leader.log.is_applying_at_once = False
    leader.feed(me.publish_bytes("foo") + me.subscribe_bytes("foo", "in.more"))
    leader.feed(me.publish_bytes("foo") + me.end_bytes("subclose", "foo", "in"))
    leader.events.clear()
    leader.log.apply_next()
    leader.feed(me.publish_bytes("foo") + me.subscribe_bytes("foo", "in.late") + me.close_bytes())
    leader.loop.move(5)
    assert "propose" not in leader.events
    assert leader.log.proposed == []
    assert [frame.subject for frame in leader.take() if not frame.subject.startswith("hb.")] == []
    assert len(leader.fatal) == 1


@pytest.mark.spec("B394")
def test_server_stops_if_the_store_refuses_a_subscriptions_delivery_progress(leader):
    """The leader periodically logs which messages a subscription has been sent and has acknowledged.

    If it continued after such a record was refused, the next leader would lack those acks.
    """
    me = leader.client()
    sub = me.subscribe("foo", "in")
    leader.take()
    leader.leadership.components.batches.add(Progress(sub.subscription_id, 7, 7, ()))
    leader.feed(me.publish_bytes("foo"))
    (error,) = map(str, leader.fatal)
    assert error.startswith(f"progress was refused: subscription={sub.subscription_id} result=progress says 7 was sent")
    assert leader.pub_acks() == []


@pytest.mark.spec("B313", "B394")
def test_server_stops_if_a_queue_groups_delivery_record_conflicts_with_the_store(leader):
    """The leader records which messages it sent to which queue member.

    The store rejects a record that does not start directly after the previous one, and continuing could lose messages
    (B313, B394).
    """
    me = leader.client()
    sub = me.subscribe("foo", "in", group="g")
    me.publish("foo")
    leader.loop.move(1)
    me.publish("foo", 2)
    leader.take()
    leader.store.apply(
        [log_entry(leader.store.last_applied()[0] + 1, [GroupProgress(sub.group_id, 2, 0, (), (), 2, b"\1\0")])]
    )
    leader.log.is_applying_at_once = False
    leader.loop.move(1)
    leader.feed(me.publish_bytes("foo") + me.subscribe_bytes("foo", "in.more"))
    leader.events.clear()
    leader.log.apply_next()
    leader.loop.move(5)
    (error,) = map(str, leader.fatal)
    assert error.startswith(
        f"progress was refused: group={sub.group_id} result=progress says who holds 2 to 3, known is 2"
    )
    assert "propose" not in leader.events
    assert [frame.subject for frame in leader.take() if not frame.subject.startswith("hb.")] == []


def test_delivery_progress_of_a_removed_subscription_does_not_stop_the_server(leader):
    """A close may reach the log before the subscription's last record of acks, which is then no longer needed."""
    me = leader.client()
    for progress in (Progress(99, 1, 1, ()), GroupProgress(99, 1, 0, (), (), 1, b"\1\0")):
        leader.leadership.components.batches.add(progress)
    leader.feed(me.publish_bytes("foo"))
    assert leader.fatal == []
    assert len(leader.pub_acks()) == 1


# ---- leadership ends


@pytest.mark.spec("B400")
def test_a_failed_proposal_returns_not_leader_and_ends_the_leadership(leader):
    me = leader.client()
    leader.log.is_leader = False
    leader.feed(me.publish_bytes("foo") + me.close_bytes())
    assert leader.answer("r.close.me", pb.CloseResponse).error == responses.NOT_LEADER
    assert leader.pub_acks() == [pb.PubAck(guid="g", error=responses.NOT_LEADER)]
    assert leader.nats.subjects == {}
    assert leader.loop.timers() == []


@pytest.mark.spec("B402")
def test_losing_leadership_after_a_proposal_returns_outcome_unknown(leader):
    me = leader.client()
    leader.log.is_applying_at_once = False
    leader.feed(me.publish_bytes("foo") + me.close_bytes())
    leader.leadership.end()
    leader.log.lose_all()
    leader.loop.run()
    assert leader.answer("r.close.me", pb.CloseResponse).error == responses.OUTCOME_UNKNOWN
    assert leader.pub_acks() == [pb.PubAck(guid="g", error=responses.OUTCOME_UNKNOWN)]
    assert leader.take() == []


@pytest.mark.spec("B400")
def test_requests_not_yet_proposed_get_a_not_leader_error_when_leadership_ends(leader):
    me = leader.client()
    leader.log.is_applying_at_once = False
    me.publish("foo")
    leader.feed(me.subscribe_bytes("foo", "in"))
    leader.leadership.end()
    leader.loop.run()
    assert leader.answer("r.sub.in", pb.SubscriptionResponse).error == responses.NOT_LEADER
    assert len(leader.log.proposed) == 1


# ---- more than one entry


@pytest.mark.spec("B99", "B126")
def test_full_batches_are_proposed_as_separate_entries_in_order(leader):
    """A new batch starts after BATCH_MAX_BYTES, and messages and requests keep their order."""
    me = leader.client()
    sub = me.subscribe("foo", "in")
    leader.log.is_applying_at_once = False
    me.publish("foo")
    for number in range(12):
        leader.feed(me.publish_bytes("foo", b"x" * (MIB * 9 // 10), guid=f"{number}"))
    leader.feed(me.end_bytes("subclose", "foo", "in") + me.publish_bytes("bar", guid="last") + me.close_bytes())
    sizes = []
    while leader.log.proposed:
        (sent,) = leader.log.proposed
        sizes.append(sum(one.count for one in sent.operations if isinstance(one, Append)))
        leader.log.apply_next()
    assert sizes == [1, 5, 5, 3]
    assert [ack.guid for ack in leader.pub_acks()] == ["g000000", *map(str, range(12)), "last"]
    assert leader.channel("foo").last_seq == 13
    assert leader.answer("r.subclose.in", pb.SubscriptionResponse).error == ""
    assert leader.answer("r.close.me", pb.CloseResponse).error == ""
    assert sub.subscription_id not in leader.store.state.subscriptions


@pytest.mark.spec("B400", "B402")
def test_queued_full_batches_get_not_leader_when_leadership_ends(leader):
    me = leader.client()
    leader.log.is_applying_at_once = False
    me.publish("foo")
    for number in range(7):
        leader.feed(me.publish_bytes("foo", b"x" * (MIB * 9 // 10), guid=f"{number}"))
        leader.feed(me.subscribe_bytes("foo", f"in{number}"))
    leader.lose()
    answers = {ack.guid: ack.error for ack in leader.pub_acks()}
    assert answers == {"g000000": responses.OUTCOME_UNKNOWN} | dict.fromkeys(map(str, range(7)), responses.NOT_LEADER)
    for number in range(7):
        assert leader.answer(f"r.sub.in{number}", pb.SubscriptionResponse).error == responses.NOT_LEADER


def test_requests_count_towards_the_batch_size_limit(leader, monkeypatch):
    monkeypatch.setattr("server.protocol.names.ID_MAX_BYTES", MIB)  # so that a few requests fill a batch
    leader.log.is_applying_at_once = False
    leader.feed(StanClient(leader, "first").connect_bytes())
    for number in range(6):
        leader.feed(StanClient(leader, f"c{number}").connect_bytes(connID=b"x" * (MIB * 9 // 10)))
    leader.log.apply_next()
    (sent,) = leader.log.proposed
    assert len(sent.operations) == 5


@pytest.mark.spec("B81")
def test_subscribe_in_a_queued_batch_times_out_unless_a_later_request_depends_on_it(leader):
    me = leader.client()
    leader.log.is_applying_at_once = False
    me.publish("foo")
    for inbox in ("in.a", "in.b"):
        leader.feed(me.subscribe_bytes("foo", inbox))
        leader.feed(b"".join(me.publish_bytes("foo", b"x" * (MIB * 9 // 10)) for _ in range(5)))
    leader.feed(me.end_bytes("subclose", "foo", "in.a"))
    leader.loop.move(3)
    while leader.log.proposed:
        leader.log.apply_next()
    assert leader.answer("r.sub.in.a", pb.SubscriptionResponse).error == ""
    assert leader.answer("r.subclose.in.a", pb.SubscriptionResponse).error == ""
    assert leader.answer("r.sub.in.b", pb.SubscriptionResponse).error == responses.WAITED_TOO_LONG


@pytest.mark.spec("B97")
@pytest.mark.slow
def test_message_too_large_for_a_log_entry_is_refused():
    with leading() as leader:
        leader.nats.max_payload = 64 * MIB
        leader.leadership.on_connected()
        me = leader.client()
        leader.log.is_applying_at_once = False
        for size in (1, MESSAGE_MAX_BYTES, MESSAGE_MAX_BYTES - MIB):
            me.publish("foo", 1, bytes(size))
        leader.log.apply_next()
        leader.log.apply_next()
        assert [ack.error for ack in leader.pub_acks()] == [responses.MAX_PAYLOAD, "", ""]
        assert leader.channel("foo").last_seq == 2


def test_proposals_pause_while_the_store_lags_too_far_behind(leader, monkeypatch):
    monkeypatch.setattr("server.node.leader.proposer.STORE_PENDING_MAX_BYTES", 300_000)
    me = leader.client()
    me.publish("foo", 1, b"x" * 400_000)
    assert len(leader.pub_acks()) == 1
    for _ in range(5):
        me.publish("foo", 1, b"x" * 900_000)
    assert leader.pub_acks() == []
    leader.let_store_write()
    assert len(leader.pub_acks()) == 5


@pytest.mark.spec("B81")
def test_a_batch_whose_requests_have_all_timed_out_makes_no_entry_and_reading_resumes(leader, monkeypatch):
    monkeypatch.setattr("server.broker.ingest.batches.BATCH_MAX_BYTES", 10_000)
    monkeypatch.setattr("server.broker.ingest.backpressure.WAITING_MAX_BYTES", 20_000)
    monkeypatch.setattr("server.node.leader.proposer.STORE_PENDING_MAX_BYTES", 100_000)
    me = leader.client()
    me.publish("foo", 1, b"x" * 200_000)
    leader.pub_acks()
    for number in range(10):
        leader.feed(me.subscribe_bytes("foo", f"in{number}"))
    assert not leader.nats.is_reading
    leader.loop.move(3)
    leader.feed(me.close_bytes())
    leader.let_store_write()
    assert leader.nats.is_reading
    assert leader.answer("r.close.me", pb.CloseResponse).error == ""


# ---- progress


@pytest.mark.spec("B253", "B381")
@pytest.mark.parametrize(
    ("count", "expected"), [(EARLY_PROGRESS_MAX, range(19, 22)), (EARLY_PROGRESS_MAX + 1, range(9, 12))]
)
def test_progress_is_replicated_in_batches_under_traffic(leader, count, expected):
    """That of a few subscriptions every 10 ms in the entry of a publish, and that of more every 20 ms."""
    me = leader.client()
    subs = [me.subscribe("foo", f"in{number}") for number in range(count)]
    leader.loop.move(1)
    leader.log.applied.clear()
    for number in range(1, 41):
        me.publish("foo")
        for sub in subs:
            me.ack(sub, number)
        leader.loop.move(0.005)
    assert len(progress_entries(leader)) in expected
    assert (len(leader.log.applied) == 40) is (count == EARLY_PROGRESS_MAX)
    leader.loop.move(0.02)
    assert {(sub.last_sent, sub.floor) for sub in subs} == {(40, 40)}


@pytest.mark.spec("B253")
def test_an_ack_is_replicated_even_without_other_traffic(leader):
    me = leader.client()
    sub = me.subscribe("foo", "in")
    me.publish("foo", 3)
    leader.loop.move(1)
    me.ack(sub, 1, 3)
    leader.loop.move(0.02)
    assert (sub.last_sent, sub.floor, list(sub.acked.ranges())) == (3, 1, [(3, 3)])
    entries = len(leader.log.applied)
    leader.loop.move(1)
    assert len(leader.log.applied) == entries


@pytest.mark.spec("B103", "B352")
@pytest.mark.parametrize("verb", ["unsub", "subclose", "close"])
def test_acks_are_logged_before_the_close_or_unsubscribe_that_follows_them(leader, verb):
    me = leader.client()
    sub = me.subscribe("foo", "in", durable="d")
    me.publish("foo", 3)
    leader.loop.move(1)
    leader.log.applied.clear()
    end = me.close_bytes() if verb == "close" else me.end_bytes(verb, "foo", "in")
    leader.feed(me.ack_bytes(sub, 1, 2) + end)
    (operations,) = leader.log.applied
    assert operations[0] == Progress(sub.subscription_id, 3, 2, ())
    assert len(operations) == 2


@pytest.mark.spec("B253", "O234")
def test_graceful_stop_commits_open_publishes_and_acks(leader):
    me = leader.client()
    sub = me.subscribe("foo", "in", durable="d")
    me.publish("foo", 3)
    leader.log.is_applying_at_once = False
    me.publish("foo")
    me.publish("foo")
    me.ack(sub, 1, 2)
    leader.log.is_applying_at_once = True
    leader.loop.call_soon(leader.log.apply_next)
    leader.stop()
    assert len(leader.pub_acks()) == 5
    assert (sub.last_sent, sub.floor) == (5, 2)
    assert kinds(leader.log.applied[-1])[-1] is CleanStop
    assert leader.store.state.progress_is_exact
    assert leader.loop.timers() == []


@pytest.mark.spec("B253")
def test_graceful_stop_loses_no_acks_if_nats_exits_first(leader):
    me = leader.client()
    sub = me.subscribe("foo", "in", durable="d")
    me.publish("foo", 3)
    leader.loop.move(1)
    leader.feed(me.ack_bytes(sub, 1, 2, 3), runs=False)

    leader.nats.on_barrier = lambda: setattr(leader.nats, "is_connected", False)
    leader.stop()
    assert sub.floor == 3
    assert leader.store.state.progress_is_exact


@pytest.mark.spec("R21")
def test_graceful_stop_does_not_wait_for_a_subscriber_with_a_backlog(leader, monkeypatch):
    """Each entry with the subscriber's progress lets it receive more, which needs another entry."""
    monkeypatch.setattr("server.broker.delivery.dispatcher.SEND_AHEAD_MAX", 4)
    me = leader.client()
    me.publish("foo", 200)
    leader.log.is_applying_at_once = False
    leader.feed(me.subscribe_bytes("foo", "in", durable="d"))
    stopping = asyncio.Task(leader.leadership.stop(), loop=leader.loop)
    for _ in range(6):
        leader.loop.run()
        if leader.log.proposed:
            leader.log.apply_next()
    leader.loop.run()
    assert stopping.done()
    assert leader.store.state.progress_is_exact


@pytest.mark.spec("R21")
def test_barrier_waits_for_all_earlier_batches_but_not_for_later_traffic(leader, monkeypatch):
    monkeypatch.setattr("server.broker.ingest.batches.BATCH_MAX_BYTES", 1000)
    me = leader.client()
    leader.log.is_applying_at_once = False
    for size in (1, 2000, 2000, 1):  # one batch is in flight, two are full, and one is open
        me.publish("foo", data=bytes(size))
    barrier = asyncio.Task(leader.leadership.components.proposer.barrier(), loop=leader.loop)
    for _ in range(4):
        leader.loop.run()
        assert not barrier.done()
        me.publish("bar")
        leader.log.apply_next()
    leader.loop.run()
    assert (barrier.done(), leader.channel("foo").last_seq, len(leader.log.proposed)) == (True, 4, 1)


def test_drain_returns_after_the_leadership_has_ended(leader):
    """If the wait for outstanding proposals hung, losing leadership during a graceful stop would prevent the exit."""
    leader.leadership.end()
    leader.loop.run_task(leader.leadership.components.proposer.drain())


@pytest.mark.spec("O508")
def test_configured_limits_apply_to_existing_channels_in_the_first_entry():
    with leading() as leader:
        leader.client().publish("foo", 5)
        leader.stop()
        leader.options = leader.options.model_copy(
            update={"limits": leader.options.limits.model_copy(update={"max_msgs": 2})}
        )
        leader.log.applied.clear()
        leader.restart()
        assert leader.channel("foo").limits == Limits(2, 1_024_000_000, 0, LeaderLimits(1000, 0, 0))
        assert leader.channel("foo").first_seq == 4


def test_requests_of_one_read_share_an_entry(leader):
    leader.log.applied.clear()
    leader.feed(b"".join(StanClient(leader, f"c{number}").connect_bytes() for number in range(10)))
    (operations,) = leader.log.applied
    assert kinds(operations) == [ConnectClient] * 10


def test_publishes_are_interleaved_with_the_steps_of_a_long_removal(leader):
    me = leader.client()
    me.publish("foo", 5)
    leader.log.applied.clear()
    leader.log.is_applying_at_once = False
    results = []
    leader.leadership.components.batches.add_sequentially(
        iter([Expire(1, 2), Expire(1, 3), Expire(1, 9), Expire(1, 4)]), results.append
    )
    leader.loop.run()
    me.publish("foo")
    while leader.log.proposed:
        leader.log.apply_next()
        leader.loop.run()
    assert [kinds(operations) for operations in leader.log.applied] == [[Expire], [Append], [Expire], [Expire]]
    assert leader.channel("foo").first_seq == 3
    assert [type(one) for one in results] == [Refusal]  # no step follows a refused one


# ---- feature levels


@pytest.mark.spec("O692")
def test_operation_that_an_older_cluster_member_cannot_apply_is_refused(leader):
    """The operation is not written to the log, and other work continues."""
    batches, results = leader.leadership.components.batches, []
    batches.feature_level.claim = lambda level: level <= 1
    batches.add(OfferChannel(1, "us"), results.append)
    leader.client().publish("foo", 1)
    assert results == [Refusal("waiting")]
    logged = {kind for operations in leader.log.applied for kind in kinds(operations)}
    assert Append in logged
    assert OfferChannel not in logged


@pytest.mark.spec("O692")
def test_leader_stops_rather_than_propose_an_entry_that_an_older_node_cannot_apply(leader):
    """During a rolling upgrade, the leader returns an error for operations that older nodes do not know.

    Receiving a moved channel has no such error path, and its entry would stop every older node that applied it.
    """
    components = leader.leadership.components
    components.batches.feature_level.claim = lambda level: level <= 1
    leader.log.applied.clear()
    components.channels.receive("foo", 1, "us", lambda _result: None)
    leader.loop.move(1)
    assert leader.log.applied == []
    assert [str(error) for error in leader.fatal] == ["an entry would have stopped a cluster member: waiting"]


def test_a_channel_is_logged_as_created_once_its_entry_is_applied(caplog):
    with leading() as leader, caplog.at_level(logging.INFO):
        me = leader.client()
        leader.log.is_applying_at_once = False
        me.publish("foo")
        assert "has been created" not in caplog.text
        leader.log.apply_next()
        assert 'Channel "foo" has been created' in caplog.text


def test_no_request_is_answered_after_a_fatal_error_even_when_the_leadership_ends(leader):
    sub = leader.client().subscribe("foo", "in")
    batches = leader.leadership.components.batches
    batches.add(Progress(sub.subscription_id, 7, 7, ()))
    leader.loop.run()
    assert leader.fatal
    leader.lose()
    answers = []
    batches.add(CloseClient("me"), answers.append)
    assert answers == []


@pytest.mark.parametrize(("arriving", "expected"), [({}, [1]), ({"foo": "move"}, [])])
def test_extensions_are_notified_of_messages_unless_the_channel_is_still_moving_here(leader, arriving, expected):
    leader.client().publish("foo")
    components = leader.leadership.components
    live = components.channels.get("foo")
    notified = []
    components.channels.observers.append(notified.append)
    leader.store.state.arriving.update(arriving)
    components.batches.publish(live, "", b"data")
    leader.loop.run()
    assert (live.seq, notified) == (2, expected)


def test_progress_that_exceeds_one_entry_follows_without_a_delay(leader, monkeypatch):
    monkeypatch.setattr(proposer, "PROGRESS_MAX", 1)
    me = leader.client()
    subscriptions = [me.subscribe("foo", f"in.{number}") for number in range(3)]
    me.publish("foo")
    leader.leadership.components.batches.want_progress(at_once=True)
    leader.loop.run()
    assert [one.last_sent for one in subscriptions] == [1, 1, 1]


def test_pub_acks_are_traced(leader):
    me = leader.client()
    trace = leader.leadership.components.delivery_context.trace = Mock()
    me.publish("foo")
    assert trace.acknowledged.call_count == 1


def test_delivery_learns_of_progress_that_was_queued_as_an_operation(leader):
    me = leader.client()
    sub = me.subscribe("foo", "in")
    me.publish("foo")
    components = leader.leadership.components
    (progress,) = components.delivery.take_progress(1)
    components.batches.add(progress)
    leader.loop.run()
    assert components.delivery.dispatchers[sub.subscription_id].log.last_sent == 1


def test_an_entry_with_many_channels_is_handled_in_steps(leader):
    leader.client().publish("foo")
    components = leader.leadership.components
    notified = []
    components.channels.observers.append(notified.append)
    channels = [components.channels.get("foo")] * (proposer.CHANNELS_PER_STEP + 1)
    batch = proposer.AppliedBatch(creations=[], channels=channels, acks=[], progress=[])
    next(components.applied_entries._deliver_and_answer(batch))
    assert len(notified) == proposer.CHANNELS_PER_STEP
