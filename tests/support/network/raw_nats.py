"""A plain NATS connection on asyncio streams, on which the test controls every byte of a request.

It is not a client library, and supports neither reconnects nor TLS. Like current clients, it enables headers and
no-responders.
"""

import asyncio
import itertools
import json
import secrets
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from types import TracebackType
from typing import Self

from tests.support.network.ports import HOST

DEFAULT_TIMEOUT_S = 10.0


@dataclass(frozen=True, slots=True)
class NatsMessage:
    """A received NATS message. `headers` is the raw header block, which may be empty."""

    subject: str
    reply: str
    data: bytes
    headers: bytes = b""

    @property
    def is_no_responders(self) -> bool:
        """Whether this is the NATS server's no-responders status for a request."""
        return self.headers.startswith(b"NATS/1.0 503")


class NoRespondersError(Exception):
    """A request was sent to a subject that has no subscribers."""

    def __init__(self, subject: str) -> None:
        super().__init__(f"no responders on {subject!r}")
        self.subject = subject


class ConnectionLostError(Exception):
    """The NATS server closed the connection. `reason` is its last -ERR, if any."""

    def __init__(self, reason: str) -> None:
        super().__init__(f"connection to the NATS server lost: {reason or 'end of stream'}")
        self.reason = reason


Handler = Callable[[NatsMessage], None]


