"""Subscriptions that are served together receive exactly what they would receive one by one."""

from collections import deque

import pytest

from server.broker.delivery import fan_out
from server.config.models.model import StoreLimits
from tests.fuzz.fan_out import transcript
from tests.support.effort import seeds
from tests.support.leader.delivery_attempts import NEVER_NS, limits
from tests.support.leader.harness import leading


@pytest.mark.spec("B230", "B232", "B260", "B394", "B451", "B465")
@seeds(quick=10, slow=60)
def test_fan_out_delivers_the_same_as_serving_each_subscription_separately(seed, monkeypatch):
    together = transcript(seed)
    monkeypatch.setattr(fan_out, "DELIVERIES_MAX", 0)
    assert together == transcript(seed)


@pytest.mark.parametrize(
    ("owner", "field", "passes", "stops"),
    [
        ("window", "max_in_flight", 2, 1),
        ("log", "send_limit", 2, 1),
        ("record", "maybe_sent_to", 0, 1),
        ("redelivery", "in_first_pass", False, True),
    ],
)
def test_fan_out_stops_exactly_at_each_limit(owner, field, passes, stops):
    with leading() as leader:
        me = leader.client()
        for inbox in "abc":
            me.subscribe("foo", inbox)
        waiting = deque(leader.leadership.components.delivery.dispatchers.values())
        first, second, third = waiting
        setattr(getattr(first, owner), field, passes)
        setattr(getattr(second, owner), field, stops)
        assert fan_out.take_caught_up(waiting, range(1, 3), 3) == [first]
        assert list(waiting) == [second, third]


def resume_with_a_suspect(me):
    """Resume a durable on "foo" that was closed with one message pending, which makes that a suspect."""
    me.publish("foo")
    me.subscribe("foo", "closed", durable="d")
    me.end("subclose", "foo", "closed")
    return me.subscribe("foo", "in", durable="d")


@pytest.mark.spec("B455")
def test_fan_out_does_not_overtake_a_waiting_suspect():
    with leading(limits=limits(3), hb_interval_ns=NEVER_NS) as leader:
        leader.client("you").subscribe("foo", "first")
        me = leader.client()
        durable = resume_with_a_suspect(me)
        me.publish("foo")
        assert (leader.seqs("first"), leader.seqs("in")) == ([1, 2], [])
        leader.loop.move(0.6)
        me.ack(durable, 1)
        assert leader.seqs("in") == ["1r1", 2]


@pytest.mark.spec("B455")
def test_fan_out_skips_a_client_while_another_of_its_subscriptions_is_in_a_trial():
    policy = limits(3).channels["foo"]
    with leading(limits=StoreLimits(channels={"foo": policy, "bar": policy}), hb_interval_ns=NEVER_NS) as leader:
        leader.client("you").subscribe("bar", "first")
        me = leader.client()
        me.subscribe("bar", "other")
        durable = resume_with_a_suspect(me)
        leader.loop.move(0.6)
        assert leader.seqs("in") == ["1r1"]
        me.publish("bar")
        assert (leader.seqs("first"), leader.seqs("other")) == ([1], [])
        me.ack(durable, 1)
        assert leader.seqs("other") == [1]


def test_subscriptions_with_max_deliveries_are_served_together():
    with leading(limits=limits(3)) as leader:
        me = leader.client()
        for inbox in "abc":
            me.subscribe("foo", inbox)
        dispatchers = list(leader.leadership.components.delivery.dispatchers.values())
        assert all(one.redelivery.retries is not None for one in dispatchers)
        assert fan_out.take_caught_up(deque(dispatchers), range(1, 3), 3) == dispatchers


@pytest.mark.spec("B260")
def test_message_sent_just_after_the_timer_found_nothing_pending_is_still_redelivered():
    with leading() as leader:
        me = leader.client()
        records = [me.subscribe("foo", inbox, ack_wait_s=1) for inbox in "ab"]
        for seq, pause_s in ((1, 0.95), (2, 0.06)):
            me.publish("foo")
            leader.feed(b"".join(me.ack_bytes(record, seq) for record in records))
            leader.loop.move(pause_s)
        me.publish("foo")
        leader.loop.move(1.1)
        assert leader.seqs("b") == [1, 2, 3, "3r1"]


@pytest.mark.spec("B440")
@pytest.mark.parametrize(
    ("name", "limit", "reads"), [("DELIVERIES_MAX", 256, 1), ("DELIVERIES_MAX", 4, 2), ("STEP_MAX_BYTES", 1100, 5)]
)
def test_one_read_serves_a_bounded_number_of_subscriptions(monkeypatch, name, limit, reads):
    monkeypatch.setattr(fan_out, name, limit)
    with leading() as leader:
        me = leader.client()
        for number in range(10):
            me.subscribe("foo", f"in{number}")
        calls, read_messages = [], leader.store.reads.read_messages
        monkeypatch.setattr(
            leader.store.reads, "read_messages", lambda *args: calls.append(args) or read_messages(*args)
        )
        me.publish("foo", data=bytes(1000))
        assert [frame.subject for frame in leader.take()] == [*(f"in{number}" for number in range(10)), "acks"]
        assert len(calls) == reads


@pytest.mark.spec("B363", "B394")
@pytest.mark.parametrize(("end", "expected"), [("crash", ["1r1", "2r1", 3]), ("stop", ["2r1", 3])])
def test_a_new_leader_sends_pending_messages_as_redeliveries_before_new_messages(end, expected):
    """The new message is published before the leader has sent anything to the recovered subscriptions."""
    with leading() as leader:
        me = leader.client()
        first, second = (me.subscribe("foo", inbox, ack_wait_s=1) for inbox in "ab")
        me.publish("foo", 2)
        me.ack(first, 1, 2)
        me.ack(second, 1)
        getattr(leader, end)()
        leader.loop.move(2)
        leader.nats.is_writable = False
        leader.restart()
        leader.take()
        leader.nats.is_writable = True
        me.publish("foo")
        assert leader.seqs("b") == expected
