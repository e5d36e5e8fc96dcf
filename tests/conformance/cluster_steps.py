"""Shared steps for cluster tests: stop and restore the leader, retry publishes, and count each node's traffic."""

import asyncio
import json
import urllib.request
from collections import Counter
from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field
from typing import Final, Literal, Self

from server.protocol import stan_pb2 as pb
from tests.conformance.steps import POLL_S
from tests.support.clients.raw_client import RawClient, RawSubscription
from tests.support.cluster.agreement import RECOVERY_S, leader_of
from tests.support.network.nats_process import NatsProcess
from tests.support.network.ports import HOST
from tests.support.network.raw_nats import NoRespondersError
from tests.support.servers.server_process import SIGTERM_STATUS
from tests.support.servers.three_nodes import ClusterNode, ThreeNodes

Way = Literal["killed", "stopped", "paused"]

WAYS: Final[tuple[Way, ...]] = ("killed", "stopped", "paused")

RETRY_S: Final = 0.25
"""How long an unanswered publish is waited for before it is sent again, seconds."""


async def wait_said(nodes: ThreeNodes, text: str) -> None:
    """Wait until any node's log contains the text. The log may lag behind the node's responses."""
    await asyncio.to_thread(nodes.wait_until, lambda: any(text in node.log for node in nodes.nodes.values()), text)


async def end_leader(nodes: ThreeNodes, way: Way) -> ClusterNode:
    """Take the leader down and return it. A new leader may not have been elected yet."""
    old = await leader_of(nodes)
    match way:
        case "killed":
            await asyncio.to_thread(old.kill)
        case "stopped":
            assert await asyncio.to_thread(old.stop) == SIGTERM_STATUS
        case "paused":
            old.pause()
    return old


def bring_back(old: ClusterNode) -> None:
    """Restart a stopped node, or resume a paused one."""
    if old.is_paused:
        old.resume()
    else:
        old.spawn()


@asynccontextmanager
async def changed_leader(nodes: ThreeNodes, way: Way) -> AsyncIterator[ClusterNode]:
    """Yield a new leader for the duration of the block, then bring the former leader back."""
    old = await end_leader(nodes, way)
    try:
        yield await leader_of(nodes, other_than=old)
    finally:
        bring_back(old)


async def publish_again(client: RawClient, channel: str, data: bytes) -> pb.PubAck:
    """Retry a publish until it is acked, as a careful application does."""
    async with asyncio.timeout(RECOVERY_S):
        while True:
            with suppress(TimeoutError):
                ack = await client.publish(channel, data, timeout_s=RETRY_S)
                if not ack.error:
                    return ack


async def rejoin(nodes: ThreeNodes, node: ClusterNode) -> None:
    """Start a node that has lost its data, and wait until it has received a snapshot and is a member again."""

    def promotions() -> int:
        return sum(one.log.count(f'node "{node.node_id}" has caught up and becomes') for one in nodes.nodes.values())

    before = promotions()
    node.spawn()
    await asyncio.to_thread(node.wait_for_log, "done restoring from snapshot")
    await asyncio.to_thread(nodes.wait_until, lambda: promotions() > before, "the node as a member")


async def make_lead(nodes: ThreeNodes, client: RawClient, chosen: ClusterNode, last: bytes) -> None:
    """Make a follower the leader.

    Apart from the old leader, only that follower has the message `last`, which is published to a separate channel.
    """
    leader = await leader_of(nodes)
    assert chosen is not leader
    (third,) = [node for node in nodes.nodes.values() if node not in (chosen, leader)]
    await asyncio.to_thread(third.kill)
    await publish_again(client, f"lead-{last.decode()}", last)
    await asyncio.to_thread(leader.kill)
    third.spawn()
    assert await leader_of(nodes, other_than=leader) is chosen
    leader.spawn()


