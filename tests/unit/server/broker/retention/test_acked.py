"""The removal of acknowledged messages, while other operations are in flight."""

import pytest

from server.broker.channels import ChannelBridge, Uncopied
from server.broker.removal_steps import STEP_MESSAGES
from server.broker.requests.administration import Administration
from server.broker.retention.holds import holds
from server.config.models.model import StoreLimits
from server.protocol import stan_pb2 as pb
from server.protocol.data_api import Requester
from store.entries.operations import Expire
from tests.support.leader.harness import leading
from tests.support.leader.steps import apply_all

WORKER = {"durable": "d", "group": "g", "max_in_flight": 1, "start": pb.NewOnly}


@pytest.fixture
def queue():
    with leading(limits=StoreLimits(remove_acked=True), hb_interval_ns=10**15) as leader:
        yield leader


def finish(leader, count=3):
    """Have a durable acknowledge `count` new messages, without running a sweep. Return its client."""
    me = leader.client()
    durable = me.subscribe("foo", "in", durable="d", max_in_flight=count)
    me.publish("foo", count)
    me.ack(durable, *range(1, count + 1))
    leader.loop.move(0.05)
    assert (durable.floor, leader.channel("foo").first_seq) == (count, 1)
    return me


def remove(leader, durable):
    components = leader.leadership.components
    Administration(components.clients, components.subscriptions).remove_durable(
        durable, Requester(), lambda _result: None
    )


@pytest.mark.spec("B470")
def test_a_subscription_that_is_not_applied_holds_its_start(queue):
    me = finish(queue)
    queue.log.is_applying_at_once = False
    queue.feed(me.subscribe_bytes("foo", "replay"))
    queue.loop.move(0.2)
    apply_all(queue)
    assert (queue.seqs("replay"), queue.channel("foo").first_seq) == ([1, 2, 3], 1)


@pytest.mark.spec("B470")
def test_a_subscription_starts_after_a_removal_that_is_not_applied(queue):
    me = finish(queue)
    queue.log.is_applying_at_once = False
    queue.loop.move(0.2)
    assert Expire(1, 4) in queue.log.proposed[0].operations
    queue.feed(me.subscribe_bytes("foo", "replay"))
    apply_all(queue)
    me.publish("foo")
    apply_all(queue)
    assert (queue.seqs("replay"), queue.leadership.components.delivery.context.totals.lost) == ([4], 0)


@pytest.mark.spec("B477")
@pytest.mark.parametrize("closes", ["subscription", "client"])
def test_a_member_that_joins_while_the_last_one_unsubscribes_gets_the_jobs(queue, closes):
    first, last = queue.client("first"), queue.client("last")
    first.subscribe("foo", "a", **WORKER)
    last.subscribe("foo", "b", **WORKER)
    last.publish("foo", 5)
    closing = first.close_bytes() if closes == "client" else first.end_bytes("subclose", "foo", "a")
    queue.feed(closing + last.end_bytes("unsub", "foo", "b") + last.subscribe_bytes("foo", "new", **WORKER))
    queue.loop.move(2)
    assert (queue.seqs("new"), queue.channel("foo").count) == (["1r1", "2r1"], 5)


@pytest.mark.spec("B473")
def test_a_member_that_joins_while_an_operator_removes_its_queue_group_gets_the_jobs(queue):
    me = queue.client()
    group = queue.store.state.groups[me.subscribe("foo", "old", **WORKER).group_id]
    me.end("subclose", "foo", "old")
    me.publish("foo", 5)
    remove(queue, group)
    me.subscribe("foo", "new", **WORKER)
    queue.loop.move(2)
    assert (queue.seqs("new"), queue.channel("foo").count) == ([1], 5)


@pytest.mark.spec("B473")
def test_a_durable_starts_where_it_asks_while_a_queue_group_goes_offline(queue):
    me = queue.client()
    me.subscribe("foo", "old", **WORKER)
    me.publish("foo", 5)
    queue.feed(me.end_bytes("subclose", "foo", "old") + me.subscribe_bytes("foo", "new", durable="e", start=pb.NewOnly))
    me.publish("foo")
    assert queue.seqs("new") == [6]


@pytest.mark.spec("B473")
def test_a_durable_that_is_recreated_in_the_entry_of_its_removal_repeats_nothing(queue):
    me = finish(queue)
    again = me.subscribe_bytes("foo", "new", durable="d", start=pb.NewOnly)
    queue.feed(me.end_bytes("unsub", "foo", "in") + me.publish_bytes("foo") + again)
    assert queue.seqs("new") == [4]


@pytest.mark.spec("B477")
def test_a_publish_that_is_not_applied_keeps_a_durable_that_unsubscribes(queue):
    me = finish(queue)
    queue.feed(me.publish_bytes("foo") + me.end_bytes("unsub", "foo", "in"))
    assert [one.durable_name for one in queue.store.state.subscriptions.values()] == ["d"]


