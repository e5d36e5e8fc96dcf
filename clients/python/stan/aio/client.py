"""A client for NATS Streaming (STAN) servers that runs over a nats-py connection."""

from __future__ import annotations

import asyncio
import secrets
import time as clock
from collections.abc import Awaitable
from contextlib import suppress
from itertools import count
from typing import TYPE_CHECKING, Callable, Protocol

from nats.errors import Error as NatsError
from nats.errors import NoRespondersError

from stan.aio.errors import ErrConnectReqTimeout, ErrTimeoutError, StanError
from stan.aio.lane import Lane
from stan.aio.publishes import AckHandler, Publishes
from stan.aio.subscription import Msg, OnError, OnMessage, Subscription
from stan.aio.wire import encoded_field, varint
from stan.pb import protocol_pb2 as protocol

if TYPE_CHECKING:
    from types import TracebackType

    from nats.aio.client import Client as NatsClient
    from nats.aio.msg import Msg as NatsMsg
    from nats.aio.subscription import Subscription as NatsSubscription

__all__ = [
    "Client", "ErrConnectReqTimeout", "ErrTimeoutError", "Msg", "StanError", "Subscription", "new_guid",
]  # fmt: skip
__version__ = "1.0.0"

DEFAULT_ACKS_SUBJECT = "_STAN.acks.%s"
DEFAULT_DISCOVER_SUBJECT = "_STAN.discover.%s"
DEFAULT_INBOX_SUBJECT = "_INBOX.%s"

DEFAULT_ACK_WAIT = 30
"""Seconds to wait for an acknowledgement, both of a publish and of a delivered message."""
DEFAULT_MAX_INFLIGHT = 1024
"""Maximum number of unacknowledged messages that the server sends to a subscription."""
DEFAULT_CONNECT_TIMEOUT = 2
"""Timeout in seconds of connect, subscribe, unsubscribe and close requests."""
DEFAULT_MAX_PUB_ACKS_INFLIGHT = 16384
"""Maximum number of unacknowledged publishes. At the limit, `publish` waits."""
DEFAULT_PENDING_LIMIT = 8192
"""Number of messages buffered for the application. Further ones are dropped, and the server redelivers them."""
DEFAULT_PING_INTERVAL = 5
"""Seconds between pings, which check that the server still has this client registered."""
DEFAULT_PING_MAX_OUT = 3
"""Number of consecutive unanswered pings after which the connection is considered lost."""
PROTOCOL_ONE = 1

TEMPLATES_MAX = 1000
"""Maximum number of channels whose encoded names are cached."""

DISCOVER_RETRY_S = 0.1
"""Seconds between connect requests while NATS reports no responders."""


class _Request(Protocol):
    def SerializeToString(self) -> bytes: ...  # noqa: N802  protobuf's name


