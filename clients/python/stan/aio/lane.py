"""A fast path through nats-py for the high-volume traffic of a streaming client.

nats-py passes each message through a regular-expression parser, a queue and a task, which costs more than all other
processing together. This module extracts the frames of the client's subscriptions in batches before they reach that
parser, and writes outgoing frames directly in nats-py's format. It relies on private attributes of nats-py, and falls
back to the public API if any is missing.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Callable

if TYPE_CHECKING:
    from nats.aio.client import Client as NatsClient
    from nats.aio.msg import Msg as NatsMsg
    from nats.aio.subscription import Subscription as NatsSubscription

PayloadHandler = Callable[[Sequence[bytes]], None]
"""A callback that receives a batch of one subscription's payloads, in order."""

CRLF = b"\r\n"
NEEDED = ("_ps", "_pending", "_pending_data_size", "_flush_queue", "_flush_pending", "_send_command", "stats")
"""The private attributes that a nats-py connection must have for this module to bypass its parser and writer."""

LINES_MAX = 4096
"""Maximum number of parsed control lines to cache. Many frames have identical control lines."""


class Lane:
    """Subscribes and publishes on one nats-py connection, bypassing nats-py's slow per-message code where possible."""

    def __init__(self, nats: NatsClient) -> None:
        self._nats: Any = nats
        self._frames = _frames_of(nats)

    async def subscribe(self, subject: str, handler: PayloadHandler) -> NatsSubscription:
        """Subscribe to `subject`, and call `handler` with the payloads that arrive."""

        async def one(message: NatsMsg) -> None:
            handler((message.data,))

        subscription: Any = await self._nats.subscribe(subject, cb=one, pending_msgs_limit=0, pending_bytes_limit=0)
        if self._frames is not None:
            self._frames.register(subscription, handler)
        return subscription

    async def unsubscribe(self, subscription: NatsSubscription) -> None:
        """Unregister the subscription's handler, and unsubscribe unless the connection is closed."""
        if self._frames is not None:
            self._frames.unregister(subscription)
        if not self._nats.is_closed:
            await subscription.unsubscribe()

    async def publish(self, subject: str, payload: bytes, reply: str = "") -> None:
        """Publish like nats-py's `publish`, but without validating `subject`, which the caller must have checked."""
        nats = self._nats
        if self._frames is None or not nats.is_connected or nats.is_draining or len(payload) > nats.max_payload:
            await nats.publish(subject, payload, reply=reply)
            return
        stats = nats.stats
        stats["out_msgs"] += 1
        stats["out_bytes"] += len(payload)
        head = f"PUB {subject} {reply} {len(payload)}\r\n" if reply else f"PUB {subject} {len(payload)}\r\n"
        await nats._send_command(b"".join((head.encode(), payload, CRLF)))  # noqa: SLF001
        if nats._flush_queue.empty():  # noqa: SLF001
            await nats._flush_pending()  # noqa: SLF001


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
