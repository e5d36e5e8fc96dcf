"""Collects the callbacks of httptools into requests and responses, and limits the size of their headers. Pure.

An httptools parser and the object with its callbacks refer to each other, so each parser must be closed.
"""

from collections import deque
from dataclasses import field
from typing import Final
from urllib.parse import quote_from_bytes

from httptools import HttpParserError, HttpParserUpgrade, HttpRequestParser, HttpResponseParser

from store.data_classes import dataclass

from .limits import HttpLimits

SUPPORTED_VERSIONS: Final = ("1.0", "1.1")

_ASCII: Final = bytes(range(128))


@dataclass(frozen=True, slots=True)
class Request:
    """A request line and its headers, whose names are in lower case. Of a repeated header, the first one counts."""

    method: str
    target: str
    version: str
    headers: dict[str, str] = field(default_factory=dict)
    keeps_alive: bool = False
    has_body: bool = False


MALFORMED: Final = Request("GET", "", "1.0", has_body=True)
"""Stands for input that is not a valid request. The rest of that input is discarded like a body."""


class _HeaderCollector:
    def __init__(self, limits: HttpLimits) -> None:
        self.headers: list[tuple[str, str]] = []
        self._limits = limits
        self._unreported_bytes = 0

    def on_header(self, name: bytes, value: bytes) -> None:
        if max(len(name), len(value)) > self._limits.line_max_bytes or len(self.headers) >= self._limits.headers_max:
            raise HttpParserError
        self.headers.append((_text(name), _text(value.rstrip())))
        self._unreported_bytes = 0

    def _limit_unreported(self, size: int) -> None:
        """Reject an endless header line, which httptools would buffer without calling `on_header`."""
        self._unreported_bytes += size
        if self._unreported_bytes > 4 * self._limits.line_max_bytes:  # a target, a name, a value and some slack
            raise HttpParserError


class RequestParser(_HeaderCollector):
    """Parses a connection's input into `requests`, up to the first request after which the connection must close."""

    def __init__(self, limits: HttpLimits) -> None:
        super().__init__(limits)
        self.requests: deque[Request] = deque()
        self.has_partial_request = False
        self.is_finished = False
        self._target = b""
        self._parser = HttpRequestParser(self)
        self._trailing_cr = b""

    def feed(self, received: memoryview) -> None:
        data = self._normalize(received)
        while data:
            parsed = len(data)
            try:
                self._limit_unreported(len(data))
                self._parser.feed_data(data)
            except HttpParserUpgrade as upgrade:  # no upgrade is granted, so the rest is HTTP too
                parsed = upgrade.args[0]
            except HttpParserError:
                self._add(MALFORMED)
            data = data[parsed:]

    def _normalize(self, received: memoryview) -> bytes:
        """Correct what the original accepts but httptools does not: UTF-8 from curl, and bare LFs from `echo | nc`."""
        data = self._trailing_cr + received
        self._trailing_cr = b"\r" if data.endswith(b"\r") else b""
        lines = data.removesuffix(b"\r").replace(b"\r\n", b"\n").replace(b"\n", b"\r\n")
        return quote_from_bytes(lines, _ASCII).encode()

    def discard_rest(self) -> None:
        self.is_finished = True
        self.requests.clear()

    def close(self) -> None:
        self.discard_rest()
        del self._parser

    def on_message_begin(self) -> None:
        self.has_partial_request = True
        self.headers, self._target = [], b""

    def on_url(self, part: bytes) -> None:
        self._target += part
        if len(self._target) > self._limits.line_max_bytes:
            raise HttpParserError

    def on_headers_complete(self) -> None:
        method, version = self._parser.get_method().decode(), self._parser.get_http_version()
        headers = {name.lower(): value for name, value in reversed(self.headers)}
        if version == "1.1" and "host" not in headers:
            raise HttpParserError
        has_body = method == "CONNECT" or "transfer-encoding" in headers or int(headers.get("content-length", 0)) > 0
        keeps_alive = self._parser.should_keep_alive() and version in SUPPORTED_VERSIONS and not has_body
        self._add(Request(method, _text(self._target), version, headers, keeps_alive, has_body))

    def _add(self, request: Request) -> None:
        if not self.is_finished:
            self.requests.append(request)
            self.has_partial_request = False
            self.is_finished = not request.keeps_alive


class ResponseParser(_HeaderCollector):
    """Parses one response. `status` is 0 until the headers are complete."""

    def __init__(self, limits: HttpLimits) -> None:
        super().__init__(limits)
        self.status = 0
        self.is_finished = False
        self._body: list[bytes] = []
        self._parser = HttpResponseParser(self)

    def feed(self, data: bytes) -> bytes:
        """Return the part of the body in `data`, which is empty at the end of the input. Raises HttpParserError."""
        self._body = []
        self._parser.feed_data(data)
        if not self.status:
            self._limit_unreported(len(data))
        if not data:
            is_framed = any(name.lower() in ("content-length", "transfer-encoding") for name, _ in self.headers)
            if is_framed or not self.status:
                raise HttpParserError
            self.is_finished = True
        return b"".join(self._body)

    def close(self) -> None:
        del self._parser

    def on_headers_complete(self) -> None:
        self.status = self._parser.get_status_code()

    def on_body(self, part: bytes) -> None:
        self._body.append(part)

    def on_message_complete(self) -> None:
        self.is_finished = True


def _text(data: bytes) -> str:
    return data.decode(errors="surrogateescape")
