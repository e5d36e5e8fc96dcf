"""Adds message handlers and request-reply to a NATS connection.

All long-lived connections use this, except the one for client requests, which has its own parser
(server/broker/ingest/parser.py).
"""

import asyncio
import secrets
from collections.abc import Callable, Sequence
from itertools import zip_longest

from . import reserved
from .connection import NatsConnection
from .dial import Security
from .lines import frame, pub_head, pub_head_or_log
from .reader import Reader, Received

OnRead = Callable[[Received], None]
"""Callback for the messages of one subscription that arrived in one socket read. It must not block or raise."""

OnMessage = Callable[[bytes, bytes], None]
"""Callback for one message: its payload and its reply subject, which may be empty. It must not block or raise."""


class NoRespondersError(TimeoutError):
    """NATS reported that a request has no responders (status 503)."""


class Link:
    """A NATS connection that dispatches messages to handlers. It resubscribes and calls `on_connected` on each connect.

    `on_closed` has no default, because a server must stop when one of its connections has closed permanently. The other
    callbacks are optional observers. `on_control` sees each line from NATS that is not a message, such as INFO, before
    the connection handles it.
    """

    def __init__(  # noqa: PLR0913  # independent settings and callbacks
        self,
        *,
        name: str,
        servers: Sequence[str],
        security: Security,
        follows_announced: bool = True,
        on_closed: Callable[[str], None] | None,
        on_connected: Callable[[], None] | None = None,
        on_disconnected: Callable[[str], None] | None = None,
        on_control: Callable[[bytes], None] | None = None,
        stops_with_nats: Callable[[], bool] | None = None,
    ) -> None:
        self.sent_count = 0
        self.received_count = 0
        self._on_connected = on_connected
        self._on_control = on_control
        self._reader = Reader()
        self._handlers: dict[int, OnRead] = {}
        self._pending_replies: set[asyncio.Future[bytes]] = set()
        self._connected_event = asyncio.Event()
        self.connection = NatsConnection(
            name=name,
            servers=servers,
            receiver=self,
            on_connected=self._connected,
            on_disconnected=on_disconnected,
            on_closed=on_closed,
            on_writable=None,
            security=security,
            follows_announced=follows_announced,
            stops_with_nats=stops_with_nats,
        )

    async def connect(self) -> None:
        """Connect for the first time. Raises NatsUnavailableError."""
        await self.connection.connect()

    async def connected(self) -> None:
        while not self.connection.is_connected:
            self._connected_event.clear()
            await self._connected_event.wait()

    async def close(self) -> None:
        await self.connection.close()

    def listen(self, subject: str, handler: OnMessage) -> int:
        """Subscribe to `subject` and call `handler` for each message. Return the subscription ID.

        A message whose reply subject is reserved is dropped (O249).
        """

        def dispatch(received: Received) -> None:
            for payload, reply in zip_longest(received.payloads, received.replies, fillvalue=b""):
                if not reserved.refuses(reply):
                    handler(payload, reply)

        return self.listen_to_reads(subject, dispatch)

    def listen_to_reads(self, subject: str, handler: OnRead) -> int:
        """Subscribe to `subject` and call `handler` once per socket read with its messages.

        Return the subscription ID. Raises SubjectError.
        """
        sid = self.connection.subscribe(subject)
        self._handlers[sid] = handler
        return sid

    def unsubscribe(self, sid: int) -> None:
        """Remove the subscription `sid`. Its messages that are still in flight are dropped."""
        del self._handlers[sid]
        self.connection.unsubscribe(sid)

    def write(self, frames: Sequence[bytes]) -> bool:
        """Send complete protocol frames in one write. Return False if nothing was sent, as while disconnected."""
        if not self.connection.write(frames):
            return False
        self.sent_count += len(frames)
        return True

    def publish(self, subject: str | bytes, payload: bytes, reply: str = "") -> bool:
        """Publish one message. Return False if it was dropped, for example for an invalid subject or a disconnect."""
        head = pub_head_or_log(subject, reply)
        return bool(head) and self.write((frame(head, payload),))

    async def request(self, subject: str, payload: bytes, timeout_s: float) -> bytes | None:
        """Send a request and return the first reply, or None after a timeout or if there are no responders."""
        try:
            return await self.request_or_raise(subject, payload, timeout_s)
        except TimeoutError:
            return None

    async def request_or_raise(self, subject: str, payload: bytes, timeout_s: float) -> bytes:
        """Send a request and return the first reply.

        Raises NoRespondersError if NATS reports that nobody subscribes, SubjectError, or TimeoutError. A timeout does
        not prove that a responder exists: wildcard subscribers suppress that report, and NATS before 2.2 sends none.
        """
        response: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()

        def on_reply(received: Received) -> None:
            if response.done():
                return
            if received.payloads:
                response.set_result(received.payloads[0])
            else:
                response.set_exception(NoRespondersError(f"no responders on {subject}"))

        inbox = new_inbox()
        sid = self.listen_to_reads(inbox, on_reply)
        self._pending_replies.add(response)
        try:
            async with asyncio.timeout(timeout_s):
                self.write((frame(pub_head(subject, inbox), payload),))
                return await response
        finally:
            self._pending_replies.discard(response)
            self.unsubscribe(sid)

    async def has_no_subscribers(self, subject: str) -> bool:
        """Return whether NATS reports "no responders" (503) for a request to `subject`. Raises NatsUnavailableError."""
        replies: list[Received] = []
        inbox = new_inbox()
        sid = self.listen_to_reads(inbox, replies.append)
        try:
            self.write((frame(pub_head(subject, inbox), b""),))
            await self.connection.barrier()  # the 503 precedes the PONG
        finally:
            self.unsubscribe(sid)
        return any(received.no_responders for received in replies)

    def fail_requests(self, error: Exception) -> None:
        for response in self._pending_replies:
            if not response.done():
                response.set_exception(error)

    def _connected(self) -> None:
        self._reader.reset()
        self._connected_event.set()
        if self._on_connected is not None:
            self._on_connected()

    def on_data(self, data: bytes) -> None:
        for sid, received in self._reader.feed(data).items():
            self.received_count += len(received.payloads)
            handler = self._handlers.get(sid)
            if handler is not None:  # otherwise the messages were in flight during the unsubscribe
                handler(received)
        if self._reader.control:
            lines, self._reader.control = self._reader.control, []
            for line in lines:
                if self._on_control is not None:
                    self._on_control(line)
                self.connection.on_control(line)


def new_inbox() -> str:
    return f"_INBOX.{secrets.token_hex(11)}"
