"""A client for NATS Streaming (STAN) servers that runs over a nats-py connection."""

from __future__ import annotations

import asyncio
import math
import secrets
import time as clock
from collections.abc import Awaitable
from itertools import count
from typing import TYPE_CHECKING, Callable, Protocol

from nats.errors import ConnectionClosedError, NoRespondersError
from nats.errors import Error as NatsError

from stan.aio import connection
from stan.aio.callbacks import logger
from stan.aio.endings import RETRY_S, Endings
from stan.aio.errors import ErrConnectReqTimeout, ErrTimeoutError, StanError
from stan.aio.lane import Lane
from stan.aio.publishes import AckHandler, Publishes
from stan.aio.subscription import Assignable, Msg, OnError, OnMessage, Subscription
from stan.aio.wire import encoded_field, varint
from stan.pb import protocol_pb2 as protocol

if TYPE_CHECKING:
    from types import TracebackType

    from nats.aio.client import Client as NatsClient
    from nats.aio.msg import Msg as NatsMsg
    from nats.aio.subscription import Subscription as NatsSubscription

__all__ = [
    "Client", "ErrConnectReqTimeout", "ErrTimeoutError", "Msg", "StanError", "Subscription", "logger", "new_guid",
]  # fmt: skip
__version__ = "1.2.0"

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