class Client:
    """A session with a streaming server.

        nc = await nats.connect("nats://localhost:4222")
        sc = Client()
        await sc.connect("test-cluster", "my-client", nats=nc)
        await sc.publish("orders", b"hello")

    The server stores a message before acknowledging it, and retains it for subscribers. Call `close` when you are done,
    or use `async with`.
    """

    def __init__(self) -> None:
        self.client_id = ""
        self.unsubscribe_subject = ""
        self.close_subscription_subject = ""
        self.subscriptions: dict[str, Subscription] = {}
        """The open subscriptions, keyed by delivery inbox."""
        self._nats: NatsClient | None = None
        self._listening: list[NatsSubscription] = []
        self._pinging: asyncio.Task[None] | None = None
        self._unanswered = 0
        """Number of consecutive pings without a reply."""
        self._is_open = False

    def __repr__(self) -> str:
        return f"<nats streaming client v{__version__}>"

    @property
    def lane(self) -> Lane:
        """The object that writes and parses this client's NATS messages in batches, bypassing nats-py's slower API."""
        return self._lane

    @property
    def nats(self) -> NatsClient:
        """The underlying NATS connection. Raises StanError before `connect`."""
        if self._nats is None:
            raise StanError("stan: not connected")
        return self._nats

    async def connect(
        self,
        cluster_id: str,
        client_id: str,
        nats: NatsClient | None = None,
        connect_timeout: float = DEFAULT_CONNECT_TIMEOUT,
        max_pub_acks_inflight: int = DEFAULT_MAX_PUB_ACKS_INFLIGHT,
        ping_interval: int = DEFAULT_PING_INTERVAL,
        ping_max_out: int = DEFAULT_PING_MAX_OUT,
        conn_lost_cb: Callable[[Exception], Awaitable[object]] | None = None,
        loop: object = None,
    ) -> None:
        """Open a session as `client_id`, which must be unique among the connected clients.

        `nats` is a connected nats-py client, and stays open when the session closes. `conn_lost_cb` is called once if
        the server stops answering pings or has dropped this client; create a new `Client` to continue. `loop` is
        ignored.

        Raises:
            ErrConnectReqTimeout: no server with this cluster ID replied within `connect_timeout` seconds.
            StanError: the server refused the connection, for example because the client ID is in use.

        """
        if nats is None:
            raise StanError("stan: a connected NATS client is required: pass it as nats=…")
        self._nats, self.client_id, self._timeout_s = nats, client_id, connect_timeout
        self._conn_lost_cb = conn_lost_cb
        self._conn_id = new_guid().encode()
        self._ack_inbox = DEFAULT_ACKS_SUBJECT % new_guid()
        self._ping_inbox = DEFAULT_INBOX_SUBJECT % new_guid()
        self._publishes = Publishes(max_pub_acks_inflight)
        self._unanswered = 0
        self._lane = Lane(nats)
        heartbeats = DEFAULT_INBOX_SUBJECT % new_guid()
        self._listening = [
            await nats.subscribe(heartbeats, cb=self._heartbeat),
            await self._lane.subscribe(self._ack_inbox, self._publishes.settle),
            await nats.subscribe(self._ping_inbox, cb=self._ping_answered),
        ]
        request = protocol.ConnectRequest(
            clientID=client_id,
            heartbeatInbox=heartbeats,
            connID=self._conn_id,
            protocol=PROTOCOL_ONE,
            pingInterval=ping_interval,
            pingMaxOut=ping_max_out,
        )
        try:
            await nats.flush()
            payload = await self._discover(DEFAULT_DISCOVER_SUBJECT % cluster_id, request)
            answer = protocol.ConnectResponse.FromString(payload)
            if answer.error:
                raise StanError(answer.error)  # noqa: TRY301
        except BaseException as error:  # includes cancellation, or heartbeats would keep the client ID in use
            await self._shut_down(StanError("stan: not connected"))
            if isinstance(error, (NatsError, asyncio.TimeoutError)):
                raise ErrConnectReqTimeout(f"stan: failed connecting to '{cluster_id}'") from error
            raise
        self._pub_prefix = answer.pubPrefix
        self._subscribe_subject = answer.subRequests
        self.unsubscribe_subject = answer.unsubRequests
        self.close_subscription_subject = answer.subCloseRequests
        self._close_subject = answer.closeRequests
        self._is_open = True
        if answer.protocol >= PROTOCOL_ONE and answer.pingInterval:
            pings = self._ping(answer.pingRequests, answer.pingInterval, answer.pingMaxOut)
            self._pinging = asyncio.get_running_loop().create_task(pings)
        else:
            self._conn_id = b""  # older servers do not support connection IDs
        self._templates: dict[str, tuple[str, bytes]] = {}
        self._head = encoded_field(b"\n", client_id.encode()) + b"\x12\x16"  # tag and length of the 22-byte GUID
        self._tail = encoded_field(b"2", self._conn_id)
        self._guid_head = secrets.token_hex(6)
        self._guids = count(1)

    async def _discover(self, subject: str, request: protocol.ConnectRequest) -> bytes:
        """Send the connect request and return the reply, retrying while a starting server has not subscribed yet."""
        end = clock.monotonic() + self._timeout_s
        while True:
            try:
                return await self.ask(subject, request)
            except NoRespondersError:
                if clock.monotonic() + DISCOVER_RETRY_S > end:
                    raise
                await asyncio.sleep(DISCOVER_RETRY_S)

    async def ask(self, subject: str, request: _Request) -> bytes:
        """Send a protobuf request to the server and return the reply's payload. Errors of nats-py propagate."""
        answer = await self.nats.request(subject, request.SerializeToString(), timeout=self._timeout_s)
        return bytes(answer.data)

    # ---- publish

    async def publish(
        self,
        subject: str,
        payload: bytes,
        ack_handler: AckHandler | None = None,
        ack_wait: float = DEFAULT_ACK_WAIT,
    ) -> protocol.PubAck | None:
        """Publish to the channel `subject`, and wait for the server's acknowledgement.

        The `error` field of the returned PubAck is empty if the message was stored, and otherwise holds the reason.
        With `ack_handler`, this method returns None without waiting, and the handler receives the PubAck. The
        `max_pub_acks_inflight` argument of `connect` limits the number of unacknowledged publishes.

        Raises ErrTimeoutError if no acknowledgement arrives within `ack_wait` seconds, in which case the message may or
        may not have been stored.
        """
        if not self._is_open:
            raise StanError("stan: not connected")
        template = self._templates.get(subject) or self._template(subject)
        nats_subject, middle = template
        guid = f"{self._guid_head}{next(self._guids):010x}"
        data = b"".join((b"*", varint(len(payload)), payload)) if payload else b""
        await self._publishes.wait_capacity()
        answer: asyncio.Future[protocol.PubAck] = asyncio.get_running_loop().create_future()
        self._publishes.add(guid, ack_handler or answer, ack_wait)
        try:
            encoded = b"".join((self._head, guid.encode(), middle, data, self._tail))
            await self._lane.publish(nats_subject, encoded, self._ack_inbox)
        except BaseException:
            self._publishes.discard(guid)
            raise
        return await answer if ack_handler is None else None

    def _template(self, subject: str) -> tuple[str, bytes]:
        """Return and cache a channel's NATS publish subject and its encoded `subject` field."""
        if not all(subject.split(".")) or any(one.isspace() for one in subject):
            raise StanError(f"stan: invalid subject {subject!r}")  # it would corrupt the NATS control line
        if len(self._templates) >= TEMPLATES_MAX:
            self._templates.clear()
        template = f"{self._pub_prefix}.{subject}", encoded_field(b"\x1a", subject.encode())
        self._templates[subject] = template
        return template

    # ---- subscribe

    async def subscribe(
        self,
        subject: str,
        cb: OnMessage | None = None,
        error_cb: OnError | None = None,
        start_at: str | None = None,
        deliver_all_available: bool = False,
        sequence: int | None = None,
        time: float | None = None,
        manual_acks: bool = False,
        queue: str | None = None,
        ack_wait: int = DEFAULT_ACK_WAIT,
        max_inflight: int = DEFAULT_MAX_INFLIGHT,
        durable_name: str | None = None,
        pending_limits: int = DEFAULT_PENDING_LIMIT,
    ) -> Subscription:
        """Subscribe to the channel `subject`.

        Messages are passed one at a time to the coroutine function `cb`. Without `cb`, use `async for message in
        subscription`. A message is acknowledged once it has been handled, or, with `manual_acks`, by `message.ack()`.
        The server redelivers a message that is not acknowledged within `ack_wait` seconds.

        Args:
            start_at: `new_only`, `last_received`, `first`, `sequence` (with `sequence`) or `time` (with `time`, in Unix
                seconds). An existing durable ignores it and resumes at its own position.
            deliver_all_available: equivalent to `start_at="first"`.
            queue: name of the queue group to join. Each message goes to one of its members.
            durable_name: name of a durable. The server keeps its position for the next subscription with the same name
                and client ID.
            error_cb: called with any exception that `cb` raises.
            max_inflight: maximum number of unacknowledged messages.
            pending_limits: number of messages that may be buffered for `cb`. At least twice `max_inflight` is used.

        Raises:
            StanError: the server refused the subscription.

        """
        request = protocol.SubscriptionRequest(
            clientID=self.client_id,
            subject=subject,
            qGroup=queue or "",
            inbox=DEFAULT_INBOX_SUBJECT % new_guid(),
            maxInFlight=max_inflight,
            ackWaitInSecs=ack_wait,
            durableName=durable_name or "",
            **_start(start_at, sequence, time, deliver_all_available=deliver_all_available),
        )
        subscription = Subscription(
            self, subject, queue, durable_name, cb, error_cb, manual_acks=manual_acks, inbox=request.inbox,
            pending_limit=max(pending_limits, 2 * max_inflight),
        )  # fmt: skip
        if not self._is_open:
            raise StanError("stan: not connected")
        self.subscriptions[request.inbox] = subscription
        requesting: asyncio.Task[bytes] | None = None
        try:
            subscription.sid = await self._lane.subscribe(request.inbox, subscription.received)
            requesting = asyncio.get_running_loop().create_task(self.ask(self._subscribe_subject, request))
            answer = protocol.SubscriptionResponse.FromString(await asyncio.shield(requesting))
            if answer.error:
                raise StanError(answer.error)  # noqa: TRY301
        except BaseException as error:
            await subscription.stop()
            if requesting is not None and isinstance(error, asyncio.CancelledError):
                await self._close_cancelled(subscription, requesting)
            raise
        subscription.start(answer.ackInbox)
        return subscription

    async def _close_cancelled(self, subscription: Subscription, requesting: asyncio.Task[bytes]) -> None:
        """Clean up after a cancelled `subscribe` call: close the subscription if the server still accepts it.

        Otherwise a durable would remain in use, and the application could not subscribe to it again.
        """
        with suppress(StanError, NatsError, asyncio.TimeoutError):
            answer = protocol.SubscriptionResponse.FromString(await requesting)
            if not answer.error:
                subscription.ack_inbox = answer.ackInbox
                await subscription.close()

    async def ack(self, msg: Msg) -> None:
        """Acknowledge a message of a subscription with `manual_acks`."""
        await msg.ack()

    # ---- heartbeats and pings

    async def _heartbeat(self, message: NatsMsg) -> None:
        await self.nats.publish(message.reply, b"")

    async def _ping(self, subject: str, interval_s: float, out_max: int) -> None:
        ping = protocol.Ping(connID=self._conn_id).SerializeToString()
        while True:
            await asyncio.sleep(interval_s)
            self._unanswered += 1
            if self._unanswered > out_max:
                await self._connection_lost(StanError("stan: connection lost due to PING failure"))
                return
            try:
                await self.nats.publish(subject, ping, reply=self._ping_inbox)
            except NatsError as error:
                if self.nats.is_closed:
                    await self._connection_lost(StanError(f"stan: NATS connection closed: {error}"))
                    return

    async def _ping_answered(self, message: NatsMsg) -> None:
        if message.headers:
            return  # a "no responders" status from NATS, not a reply from the server
        answer = protocol.PingResponse.FromString(message.data)
        self._unanswered = 0
        if answer.error:
            # Use a separate task, because shutting down cancels the task that runs this callback.
            self._connection_lost_task = asyncio.get_running_loop().create_task(
                self._connection_lost(StanError(answer.error))
            )

    async def _connection_lost(self, error: StanError) -> None:
        if not self._is_open:
            return
        await self._shut_down(error)
        if self._conn_lost_cb is not None:
            await self._conn_lost_cb(error)

    # ---- shutdown

    async def _shut_down(self, error: Exception) -> None:
        """Stop all local activity of the session, and fail pending publishes and message iterators with `error`."""
        self._is_open = False
        self._publishes.fail_all(error)
        pinging, self._pinging = self._pinging, None
        if pinging is not None and pinging is not asyncio.current_task():
            pinging.cancel()
        for subscription in list(self.subscriptions.values()):
            await subscription.stop(error)
        listening, self._listening = self._listening, []
        for one in listening:
            await self._lane.unsubscribe(one)

    async def close(self) -> None:
        """Close the session and its subscriptions. Durables keep their positions, and the NATS connection stays open.

        Does nothing if the session is already closed or lost. Raises StanError if the server refuses the request.
        """
        if not self._is_open:
            return
        await self._shut_down(StanError("stan: connection closed"))
        answer = protocol.CloseResponse.FromString(
            await self.ask(self._close_subject, protocol.CloseRequest(clientID=self.client_id))
        )
        if answer.error:
            raise StanError(answer.error)

    async def __aenter__(self) -> Client:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        try:
            await self.close()
        except (StanError, NatsError, asyncio.TimeoutError):
            if error is None:  # otherwise the block's own exception is more informative
                raise


def new_guid() -> str:
    """Return a random, unique 22-character ID."""
    return secrets.token_hex(11)


def _start(
    start_at: str | None, sequence: int | None, time: float | None, *, deliver_all_available: bool
) -> dict[str, int]:
    """Return the fields of a subscription request that specify the start position."""
    if deliver_all_available or start_at == "first":
        return {"startPosition": protocol.First}
    if start_at in (None, "new_only"):
        return {"startPosition": protocol.NewOnly}
    if start_at == "last_received":
        return {"startPosition": protocol.LastReceived}
    if start_at == "sequence" and sequence is not None:
        return {"startPosition": protocol.SequenceStart, "startSequence": sequence}
    if start_at == "time" and time is not None:
        return {"startPosition": protocol.TimeDeltaStart, "startTimeDelta": max(int((clock.time() - time) * 1e9), 0)}
    raise ValueError(
        f"start_at={start_at!r}, allowed: new_only, last_received, first, sequence with sequence=…, time with time=…"
    )
