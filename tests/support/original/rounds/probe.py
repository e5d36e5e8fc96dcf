"""Observes a server that has just started, as its connected clients and its monitoring endpoints show it.

A *view* maps the name of each observation to its value. Servers that start on the same data must have equal views.
A *consumer* is a subscription or a whole queue group, because timing decides which member receives a message.

A view has the clients, subscriptions and positions of `channelsz` and `clientsz`, and what the clients that stayed
connected observe: messages with their timestamps, redeliveries, resumed durables, and replies to pings and publishes.
Only these things may differ:

- Which queue member has a message, and how far a queue group of several members gets without acks.
- The redelivered flag, which this server sets on more messages (B366). See `comparison.differences`.
- The `bytes` of an encrypted channel, because the original counts the encrypted size (B327).
- Positions, and an offline durable's `pending_count`, that refer to messages which limits have removed.
- The `client_id` of an offline queue group, which the original's files do not store.
"""

import contextlib
from collections import defaultdict
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

from server.protocol import stan_pb2 as pb
from tests.support.original.rounds.checker import FULL, IDLE, label
from tests.support.original.rounds.clients import Clients
from tests.support.original.rounds.plan import Setup
from tests.support.original.rounds.site import Node, ViolationError, until
from tests.support.original.rounds.traffic import ACK_WAIT_S

SETTLE_S: Final = 6.0
"""The deadline for deliveries. A consumer that misses it appears in the view with what it has received until then."""

MEMBER_FIELDS: Final = ("client_id", "inbox", "ack_inbox", "is_durable", "is_offline", "max_inflight", "ack_wait")

DELIVERIES: Final = ": receives "
"""Part of the name of each list of deliveries. `7r` stands for sequence 7, marked as redelivered."""

View = dict[str, object]


@dataclass(slots=True)
class Consumer:
    channel: dict
    members: list[dict] = field(default_factory=list)

    @property
    def is_offline(self) -> bool:
        return all(member["is_offline"] for member in self.members)

    @property
    def last_sent(self) -> int:
        """The last sequence sent. The original reports it per queue member, and this server per queue group.

        All positions before the channel's first message are equivalent.
        """
        return max(self.channel["first_seq"] - 1, *(member["last_sent"] for member in self.members))

    @property
    def pending_count(self) -> int:
        return sum(member["pending_count"] for member in self.members)

    @property
    def has_backlog(self) -> bool:
        return self.channel["msgs"] > 0 and self.last_sent < self.channel["last_seq"]

    @property
    def is_full(self) -> bool:
        return all(member["pending_count"] >= member["max_inflight"] for member in self.members)


def channels_of(node: Node) -> list[dict]:
    return node.show("channelsz?subs=1").get("channels") or []


def consumers_of(node: Node) -> dict[str, Consumer]:
    found = {}
    for channel in channels_of(node):
        for one in channel.get("subscriptions") or ():
            if one.get("queue_name") and one["is_offline"]:
                one["client_id"] = ""  # the original's files mark an offline queue group by omitting its last member
            durable = one.get("durable_name") and f"durable {one['client_id']} {one['durable_name']}"
            name = f"queue {one['queue_name']}" if one.get("queue_name") else durable or one["inbox"]
            found.setdefault(f"{channel['name']} {name}", Consumer(channel)).members.append(one)
    return dict(sorted(found.items()))


async def wait_for_expiry(node: Node, setup: Setup) -> None:
    """Wait until `max_inactivity` has deleted the idle channel, unless a subscription keeps it."""

    def is_stable() -> bool:
        idle = [channel for channel in channels_of(node) if channel["name"] == IDLE]
        return all(any(not one["is_offline"] for one in channel.get("subscriptions") or ()) for channel in idle)

    if setup.has_inactivity:
        await until(is_stable, f"{node.name} deletes the inactive channel")


async def read_messages(node: Node, clients: Clients) -> dict[str, list[pb.MsgProto]]:
    found, reader = {}, clients.stranger("reader")
    assert not (error := (await reader.register()).error), error
    for channel in channels_of(node):
        if channel["name"] != FULL:
            subscription = await reader.subscribe(channel["name"], start=pb.First)
            found[channel["name"]] = await subscription.take(channel["msgs"])
    await reader.close()
    return found