class Publisher:
    """Publishes consecutive numbers between `start` and `stop`, retrying each until it is acked."""

    def __init__(self, client: RawClient, channel: str) -> None:
        self.acked: list[bytes] = []
        self._client = client
        self._channel = channel
        self._is_over = False
        self._task: asyncio.Task[None] | None = None

    async def __aenter__(self) -> Self:
        self._task = asyncio.create_task(self._run())
        return self

    async def __aexit__(self, *_: object) -> None:
        self._is_over = True
        assert self._task is not None
        await self._task

    async def wait_more(self, count: int) -> None:
        """Wait until `count` more publishes are acked."""
        wanted = len(self.acked) + count
        async with asyncio.timeout(RECOVERY_S):
            while len(self.acked) < wanted:
                assert self._task is not None
                assert not self._task.done()
                await asyncio.sleep(POLL_S)

    async def _run(self) -> None:
        number = 0
        while not self._is_over:
            number += 1
            data = b"%d" % number
            await publish_again(self._client, self._channel, data)
            self.acked.append(data)


async def read_all(client: RawClient, channel: str, last: bytes) -> list[pb.MsgProto]:
    """Read the channel from its first message to the payload `last`, and check that no sequence is missing (B403)."""
    reader = await client.subscribe(channel, start=pb.First)
    assert reader.error == ""
    await reader.wait_until(lambda: any(message.data == last for message in reader.received))
    await client.unsubscribe(reader)
    assert reader.sequences == list(range(1, len(reader.sequences) + 1))
    return reader.received


def unflagged_duplicates(received: Iterable[pb.MsgProto]) -> list[int]:
    """Return the sequences that were delivered again without the redelivered flag (B394)."""
    seen: set[int] = set()
    wrong = []
    for message in received:
        if message.sequence in seen and not message.redelivered:
            wrong.append(message.sequence)
        seen.add(message.sequence)
    return wrong


def repeated_originals(received: Iterable[pb.MsgProto]) -> list[int]:
    """Return the sequences that were delivered more than once without the redelivered flag (B420).

    Use this instead of `unflagged_duplicates` if a paused leader is replaced. The pause can fall between its
    lease check and its write to NATS, and the original then arrives after the next leader's flagged copy.
    """
    counts = Counter(message.sequence for message in received if not message.redelivered)
    return [sequence for sequence, count in counts.items() if count > 1]


def numbers(*subscriptions: RawSubscription) -> set[bytes]:
    """Return the payloads that any of the subscriptions received."""
    return {message.data for one in subscriptions for message in one.received}


async def nobody_answers(client: RawClient, subject: str, payload: bytes, *, timeout_s: float = 1.0) -> bool:
    """Whether a request times out or NATS reports "no responders"."""
    try:
        await client.nats.request(subject, payload, timeout_s=timeout_s)
    except TimeoutError, NoRespondersError:
        return True
    return False


async def has_no_responders(client: RawClient, subject: str) -> bool:
    """Whether NATS reports "no responders". A request that merely times out may have reached a server."""
    try:
        await client.nats.request(subject, timeout_s=RETRY_S)
    except TimeoutError:
        return False
    except NoRespondersError:
        return True
    return False


@dataclass(slots=True)
class Sent:
    """The NATS statistics of the connection on which one node serves clients."""

    messages: int
    """So many has the node sent."""
    subjects: set[str] = field(default_factory=set)
    """What it listens to."""


async def client_connections(nats: NatsProcess, monitoring_port: int, cluster_id: str) -> dict[int, Sent]:
    """Return the connections on which the nodes serve clients, by NATS connection ID."""

    def read() -> list[dict[str, object]]:
        url = f"http://{HOST}:{monitoring_port}/connz?subs=1"
        with urllib.request.urlopen(url, timeout=10) as answer:
            connections: list[dict[str, object]] = json.load(answer)["connections"]
            return connections

    found = await asyncio.to_thread(read)
    return {
        int(str(one["cid"])): Sent(
            int(str(one["in_msgs"])),
            set(map(str, one.get("subscriptions_list") or ())),  # type: ignore[call-overload]
        )
        for one in found
        if one.get("name") == f"_NSS-{cluster_id}-general"
    }
