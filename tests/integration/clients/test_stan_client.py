"""Tests the client behind the command-line tools against a real server, for behaviour that the tools do not expose."""

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager

import pytest

from server.client.client import ClientOptions, StanClient
from server.client.errors import NO_RESPONDERS, ClientError
from server.client.subscription import SubscriptionOptions
from server.protocol.stan_pb2 import First, LastReceived, MsgProto, PingResponse, SequenceStart, TimeDeltaStart
from tests.support.network.nats_process import NatsProcess
from tests.support.servers.server_process import ServerProcess

DEADLINE_S = 30.0


class Inbox:
    """Keeps messages, and lets a test wait for a number of them."""

    def __init__(self) -> None:
        self.messages: list[MsgProto] = []
        self._changed = asyncio.Event()

    def received(self, messages: Sequence[MsgProto]) -> None:
        self.messages += messages
        self._changed.set()

    async def wait(self, count: int) -> list[int]:
        """Wait for the given number of messages, and return their sequence numbers."""
        async with asyncio.timeout(DEADLINE_S):
            while len(self.messages) < count:
                self._changed.clear()
                await self._changed.wait()
        return [message.sequence for message in self.messages]


@asynccontextmanager
async def connected(url: str, client_id: str, **options: int) -> AsyncIterator[StanClient]:
    """Yield a client that stays connected until the end of the block."""
    client = await StanClient.connect(
        ClientOptions(servers=[url], cluster_id="test-cluster", client_id=client_id, name=client_id, **options)
    )
    try:
        yield client
    finally:
        await client.close()


async def publish(client: StanClient, channel: str, *payloads: bytes, max_in_flight: int = 64) -> None:
    """Publish and wait for the acknowledgements."""
    publisher = client.publisher(channel, max_in_flight=max_in_flight)
    for payload in payloads:
        await publisher.wait_capacity()
        publisher.send([payload])
    await publisher.wait_acked()


@pytest.mark.spec("B220")
@pytest.mark.asyncio
async def test_each_start_position_begins_with_the_right_message(server: ServerProcess, names: str) -> None:
    async with connected(server.url, names) as client:
        await publish(client, names, b"1", b"2", b"3")
        inboxes = []
        for options, expected in (
            (SubscriptionOptions(), [4]),
            (SubscriptionOptions(start=First), [1, 2, 3, 4]),
            (SubscriptionOptions(start=LastReceived), [3, 4]),
            (SubscriptionOptions(start=SequenceStart, sequence=2), [2, 3, 4]),
            (SubscriptionOptions(start=TimeDeltaStart, ago_ns=3600 * 10**9), [1, 2, 3, 4]),
        ):
            inboxes.append((Inbox(), expected))
            await client.subscribe(names, options, inboxes[-1][0].received)
        await publish(client, names, b"4")
        for inbox, expected in inboxes:
            assert await inbox.wait(len(expected)) == expected


@pytest.mark.spec("B260")
@pytest.mark.asyncio
async def test_only_unacked_messages_are_redelivered_and_fill_max_in_flight(server: ServerProcess, names: str) -> None:
    async with connected(server.url, names) as client:
        await publish(client, names, b"1", b"2", b"3")
        inbox = Inbox()
        options = SubscriptionOptions(start=First, max_in_flight=2, ack_wait_s=5, acks_manually=True)
        subscription = await client.subscribe(names, options, inbox.received)
        assert await inbox.wait(2) == [1, 2]
        subscription.ack(inbox.messages[:1])
        assert await inbox.wait(3) == [1, 2, 3]
        subscription.ack(inbox.messages[2:])
        assert await inbox.wait(4) == [1, 2, 3, 2]
        assert inbox.messages[3].redelivered


