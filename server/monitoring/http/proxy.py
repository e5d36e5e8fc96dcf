"""Proxies requests to the embedded NATS server (the child process), whose monitoring is on a loopback port (O303).

Only the method, path and query are forwarded. Request headers are not, so credentials meant for another recipient never
reach the child. The child's status, headers and body are relayed as they arrive.
"""

import os
from collections.abc import Iterator
from typing import Final, Protocol

import aiohttp
from aiohttp import hdrs, web
from yarl import URL

from server.nats.embedded.command import LOOPBACK

from .chunked import send_text
from .limits import CHUNK_BYTES, SERVER_NAME, HttpLimits

_EXCLUDED_HEADERS: Final = frozenset(
    name.lower()
    for name in (
        hdrs.CONNECTION,
        hdrs.KEEP_ALIVE,
        hdrs.TE,
        hdrs.TRAILER,
        hdrs.TRANSFER_ENCODING,
        hdrs.UPGRADE,
        hdrs.SERVER,
    )
)
"""Response headers that are not relayed: hop-by-hop headers (RFC 9110, 7.6.1) and `Server`."""


class Child(Protocol):
    """The embedded NATS server. `Supervisor` in `server/nats/embedded/supervisor.py` implements this."""

    @property
    def http_port(self) -> int:
        """The current monitoring port of the NATS server, or 0 if it is not running."""


class ChildProxy:
    """Forwards requests to the monitoring port of the embedded NATS server."""

    def __init__(self, child: Child, limits: HttpLimits) -> None:
        self._child = child
        self._session = aiohttp.ClientSession(
            # Use a new connection per request: the child may restart in between, and loopback connections are cheap.
            connector=aiohttp.TCPConnector(limit=limits.child_connections_max, force_close=True),
            timeout=aiohttp.ClientTimeout(
                total=limits.response_s, connect=limits.child_connect_s, sock_read=limits.child_read_s
            ),
            cookie_jar=aiohttp.DummyCookieJar(),
            auto_decompress=False,
            skip_auto_headers=(hdrs.ACCEPT, hdrs.ACCEPT_ENCODING, hdrs.USER_AGENT),
            read_bufsize=CHUNK_BYTES,
        )

    async def send(self, request: web.BaseRequest, path: str, query: str) -> web.StreamResponse:
        """Relay the child's response for the percent-encoded `path` and `query`, or send 502 if it does not respond.

        Raises TimeoutError or ConnectionError if the child or the client fails while the body is being sent.
        """
        port = self._child.http_port
        if port == 0:
            return await send_text(request, 502, "502 the NATS server is not running at the moment")
        url = URL.build(scheme="http", host=LOOPBACK, port=port, path=path, query_string=query, encoded=True)
        response: web.StreamResponse | None = None
        try:
            async with self._session.request(request.method, url, allow_redirects=False) as upstream:
                response = web.StreamResponse(
                    status=upstream.status, reason=upstream.reason, headers=list(_headers(upstream))
                )
                await response.prepare(request)
                async for chunk in upstream.content.iter_any():
                    await response.write(chunk)
                await response.write_eof()
                return response
        except (aiohttp.ClientError, TimeoutError) as error:
            if response is not None:
                raise ConnectionResetError("the proxied response was interrupted") from error
            return await send_text(request, 502, f"502 the NATS server did not respond: {_reason(error)}")

    async def close(self) -> None:
        """Close the connections to the child. This method is idempotent."""
        await self._session.close()


def _headers(upstream: aiohttp.ClientResponse) -> Iterator[tuple[str, str]]:
    for name, value in upstream.headers.items():
        if name.lower() not in _EXCLUDED_HEADERS:
            yield name, value
    yield hdrs.SERVER, SERVER_NAME


def _reason(error: Exception) -> str:
    if isinstance(error, TimeoutError):
        return "timeout"
    if isinstance(error, aiohttp.ClientOSError) and error.errno:
        return os.strerror(error.errno).lower()
    return "invalid HTTP response"
