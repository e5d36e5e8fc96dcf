"""Which deliveries count towards `max_deliveries` if an older message is due after them, in simulated time."""

import pytest

from tests.support.leader.delivery_attempts import KINDS, NEVER_NS, attempts, given_up, limits, request
from tests.support.leader.harness import leading


@pytest.fixture
def leader():
    """Return a leader that gives a message up after three attempts, of which the second lasts only a second."""
    with leading(limits=limits(3, redelivery_backoff_ns=(10**9,)), hb_interval_ns=NEVER_NS) as leader:
        yield leader


@pytest.mark.spec("B458")
def test_redelivery_to_a_queue_member_busy_with_an_older_message_does_not_count_towards_max_deliveries(leader):
    me = leader.client()
    me.subscribe("foo", "slow", group="g", ack_wait_s=30)
    me.publish("foo")
    me.subscribe("foo", "fast", group="g", ack_wait_s=1)
    me.publish("foo")
    request(leader, "nak", 2, delay=0.5)
    me.end("subclose", "foo", "fast")
    leader.loop.move(5)
    assert leader.seqs("slow")[:3] == [1, "2r1", "2r2"]
    assert attempts(leader, 2) == 1


@pytest.mark.spec("B458")
@KINDS
@pytest.mark.parametrize("older", ["new", "restarted", "in progress"])
def test_backoff_that_expires_during_the_ack_wait_of_an_older_message_does_not_count_towards_max_deliveries(
    leader, group, older
):
    """The subscriber may still be processing the older message."""
    me = leader.client()
    sub = me.subscribe("foo", "in", group=group, ack_wait_s=10)
    me.publish("foo", 3)
    leader.loop.move(0 if older == "new" else 8)
    me.ack(sub, 1)
    if older == "in progress":
        request(leader, "in_progress", 2)
    leader.loop.move(3)
    request(leader, "nak", 3)
    leader.loop.move(4.5)
    assert leader.seqs("in") == [1, 2, 3, "3r1", "3r2", "3r3", "3r4", "3r5"]
    assert attempts(leader, 3) == 1


@pytest.mark.spec("B458")
@KINDS
def test_backoff_does_not_count_towards_max_deliveries_if_an_older_message_times_out_in_the_same_check(leader, group):
    """A full write buffer delays the check until message 2's backoff and message 1's ack wait have expired."""
    me = leader.client()
    me.subscribe("foo", "in", group=group, ack_wait_s=10)
    me.publish("foo", 2)
    request(leader, "nak", 2)
    leader.nats.is_writable = False
    leader.loop.move(12)
    leader.nats.is_writable = True
    leader.leadership.on_writable()
    leader.loop.move(0.1)
    assert (attempts(leader, 1), attempts(leader, 2)) == (1, 1)


@pytest.mark.spec("B458")
@KINDS
def test_expired_backoff_counts_towards_max_deliveries_if_all_older_messages_are_in_a_nak_delay(leader, group):
    me = leader.client()
    me.subscribe("foo", "in", group=group, ack_wait_s=10)
    me.publish("foo", 300)
    for seq in range(1, 299):
        request(leader, "nak", seq, delay=600)
    request(leader, "nak", 299)
    leader.loop.move(11.5)
    assert given_up(leader) == [299]


@pytest.mark.spec("B440", "B458")
@KINDS
@pytest.mark.parametrize(("count", "expected"), [(3, 2), (4, 1)])
def test_at_the_search_limit_a_backoff_counts_towards_max_deliveries_only_if_nothing_else_is_in_flight(
    leader, group, count, expected, monkeypatch
):
    """The server checks only a few older messages to see whether the subscriber is busy with one."""
    monkeypatch.setattr("server.broker.delivery.redelivery.retry_rules.SEARCH_MAX", 2)
    me = leader.client()
    me.subscribe("foo", "in", group=group, ack_wait_s=10)
    me.publish("foo", count)
    for seq in (1, 2):
        request(leader, "nak", seq, delay=600)
    request(leader, "nak", count)
    leader.loop.move(1.5)
    assert attempts(leader, count) == expected


@pytest.mark.spec("B458")
def test_short_backoff_is_an_attempt_if_another_queue_member_holds_the_older_message(leader):
    leader.client("you").subscribe("foo", "other", group="g", ack_wait_s=30, max_in_flight=1)
    me = leader.client()
    me.publish("foo")
    me.subscribe("foo", "in", group="g", ack_wait_s=10)
    me.publish("foo", 2)
    request(leader, "nak", 2)
    leader.loop.move(11.5)
    assert given_up(leader) == [2]


@pytest.mark.spec("B458", "B461")
@KINDS
@pytest.mark.parametrize("is_extended", [False, True])
def test_expired_ack_wait_is_not_an_attempt_while_an_older_message_waits_behind_a_job_in_progress(group, is_extended):
    """The redelivery of message 1 is behind message 3, whose request restarts only that ack wait."""
    with leading(limits=limits(3), hb_interval_ns=NEVER_NS) as leader:
        me = leader.client()
        me.subscribe("foo", "in", group=group, ack_wait_s=10)
        me.publish("foo", 3)
        request(leader, "nak", 1)
        if is_extended:
            leader.loop.move(3)
            request(leader, "in_progress", 1)
        leader.loop.move(5)
        request(leader, "in_progress", 3)
        leader.loop.move(6)
        assert leader.seqs("in") == [1, 2, 3, "1r1", "2r1"]
        assert attempts(leader, 2) == 0