@pytest.mark.asyncio
async def test_closed_durable_resumes_after_its_acked_messages(server: ServerProcess, names: str) -> None:
    """Closing a durable subscription keeps its position, and frees its name for the next subscribe request."""
    options = SubscriptionOptions(start=First, durable="d")
    async with connected(server.url, names) as client:
        await publish(client, names, b"1")
        first, second = Inbox(), Inbox()
        subscription = await client.subscribe(names, options, first.received)
        await first.wait(1)
        with pytest.raises(ClientError, match=r"^stan: duplicate durable registration$"):
            await client.subscribe(names, options, second.received)
        await client.close_subscription(subscription)
        await publish(client, names, b"2")
        await client.subscribe(names, options, second.received)
        assert await second.wait(1) == [2]


@pytest.mark.asyncio
async def test_batched_publishes_arrive_in_order_and_oversized_ones_fail(server: ServerProcess, names: str) -> None:
    payloads = [b"%d" % number * (number % 50) for number in range(2000)]
    async with connected(server.url, names) as client:
        inbox = Inbox()
        await client.subscribe(names, SubscriptionOptions(start=First), inbox.received)
        publisher = client.publisher(names, max_in_flight=300)
        left = payloads
        while left:
            await publisher.wait_capacity()
            now, left = left[: publisher.capacity], left[publisher.capacity :]
            assert len(set(publisher.send(now))) == len(now)
        await publisher.wait_acked()
        assert await inbox.wait(2000) == list(range(1, 2001))
        assert [message.data for message in inbox.messages] == payloads
        with pytest.raises(ClientError, match=r"^nats: maximum payload exceeded: 1048576 bytes"):
            publisher.send([bytes(1024 * 1024)])
        await publish(client, names, bytes(1024 * 1024 - 512))


@pytest.mark.asyncio
async def test_publishes_during_an_outage_are_stored_later_once_and_in_order() -> None:
    with NatsProcess() as nats, ServerProcess(nats_url=nats.url) as server:
        async with connected(nats.url, "me") as client:
            publisher = client.publisher("foo", max_in_flight=8)
            nats.stop()
            async with asyncio.timeout(DEADLINE_S):
                while client.link.publish(b"probe", b""):
                    await asyncio.sleep(0.01)  # until our end has noticed, too
            publisher.send([b"1", b"2"])
            nats.start()
            async with asyncio.timeout(DEADLINE_S):
                await publisher.wait_acked()
            server.kill()
            # NATS loses what it sends before it notices the disconnect. Let that be this, and not a message.
            assert await client.link.request("_STAN.pub.test-cluster.foo", b"", 5) is None
            publisher.send([b"3", b"4"])
            impatient = client.publisher("foo", max_in_flight=1, ack_timeout_ns=2 * 10**9)
            impatient.send([b"never"])
            with pytest.raises(ClientError, match=f"^{NO_RESPONDERS}$"):
                await impatient.wait_acked()
            impatient.close()
            server.start()
            # This reply follows the earlier refusals, so the next message cannot overtake them.
            assert await client.link.request("nobody", b"", DEADLINE_S) is None
            publisher.send([b"5"])
            async with asyncio.timeout(DEADLINE_S):
                await publisher.wait_acked()
            inbox = Inbox()
            await client.subscribe("foo", SubscriptionOptions(start=First), inbox.received)
            await inbox.wait(5)
            assert [message.data for message in inbox.messages] == [b"1", b"2", b"3", b"4", b"5"]


@pytest.mark.spec("B76")
@pytest.mark.asyncio
async def test_ping_error_disconnects_the_client_even_after_a_success(server: ServerProcess, names: str) -> None:
    """When channels are partitioned among several servers, all of them reply to the same ping.

    A server that has dropped the client replies with an error, which may arrive after another server's success.
    """
    async with connected(server.url, names, ping_interval_s=1) as client, connected(server.url, f"{names}-2") as other:

        def answer(ping: bytes, reply: bytes) -> None:
            if client._connection_id in ping:
                other.link.publish(reply, b"")
                other.link.publish(reply, PingResponse(error="dropped").SerializeToString())

        other.link.listen("_STAN.discover.test-cluster.pings", answer)
        assert await asyncio.wait_for(client.lost, DEADLINE_S) == "dropped"
