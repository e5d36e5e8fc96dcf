"""Subscriptions that are served together receive exactly what they would receive one by one."""

import random

import pytest

from server.broker.delivery import dispatcher, fan_out, pacing
from server.config.channel_limits import ChannelLimits
from server.config.model import StoreLimits
from server.node.leader import promotion
from tests.support.effort import seeds
from tests.support.leader_harness import leading

NEVER_NS = 10**18


def transcript(seed):
    """Run a random workload, and return what each inbox has received after each step, and the totals."""
    chance = random.Random(seed)
    limits = StoreLimits(channels={"foo": ChannelLimits(max_deliveries=chance.choice([0, 0, 0, 2]))})
    with leading(limits=limits, hb_interval_ns=NEVER_NS, pacing=chance.choice(["auto", "auto", "always"])) as leader:
        clients = [leader.client(f"c{number}") for number in range(3)]
        subscribers = {
            f"in{number}": (
                chance.choice(clients),
                {"max_in_flight": chance.choice([2, 5, 1000]), "ack_wait_s": chance.choice([1, 3]), "group": group},
            )
            for number, group in enumerate(chance.choices(["", "", "", "", "g"], k=8))
        }
        records = {
            inbox: client.subscribe("foo", inbox, durable=inbox, **options)
            for inbox, (client, options) in subscribers.items()
        }
        unacked, seen = {inbox: set() for inbox in subscribers}, []
        for step in chance.choices(["publish", "ack", "wait", "outage", "resume", "crash"], [9, 9, 3, 1, 1, 1], k=80):
            inbox = chance.choice(list(subscribers))
            client, options = subscribers[inbox]
            if step == "publish":
                client.publish("foo", chance.randint(1, 3), bytes(chance.choice([1, 300])))
            elif step == "ack":
                for name in chance.sample(list(subscribers), 7):
                    client.ack(records[name], *sorted(unacked[name]))
                    unacked[name].clear()
            elif step == "wait":
                leader.loop.move(chance.choice([0.03, 0.7]))
            elif step == "outage":
                leader.absent ^= {inbox, client.heartbeat_inbox}
            elif step == "resume":
                client.end("subclose", "foo", inbox)
                records[inbox] = client.subscribe("foo", inbox, durable=inbox, **options)
            else:
                leader.crash()
                leader.restart()
            for name, seqs in unacked.items():
                received = leader.received(name)
                seqs.update(message.sequence for message in received)
                seen.append((step, name, [(message.sequence, message.redeliveryCount) for message in received]))
        return seen, leader.delivery(), leader.leadership.components.delivery.context.sent_bytes


@seeds(quick=10, slow=60)
def test_same_deliveries_as_one_by_one(seed, monkeypatch):
    """B230, B232, B260, B394, B451, B465: every reason to withhold or mark a message still applies."""
    for module in (dispatcher, promotion):
        monkeypatch.setattr(module, "SEND_AHEAD_MAX", 8)
    monkeypatch.setattr(pacing, "LIMIT_MIN_BYTES", 1000)
    together = transcript(seed)
    monkeypatch.setattr(fan_out, "DELIVERIES_MAX", 0)
    assert together == transcript(seed)


@pytest.mark.parametrize(
    ("name", "limit", "reads"), [("DELIVERIES_MAX", 256, 1), ("DELIVERIES_MAX", 4, 2), ("STEP_MAX_BYTES", 1100, 5)]
)
def test_one_read_serves_a_bounded_number_of_subscriptions(monkeypatch, name, limit, reads):
    """B440."""
    monkeypatch.setattr(fan_out, name, limit)
    with leading() as leader:
        me = leader.client()
        for number in range(10):
            me.subscribe("foo", f"in{number}")
        calls, read_messages = [], leader.store.read_messages
        monkeypatch.setattr(leader.store, "read_messages", lambda *args: calls.append(args) or read_messages(*args))
        me.publish("foo", data=bytes(1000))
        assert [frame.subject for frame in leader.take()] == [*(f"in{number}" for number in range(10)), "acks"]
        assert len(calls) == reads


@pytest.mark.parametrize(("end", "expected"), [("crash", ["1r1", "2r1", 3]), ("stop", ["2r1", 3])])
def test_new_leader_marks_and_redelivers_first(end, expected):
    """B363, B394: an entry is delivered before the scheduler has served the recovered subscriptions."""
    with leading() as leader:
        me = leader.client()
        first, second = (me.subscribe("foo", inbox, ack_wait_s=1) for inbox in "ab")
        me.publish("foo")
        me.ack(first, 1)
        me.ack(second, 1)
        me.publish("foo")
        me.ack(first, 2)
        getattr(leader, end)()
        leader.loop.move(2)
        leader.nats.is_writable = False
        leader.restart()
        leader.take()
        leader.nats.is_writable = True
        me.publish("foo")
        assert leader.seqs("b") == expected
