"""The publishers and subscribers of `stan-bench`, all in one event loop."""

import asyncio
import secrets
from collections.abc import Coroutine, Iterable, Sequence
from operator import attrgetter
from typing import Final

from server.client.client import StanClient
from server.client.errors import ClientError
from server.client.subscription import SubscriptionOptions
from server.clock import monotonic_ns
from server.config.units import quote
from server.protocol.stan_pb2 import First, MsgProto, NewOnly

from .bench_report import BenchSample, Latencies, shares
from .command_line import Values
from .connecting import Connector, disconnect

STAMP_BYTES: Final = 16
"""Size of the header of a payload: an 8-byte ID of this run, and the 8-byte monotonic send time."""

_data_of = attrgetter("data")


class Bench:
    """One benchmark run: its publishers, its subscribers and their combined latencies."""

    def __init__(self, values: Values, channel: str) -> None:
        self.publishers: list[BenchPublisher] = []
        self.subscribers: list[BenchSubscriber] = []
        self.ack_latencies = Latencies()
        self.delivery_latencies = Latencies()
        self._values = values
        self._channel = channel
        self._connector = Connector(values, "NATS Streaming Benchmark")
        self._payloads = Payloads(values.number("size"))
        self._clients: list[StanClient] = []

    async def connect(self) -> None:
        """Connect and subscribe the subscribers, and then connect the publishers. Raises ClientError."""
        values = self._values
        client_id, group, count = values.text("client"), values.text("group"), values.number("messages")
        shared = Goal(count)
        options = SubscriptionOptions(start=NewOnly if values.is_on("new") else First, group=group)

        async def subscriber(number: int) -> BenchSubscriber:
            name = f"{client_id}-sub-{number}"
            client = await self._connect(name, f"Subscriber {name} can't connect")
            receiver = BenchSubscriber(
                client, shared if group else Goal(count), self._payloads, self.delivery_latencies
            )
            try:
                await client.subscribe(self._channel, options, receiver.received)
            except ClientError as error:
                raise ClientError(f"Subscriber {name} can't subscribe: {error}") from error
            return receiver

        async def publisher(number: int, share: int) -> BenchPublisher:
            name = f"{client_id}-pub-{number}"
            client = await self._connect(name, f"Publisher {name} can't connect")
            window = 1 if values.is_on("sync") else values.number("window")
            return BenchPublisher(client, name, self._channel, share, window, self._payloads, self.ack_latencies)

        self.subscribers = await run_concurrently(
            [subscriber(number) for number in range(values.number("subscribers"))]
        )
        publisher_shares = shares(count, values.number("publishers"))
        self.publishers = await run_concurrently(
            [publisher(number, share) for number, share in enumerate(publisher_shares)]
        )

    async def run(self) -> None:
        """Publish all messages, and wait until they are acknowledged and received. Raises ClientError."""
        await run_concurrently(
            [
                *(subscriber.run() for subscriber in self.subscribers),
                *(publisher.run() for publisher in self.publishers),
            ]
        )

    async def close(self) -> None:
        await run_concurrently([disconnect(client) for client in self._clients])

    def total_count(self) -> int:
        """Return the total number of PubAcks and deliveries expected in this run."""
        receivers = min(len(self.subscribers), 1) if self._values.text("group") else len(self.subscribers)
        return self._values.number("messages") * (min(len(self.publishers), 1) + receivers)

    def done_count(self) -> int:
        """Return the number of PubAcks and deliveries received so far."""
        return sum(publisher.acked_count for publisher in self.publishers) + sum(
            subscriber.count for subscriber in self.subscribers
        )

    async def _connect(self, name: str, failure: str) -> StanClient:
        client = await self._connector.connect(name, failure)
        self._clients.append(client)
        return client