class Probe:
    """Records the view of `node`. The clients must have been attached before it started.

    With `is_after_snapshot`, offline queue groups are not resumed. If a queue group has pending messages in a Raft
    snapshot and goes offline later, the restarted original never sends it a new message.
    """

    def __init__(self, node: Node, clients: Clients, setup: Setup, *, is_after_snapshot: bool) -> None:
        self._node = node
        self._is_after_snapshot = is_after_snapshot
        self._clients = clients
        self._setup = setup
        self._view: View = {}
        self._seen: dict[str, set[int]] = defaultdict(set)

    async def run(self) -> View:
        await wait_for_expiry(self._node, self._setup)
        await self._recovered_state()
        await self._drain("after its acks")
        await self._resume_durables()
        await self._drain("after durables resume")
        await self._publish()
        await self._drain("after new publishes")
        return self._view

    async def _recovered_state(self) -> None:
        """Record the state and deliveries after a start, without acks, once the subscribers' windows are filled."""

        def has_all(one: Consumer) -> bool:
            received = self._received(one)
            is_current = max(received, default=0) <= one.last_sent  # the endpoint may lag behind the deliveries
            return is_current and len(received) == one.pending_count and (one.is_full or not one.has_backlog)

        for name, one in (await self._settled(has_all)).items():
            self._view[f"{name}: members"] = sorted([member[key] for key in MEMBER_FIELDS] for member in one.members)
            # A redelivery to another member makes room for new messages, so timing decides how far a queue group gets
            # without acks. Its pending messages and its position show in what it receives in total.
            if len(one.members) > 1:
                continue
            self._view[f"{name}: last_sent"] = one.last_sent
            # The original counts messages that limits have removed until the consumer resumes. It never delivers them.
            if not (one.is_offline and one.channel["first_seq"] > 1):
                self._view[f"{name}: pending_count"] = one.pending_count
            self._view[f"{name}{DELIVERIES}without acks"] = self._new_deliveries(name, one)
        for channel in channels_of(self._node):
            # The original counts the encrypted size of a message (B327).
            keys = ("first_seq", "last_seq", "msgs", *(() if self._setup.is_encrypted else ("bytes",)))
            self._view[f"{channel['name']}: limits"] = {key: channel[key] for key in keys}
        for channel, messages in (await read_messages(self._node, self._clients)).items():
            for one in messages:
                self._view[f"{channel}: message {one.sequence}"] = [label(one.data), one.timestamp]
        listed = self._node.show("clientsz").get("clients") or ()
        self._view["clients"] = sorted([one["id"], one["hb_inbox"]] for one in listed)

    async def _drain(self, stage: str) -> None:
        """Acknowledge everything, and record what each consumer has received for the first time in this stage."""
        clients = self._clients
        clients.is_holding = False
        for inbox, subscriber in clients.memory.subscribers.items():
            subscriber.skips = 0
            clients.acknowledge(inbox)
        for name, one in (await self._settled(lambda one: not one.pending_count and not one.has_backlog)).items():
            self._view[f"{name}{DELIVERIES}{stage}"] = self._new_deliveries(name, one)
            if one.pending_count and not one.is_offline:
                self._view[f"{name}: pending_count {stage}"] = one.pending_count

    async def _resume_durables(self) -> None:
        for name, one in consumers_of(self._node).items():
            member = one.members[0]
            durable, _, group = member.get("queue_name", "").partition(":")
            if one.is_offline and not (group and self._is_after_snapshot):
                client_id = "resumer" if group else member["client_id"]
                if client_id not in self._clients.connected:
                    await self._clients.connect(client_id)
                request = {"durable_name": durable or member["durable_name"], "queue_group": group}
                subscription = await self._clients.subscribe(
                    self._clients.connected[client_id], one.channel["name"], ack_wait_s=ACK_WAIT_S, **request
                )
                self._view[f"{name}: resume error"] = subscription.error

    async def _publish(self) -> None:
        """Let every client ping and publish, so that each channel gets at least one message."""
        connected, names = self._clients.connected, [channel["name"] for channel in channels_of(self._node)]
        for number in range(max(len(connected), len(names)) if names else 0):
            client_id, channel = sorted(connected)[number % len(connected)], names[number % len(names)]
            client = connected[client_id]
            errors = [(await client.ping()).error, await self._clients.publish(client, channel)]
            self._view[f"{client_id}: errors of a ping and a publish to {channel}"] = errors

    async def _settled(self, condition: Callable[[Consumer], bool]) -> dict[str, Consumer]:
        consumers = {}

        def holds() -> bool:
            nonlocal consumers
            consumers = consumers_of(self._node)
            return all(one.is_offline or condition(one) for one in consumers.values())

        with contextlib.suppress(ViolationError):
            await until(holds, "deliveries", SETTLE_S)
        return consumers

    def _received(self, consumer: Consumer) -> dict[int, bool]:
        """Return the sequences that a consumer has received, and whether each was always marked as redelivered."""
        found = defaultdict(lambda: True)
        for member in consumer.members:
            for message in self._clients.received[member["inbox"]]:
                found[message.sequence] &= message.redelivered
        return found

    def _new_deliveries(self, name: str, consumer: Consumer) -> list[str]:
        new = {seq: is_marked for seq, is_marked in self._received(consumer).items() if seq not in self._seen[name]}
        self._seen[name].update(new)
        return [f"{seq}{'r' * is_marked}" for seq, is_marked in sorted(new.items())]
