"""Parses the requests of clients, and the responses of the embedded NATS server (O312). Pure.

Only the head of a request is parsed. A request that announces a body is the last one on its connection, so the body
can never be mistaken for another request. Decision 13 explains why httptools parses only the responses.
"""

import re
from collections import deque
from dataclasses import dataclass, field
from typing import Final
from urllib.parse import quote_from_bytes

from httptools import HttpParserError, HttpResponseParser

from .limits import HttpLimits

_ASCII: Final = bytes(range(128))
_TOKEN: Final = rb"[-!#$%&'*+.^_`|~0-9A-Za-z]+"

_REQUEST_LINE: Final = re.compile(rb"(%b) ([^\x00- \x7f]+) HTTP/(\d)\.(\d)\r?\n" % _TOKEN)
_HEADER_LINES: Final = re.compile(rb"(?:(?:%b:|[ \t])[^\x00-\x08\n-\x1f\x7f]*+\r?\n)*" % _TOKEN)
"""Matches any number of header lines. A line that begins with a space continues the previous one, and is ignored."""
_USED_HEADER: Final = re.compile(
    rb"(?i)\n(connection|content-length|host|if-none-match|stan-search|transfer-encoding):(.*)"
)
"""Matches the headers that affect the response. The others, such as cookies, are not kept in memory."""


@dataclass(frozen=True, slots=True)
class HttpRequest:
    """A request line and the headers in use. Their names are in lower case, and commas join repeated values."""

    method: str
    target: str
    version: str
    headers: dict[str, str] = field(default_factory=dict)
    keeps_alive: bool = False
    has_body: bool = False
    error: str = ""
    """The response to a rejected request, which begins with its status. The rest of the input counts as its body."""


class _RejectedError(Exception):
    """The input is not an acceptable request. The message becomes `HttpRequest.error`."""


_MALFORMED: Final = "400 Bad Request"
_HEAD_TOO_LARGE: Final = "431 the request headers are too large"


class RequestParser:
    """Parses a connection's input into `requests`, up to the first request after which the connection must close."""

    def __init__(self, limits: HttpLimits) -> None:
        self.requests: deque[HttpRequest] = deque()
        self.is_finished = False
        self._limits = limits
        self._unparsed = bytearray()
        self._request_line: tuple[str, str, str] | None = None
        self._headers: dict[str, str] = {}
        self._head_bytes = 0
        """The size of the lines of the current request that have been parsed."""

    @property
    def has_partial_request(self) -> bool:
        return bool(self._head_bytes or self._unparsed)

    def feed(self, received: memoryview) -> None:
        data = bytes(received)
        self._unparsed += data
        try:
            if b"\n" in data:  # otherwise a long line would be scanned again for each of its parts
                while not self.is_finished and self._parse_request_line() and self._parse_headers():
                    self._add(self._complete_request())
            self._check_size(len(self._unparsed))
        except _RejectedError as error:
            self._add(HttpRequest("GET", "", "1.0", has_body=True, error=str(error)))

    def discard_rest(self) -> None:
        self.is_finished = True
        self.requests.clear()
        self._unparsed.clear()

    def _parse_request_line(self) -> bool:
        """Return whether the request line is complete."""
        if self._request_line is None:
            self._unparsed = self._unparsed.lstrip(b"\r\n")
            line = self._take(self._unparsed.find(b"\n") + 1)
            if not line:
                return False
            match = _REQUEST_LINE.fullmatch(line)
            if match is None:
                raise _RejectedError(_MALFORMED)
            method, target, major, minor = match.groups()
            if major != b"1":
                raise _RejectedError("505 HTTP version not supported: use HTTP/1.0 or HTTP/1.1")
            self._request_line = method.decode(), quote_from_bytes(target, _ASCII), "1.0" if minor == b"0" else "1.1"
        return True

    def _parse_headers(self) -> bool:
        """Parse all complete header lines at once, because there may be thousands. Return whether they have ended."""
        match = _HEADER_LINES.match(self._unparsed)
        assert match is not None
        for raw_name, raw_value in _USED_HEADER.findall(b"\n" + self._take(match.end())):
            name, value = raw_name.decode().lower(), _text(raw_value.strip())
            self._headers[name] = f"{self._headers[name]},{value}" if name in self._headers else value
            if len(self._headers[name]) > self._limits.line_max_bytes:
                raise _RejectedError(_HEAD_TOO_LARGE)
        line = self._take(self._unparsed.find(b"\n") + 1)
        if line not in (b"", b"\n", b"\r\n"):
            raise _RejectedError(_MALFORMED)
        return bool(line)

    def _complete_request(self) -> HttpRequest:
        assert self._request_line is not None
        method, target, version = self._request_line
        headers = self._headers
        if version == "1.1" and "host" not in headers:
            raise _RejectedError(_MALFORMED)
        has_body = method == "CONNECT" or "transfer-encoding" in headers or headers.get("content-length", "0") != "0"
        options = {option.strip() for option in headers.get("connection", "").lower().split(",")}
        keeps_alive = not has_body and "close" not in options and (version == "1.1" or "keep-alive" in options)
        return HttpRequest(method, target, version, headers, keeps_alive, has_body)

    def _take(self, size: int) -> bytes:
        self._check_size(size)
        taken = bytes(self._unparsed[:size])
        del self._unparsed[:size]
        self._head_bytes += size
        return taken

    def _check_size(self, further_bytes: int) -> None:
        if self._request_line is None and further_bytes > self._limits.line_max_bytes:
            raise _RejectedError("414 the request line is too long")
        if self._head_bytes + further_bytes > self._limits.head_max_bytes:
            raise _RejectedError(_HEAD_TOO_LARGE)

    def _add(self, request: HttpRequest) -> None:
        self.requests.append(request)
        self._request_line = None
        self._headers = {}
        self._head_bytes = 0
        if not request.keeps_alive:
            self.is_finished = True
            self._unparsed.clear()


class ResponseParser:
    """Parses one response. `status` is 0 until the headers are complete.

    This object and its httptools parser refer to each other, so it must be closed.
    """

    def __init__(self, limits: HttpLimits) -> None:
        self.status = 0
        self.headers: list[tuple[str, str]] = []
        self.is_finished = False
        self._head_bytes_left = limits.line_max_bytes
        self._body: list[bytes] = []
        self._parser = HttpResponseParser(self)

    def feed(self, data: bytes) -> bytes:
        """Return the part of the body in `data`, which is empty at the end of the input. Raises HttpParserError."""
        self._body = []
        self._parser.feed_data(data)
        if not self.status:
            self._head_bytes_left -= len(data)
            if self._head_bytes_left < 0:
                raise HttpParserError
        if not data:
            is_framed = any(name.lower() in ("content-length", "transfer-encoding") for name, _ in self.headers)
            if is_framed or not self.status:
                raise HttpParserError
            self.is_finished = True
        return b"".join(self._body)

    def close(self) -> None:
        del self._parser

    def on_header(self, name: bytes, value: bytes) -> None:
        self.headers.append((_text(name), _text(value.rstrip())))

    def on_headers_complete(self) -> None:
        self.status = self._parser.get_status_code()

    def on_body(self, part: bytes) -> None:
        self._body.append(part)

    def on_message_complete(self) -> None:
        self.is_finished = True


def _text(data: bytes) -> str:
    return data.decode(errors="surrogateescape")
