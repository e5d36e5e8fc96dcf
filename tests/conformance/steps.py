"""Shared steps for conformance tests: unique names, client connections, barriers and requests."""

import asyncio
import itertools
import re
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from types import TracebackType
from typing import Any, Protocol, Self

from server.protocol import stan_pb2 as pb
from tests.support.clients.raw_client import ClientIdentity, RawClient, RawSubscription
from tests.support.network.raw_nats import ConnectionLostError, NatsMessage, NoRespondersError, RawNats
from tests.support.servers.server_process import SIGTERM_STATUS, ServerProcess

BURST_TIMEOUT_S = 30.0
"""How long a test waits for the next answer after it has sent many requests at once, seconds."""

CLOSE_TIMEOUT_S = 2.0
"""How long the end of a test waits for the server to close its clients, seconds; a stopped server does not answer."""

POLL_S = 0.005
"""The pause between two probes, so that a waiting test leaves the CPU to the servers."""

_numbers = itertools.count(1)


def new_name(kind: str) -> str:
    """Return a channel, client or durable name that no other test of this run uses."""
    return f"{kind}-{next(_numbers)}"


class Clients:
    """Connects STAN and NATS clients and closes all of them when the context ends."""

    def __init__(self, url: str) -> None:
        self.url = url
        self._clients: list[RawClient] = []
        self._connections: list[RawNats] = []

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        for client in self._clients:
            if not client.nats.is_lost and kind is None:
                with suppress(TimeoutError, NoRespondersError, ConnectionLostError):
                    await client.close(timeout_s=CLOSE_TIMEOUT_S)
        for connection in self._connections:
            await connection.close()

    def forget(self) -> None:
        """Close only the NATS connections at the end, because the server is down."""
        self._clients.clear()

    async def connect(
        self, client_id: str | None = None, *, identity: ClientIdentity | None = None, cluster_id: str = "test-cluster"
    ) -> RawClient:
        """Register a client, under a new ID by default. A refusal raises ConnectionRefusedError with the error text."""
        if identity is None:
            identity = ClientIdentity(client_id if client_id is not None else new_name("client"))
        client = await RawClient.connect(self.url, identity.client_id, identity=identity, cluster_id=cluster_id)
        self._clients.append(client)
        self._connections.append(client.nats)
        return client

    async def nats(self) -> RawNats:
        connection = await RawNats.connect(self.url)
        self._connections.append(connection)
        return connection

    async def reconnected(self, client: RawClient) -> RawClient:
        """Move the STAN client to a new NATS connection, as a client library does when it reconnects."""
        await client.nats.close()
        again = RawClient(await self.nats(), client.identity, client.cluster_id)
        again.subjects = client.subjects
        self._clients.append(again)
        await again.nats.flush()
        return again


class _Message(Protocol):
    def SerializeToString(self) -> bytes:  # noqa: N802  protobuf's name
        """The encoded message."""
        ...


async def ask[Answer](nats: RawNats, subject: str, request: _Message, answer: Callable[[bytes], Answer]) -> Answer:
    """Send one request and decode the response with `answer`, such as `pb.CloseResponse.FromString`."""
    return answer((await nats.request(subject, request.SerializeToString())).data)


async def ask_connect(nats: RawNats, request: pb.ConnectRequest) -> pb.ConnectResponse:
    """Send a ConnectRequest to the default discover subject."""
    return await ask(nats, "_STAN.discover.test-cluster", request, pb.ConnectResponse.FromString)


async def ask_subscribe(client: RawClient, request: pb.SubscriptionRequest) -> pb.SubscriptionResponse:
    """Send a SubscriptionRequest unchanged."""
    return await ask(client.nats, client.subjects.subRequests, request, pb.SubscriptionResponse.FromString)


async def ask_close(client: RawClient, request: pb.UnsubscribeRequest) -> pb.SubscriptionResponse:
    """Send an UnsubscribeRequest unchanged to the subject for closing a subscription (B6)."""
    return await ask(client.nats, client.subjects.subCloseRequests, request, pb.SubscriptionResponse.FromString)


def subscription_request(client: RawClient, channel: str, **fields: Any) -> pb.SubscriptionRequest:
    """Build a valid subscribe request. `fields` override or extend it."""
    request = pb.SubscriptionRequest(
        clientID=client.identity.client_id,
        subject=channel,
        inbox=client.nats.new_inbox(),
        maxInFlight=1024,
        ackWaitInSecs=30,
    )
    for name, value in fields.items():
        setattr(request, name, value)
    return request


async def publish_numbered(client: RawClient, channel: str, count: int, *, first: int = 1) -> None:
    """Publish `count` messages whose payloads count up from `first`, and wait until all are acked."""
    await accepted([client.publish_nowait(channel, b"%d" % number) for number in range(first, first + count)])


async def accepted(acks: list[asyncio.Future[pb.PubAck]]) -> None:
    """Wait for all PubAcks, and check that none has an error."""
    for ack in acks:
        await asyncio.wait_for(ack, BURST_TIMEOUT_S)
    errors = [ack.result().error for ack in acks if ack.result().error]
    assert errors == []


