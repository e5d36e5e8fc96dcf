"""The clients of `volume.py`, which do the same on a streaming server and on JetStream."""

import asyncio
import json
import os
import random
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from typing import Final

from benchmarks.loads import Row, Target
from benchmarks.rejoin_clusters import ACK_WAIT_S
from benchmarks.service import Publish
from benchmarks.systems import STREAM
from server.protocol import stan_pb2 as pb
from tests.support.clients.raw_client import RawClient, RawSubscription
from tests.support.network.raw_nats import NatsMessage, RawNats

CHANNELS: Final = tuple(f"{STREAM}.{number}" for number in range(100))


class StanClient:
    """Publishes and subscribes on one STAN connection. `received` counts the deliveries."""

    def __init__(self, client: RawClient) -> None:
        self._client = client
        self._subscriptions: list[RawSubscription] = []

    @property
    def received(self) -> int:
        return sum(len(one.received) for one in self._subscriptions)

    async def publish(self, channel: str, data: bytes) -> bool:
        return not (await self._client.publish(channel, data, timeout_s=ACK_WAIT_S)).error

    async def subscribe(self, channel: str, *, is_worker: bool) -> None:
        """Join the channel's durable queue group, or else replay the channel. Every message is acked."""
        start, name = (pb.NewOnly, "workers") if is_worker else (pb.First, "")
        subscription = await self._client.subscribe(channel, start=start, durable_name=name, queue_group=name)
        assert not subscription.error, subscription.error
        self._subscriptions.append(subscription)


class JetStreamClient:
    """The counterpart of `StanClient`, for which a channel is a subject of the one stream."""

    def __init__(self, nats: RawNats) -> None:
        self._nats = nats
        self.received = 0

    async def publish(self, channel: str, data: bytes) -> bool:
        return "error" not in await self._request(channel, data)

    async def subscribe(self, channel: str, *, is_worker: bool) -> None:
        """Create or resume a push consumer that filters the stream by the channel."""
        name = ("workers-" if is_worker else "reader-") + channel.replace(".", "-")
        config = {"name": name, "filter_subject": channel, "deliver_subject": name, "ack_policy": "explicit"}
        if is_worker:
            config |= {"durable_name": name, "deliver_policy": "new"}
        self._nats.subscribe(name, self._on_message)
        body = json.dumps({"stream_name": STREAM, "config": config}).encode()
        reply = await self._request(f"$JS.API.CONSUMER.CREATE.{STREAM}.{name}", body)
        assert "error" not in reply, reply

    async def _request(self, subject: str, data: bytes) -> Row:
        return dict(json.loads((await self._nats.request(subject, data, timeout_s=ACK_WAIT_S)).data))

    def _on_message(self, message: NatsMessage) -> None:
        self.received += 1
        self._nats.publish(message.reply)


Client = StanClient | JetStreamClient


@asynccontextmanager
async def _connected(target: Target, workers: Sequence[str] = ()) -> AsyncIterator[Client]:
    """Provide a client with a worker on each of these channels."""
    connecting = RawClient.connect(target.port, "service") if target.cluster_id else RawNats.connect(target.port)
    async with await connecting as connection:
        client = StanClient(connection) if isinstance(connection, RawClient) else JetStreamClient(connection)
        for channel in workers:
            await client.subscribe(channel, is_worker=True)
        yield client


async def _wait_received(client: Client, count: int) -> None:
    async with asyncio.timeout(ACK_WAIT_S):
        while client.received < count:
            await asyncio.sleep(0.01)


@asynccontextmanager
async def publisher(target: Target, channels: int, size: int, *, has_workers: bool) -> AsyncIterator[Publish]:
    """Publish to random channels, in the same order in every run."""
    names, data, order = CHANNELS[:channels], os.urandom(size), random.Random(1)
    async with _connected(target, names if has_workers else ()) as client:
        yield lambda: client.publish(order.choice(names), data)


async def create_channels(target: Target) -> None:
    """Create the channels and their durables, and let each worker process 240 kB."""
    data = os.urandom(4000)
    async with _connected(target, CHANNELS) as client:
        for number, channel in enumerate(CHANNELS, 1):
            accepted = await asyncio.gather(*(client.publish(channel, data) for _ in range(60)))
            assert all(accepted), f"a publish to {channel} was refused"
            await _wait_received(client, number * len(accepted))


async def replay(target: Target, counts: dict[str, int]) -> None:
    """Read that many messages of each channel, one channel after another."""
    async with _connected(target) as client:
        for channel, count in counts.items():
            total = client.received + count
            await client.subscribe(channel, is_worker=False)
            await _wait_received(client, total)
