"""Which deliveries are attempts under a new leader, which does not know who received or acknowledged what."""

from collections import Counter

import pytest

from tests.support.leader.delivery_attempts import KINDS, NEVER_NS, given_up, limits
from tests.support.leader.harness import leading


@pytest.fixture
def leader():
    with leading(limits=limits(1), hb_interval_ns=NEVER_NS) as leader:
        yield leader


def restart(leader):
    leader.stop()
    leader.take()
    leader.restart()


@pytest.mark.spec("B279", "B458")
def test_ack_of_a_departed_queue_member_does_not_count_the_messages_of_another_as_failed_after_a_restart(leader):
    """The remaining member has skipped no message, so only its oldest one reaches `max_deliveries`."""
    me = leader.client()
    me.subscribe("foo", "stays", group="g", ack_wait_s=1, max_in_flight=3)
    me.publish("foo", 3)
    other = me.subscribe("foo", "leaves", group="g")
    me.publish("foo")
    me.ack(other, 4)
    me.end("subclose", "foo", "leaves")
    restart(leader)
    leader.loop.move(2.5)
    assert given_up(leader) == [1]


@pytest.mark.spec("B279", "B458")
@KINDS
def test_ack_before_a_durable_was_resumed_does_not_count_against_the_new_subscriber(leader, group):
    me = leader.client()
    old = me.subscribe("foo", "old", group=group, durable="d")
    me.publish("foo", 4)
    me.ack(old, 4)
    me.end("subclose", "foo", "old")
    me.subscribe("foo", "new", group=group, durable="d", ack_wait_s=1)
    restart(leader)
    leader.loop.move(2.5)
    assert given_up(leader) == [1]


@pytest.mark.spec("B279", "B458")
@KINDS
@pytest.mark.parametrize(("is_busy", "expected"), [(False, {1: 3, 2: 6, 3: 9}), (True, {1: 3, 2: 3, 3: 3})])
def test_skipped_messages_become_dead_letters_after_a_restart(group, is_busy, expected):
    """Only the oldest message's deliveries count as failed, until the subscriber acks a new message."""
    with leading(limits=limits(3), hb_interval_ns=NEVER_NS) as leader:
        me = leader.client()
        sub = me.subscribe("foo", "in", group=group, ack_wait_s=1)
        me.publish("foo", 4)
        me.ack(sub, 4)
        restart(leader)
        leader.loop.move(1.1)
        if is_busy:
            me.publish("foo")
            me.ack(sub, 5)
        leader.loop.move(20)
        assert Counter(one.sequence for one in leader.received("in") if one.sequence < 4) == expected
        assert given_up(leader) == [1, 2, 3]


@pytest.mark.spec("B458")
def test_acks_of_deliveries_from_before_a_restart_restart_the_ack_wait_of_a_reassigned_message(leader):
    """Message 1 is reassigned to a queue member that must first process messages 2 to 4 from its buffer."""
    me = leader.client()
    me.subscribe("foo", "leaves", group="g", max_in_flight=1)
    me.publish("foo")
    sub = me.subscribe("foo", "stays", group="g", ack_wait_s=10)
    me.publish("foo", 3)
    restart(leader)
    me.end("subclose", "foo", "leaves")
    leader.loop.move(1)
    for seq in (2, 3, 4):
        me.ack(sub, seq)
        leader.loop.move(4)
    assert given_up(leader) == []


@pytest.mark.spec("B248", "B458")
def test_delivery_counts_as_failed_only_a_full_ack_wait_after_another_queue_member_acks_the_older_message(leader):
    """The second member holds messages 1 and 3, and the first member acks message 1 after a restart."""
    me = leader.client()
    first = me.subscribe("foo", "first", group="g", ack_wait_s=1, max_in_flight=1)
    me.publish("foo")
    leader.absent |= {"first", "hb.me"}
    you = leader.client("you")
    you.subscribe("foo", "second", group="g", ack_wait_s=10)
    leader.loop.move(1.5)
    assert leader.seqs("second") == ["1r1"]
    leader.absent.clear()
    restart(leader)
    you.publish("foo", 2)
    assert (leader.seqs("first"), leader.seqs("second")) == ([2], [3])
    me.ack(first, 2)
    leader.loop.move(5)
    me.ack(first, 1)
    me.end("subclose", "foo", "first")
    leader.loop.move(9)
    assert given_up(leader) == []
    leader.loop.move(7)
    assert given_up(leader) == [3]
