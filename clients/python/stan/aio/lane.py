"""A fast path through nats-py for the high-volume traffic of a streaming client.

nats-py passes each message through a regular-expression parser, a queue and a task, which costs more than all other
processing together. This module extracts the frames of the client's subscriptions in batches before they reach that
parser, and writes outgoing frames directly in nats-py's format. It relies on private attributes of nats-py, and falls
back to the public API if any is missing.

Once nats-py's write buffer is full, each of its calls waits without a timeout until NATS reads again. This module
therefore runs those calls as tasks, and limits how long it waits for them. It never cancels them: nats-py swallows the
cancellation, and some versions then stop flushing.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Coroutine, Sequence
from typing import TYPE_CHECKING, Any, Callable, TypeVar

from nats import errors
from nats.aio.errors import ErrConnectionClosed, ErrConnectionDraining, ErrMaxPayload

from stan.aio.errors import NoServerError, RequestTimeoutError

if TYPE_CHECKING:
    from nats.aio.client import Client as NatsClient
    from nats.aio.msg import Msg as NatsMsg
    from nats.aio.subscription import Subscription as NatsSubscription

PayloadHandler = Callable[[Sequence[bytes]], None]
"""A callback that receives a batch of one subscription's payloads, in order."""

CRLF = b"\r\n"
NEEDED = ("_ps", "_pending", "_pending_data_size", "_max_pending_size", "_flush_queue", "_flush_pending", "stats")
"""The private attributes that a nats-py connection must have for this module to bypass its parser and writer."""

LINES_MAX = 4096
"""Maximum number of parsed control lines to cache. Many frames have identical control lines."""

ERRORS: dict[type, type[Exception]] = {
    errors.TimeoutError: RequestTimeoutError,
    errors.NoRespondersError: NoServerError,
    errors.ConnectionClosedError: ErrConnectionClosed,
    errors.ConnectionDrainingError: ErrConnectionDraining,
    errors.MaxPayloadError: ErrMaxPayload,
}
"""For each error of nats-py, the subclass that handlers written for asyncio-nats-client also catch."""

_Result = TypeVar("_Result")


class Lane:
    """Subscribes and publishes on one nats-py connection, bypassing nats-py's slow per-message code where possible."""

    def __init__(self, nats: NatsClient) -> None:
        self._nats: Any = nats
        self._frames = _frames_of(nats)
        self._calls: set[asyncio.Task[Any]] = set()
        """The running calls of nats-py. The event loop keeps only weak references to tasks."""
        self._flushing: asyncio.Task[None] | None = None

    async def listen(
        self, subject: str, callback: Callable[[NatsMsg], Awaitable[None]], timeout_s: float
    ) -> NatsSubscription:
        """Subscribe to `subject` through nats-py's ordinary path, without a limit on pending messages."""
        call = self._start(self._nats.subscribe(subject, cb=callback, pending_msgs_limit=0, pending_bytes_limit=0))

        async def undo() -> None:
            self.unsubscribe(await call)

        try:
            return await _result(call, timeout_s)
        except BaseException:
            self._start(undo())
            raise

    async def subscribe(self, subject: str, handler: PayloadHandler, timeout_s: float) -> NatsSubscription:
        """Subscribe to `subject`, and call `handler` with the payloads that arrive."""

        async def on_message(message: NatsMsg) -> None:
            handler((message.data,))

        subscription = await self.listen(subject, on_message, timeout_s)
        if self._frames is not None:
            self._frames.register(subscription, handler)
        return subscription

    def unsubscribe(self, subscription: NatsSubscription) -> None:
        """Unregister the subscription's handler. nats-py unsubscribes in the next loop iteration."""
        if self._frames is not None:
            self._frames.unregister(subscription)
        if not self._nats.is_closed:
            self._start(subscription.unsubscribe())

    async def request(self, subject: str, payload: bytes, timeout_s: float) -> bytes:
        """Send a request and return the reply's payload. The timeout includes the wait for the write buffer."""
        reply = await _result(self._start(self._nats.request(subject, payload, timeout=timeout_s)), timeout_s)
        return bytes(reply.data)

    async def publish(self, subject: str, payload: bytes, reply: str = "") -> asyncio.Task[None] | None:
        """Add a message to the write buffer, without waiting for the socket. The caller must have checked `subject`.

        If the buffer is now full, return a task that finishes when it has been flushed, for use as backpressure.
        """
        nats = self._nats
        if self._frames is None or not nats.is_connected or nats.is_draining or len(payload) > nats.max_payload:
            call: asyncio.Task[None] = self._start(nats.publish(subject, payload, reply=reply))
            await asyncio.sleep(0)  # the call has now failed, or has buffered the message
            if not call.done():
                return call
            await _result(call, 0)
            return None
        stats = nats.stats
        stats["out_msgs"] += 1
        stats["out_bytes"] += len(payload)
        head = f"PUB {subject} {reply} {len(payload)}\r\n" if reply else f"PUB {subject} {len(payload)}\r\n"
        frame = b"".join((head.encode(), payload, CRLF))
        nats._pending.append(frame)  # noqa: SLF001
        nats._pending_data_size += len(frame)  # noqa: SLF001
        if nats._flush_queue.empty():  # noqa: SLF001
            await nats._flush_pending()  # noqa: SLF001  only wakes the flusher
        if not 0 < nats._max_pending_size < nats._pending_data_size:  # noqa: SLF001
            return None
        if self._flushing is None or self._flushing.done():
            self._flushing = self._start(nats._flush_pending(force_flush=True))  # noqa: SLF001
        return self._flushing

    def _start(self, call: Coroutine[Any, Any, _Result]) -> asyncio.Task[_Result]:
        task = asyncio.get_running_loop().create_task(call)
        self._calls.add(task)
        task.add_done_callback(self._finished)
        return task

    def _finished(self, task: asyncio.Task[Any]) -> None:
        self._calls.discard(task)
        if not task.cancelled():
            task.exception()  # the caller may have stopped waiting