async def publish_unless_lost(client: RawClient, channel: str, data: bytes) -> pb.PubAck | None:
    """Publish to a server that may exit. Return None if its NATS server closes the connection before the PubAck."""
    ack = client.publish_nowait(channel, data)
    lost = asyncio.ensure_future(client.nats.wait_lost(timeout_s=BURST_TIMEOUT_S))
    await asyncio.wait((ack, lost), return_when=asyncio.FIRST_COMPLETED)
    if not ack.done():
        return lost.result()
    lost.cancel()
    return ack.result()


async def settle(client: RawClient) -> None:
    """Wait until the client has received everything that the server sent for earlier events.

    The server sends responses and deliveries over one NATS connection. A message that is published, stored and
    delivered now therefore arrives after everything that was due before it.
    """
    channel = new_name("barrier")
    subscription = await client.subscribe(channel)
    assert subscription.error == ""
    assert (await client.publish(channel, b"")).error == ""
    await subscription.next()
    await client.unsubscribe(subscription)


async def start_ticks(client: RawClient) -> RawSubscription:
    """Create a subscription that receives the same message about once per second, for use as a clock."""
    channel = new_name("ticks")
    ticks = await client.subscribe(channel, ack_wait_s=1, auto_ack=False)
    await publish_numbered(client, channel, 1)
    await ticks.next()
    return ticks


async def join(client: RawClient, channel: str, group: str = "g", **options: Any) -> RawSubscription:
    """Join a queue group at the first message, with manual acks unless `options` override that."""
    options = {"auto_ack": False, "start": pb.First, **options}
    member = await client.subscribe(channel, queue_group=group, **options)
    assert member.error == ""
    return member


async def replicated(client: RawClient, channel: str | None = None) -> None:
    """Wait until the acks that the client has sent are in the log, so that they survive a restart or a leader change.

    A queue member joins and leaves, because all progress is written before a member's removal, in the same entry. With
    several cluster groups, pass a `channel` of the one that must have the acks.
    """
    member = await join(client, channel or f"barrier-of-{client.identity.client_id}", "barrier", start=pb.NewOnly)
    assert (await client.unsubscribe(member)).error == ""


async def settle_all(*clients: RawClient) -> None:
    """Apply `settle` to several clients.

    After the first client's barrier, the messages due to the others are already in transit.
    """
    await settle(clients[0])
    for client in clients[1:]:
        await client.nats.flush()


async def wait_total(members: Sequence[RawSubscription], condition: Callable[[list[pb.MsgProto]], bool]) -> None:
    """Wait until `condition` holds for the combined messages of all queue members, or raise TimeoutError."""

    def received() -> list[pb.MsgProto]:
        return [message for member in members for message in member.received]

    def progress() -> int:
        return sum(not message.redelivered for message in received())

    while not condition(received()):
        before = progress()
        tasks = [asyncio.ensure_future(member.wait_until(lambda: condition(received()))) for member in members]
        done, pending = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        for task in pending:
            task.cancel()

        errors = [task.exception() for task in done]
        if None in errors:
            return
        # An idle member times out even while the others receive messages.
        if progress() == before or not isinstance(errors[0], TimeoutError):
            raise errors[0]


def is_probe(heartbeat: NatsMessage) -> bool:
    """Whether a message on a heartbeat inbox is a probe (B450) rather than a regular heartbeat."""
    return re.search(r"\.p\d+-\d+$", heartbeat.reply) is not None


async def wait_heartbeats(client: RawClient, count: int) -> None:
    """Wait for `count` more heartbeats.

    When the last one arrives, the server knows the outcome of the previous one (B340).
    """
    beats: asyncio.Queue[NatsMessage] = asyncio.Queue()
    sid = client.nats.subscribe(client.identity.heartbeat_inbox, beats.put_nowait)
    async with asyncio.timeout(BURST_TIMEOUT_S):
        for _ in range(count):
            while is_probe(await beats.get()):
                pass
    client.nats.unsubscribe(sid)


async def fail_heartbeats(client: RawClient) -> None:
    """Stop answering heartbeats, and wait until the server has noticed (B342)."""
    client.answers_heartbeats = False
    await wait_heartbeats(client, 2)


async def until(
    probe: Callable[[], Awaitable[bool]], what: str, *, timeout_s: float = 30.0, pause_s: float = POLL_S
) -> None:
    """Repeat `probe`, which must make a round trip to the server, until it returns true, or raise TimeoutError."""
    try:
        async with asyncio.timeout(timeout_s):
            while not await probe():
                await asyncio.sleep(pause_s)
    except TimeoutError:
        raise TimeoutError(f"not within {timeout_s} s: {what}") from None


async def restart(server: ServerProcess, end: str, client: RawClient) -> None:
    """Restart the server after a "kill" or a "stop". On return, the client has received everything sent earlier."""
    if end == "kill":
        server.kill()
    else:
        assert server.stop() == SIGTERM_STATUS
    await client.nats.flush()
    server.start()


def listen(nats: RawNats, subject: str) -> list[NatsMessage]:
    """Collect the messages that arrive on `subject` from now on."""
    received: list[NatsMessage] = []
    nats.subscribe(subject, received.append)
    return received


def payloads(messages: list[pb.MsgProto]) -> list[bytes]:
    return [message.data for message in messages]


def marks(messages: list[pb.MsgProto]) -> list[tuple[int, bool, int]]:
    """Return the sequence, redelivered flag and redelivery count of each message."""
    return [(message.sequence, message.redelivered, message.redeliveryCount) for message in messages]
