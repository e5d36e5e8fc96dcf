"""Proxies requests to the embedded NATS server (the child process), whose monitoring is on a loopback port (O303).

Only the method, path and query are forwarded. Request headers are not, so credentials meant for another recipient never
reach the child. The child's status, headers and body are relayed as they arrive, except that `/varz` is read
whole, to add the `usage` of this process.
"""

import asyncio
import os
from collections.abc import Mapping
from contextlib import ExitStack, closing
from ssl import SSLContext, SSLError
from typing import Final, Protocol

from httptools import HttpParserError

from server.monitoring.metrics.varz import add_usage
from server.nats.embedded.command import LOOPBACK

from .exchange import HttpExchange
from .limits import CHUNK_BYTES, HttpLimits
from .parsing import ResponseParser

_EXCLUDED_HEADERS: Final = (
    "connection",
    "keep-alive",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
    "server",
    "date",
)
"""Response headers that are not relayed: hop-by-hop headers (RFC 9110, 7.6.1), and those that `HttpExchange` adds."""


class Child(Protocol):
    """The embedded NATS server. `Supervisor` in `server/nats/embedded/supervisor.py` implements this."""

    @property
    def http_port(self) -> int:
        """The current monitoring port of the NATS server, or 0 if it is not running."""

    @property
    def http_tls(self) -> SSLContext | None:
        """The context for that port if it requires TLS."""


class ChildProxy:
    """Forwards requests to the monitoring port of the embedded NATS server."""

    def __init__(self, child: Child, limits: HttpLimits) -> None:
        self._child = child
        self._limits = limits
        self._slots = asyncio.Semaphore(limits.child_connections_max)

    async def send(self, exchange: HttpExchange, path: str, query: str, usage: Mapping[str, float]) -> None:
        """Relay the child's response for the percent-encoded `path` and `query`, or send 502 if it does not respond.

        Raises ConnectionError if the child or the client fails while the body is being sent.
        """
        port = self._child.http_port
        if port == 0:
            return await exchange.send_text(502, "502 the NATS server is not running at the moment")
        try:
            async with asyncio.timeout(self._limits.response_s):
                return await self._forward(exchange, port, f"{path}?{query}" if query else path, usage)
        except (OSError, HttpParserError) as error:
            if exchange.has_started:
                raise ConnectionResetError("the proxied response was interrupted") from error
            return await exchange.send_text(502, f"502 the NATS server did not respond: {_reason(error)}")

    async def _forward(self, exchange: HttpExchange, port: int, target: str, usage: Mapping[str, float]) -> None:
        """Use a new connection per request: the child may restart in between, and loopback connections are cheap."""
        request = f"{exchange.request.method} {target} HTTP/1.1\r\nHost: {LOOPBACK}:{port}\r\nConnection: close\r\n\r\n"
        with ExitStack() as stack:
            async with asyncio.timeout(self._limits.child_connect_s):
                await self._slots.acquire()
                stack.callback(self._slots.release)
                upstream, writer = await asyncio.open_connection(LOOPBACK, port, ssl=self._child.http_tls)
                stack.callback(writer.transport.abort)
                writer.write(request.encode())
            response = stack.enter_context(closing(ResponseParser(self._limits)))
            body = b""
            while not response.status:
                body = response.feed(await self._receive(upstream))
            headers = [(name, value) for name, value in response.headers if name.lower() not in _EXCLUDED_HEADERS]
            if usage:
                while exchange.wants_body and not response.is_finished:
                    body += response.feed(await self._receive(upstream))
                body = add_usage(body, usage)
                headers = [(name, value) for name, value in headers if name.lower() != "content-length"]
                headers += [("Content-Length", str(len(body)))] if body else []
            await exchange.start(response.status, headers)
            await exchange.write(body)
            while exchange.wants_body and not response.is_finished:
                await exchange.write(response.feed(await self._receive(upstream)))
            await exchange.finish()

    async def _receive(self, upstream: asyncio.StreamReader) -> bytes:
        await asyncio.sleep(0)  # `read` does not yield while data is available
        async with asyncio.timeout(self._limits.child_read_s):
            return await upstream.read(CHUNK_BYTES)


def _reason(error: Exception) -> str:
    if isinstance(error, TimeoutError):
        return "timeout"
    if isinstance(error, SSLError):
        return "TLS handshake failed"
    if isinstance(error, OSError) and error.errno:
        return os.strerror(error.errno).lower()
    return "invalid HTTP response"