CLOSED_UNACKNOWLEDGED = "stan: connection closed before the acknowledgement arrived: the message may have been stored"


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

    cancels_callbacks = True
    """Whether the end of a subscription or of the session cancels a running message callback, as it does in
    asyncio-nats-streaming. Otherwise the callback finishes in the background. `stan.connect` sets it to False."""

    def __init__(self) -> None:
        self.client_id = ""
        self.unsubscribe_subject = ""
        self.close_subscription_subject = ""
        self.ping_subject = ""
        self.subscriptions: dict[str, Subscription] = {}
        """The open subscriptions, keyed by delivery inbox."""
        self._sub_map = self.subscriptions  # libraries such as faststan use this name, and `_nc`
        self._nc: NatsClient | None = None
        self._own_connection: connection.Connection | None = None
        """The NATS connection, if `connect` has opened it."""
        self._ended: asyncio.Future[None] | None = None
        """A future that completes when the session has been closed or lost."""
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
    def endings(self) -> Endings:
        """The requests that end subscriptions, which continue in the background after a timeout."""
        return self._endings

    @property
    def request_timeout_s(self) -> float:
        """The `connect_timeout` of the session, which applies to every request."""
        return math.inf if self._connect_timeout is None else self._connect_timeout

    @Assignable
    def nats(self) -> NatsClient:
        """The underlying NATS connection. Raises StanError before `connect`."""
        if self._nc is None:
            raise StanError("stan: not connected")
        return self._nc

    async def connect(
        self,
        cluster_id: str,
        client_id: str,
        nats: NatsClient | None = None,
        connect_timeout: float | None = DEFAULT_CONNECT_TIMEOUT,
        max_pub_acks_inflight: int = DEFAULT_MAX_PUB_ACKS_INFLIGHT,
        ping_interval: int = DEFAULT_PING_INTERVAL,
        ping_max_out: int = DEFAULT_PING_MAX_OUT,
        conn_lost_cb: Callable[[Exception], Awaitable[object]] | None = None,
        loop: object = None,
    ) -> None:
        """Open a session as `client_id`, which must be unique among the connected clients.

        `nats` is a connected nats-py client, and stays open when the session closes. Without it, the session uses the
        connection of this object's previous session, or else has its own to nats://127.0.0.1:4222. `conn_lost_cb` is
        called once if the server stops answering pings or has dropped this client; create a new `Client` to continue.
        A `max_pub_acks_inflight` of 0 means no limit. `loop` is ignored.

        Raises:
            ErrConnectReqTimeout: no server with this cluster ID replied within `connect_timeout` seconds.
            StanError: the server refused the connection, for example because the client ID is in use.
            ConnectionError: `nats` was omitted, and NATS is unreachable.

        """
        if nats is None:
            nats = await self._default_connection()
        self._nc = nats
        self.client_id = client_id
        self._connect_timeout = connect_timeout
        self._conn_lost_cb = conn_lost_cb
        self._conn_id = new_guid().encode()
        self._ack_inbox = DEFAULT_ACKS_SUBJECT % new_guid()
        self._ping_inbox = DEFAULT_INBOX_SUBJECT % new_guid()
        self._publishes = Publishes(max_pub_acks_inflight)
        self._unanswered = 0
        self._lane = Lane(nats)
        self._endings = Endings(self)
        heartbeats = DEFAULT_INBOX_SUBJECT % new_guid()
        request = protocol.ConnectRequest(
            clientID=client_id,
            heartbeatInbox=heartbeats,
            connID=self._conn_id,
            protocol=PROTOCOL_ONE,
            pingInterval=ping_interval,
            pingMaxOut=ping_max_out,
        )
        try:
            lane, timeout_s = self._lane, self.request_timeout_s
            self._listening.append(await lane.listen(heartbeats, self._heartbeat, timeout_s))
            self._listening.append(await lane.subscribe(self._ack_inbox, self._publishes.settle, timeout_s))
            self._listening.append(await lane.listen(self._ping_inbox, self._ping_answered, timeout_s))
            payload = await self._until_served(lambda: self.ask(DEFAULT_DISCOVER_SUBJECT % cluster_id, request))
            answer = protocol.ConnectResponse.FromString(payload)
            if answer.error:
                raise StanError(answer.error)  # noqa: TRY301
        except BaseException as error:  # includes cancellation, or heartbeats would keep the client ID in use
            is_unanswered = bool(self._listening) and isinstance(error, NatsError)
            self._stop(StanError("stan: not connected"))
            await self._release(StanError("stan: not connected"))
            if is_unanswered or isinstance(error, asyncio.TimeoutError):
                raise ErrConnectReqTimeout(f"stan: failed connecting to '{cluster_id}'") from error
            raise
        self._pub_prefix = answer.pubPrefix
        self._subscribe_subject = answer.subRequests
        self.unsubscribe_subject = answer.unsubRequests
        self.close_subscription_subject = answer.subCloseRequests
        self.ping_subject = answer.pingRequests
        self._close_subject = answer.closeRequests
        self._is_open = True
        self._ended = asyncio.get_running_loop().create_future()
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

    async def _default_connection(self) -> NatsClient:
        if self._nc is not None and not self._nc.is_closed:
            return self._nc
        own = connection.Connection()
        await own.open(connection.DEFAULT_URL, connection.CONNECT_S)
        self._own_connection = own
        return own

    async def _until_served(self, attempt: Callable[[], Awaitable[bytes]]) -> bytes:
        """Return the reply to a request. Repeat it until the timeout while no server listens, as during a failover."""
        end = clock.monotonic() + self.request_timeout_s
        while True:
            try:
                return await attempt()
            except NoRespondersError:
                if clock.monotonic() + RETRY_S > end:
                    raise
                await asyncio.sleep(RETRY_S)

    async def ask(self, subject: str, request: _Request) -> bytes:
        """Send a protobuf request to the server and return the reply's payload, or raise RequestTimeoutError."""
        if self._nc is None:
            raise StanError("stan: not connected")
        return await self._lane.request(subject, request.SerializeToString(), self.request_timeout_s)

    # ---- publish

    async def publish(
        self,
        subject: str,
        payload: bytes,
        ack_handler: AckHandler | None = None,
        ack_wait: float | None = DEFAULT_ACK_WAIT,
    ) -> protocol.PubAck | None:
        """Publish to the channel `subject`, and wait for the server's acknowledgement.

        The `error` field of the returned PubAck is empty if the message was stored, and otherwise holds the reason.
        With `ack_handler`, this method returns None without waiting, and the handler receives the PubAck. The
        `max_pub_acks_inflight` argument of `connect` limits the number of unacknowledged publishes, and of calls that
        are queued for slow handlers.

        Raises ErrTimeoutError if no acknowledgement arrives within `ack_wait` seconds, in which case the message may or
        may not have been stored. With `ack_wait=None` there is no timeout.
        """
        if not self._is_open:
            raise StanError("stan: not connected")
        template = self._templates.get(subject) or self._template(subject)
        nats_subject, middle = template
        guid = f"{self._guid_head}{next(self._guids):010x}"
        data = b"".join((b"*", varint(len(payload)), payload)) if payload else b""
        encoded = b"".join((self._head, guid.encode(), middle, data, self._tail))
        if ack_handler is None:
            answer: asyncio.Future[protocol.PubAck] = asyncio.get_running_loop().create_future()
            await self._publishes.add(guid, answer, ack_wait, has_handler=False)
        else:
            await self._publishes.add(guid, ack_handler, ack_wait, has_handler=True)
        try:
            flushing = await self._lane.publish(nats_subject, encoded, self._ack_inbox)
        except BaseException:
            self._publishes.discard(guid)
            raise
        if ack_handler is None:
            return await answer
        if flushing is not None and self._ended is not None:
            await asyncio.wait([flushing, self._ended], timeout=ack_wait, return_when=asyncio.FIRST_COMPLETED)
        return None

    def _template(self, subject: str) -> tuple[str, bytes]:
        """Return and cache a channel's NATS publish subject and its encoded `subject` field."""
        if not all(subject.split(".")) or any(char.isspace() for char in subject):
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
        keep_alive: bool = False,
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
            keep_alive: extend the ack wait of a message while it is handled or waits behind one that is, and ignore
                its redeliveries meanwhile. The handler must not block the event loop.

        Raises:
            StanError: the server refused the subscription.
            RequestTimeoutError: the server did not reply. If it has created the subscription, the client closes it.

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
            pending_limit=max(pending_limits, 2 * max_inflight), keep_alive_s=ack_wait if keep_alive else 0,
        )  # fmt: skip
        self._check_open()
        # An earlier subscription that the server still has could hold the durable name.
        if not await self._endings.wait(self.request_timeout_s, subject):
            raise self._endings.timeout_error()
        try:
            subscription.sid = await self._lane.subscribe(request.inbox, subscription.received, self.request_timeout_s)
            self.subscriptions[request.inbox] = subscription
            reply = await self._until_served(lambda: self._request_subscription(request))
        except BaseException:
            await subscription.stop()
            raise
        subscription.start(protocol.SubscriptionResponse.FromString(reply).ackInbox)
        return subscription

    async def _request_subscription(self, request: protocol.SubscriptionRequest) -> bytes:
        """Return the reply with which the server accepts `request`. In any other case, no subscription remains."""
        self._check_open()
        reply = asyncio.get_running_loop().create_task(self.ask(self._subscribe_subject, request))
        try:
            await asyncio.wait([reply])  # a cancellation leaves the request running, so that its outcome becomes known
            error = protocol.SubscriptionResponse.FromString(reply.result()).error
            if error:
                raise StanError(error)  # noqa: TRY301
        except BaseException:
            self._endings.undo(request, reply)
            raise
        return reply.result()

    def _check_open(self) -> None:
        if not self._is_open:
            raise StanError("stan: not connected")

    async def ack(self, msg: Msg) -> None:
        """Acknowledge a message of a subscription with `manual_acks`."""
        await msg.ack()

    # ---- heartbeats and pings

    async def _heartbeat(self, message: NatsMsg) -> None:
        await self._lane.publish(message.reply, b"")

    async def _ping(self, subject: str, interval_s: float, out_max: int) -> None:
        ping = protocol.Ping(connID=self._conn_id).SerializeToString()
        while True:
            await asyncio.sleep(interval_s)
            self._unanswered += 1
            if self._unanswered > out_max:
                await self._connection_lost(StanError("stan: connection lost due to PING failure"))
                return
            try:
                await self._lane.publish(subject, ping, self._ping_inbox)
            except ConnectionClosedError as error:
                await self._connection_lost(StanError(f"stan: NATS connection closed: {error}"))
                return
            except NatsError:
                continue  # the ping counts as unanswered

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
        self._stop(error)
        await self._release(error)
        if self._conn_lost_cb is not None:
            await self._conn_lost_cb(error)

    # ---- shutdown

    def _stop(self, error: Exception) -> None:
        """Stop pinging and delivering, and fail unsent publishes and message iterators with `error`."""
        self._is_open = False
        self._publishes.refuse(error)
        pinging, self._pinging = self._pinging, None
        if pinging is not None and pinging is not asyncio.current_task():
            pinging.cancel()
        for subscription in list(self.subscriptions.values()):
            subscription.halt(error)

    async def _release(self, error: Exception) -> None:
        """Stop waiting for replies, fail unacknowledged publishes with `error`, and release the NATS resources."""
        self._endings.stop()
        self._publishes.fail_all(error)
        while self._listening:
            self._lane.unsubscribe(self._listening.pop())
        own, self._own_connection = self._own_connection, None
        if self._ended is not None and not self._ended.done():
            self._ended.set_result(None)
        await asyncio.sleep(0)  # lets nats-py unsubscribe
        if own is not None:
            await own.close_or_abort()

    async def close(self) -> None:
        """Close the session and its subscriptions. Durables keep their positions. See also `cancels_callbacks`.

        Waits for outstanding acknowledgements and then for their handlers, each for at most `connect_timeout`. A NATS
        connection that was passed to `connect` stays open. Does nothing if the session is already closed or lost.

        Raises:
            StanError: the server refused the request.
            RequestTimeoutError: the server did not reply. It drops the client when its heartbeats go unanswered.

        """
        if not self._is_open:
            if self._ended is not None:
                await asyncio.wait([self._ended])  # another task may still be closing the session
            return
        publishes, timeout_s = self._publishes, self.request_timeout_s
        self._stop(StanError("stan: connection closed"))
        try:
            await self._endings.wait(timeout_s)  # they would fail if the server handled this request first
            # This request is never repeated: it names only the client ID, which a new session may have taken by then.
            reply = await self.ask(self._close_subject, protocol.CloseRequest(clientID=self.client_id))
            await publishes.wait_settled(timeout_s)
        finally:
            await self._release(StanError(CLOSED_UNACKNOWLEDGED))
            await publishes.wait_handled(timeout_s)
        error = protocol.CloseResponse.FromString(reply).error
        if error:
            raise StanError(error)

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
    if start_at in (None, "", "new", "new_only"):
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