@pytest.mark.spec("B471")
def test_a_mirror_and_a_move_hold_messages(queue):
    bridge, channels = ChannelBridge(), queue.leadership.components.channels
    bridge.uncopied, channels.bridge = lambda _channel: Uncopied("stream", 3), bridge
    finish(queue)
    queue.store.state.offered["foo"] = "eu"
    for fetched_from, first_seq in ((0, 1), (2, 2), (4, 3)):
        channels.by_name["foo"].fetched_from = fetched_from
        queue.loop.move(2)
        assert queue.channel("foo").first_seq == first_seq


def test_a_large_removal_takes_several_entries(queue):
    queue.client("publisher").publish("foo", STEP_MESSAGES + 10)
    me = queue.client()
    abandoned = me.subscribe("foo", "abandoned", durable="a", max_in_flight=1)
    me.subscribe("foo", "new", durable="b", start=0)
    me.publish("foo")
    me.end("subclose", "foo", "abandoned")
    remove(queue, abandoned)
    queue.loop.run()
    queue.log.is_applying_at_once = False
    queue.loop.move(2)
    while queue.channel("foo").first_seq == 1:
        queue.log.apply_next()
    assert queue.channel("foo").count == 11
    queue.loop.move(0.2)
    apply_all(queue)
    assert queue.channel("foo").count == 1


@pytest.mark.spec("B474")
def test_a_reload_that_is_not_applied_does_not_let_the_old_limit_remove_messages():
    with leading(limits=StoreLimits(max_msgs=2)) as leader:
        me = leader.client()
        me.publish("foo")
        leader.log.is_applying_at_once = False
        me.publish("foo")
        leader.leadership.adopt_limits(StoreLimits(max_msgs=10, refuse_when_full=True))
        leader.loop.run()
        me.publish("foo")
        apply_all(leader)
        me.publish("foo")
        apply_all(leader)
        assert (leader.channel("foo").first_seq, leader.channel("foo").last_seq) == (1, 3)


@pytest.mark.spec("B473")
def test_finished_jobs_that_return_after_a_slower_durable_is_removed_are_flagged(queue):
    other = queue.client("other")
    slow = other.subscribe("foo", "slow", durable="slow")
    other.end("subclose", "foo", "slow")
    me = finish(queue)
    me.end("unsub", "foo", "in")
    remove(queue, slow)
    queue.loop.move(2)
    returned = me.subscribe("foo", "again", durable="d", start=pb.NewOnly)
    assert (returned.floor, returned.maybe_sent_to) == (0, 3)


@pytest.mark.spec("B470", "B476")
def test_an_observer_leaves_no_position_that_would_remove_the_jobs_of_keep_for():
    with leading(limits=StoreLimits(remove_acked=True, keep_for=("worker",))) as leader:
        finish(leader).end("unsub", "foo", "in")
        leader.leadership.adopt_limits(StoreLimits(remove_acked=True))
        leader.loop.move(3)
        assert leader.channel("foo").count == 3


def test_removal_waits_while_the_channel_is_frozen(queue):
    finish(queue)
    frozen = queue.leadership.components.channels.frozen
    frozen.add("foo")
    queue.loop.move(2)
    assert queue.channel("foo").count == 3
    frozen.remove("foo")
    queue.loop.move(2)
    assert queue.channel("foo").count == 0


def test_a_queue_that_becomes_a_plain_channel_is_no_longer_checked(queue):
    finish(queue)
    queue.leadership.adopt_limits(StoreLimits())
    queue.loop.move(3)
    assert queue.channel("foo").count == 3
    assert 1 not in queue.leadership.components.sweeper.acked_removal.checks


def test_a_follower_knows_the_holds_of_durables(queue):
    finish(queue)
    limits = queue.options.limits.rules().limits_of("foo")
    assert [hold.seq for hold in holds(queue.store.state, queue.channel("foo"), limits, None)] == [4]


def test_an_ack_causes_a_removal_before_the_next_poll_and_an_empty_queue_is_not_polled(queue):
    me = queue.client()
    durable = me.subscribe("foo", "in", durable="d")
    me.publish("foo")
    queue.loop.move(0.3)
    me.ack(durable, 1)
    queue.loop.move(0.5)
    assert queue.channel("foo").count == 0
    assert 1 not in queue.leadership.components.sweeper.acked_removal.checks


def test_a_durable_that_is_being_deleted_is_not_taken_for_its_successor(queue):
    me = finish(queue)
    (old,) = queue.store.state.subscriptions.values()
    queue.log.is_applying_at_once = False
    queue.feed(me.end_bytes("unsub", "foo", "in") + me.subscribe_bytes("foo", "new", durable="d"))
    assert queue.leadership.components.subscriptions.work_queues._latest(old) is None