class RawNats:
    """A NATS connection whose subscription handlers run in the reading task, in arrival order.

    Await `connect`, and then use it as an async context manager or await `close`.
    """

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader = reader
        self._writer = writer
        self._handlers: dict[str, Handler] = {}
        self._ids = itertools.count(1)
        self._pongs: list[asyncio.Future[None]] = []
        self._requests: dict[str, asyncio.Future[NatsMessage]] = {}
        self._inbox_prefix = f"_INBOX.{secrets.token_hex(11)}"
        self._reading: asyncio.Task[None] | None = None
        self._last_error = ""
        self.errors: list[str] = []
        self.server_info: dict[str, object] = {}

    @classmethod
    async def connect(cls, url_or_port: str | int, *, timeout_s: float = DEFAULT_TIMEOUT_S, name: str = "raw") -> Self:
        """Connect to `nats://host:port` or to a loopback port, and wait for the first PONG."""
        host, port = HOST, url_or_port
        if isinstance(url_or_port, str):
            host, _, text = url_or_port.removeprefix("nats://").rpartition(":")
            port = int(text)
        async with asyncio.timeout(timeout_s):
            reader, writer = await asyncio.open_connection(host, int(port), limit=1 << 20)
            connection = cls(reader, writer)
            try:
                await connection._greet(name)
            except BaseException:
                await connection.close()
                raise
        return connection

    async def _greet(self, name: str) -> None:
        """Perform the handshake: read INFO, send CONNECT, and wait for the first PONG."""
        info = await self._reader.readline()
        self.server_info = json.loads(info.removeprefix(b"INFO "))
        has_headers = self.server_info.get("headers", False)
        options = {
            "verbose": False,
            "pedantic": False,
            "lang": "raw",
            "version": "1",
            "name": name,
            "protocol": 1,
            "headers": has_headers,
            "no_responders": has_headers,
        }
        self._writer.write(b"CONNECT " + json.dumps(options).encode() + b"\r\n")
        self._reading = asyncio.create_task(self._read())
        self.subscribe(f"{self._inbox_prefix}.*", self._answer)
        await self.flush()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()

    @property
    def is_lost(self) -> bool:
        """Whether the connection has been closed or lost."""
        return self._reading is None or self._reading.done()

    async def wait_lost(self, *, timeout_s: float = DEFAULT_TIMEOUT_S) -> None:
        """Wait until the NATS server has closed the connection, and everything that it sent has been handled."""
        if self._reading is not None:
            async with asyncio.timeout(timeout_s):
                await asyncio.shield(self._reading)

    def new_inbox(self) -> str:
        return f"_INBOX.{secrets.token_hex(11)}"

    def write(self, data: bytes) -> None:
        """Send the bytes unchecked. If the connection is lost, they are silently dropped."""
        if not self._writer.is_closing():
            self._writer.write(data)

    def set_reading(self, *, is_reading: bool) -> None:
        """Stop or resume reading the socket, as a single-threaded client does while its handler is busy."""
        transport = self._writer.transport
        assert isinstance(transport, asyncio.Transport)
        (transport.resume_reading if is_reading else transport.pause_reading)()

    def publish(self, subject: str, data: bytes = b"", *, reply: str = "") -> None:
        """Send one message. Call `flush` to be sure that the NATS server has processed it."""
        head = f"PUB {subject} {reply} {len(data)}\r\n" if reply else f"PUB {subject} {len(data)}\r\n"
        self.write(head.encode() + data + b"\r\n")

    def subscribe(self, subject: str, handler: Handler, *, queue: str = "") -> str:
        """Call `handler` for each message on `subject`, and return the subscription ID for `unsubscribe`."""
        sid = str(next(self._ids))
        self._handlers[sid] = handler
        self.write(f"SUB {subject} {queue + ' ' if queue else ''}{sid}\r\n".encode())
        return sid

    def unsubscribe(self, sid: str) -> None:
        """Unsubscribe. Messages in flight are dropped."""
        self._handlers.pop(sid, None)
        self.write(f"UNSUB {sid}\r\n".encode())

    async def flush(self, *, timeout_s: float = DEFAULT_TIMEOUT_S) -> None:
        """Wait until the NATS server has processed everything that was sent before."""
        if self.is_lost:
            raise ConnectionLostError(self._last_error)
        waiter: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._pongs.append(waiter)
        self.write(b"PING\r\n")
        async with asyncio.timeout(timeout_s):
            await waiter

    async def request(self, subject: str, data: bytes = b"", *, timeout_s: float = DEFAULT_TIMEOUT_S) -> NatsMessage:
        """Send a request and return the first reply. Raises TimeoutError, NoRespondersError or ConnectionLostError."""
        if self.is_lost:
            raise ConnectionLostError(self._last_error)
        inbox = f"{self._inbox_prefix}.{next(self._ids)}"
        waiter: asyncio.Future[NatsMessage] = asyncio.get_running_loop().create_future()
        self._requests[inbox] = waiter
        try:
            self.publish(subject, data, reply=inbox)
            async with asyncio.timeout(timeout_s):
                message = await waiter
        finally:
            del self._requests[inbox]
        if message.is_no_responders:
            raise NoRespondersError(subject)
        return message

    async def close(self) -> None:
        """Close the connection. Waiting calls raise ConnectionLostError."""
        if self._reading is not None:
            self._reading.cancel()
            with suppress(asyncio.CancelledError):
                await self._reading
        self._writer.close()
        with suppress(OSError):
            await self._writer.wait_closed()

    def _answer(self, message: NatsMessage) -> None:
        waiter = self._requests.get(message.subject)
        if waiter is not None and not waiter.done():
            waiter.set_result(message)

    async def _read(self) -> None:
        try:
            while line := await self._reader.readline():
                await self._handle(line)
        except (OSError, asyncio.IncompleteReadError) as error:
            self._last_error = self._last_error or str(error)
        finally:
            lost = ConnectionLostError(self._last_error)
            for pong in self._pongs:
                _fail(pong, lost)
            for request in self._requests.values():
                _fail(request, lost)

    async def _handle(self, line: bytes) -> None:
        verb, _, rest = line.rstrip(b"\r\n").partition(b" ")
        match verb.upper():
            case b"MSG":
                subject, sid, *reply, size = rest.decode().split()
                data = await self._reader.readexactly(int(size) + 2)
                self._dispatch(sid, NatsMessage(subject, reply[0] if reply else "", data[:-2]))
            case b"HMSG":
                subject, sid, *reply, head_size, size = rest.decode().split()
                data = await self._reader.readexactly(int(size) + 2)
                head = int(head_size)
                self._dispatch(sid, NatsMessage(subject, reply[0] if reply else "", data[head:-2], data[:head]))
            case b"PING":
                self.write(b"PONG\r\n")
            case b"PONG":
                waiter = self._pongs.pop(0)
                if not waiter.done():
                    waiter.set_result(None)
            case b"-ERR":
                self._last_error = rest.decode().strip("'")
                self.errors.append(self._last_error)
            case b"INFO":
                self.server_info = json.loads(rest)
            case _:
                raise ValueError(f"unexpected line from the NATS server: {line!r}")

    def _dispatch(self, sid: str, message: NatsMessage) -> None:
        handler = self._handlers.get(sid)
        if handler is not None:
            handler(message)


def _fail(waiter: asyncio.Future[None] | asyncio.Future[NatsMessage], error: ConnectionLostError) -> None:
    if not waiter.done():
        waiter.set_exception(error)
        waiter.exception()  # a waiter that was given up meanwhile must not be reported as never retrieved