class BenchPublisher:
    """Publishes `share` messages, with at most `window` of them unacknowledged at a time."""

    def __init__(
        self,
        client: StanClient,
        name: str,
        channel: str,
        share: int,
        window: int,
        payloads: Payloads,
        latencies: Latencies,
    ) -> None:
        self.acked_count = 0
        self._client = client
        self._name = name
        self._share = share
        self._payloads = payloads
        self._latencies = latencies
        self._publisher = client.publisher(channel, max_in_flight=window, on_acked=self._acked)
        self._start_ns = self._end_ns = 0

    async def run(self) -> None:
        """Publish the messages, and wait until all are acknowledged. Raises ClientError."""
        self._start_ns = monotonic_ns()
        left = self._share
        try:
            while left:
                count = min(left, self._publisher.capacity)
                self._publisher.send([self._payloads.create()] * count)
                left -= count
                await self._publisher.wait_capacity()
            await self._publisher.wait_acked()
        except ClientError as error:
            raise ClientError(f"Publisher {quote(self._name)} got following error: {error}") from error
        self._end_ns = monotonic_ns()

    def sample(self) -> BenchSample:
        return BenchSample(
            count=self._share,
            size_bytes=self._share * self._payloads.size,
            start_ns=self._start_ns,
            end_ns=self._end_ns,
            nats_message_count=self._client.link.sent_count + self._client.link.received_count,
        )

    def _acked(self, now_ns: int, sent_ns: list[int]) -> None:
        self.acked_count += len(sent_ns)
        self._latencies.add(now_ns, sent_ns)


class BenchSubscriber:
    """Records the latencies of messages until it, or its queue group, has received the number that `goal` sets."""

    def __init__(self, client: StanClient, goal: Goal, payloads: Payloads, latencies: Latencies) -> None:
        self.count = 0
        self._client = client
        self._goal = goal
        self._payloads = payloads
        self._latencies = latencies
        self._start_ns = self._first_ns = self._last_ns = monotonic_ns()

    async def run(self) -> None:
        """Wait until this subscriber, or its queue group, has received all expected messages. Raises ClientError."""
        self._start_ns = monotonic_ns()
        try:
            await self._client.wait(self._goal.reached)
        except ClientError as error:
            raise ClientError(f"Connection lost, reason: {error}") from error

    def received(self, messages: Sequence[MsgProto]) -> None:
        if self._goal.reached.done():
            return
        self._last_ns = monotonic_ns()
        if not self.count:
            self._first_ns = self._last_ns
        self.count += len(messages)
        self._latencies.add(self._last_ns, self._payloads.sent_ns(map(_data_of, messages)))
        self._goal.advance(len(messages))

    def sample(self) -> BenchSample:
        """Return this subscriber's totals, timed from its first message, or from its start if all arrived at once."""
        return BenchSample(
            count=self.count,
            size_bytes=self.count * self._payloads.size,
            start_ns=self._first_ns if self._first_ns < self._last_ns else min(self._start_ns, self._first_ns),
            end_ns=self._last_ns,
            nats_message_count=self._client.link.sent_count + self._client.link.received_count,
        )


class Goal:
    """The number of messages that one subscriber or queue group must receive, and a future for their arrival."""

    def __init__(self, count: int) -> None:
        self.reached: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._left = count

    def advance(self, count: int) -> None:
        self._left -= count
        if self._left <= 0 and not self.reached.done():
            self.reached.set_result(None)


class Payloads:
    """Creates payloads of `size` bytes that carry their send time, unless `size` is less than `STAMP_BYTES`."""

    def __init__(self, size: int) -> None:
        self.size = size
        self._run_id = secrets.token_bytes(8)
        self._padding = bytes(max(size - STAMP_BYTES, 0))

    def create(self) -> bytes:
        if self.size < STAMP_BYTES:
            return bytes(self.size)
        return b"".join((self._run_id, monotonic_ns().to_bytes(8), self._padding))

    def sent_ns(self, payloads: Iterable[bytes]) -> list[int]:
        """Return the send times in the payloads, in nanoseconds. Payloads that are not from this run are skipped."""
        return [int.from_bytes(data[8:STAMP_BYTES]) for data in payloads if data.startswith(self._run_id)]


async def run_concurrently[Result](tasks: Iterable[Coroutine[None, None, Result]]) -> list[Result]:
    """Run the coroutines concurrently and return their results. The first error cancels the rest and is re-raised."""
    try:
        async with asyncio.TaskGroup() as group:
            running = [group.create_task(task) for task in tasks]
    except ExceptionGroup as errors:
        raise errors.exceptions[0] from None
    return [task.result() for task in running]
