"""Writes the response to one request: its status line, the general headers, and the framing of its body."""

import socket
from collections.abc import Iterable
from http import HTTPStatus
from typing import Final, Protocol
from wsgiref.handlers import format_date_time

from server.clock import now_ns
from server.monitoring.response import EndpointResponse, text_response

from .limits import SERVER_NAME
from .parsing import HttpRequest

_PHRASES: Final = {status.value: status.phrase for status in HTTPStatus}
_WITHOUT_BODY: Final = (204, 304)


class ResponseOutput(Protocol):
    """The client's connection. `HttpConnection` in `connections.py` implements this."""

    socket: socket.socket

    async def write(self, data: bytes) -> None: ...

    def ignore_further_requests(self) -> None: ...


class HttpExchange:
    """A request and its response, which is sent either whole, or with `start`, `write` and `finish`.

    The methods raise ConnectionError if the client has disconnected, and TimeoutError if it does not read.
    """

    def __init__(self, request: HttpRequest, connection: ResponseOutput) -> None:
        self.request = request
        self.connection = connection
        self.keeps_alive = request.keeps_alive
        self.wants_body = request.method != "HEAD"
        self.has_started = False
        self._is_chunked = False

    async def send(self, result: EndpointResponse, text: str) -> None:
        """Send a whole response with the status and headers of `result`, and `text` as its body."""
        body, headers = text.encode(), response_headers(result)
        if result.status not in _WITHOUT_BODY:
            headers.append(("Content-Length", str(len(body))))
        head = self._begin(result.status, headers)
        await self.connection.write(head + body if self.wants_body else head)

    async def send_text(self, status: int, text: str, headers: tuple[tuple[str, str], ...] = ()) -> None:
        """Send a one-line plain-text response (O308)."""
        result = text_response(status, text, headers)
        await self.send(result, "".join(result.body))

    async def start(self, status: int, headers: Iterable[tuple[str, str]]) -> None:
        await self.connection.write(self._begin(status, headers))

    async def write(self, data: bytes) -> None:
        if data and self.wants_body:  # an empty chunk would end the body
            await self.connection.write(b"%x\r\n%b\r\n" % (len(data), data) if self._is_chunked else data)

    async def finish(self) -> None:
        if self._is_chunked:
            await self.connection.write(b"0\r\n\r\n")

    def _begin(self, status: int, headers: Iterable[tuple[str, str]]) -> bytes:
        """Choose how the end of the body is marked (RFC 9112, 6.3), and return the status line and all headers."""
        version = self.request.version
        lines = [f"HTTP/{version} {status} {_PHRASES.get(status, '')}", *map(": ".join, headers)]
        assert not any("\r" in line or "\n" in line for line in lines)
        lines += (f"Server: {SERVER_NAME}", f"Date: {format_date_time(now_ns() / 1e9)}")
        self.has_started = True
        self.wants_body &= status not in _WITHOUT_BODY
        if self.wants_body and not any(line.lower().startswith("content-length:") for line in lines):
            if version == "1.1":
                self._is_chunked = True
                lines.append("Transfer-Encoding: chunked")
            else:
                self.keeps_alive = False
        if not self.keeps_alive:
            self.connection.ignore_further_requests()
        if self.keeps_alive != (version == "1.1"):  # not the version's default
            lines.append("Connection: keep-alive" if self.keeps_alive else "Connection: close")
        return "\r\n".join((*lines, "", "")).encode(errors="surrogateescape")


def response_headers(result: EndpointResponse) -> list[tuple[str, str]]:
    return [("Content-Type", result.content_type), *result.headers]