async def _result(call: asyncio.Task[_Result], timeout_s: float) -> _Result:
    """Return the result of a call of nats-py, or raise its error as the class in ERRORS."""
    if not call.done():
        await asyncio.wait([call], timeout=timeout_s)
    if not call.done():
        raise RequestTimeoutError
    translated = ERRORS.get(type(call.exception()))
    if translated is not None:
        raise translated
    return call.result()


class _Frames:
    """A replacement for nats-py's protocol parser that speeds up the streaming client's subscriptions.

    It passes their payloads directly to the registered handlers, and forwards all other NATS frames to nats-py.
    """

    def __init__(self, nats: Any) -> None:
        self._nats = nats
        self._parser = nats._ps  # noqa: SLF001
        self.handlers: dict[bytes, PayloadHandler] = {}
        """The payload handlers, keyed by subscription ID as it appears on the wire."""
        self._lines: dict[bytes, tuple[int, PayloadHandler | None]] = {}
        """A cache that maps a control line to its payload size and handler."""
        self._remainder = b""
        self._resets = 0

    def register(self, subscription: Any, handler: PayloadHandler) -> None:
        self.handlers[b"%d" % subscription._id] = handler  # noqa: SLF001
        self._lines.clear()

    def unregister(self, subscription: Any) -> None:
        self.handlers.pop(b"%d" % subscription._id, None)  # noqa: SLF001
        self._lines.clear()

    def reset(self) -> None:
        """Discard any partial frame. nats-py calls this when it reconnects."""
        self._resets += 1
        self._remainder = b""
        self._parser.reset()

    async def parse(self, data: bytes = b"") -> None:
        """Parse the bytes of one socket read, and dispatch the complete frames."""
        data = self._remainder + data
        self._remainder = b""
        resets = self._resets
        position = foreign_start = 0  # frames for nats-py's parser begin at `foreign_start`
        batch: list[bytes] = []
        handler: PayloadHandler | None = None
        while (line_end := data.find(CRLF, position)) >= 0:
            line = data[position:line_end]
            size, frame_handler = self._lines.get(line) or self._parsed(line)
            start = line_end + 2
            stop = start + size + 2 if size >= 0 else start
            if stop > len(data):
                break
            if frame_handler is not handler and batch:
                self._deliver(handler, batch)
                batch = []
            handler = frame_handler
            if frame_handler is not None:
                if foreign_start < position:
                    await self._parser.parse(data[foreign_start:position])
                    if self._resets != resets:
                        return
                batch.append(data[start : stop - 2])
                foreign_start = stop
            position = stop
        if batch:
            self._deliver(handler, batch)
        self._remainder = data[position:]
        if foreign_start < position:
            await self._parser.parse(data[foreign_start:position])

    def _parsed(self, line: bytes) -> tuple[int, PayloadHandler | None]:
        """Parse a NATS protocol line such as `MSG ...`, and return the size of its payload and the handler for it.

        The size is -1 if no payload follows. The handler is None if the frame is left to nats-py.
        """
        words = line.split()
        if len(words) < 4 or words[0] not in (b"MSG", b"HMSG") or not words[-1].isdigit():
            return -1, None
        found = int(words[-1]), self.handlers.get(words[2]) if words[0] == b"MSG" else None
        if len(self._lines) >= LINES_MAX:
            self._lines.clear()
        self._lines[line] = found
        return found

    def _deliver(self, handler: PayloadHandler | None, payloads: list[bytes]) -> None:
        assert handler is not None
        stats = self._nats.stats
        stats["in_msgs"] += len(payloads)
        stats["in_bytes"] += sum(map(len, payloads))
        handler(payloads)


def _frames_of(nats: Any) -> _Frames | None:
    """Return the faster protocol parser that replaces nats-py's own on this connection, installing it on first use.

    Return None if it cannot be installed: nats-py lacks a required private attribute, or is in the middle of a frame.
    """
    if any(not hasattr(nats, name) for name in NEEDED):
        return None
    if not isinstance(nats._ps, _Frames):  # noqa: SLF001
        if getattr(nats._ps, "buf", None):  # noqa: SLF001  in the middle of a frame
            return None
        nats._ps = _Frames(nats)  # noqa: SLF001
    return nats._ps  # noqa: SLF001
