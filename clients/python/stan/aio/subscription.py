"""A subscription and its messages."""

from __future__ import annotations

import asyncio
import json
import time
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, Callable, Generic, Protocol, TypeVar

from stan.aio.callbacks import caller, is_cancelled, logger
from stan.aio.errors import MessageRequestTimeoutError, StanError
from stan.aio.keep_alive import KeepAlive
from stan.aio.wire import encoded_field, varint
from stan.pb.protocol_pb2 import MsgProto, UnsubscribeRequest

if TYPE_CHECKING:
    from types import TracebackType

    from nats.aio.subscription import Subscription as NatsSubscription

    from stan.aio.endings import Endings
    from stan.aio.lane import Lane

TIME_SLICE_S = 0.01
"""Seconds of message handling after which a subscription yields to the event loop, so that acks are flushed."""

OnMessage = Callable[["Msg"], Awaitable[object]]
OnError = Callable[[Exception], Awaitable[object]]

_Value = TypeVar("_Value")


class Session(Protocol):
    """The part of `stan.aio.client.Client` that its subscriptions use."""

    client_id: str
    cancels_callbacks: bool
    unsubscribe_subject: str
    close_subscription_subject: str
    ping_subject: str
    subscriptions: dict[str, Subscription]

    @property
    def lane(self) -> Lane: ...

    @property
    def endings(self) -> Endings: ...

    @property
    def request_timeout_s(self) -> float: ...


class Assignable(Generic[_Value]):
    """A computed attribute that an assignment replaces.

    It is used for names that asyncio-nats-streaming lacks, because programs may store their own values under them.
    """

    def __init__(self, compute: Callable[[Any], _Value]) -> None:
        self._compute = compute
        self.__doc__ = compute.__doc__

    def __get__(self, instance: object, owner: type | None = None) -> _Value:
        return self if instance is None else self._compute(instance)  # type: ignore[return-value]


class Msg:
    """A delivered message. `proto` is the underlying MsgProto with all its fields.

    Unit tests can create an empty `Msg()` and assign its `proto`.
    """

    _is_rejected = False
    """Whether `nak` or `term` was called, which rules out the automatic ack."""

    def __init__(self, proto: MsgProto = None, sub: Subscription = None) -> None:  # type: ignore[assignment]
        self.proto = proto
        self.sub = sub

    @Assignable
    def subject(self) -> str:
        """The name of the channel."""
        return self.proto.subject

    @property
    def data(self) -> bytes:
        """The message's payload."""
        return self.proto.data

    @property
    def sequence(self) -> int:
        """The message's sequence number in its channel, starting at 1."""
        return self.proto.sequence

    @property
    def seq(self) -> int:
        """An alias of `sequence`."""
        return self.proto.sequence

    @property
    def timestamp(self) -> int:
        """The time at which the server stored the message, in nanoseconds since the Unix epoch."""
        return self.proto.timestamp

    @Assignable
    def redelivered(self) -> bool:
        """Whether the message may have been delivered before."""
        return self.proto.redelivered

    async def ack(self) -> None:
        """Acknowledge the message. This is needed only with `manual_acks`."""
        await self.sub.ack(self)

    async def in_progress(self) -> None:
        """Restart the message's ack wait.

        Like `nak` and `term`, this raises StanError if the subscription no longer holds the message, and
        asyncio.TimeoutError if the server is unreachable or does not support the request.
        """
        await self.sub.request_action("in_progress", self.proto.sequence)

    async def nak(self, delay: float = 0) -> None:
        """Request redelivery after `delay` seconds. Even if this fails, there is no automatic ack."""
        await self._reject("nak", delay)

    async def term(self) -> None:
        """Make the message a dead letter, or drop it. Even if this fails, there is no automatic ack."""
        await self._reject("term", 0)

    async def _reject(self, action: str, delay: float) -> None:
        self._is_rejected = True
        self.sub.stop_extending(self)
        await self.sub.request_action(action, self.proto.sequence, delay)

    def __repr__(self) -> str:
        return f"<nats streaming msg sequence={self.proto.sequence}, time={self.proto.timestamp}>"


