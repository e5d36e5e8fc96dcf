"""Accepts connections on the monitoring port, and enforces their timeouts and the connection limit.

A connection always has a deadline, except while a response is being generated, which has its own limits. The socket is
aborted if the client takes too long to send its request headers, to read the response, or to finish closing. At most
`connections_max` connections are open. At that limit, a new connection evicts the one that has been idle longest.
"""

import asyncio
import logging
import socket
from collections.abc import Callable
from contextlib import suppress
from http import HTTPStatus
from typing import Final

from aiohttp import hdrs, web

from .limits import SERVER_NAME, HttpLimits
from .listener import MonitoringPort

logger = logging.getLogger(__name__)

BODY_DISCARD_S: Final = 1.0
"""Time in seconds for which the body of a rejected request is read and discarded, so that the client sees the error."""

READ_BYTES: Final = 4096
"""Maximum number of bytes read from a connection in one loop iteration. Most requests are shorter."""

_disabled_logger = logging.getLogger(f"{__name__}.aiohttp")
_disabled_logger.disabled = True  # aiohttp logs a traceback per bad request, so any client could flood the log


class HttpConnection(web.RequestHandler, asyncio.BufferedProtocol):
    """One client connection, from accept to close.

    As a `BufferedProtocol`, it limits how much is read in one loop iteration. The default of 256 KiB can hold tens of
    thousands of HTTP chunks, which aiohttp would parse without yielding.
    """

    __slots__ = (
        "_buffer",
        "_connected",
        "_deadline",
        "_ignores_rest",
        "_limits",
        "_on_lost",
        "_socket",
        "idle_since",
        "is_responding",
    )

    def __init__(
        self,
        server: web.Server,
        accepted: socket.socket,
        *,
        limits: HttpLimits,
        on_lost: Callable[["HttpConnection"], None],
    ) -> None:
        loop = asyncio.get_running_loop()
        super().__init__(
            server,
            loop=loop,
            keepalive_timeout=limits.idle_s,
            logger=_disabled_logger,
            access_log=_disabled_logger,
            max_line_size=limits.line_max_bytes,
            max_field_size=limits.line_max_bytes,
            max_headers=limits.headers_max,
            lingering_time=BODY_DISCARD_S,
            auto_decompress=False,
        )
        self._socket = accepted
        self._limits = limits
        self._on_lost = on_lost
        self._buffer = memoryview(bytearray(READ_BYTES))
        self._ignores_rest = False
        self.is_responding = False
        self.idle_since = loop.time()
        """The event loop time at which the connection began to wait for a request. Unused while it is responding."""
        self._deadline: asyncio.TimerHandle | None = loop.call_later(limits.head_s, self.abort)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Set the write buffer limits. With TLS, asyncio calls this after the handshake."""
        assert isinstance(transport, asyncio.WriteTransport)
        # Pause writing whenever any data is buffered, so that a pause means that the client is not reading.
        # A TLS transport would pause even with an empty buffer if the limit were 0.
        is_tls = transport.get_extra_info("sslcontext") is not None
        transport.set_write_buffer_limits(high=1 if is_tls else 0, low=0)
        super().connection_made(transport)

    def connection_lost(self, exc: BaseException | None) -> None:
        self._set_deadline(None)
        super().connection_lost(exc)
        self._on_lost(self)

    def get_buffer(self, sizehint: int) -> memoryview:  # noqa: ARG002  the buffer has a fixed size
        """Return the receive buffer. It is a memoryview because the TLS transport writes into slices of it."""
        return self._buffer

    def buffer_updated(self, nbytes: int) -> None:
        """Pass the received bytes to the HTTP parser, unless the rest of the request is being discarded."""
        if not self._ignores_rest:
            self.data_received(bytes(self._buffer[:nbytes]))

    def data_received(self, data: bytes) -> None:
        """Parse request data, and start the timeout for the request headers if no response is in progress."""
        super().data_received(data)
        if not self.is_responding:
            self._tighten_deadline(self._limits.head_s)

    def pause_writing(self) -> None:
        """Start the write timeout, because the client is not reading the response."""
        super().pause_writing()
        self._tighten_deadline(self._limits.write_s)

    def resume_writing(self) -> None:
        """Cancel the write timeout, because the client has read all buffered data."""
        super().resume_writing()
        if self.is_responding:
            self._set_deadline(None)

    def begin_response(self) -> None:
        self.is_responding = True
        if not self.writing_paused:
            self._set_deadline(None)

    def ignore_rest(self) -> None:
        """Discard all further input. The body of a rejected request is read only so that the client sees the error."""
        self._ignores_rest = True

    def end_response(self) -> None:
        """Mark the connection as idle after a response, and set the deadline for the next request or the close."""
        loop = asyncio.get_running_loop()
        self.is_responding = False
        self.idle_since = loop.time()
        self._set_deadline(self.idle_since + self._limits.idle_s + self._limits.write_s)

    def abort(self) -> None:
        """Abort the connection immediately, whatever its state. `connection_lost` is called afterwards."""
        if self.transport is not None:
            self.transport.abort()
        else:  # during the TLS handshake, or closed but not yet flushed
            with suppress(OSError):
                self._socket.shutdown(socket.SHUT_RDWR)

    def abandon(self) -> None:
        """Clean up after a failed TLS handshake, for which asyncio does not call `connection_lost`."""
        self._set_deadline(None)
        self._on_lost(self)

    def handle_error(
        self,
        request: web.BaseRequest,
        status: int = 500,
        exc: BaseException | None = None,
        message: str | None = None,  # noqa: ARG002  it may quote request headers
    ) -> web.StreamResponse:
        """Return the response to a malformed request. The request is neither echoed nor logged."""
        if exc is not None:
            exc.__traceback__ = None  # break a reference cycle through aiohttp's frame that retains the connection
        if request.writer.output_size > 0:
            raise ConnectionResetError("cannot send an HTTP error: the response has already started") from exc
        text = f"{status} {HTTPStatus(status).phrase}\n"
        response = web.Response(status=status, text=text, headers={hdrs.SERVER: SERVER_NAME})
        response.force_close()
        return response

    def _tighten_deadline(self, delay_s: float) -> None:
        """Set the deadline to `delay_s` seconds from now, unless an earlier deadline is already set."""
        at = asyncio.get_running_loop().time() + delay_s
        if self._deadline is None or self._deadline.when() > at:
            self._set_deadline(at)

    def _set_deadline(self, at: float | None) -> None:
        if self._deadline is not None:
            self._deadline.cancel()
        self._deadline = asyncio.get_running_loop().call_at(at, self.abort) if at is not None else None


class Acceptor:
    """Accepts connections, at most one per loop iteration, and enforces the connection limit."""

    def __init__(self, port: MonitoringPort, server: web.Server, accepting: asyncio.Event, limits: HttpLimits) -> None:
        self._port = port
        self._listener = port.socket
        self._server = server
        self._limits = limits
        self._open: set[HttpConnection] = set()
        self._handshakes: set[asyncio.Task[None]] = set()
        self._empty = asyncio.Event()
        self._empty.set()
        self._accepting = asyncio.create_task(self._accept_all(accepting), name="monitoring accept")

    @property
    def connection_count(self) -> int:
        return len(self._open)

    async def close(self) -> None:
        """Stop accepting, close idle connections, and abort responses that do not finish. Takes at most `stop_s`."""
        self._accepting.cancel()
        await asyncio.wait((self._accepting,))
        self._listener.close()
        for connection in list(self._open):
            if connection.is_responding:
                connection.close()  # takes effect after the current response
            elif connection.connected:
                connection.force_close()
            else:
                connection.abort()
        await self._wait_empty()
        for connection in list(self._open):
            connection.abort()
        await self._wait_empty()

    async def _wait_empty(self) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(self._limits.stop_s / 2):
                await self._empty.wait()
                if self._handshakes:
                    await asyncio.wait(self._handshakes)

    async def _accept_all(self, accepting: asyncio.Event) -> None:
        await accepting.wait()
        loop = asyncio.get_running_loop()
        is_failing = False
        while True:
            try:
                accepted, _ = await loop.sock_accept(self._listener)
            except ConnectionError:  # the client disconnected before the accept
                await asyncio.sleep(0)
                continue
            except OSError as error:
                if not is_failing:
                    logger.warning("monitoring cannot accept connections: %s", error)
                is_failing = True
                await asyncio.sleep(self._limits.accept_pause_s)
                continue
            is_failing = False
            self._admit(accepted)
            await asyncio.sleep(0)  # sock_accept does not yield while connections are queued

    def _admit(self, accepted: socket.socket) -> None:
        if len(self._open) >= self._limits.connections_max and not self._evict_idle():
            accepted.close()
            return
        connection = HttpConnection(self._server, accepted, limits=self._limits, on_lost=self._remove)
        self._open.add(connection)
        self._empty.clear()
        task = asyncio.create_task(self._connect(connection, accepted), name="monitoring connect")
        self._handshakes.add(task)
        task.add_done_callback(self._handshakes.discard)

    async def _connect(self, connection: HttpConnection, accepted: socket.socket) -> None:
        """Attach the socket to `connection` and perform the TLS handshake, if any. Failures are not logged."""
        is_tls = self._port.ssl_context is not None
        try:
            await asyncio.get_running_loop().connect_accepted_socket(
                lambda: connection,
                accepted,
                ssl=self._port.ssl_context,
                ssl_handshake_timeout=self._limits.head_s if is_tls else None,
                ssl_shutdown_timeout=self._limits.write_s if is_tls else None,
            )
        except OSError as error:
            error.__traceback__ = None  # as in `handle_error`: asyncio's frames would retain 256 KiB per handshake
            connection.abandon()

    def _evict_idle(self) -> bool:
        """Abort the longest-idle connection, and return whether one had been idle for at least `evict_after_s`.

        Eviction lets health checks get through when other clients leak connections.
        """
        waiting = [connection for connection in self._open if not connection.is_responding]
        oldest = min(waiting, key=lambda connection: connection.idle_since, default=None)
        if oldest is None or oldest.idle_since + self._limits.evict_after_s > asyncio.get_running_loop().time():
            return False
        self._remove(oldest)
        oldest.abort()
        return True

    def _remove(self, connection: HttpConnection) -> None:
        self._open.discard(connection)
        if not self._open:
            self._empty.set()
