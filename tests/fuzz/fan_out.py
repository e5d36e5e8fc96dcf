"""Runs a random workload of publishes, acks and outages on a leader, and records everything that a fan-out affects."""

from random import Random
from unittest.mock import patch

from server.broker.delivery import dispatcher
from server.broker.delivery.clients import pacing
from server.config.models.channel_limits import ChannelLimits
from server.config.models.model import StoreLimits
from server.node.leader import promotion
from tests.support.leader.harness import Leader, leading

NEVER_NS = 10**18
STEPS = {"publish": 12, "ack": 12, "wait": 6, "outage": 1, "resume": 1, "crash": 1}


def plain_fields(record: object) -> dict[str, object]:
    """Return all fields of `record` that hold values rather than objects, so that a new field is compared too."""
    names = (name for kind in type(record).__mro__ for name in getattr(kind, "__slots__", ()))
    values = {name: getattr(record, name) for name in names}
    return {name: repr(value) for name, value in values.items() if isinstance(value, int | tuple | bytearray | None)}


def state_of(leader: Leader) -> object:
    delivery = leader.leadership.components.delivery
    records: list[object] = []
    for one in delivery.dispatchers.values():
        records += (one, one.deadlines, one.alarm, one.log, one.window)
    for subscriber in delivery.context.probes.subscribers.values():
        records += (subscriber, subscriber.contact, subscriber.receipts)
    quiet = [(end_ns, len(listed)) for end_ns, listed in delivery.context.probes._quiet]
    return [*map(plain_fields, records)], list(delivery.context.progress.changed), quiet


def transcript(seed: int) -> object:
    """Return what each inbox has received and the leader's state after each step of a random workload."""
    chance = Random(seed)
    limits = StoreLimits(channels={"foo": ChannelLimits(max_deliveries=chance.choice([0, 0, 0, 2]))})
    with (
        patch.object(dispatcher, "SEND_AHEAD_MAX", 8),
        patch.object(promotion, "SEND_AHEAD_MAX", 8),
        patch.multiple(pacing, LIMIT_MIN_BYTES=1000, EVIDENCE_BYTES=5000),
        leading(limits=limits, hb_interval_ns=NEVER_NS, pacing=chance.choice(["auto", "auto", "always"])) as leader,
    ):
        clients = [leader.client(f"c{number}") for number in range(3)]
        subscribers = {
            f"in{number}": (
                chance.choice(clients),
                {"max_in_flight": chance.choice([2, 5, 1000]), "ack_wait_s": chance.choice([1, 3]), "group": group},
            )
            for number, group in enumerate(chance.choices(["", "", "", "g"], k=8))
        }
        records = {
            inbox: client.subscribe("foo", inbox, durable=inbox, **options)
            for inbox, (client, options) in subscribers.items()
        }
        unacked: dict[str, set[int]] = {inbox: set() for inbox in subscribers}
        seen: list[object] = []
        for step in chance.choices(list(STEPS), list(STEPS.values()), k=80):
            inbox = chance.choice(list(subscribers))
            client, options = subscribers[inbox]
            if step == "publish":
                client.publish("foo", chance.randint(1, 3), bytes(chance.choice([1, 300])))
            elif step == "ack":
                acks = []
                for name in chance.sample(list(subscribers), 7):
                    seqs = sorted(unacked[name])[chance.random() < 0.1 :]
                    acks.append(client.ack_bytes(records[name], *seqs))
                    unacked[name].difference_update(seqs)
                leader.feed(b"".join(acks))
            elif step == "wait":
                leader.loop.move(chance.choice([0.001, 0.005, 0.03, 0.1, 0.7]))
            elif step == "outage":
                leader.absent ^= {inbox, client.heartbeat_inbox}
            elif step == "resume":
                client.end("subclose", "foo", inbox)
                records[inbox] = client.subscribe("foo", inbox, durable=inbox, **options)
            else:
                leader.crash()
                leader.restart()
            for name, pending in unacked.items():
                received = leader.received(name)
                pending.update(message.sequence for message in received)
                seen.append((step, name, [(message.sequence, message.redeliveryCount) for message in received]))
            seen.append(state_of(leader))
        return seen, leader.delivery(), leader.leadership.components.delivery.context.totals.sent_bytes