class Subscription:
    """A subscription created by `Client.subscribe`.

    Messages are passed to the callback one at a time. If there is no callback, iterate with `async for`. With `async
    with`, the subscription is closed when the block exits, and a durable keeps its position.
    """

    def __init__(
        self,
        client: Session,
        subject: str,
        queue: str | None,
        durable_name: str | None,
        cb: OnMessage | None,
        error_cb: OnError | None,
        *,
        manual_acks: bool,
        inbox: str,
        pending_limit: int,
        keep_alive_s: float = 0,
    ) -> None:
        self.subject = subject
        self.queue = queue
        self.durable_name = durable_name
        self.cb = cb
        self.error_cb = error_cb
        self.manual_acks = manual_acks
        self.inbox = inbox
        self.ack_inbox = ""
        """The subject for acknowledgements. It is set when the server accepts the subscription."""
        self.sid: NatsSubscription | None = None
        """The underlying nats-py subscription to the delivery inbox."""
        self._client = client
        self._pending_limit = pending_limit
        self._keep_alive = (
            KeepAlive(partial(self.request_action, "in_progress"), keep_alive_s) if keep_alive_s else None
        )
        self._messages: deque[bytes] = deque()
        self._wakeup = asyncio.Event()
        """An event that is set when messages arrive or the subscription stops."""
        self._slice_ends_s = 0.0
        self._task: asyncio.Task[None] | None = None
        self._is_stopped = False
        self._stop_error: Exception | None = None
        """The error that stopped the subscription, or None if the application stopped it."""
        self._endings: dict[str, asyncio.Task[str]] = {}
        """The unsubscribe or close request whose result the application has not received yet, by NATS subject."""

    @property
    def pending_queue_size(self) -> int:
        """The number of received messages that the application has not processed yet."""
        return len(self._messages)

    # ---- messages

    def received(self, payloads: Sequence[bytes]) -> None:
        """Buffer incoming messages for the application, or drop them if the buffer is full."""
        if len(self._messages) >= self._pending_limit or self._is_stopped:
            return  # the server redelivers them
        self._messages.extend(payloads if self._keep_alive is None else self._keep_alive.admit(payloads))
        self._wakeup.set()

    def start(self, ack_inbox: str) -> None:
        """Start delivering messages to the application, once the server has accepted the subscription."""
        self.ack_inbox = ack_inbox
        self._ack_head = encoded_field(b"\n", self.subject.encode()) + b"\x10"
        if self.cb is not None:
            self._task = asyncio.get_running_loop().create_task(self._serve())

    async def next(self) -> Msg:
        """Wait for the next message and return it. The caller must acknowledge it.

        Once the subscription has stopped, raises the error that stopped it, or StopAsyncIteration.
        """
        if time.monotonic() >= self._slice_ends_s:
            await asyncio.sleep(0)
            self._slice_ends_s = time.monotonic() + TIME_SLICE_S
        while not self._messages:
            if self._is_stopped:
                raise self._stop_error or StopAsyncIteration
            self._wakeup.clear()
            await self._wakeup.wait()
        message = Msg(MsgProto.FromString(self._messages.popleft()), self)
        if self._keep_alive is not None:
            self._keep_alive.begin(message, message.proto.sequence)
        return message

    async def _serve(self) -> None:
        """Pass each message to `cb`. If it raises, call `error_cb` and leave the message unacknowledged."""
        caller.set(self)
        while True:
            try:
                message = await self.next()
            except (StanError, StopAsyncIteration):
                return  # the client reports a lost connection through `conn_lost_cb`
            try:
                await self.cb(message)  # type: ignore[misc]  # the application may replace it
                if not (self.manual_acks or message._is_rejected):  # noqa: SLF001
                    await self.ack(message)
            except asyncio.CancelledError:
                if is_cancelled(if_unknown=True):
                    raise
                await self._failed(StanError("stan: an operation that the callback awaited was cancelled"))
            except Exception as error:  # noqa: BLE001  the callback may raise anything
                await self._failed(error)
            finally:
                if self._keep_alive is not None:
                    self._keep_alive.finish(message)

    async def _failed(self, error: Exception) -> None:
        if self.error_cb is None:
            logger.error("the callback failed for a message on channel %s", self.subject, exc_info=error)
            return
        try:
            await self.error_cb(error)
        except Exception:  # noqa: BLE001  the callback may raise anything
            logger.exception("Exception in error callback for subscription to '%s'", self.subject)

    async def ack(self, message: Msg) -> None:
        """Acknowledge a message, so that the server does not redeliver it."""
        if self._keep_alive is not None:
            self._keep_alive.finish(message)
        await self._client.lane.publish(self.ack_inbox, self._ack_head + varint(message.proto.sequence))

    def stop_extending(self, message: Msg) -> None:
        """End `keep_alive` for one message."""
        if self._keep_alive is not None:
            self._keep_alive.finish(message)

    async def request_action(self, action: str, sequence: int | list[int], delay: float = 0) -> None:
        """Send an `in_progress`, `nak` or `term` request, and raise unless the server confirms it."""
        client, unsupported = self._client, f"stan: the server does not support {action}"
        if self._is_stopped:
            raise StanError(f"stan: cannot send {action}: the subscription has ended")
        if not client.ping_subject:
            raise StanError(unsupported)
        fields = {"action": action, "client": client.client_id, "channel": self.subject, "inbox": self.inbox}
        payload = json.dumps({**fields, "sequence": sequence, "delay": delay}).encode()
        try:
            reply = await client.lane.request(client.ping_subject, payload, client.request_timeout_s)
        except asyncio.TimeoutError as error:
            raise MessageRequestTimeoutError(action) from error
        if not reply.startswith(b"{"):  # the request happened to be a valid ping of an unknown connection
            raise StanError(unsupported)
        if refusal := json.loads(reply).get("error"):
            raise StanError(f"stan: {action} refused: {refusal}")

    def __aiter__(self) -> AsyncIterator[Msg]:
        """Iterate over the messages of a subscription that has no callback.

        Unless `manual_acks` is set, each message is acknowledged when the next one is requested. Several tasks may
        iterate concurrently, and each message goes to one of them.
        """
        if self.cb is not None:
            raise StanError("stan: cannot iterate over a subscription that has a callback")
        return _Messages(self)

    # ---- shutdown

    async def unsubscribe(self) -> None:
        """Remove the subscription. The server discards the position of a durable."""
        await self._end_on_server(self._client.unsubscribe_subject)

    async def close(self) -> None:
        """Close the subscription. A durable keeps its position, and resumes there when it is opened again."""
        await self._end_on_server(self._client.close_subscription_subject)

    async def _end_on_server(self, subject: str) -> None:
        """Request the end of the subscription. After a timeout the request continues, and another call waits for it."""
        self.halt()
        client = self._client
        ending = self._endings.get(subject)
        if ending is None or ending.cancelled():
            request = UnsubscribeRequest(
                clientID=client.client_id,
                subject=self.subject,
                inbox=self.ack_inbox,
                durableName=self.durable_name or "",
            )
            ending = self._endings[subject] = client.endings.start(subject, request)
        await asyncio.wait([ending], timeout=client.request_timeout_s)
        if not ending.done() or ending.cancelled():
            raise client.endings.timeout_error()
        self._endings.pop(subject, None)
        if ending.result():
            raise StanError(ending.result())

    async def stop(self, error: Exception | None = None) -> None:
        """Stop receiving, without notifying the server. Iterators raise `error`, or end normally if it is None."""
        self.halt(error)
        await asyncio.sleep(0)  # lets nats-py unsubscribe

    def halt(self, error: Exception | None = None) -> None:
        """The synchronous form of `stop`. It never cancels the callback that has called it."""
        self._client.subscriptions.pop(self.inbox, None)
        if self._is_stopped:
            return
        self._is_stopped = True
        self._stop_error = error
        self._messages.clear()
        if self._keep_alive is not None:
            self._keep_alive.stop()
        self._wakeup.set()
        if self._task is not None and self._client.cancels_callbacks and caller.get() is not self:
            self._task.cancel()
        if self.sid is not None:
            self._client.lane.unsubscribe(self.sid)

    async def __aenter__(self) -> Subscription:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if not self._is_stopped:
            await self.close()


class _Messages:
    """The iterator of one `async for` loop over a subscription.

    Unless `manual_acks` is set, it acknowledges the message that it returned last when the next one is requested. It
    never acknowledges the messages of other loops, which may still be processing them.
    """

    def __init__(self, subscription: Subscription) -> None:
        self._subscription = subscription
        self._last: Msg | None = None

    def __del__(self) -> None:
        if self._last is not None:  # `break` or an exception has ended the loop
            self._subscription.stop_extending(self._last)

    def __aiter__(self) -> _Messages:
        return self

    async def __anext__(self) -> Msg:
        last, self._last = self._last, None
        if last is not None:
            if self._subscription.manual_acks or last._is_rejected:  # noqa: SLF001
                self._subscription.stop_extending(last)
            else:
                await last.ack()
        message = self._last = await self._subscription.next()
        return message
