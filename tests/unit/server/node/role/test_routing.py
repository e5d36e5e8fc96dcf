"""Counters of client requests and their outcomes, which outlive a node's leaderships."""

import pytest

from server.config.models.channel_limits import ChannelLimits
from server.config.models.model import StoreLimits
from server.monitoring.source import NodeTraffic
from server.nats.dial import Security
from server.node.role.routing import ClientRouter
from tests.support.leader.harness import CLUSTER_ID, Leader, leading


def router_of(leader: Leader) -> ClientRouter:
    """Return a client router that is attached to `leader`."""
    router = ClientRouter(
        {
            "servers": ("nats://127.0.0.1:4222",),
            "security": Security(),
            "follows_announced": True,
            "on_closed": pytest.fail,
        },
        cluster_id=CLUSTER_ID,
        server_id="me",
        on_fatal=pytest.fail,
        queue_groups="auto",
    )
    router.parser, router.leadership = leader.parser, leader.leadership
    return router


def lose(leader: Leader, router: ClientRouter) -> None:
    """End the leadership, whichever component notices first."""
    leader.lose()
    router.end_leadership()


def regain(leader: Leader, router: ClientRouter) -> None:
    """Begin the next leadership in the same process."""
    leader.regain()
    router.leadership = leader.leadership
    leader.take()


@pytest.mark.spec("O322")
def test_counters_start_at_zero(leader):
    assert router_of(leader).traffic() == NodeTraffic()


@pytest.mark.spec("O322")
def test_traffic_counts_publishes_deliveries_and_redeliveries_with_their_sizes(leader):
    router, me = router_of(leader), leader.client()
    me.subscribe("foo", "in", ack_wait_s=1)
    me.subscribe("foo", "also")
    requests = [me.publish_bytes("foo", b"x" * size, guid="guid") for size in (10, 200)]
    for request in requests:
        leader.feed(request)
    bodies = [request.partition(b"\r\n")[2][:-2] for request in requests]
    sent = leader.take("in") + leader.take("also")
    assert len(sent) == 4
    first = NodeTraffic(
        in_msgs=2,
        in_bytes=sum(map(len, bodies)),
        out_msgs=4,
        out_bytes=sum(len(frame.payload) for frame in sent),
    )
    assert router.traffic() == first
    leader.loop.move(1.5)
    again = leader.take("in")
    assert len(again) == 2
    assert router.traffic().redelivered_msgs == 2
    assert router.traffic().out_msgs == 6


@pytest.mark.spec("O322")
def test_traffic_counters_survive_the_end_of_a_leadership(leader):
    router, me = router_of(leader), leader.client()
    subscription = me.subscribe("foo", "in", ack_wait_s=1)
    me.publish("foo", 3)
    leader.loop.move(1.5)
    me.ack(subscription, 1, 2, 3)
    leader.loop.move(5)
    before = router.traffic()
    assert (before.in_msgs, before.out_msgs, before.redelivered_msgs) == (3, 6, 3)
    for _ in range(2):
        lose(leader, router)
        assert router.leadership is None
        assert router.traffic() == before
        router.end_leadership()
        assert router.traffic() == before
        regain(leader, router)
        assert router.traffic() == before

    me.publish("foo", 2)
    sent = leader.take("in")
    assert len(sent) == 2
    after = NodeTraffic(
        in_msgs=5,
        in_bytes=before.in_bytes // 3 * 5,
        out_msgs=8,
        out_bytes=before.out_bytes + sum(len(frame.payload) for frame in sent),
        redelivered_msgs=3,
    )
    assert router.traffic() == after
    lose(leader, router)
    assert router.traffic() == after


@pytest.mark.spec("O322", "O342")
def test_messages_lost_to_limits_are_counted_once_across_leaderships():
    with leading(limits=StoreLimits(max_msgs=3)) as leader:
        router, me = router_of(leader), leader.client()
        held = me.subscribe("foo", "in", max_in_flight=1)
        for _ in range(10):
            me.publish("foo")
        assert router.traffic().lost_msgs == 0
        me.ack(held, 1)
        assert router.traffic().lost_msgs == 6
        leader.loop.move(1)  # until the skip is replicated
        lose(leader, router)
        regain(leader, router)
        assert router.traffic().lost_msgs == 6


@pytest.mark.spec("B276", "O322")
@pytest.mark.parametrize(("dead_letters", "counts"), [("dead", (2, 0)), ("", (0, 2))])
def test_dead_letters_dropped_and_lost_messages_are_counted_separately(dead_letters, counts):
    policy = ChannelLimits(max_deliveries=1, dead_letters=dead_letters)
    with leading(limits=StoreLimits(channels={"foo": policy})) as leader:
        router, me = router_of(leader), leader.client()
        me.subscribe("foo", "in", ack_wait_s=1)
        me.publish("foo", 2)
        leader.loop.move(2)
        for _ in range(2):
            found = router.traffic()
            assert (found.dead_letters, found.dropped_msgs, found.lost_msgs) == (*counts, 0)
            lose(leader, router)
            regain(leader, router)


@pytest.mark.spec("O322")
def test_redeliveries_by_the_next_leadership_are_counted(leader):
    router, me = router_of(leader), leader.client()
    me.subscribe("foo", "in", ack_wait_s=1)
    me.publish("foo", 3)
    leader.loop.move(0.5)
    lose(leader, router)
    leader.loop.move(5)
    assert (router.traffic().out_msgs, router.traffic().redelivered_msgs) == (3, 0)
    leader.take()
    leader.regain()
    router.leadership = leader.leadership
    assert leader.seqs("in") == ["1r1", "2r1", "3r1"]
    assert (router.traffic().out_msgs, router.traffic().redelivered_msgs) == (6, 3)


def test_watchdog_count_survives_the_end_of_a_leadership(leader):
    router = router_of(leader)
    leader.leadership.components.watchdog.found = 2
    assert router.silent_subscriptions == 2
    lose(leader, router)
    assert router.silent_subscriptions == 2
    regain(leader, router)
    leader.leadership.components.watchdog.found = 1
    assert router.silent_subscriptions == 3
    lose(leader, router)
    assert router.silent_subscriptions == 3
    leader.leadership.components.watchdog.found = 0  # the test set this count on purpose


@pytest.mark.spec("O474", "O476")
def test_suspended_or_former_leader_is_not_a_confirmed_leader(leader):
    """Only a confirmed leader may announce that it owns a channel.

    A leader is suspended when it loses contact with its quorum, and the channel may have moved since then.
    """
    router = router_of(leader)
    assert router.is_confirmed_leader()
    leader.leadership.suspend()
    assert not router.is_confirmed_leader()
    leader.leadership.resume()
    assert router.is_confirmed_leader()
    lose(leader, router)
    assert not router.is_confirmed_leader()


@pytest.mark.spec("O359")
def test_refused_publishes_are_counted_by_reason_across_leaderships():
    with leading(limits=StoreLimits(max_msgs=1, max_channels=1, refuse_when_full=True)) as leader:
        router = router_of(leader)
        me = leader.client()
        me.publish("foo", 3)
        me.publish("bar")
        lose(leader, router)
        regain(leader, router)
        me.publish("foo")
        me.publish("FOO")
        assert router.traffic().refused == {"channel_full": 3, "too_many_channels": 1, "other": 1}
