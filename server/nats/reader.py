"""Parses the data from a NATS server into messages and control lines, one socket read at a time. Pure.

The messages of one read are grouped by subscription and returned together, so that the only work per message is to
slice out its payload. The broker has its own loop for the connection that receives client requests
(server/broker/ingest/parser.py), and shares `split_message_line` and `parse_size`.
"""

from dataclasses import dataclass, field
from typing import Final

from server.errors import ProtocolError
from stan_common.memory_budget import scaled

READ_MAX_BYTES: Final = scaled(1024 * 1024, at_least=256 * 1024)
"""The maximum size of a socket read. With asyncio's 256 KiB, large messages would cost 50 % more CPU time."""

LINE_MAX_BYTES: Final = 64 * 1024
"""Maximum length of a protocol line. It allows for an INFO with many cluster URLs; NATS limits others to 4 KiB."""

LINE_CACHE_MAX: Final = 1024
"""Maximum number of MSG lines, without their size field, whose parse result is cached. A full cache is cleared."""

SID_DIGITS_MAX: Final = 20
"""Maximum number of digits in a NATS subscription ID, which is a 64-bit number."""

NO_SID: Final = 0
"""The NATS subscription ID of a `Message` that the server builds itself, to replay a request. Real IDs start at 1."""

_NO_RESPONDERS: Final = b"NATS/1.0 503"


@dataclass(slots=True)
class Received:
    """The messages of one subscription that arrived in one socket read."""

    payloads: list[bytes] = field(default_factory=list)
    replies: list[bytes] = field(default_factory=list)
    """The reply subject of each received message, at the same index as its payload.

    The list can be shorter than `payloads`, because it ends with the last message that has a reply subject.
    """
    subjects: list[bytes] = field(default_factory=list)
    """The subjects of the received messages, in order, omitting the messages that have no reply subject."""
    no_responders: int = 0
    """Number of "no responders" statuses (503) that were received. They are not included in `payloads`."""
    headers: dict[int, bytes] = field(default_factory=dict)
    """The header block of each message that has one, by its index in `payloads`.

    A NATS status other than "no responders" (503) is a message too, with a header block and an empty payload.
    """


class Message:
    """A client request, a reply to a server request, or a NATS status message.

    Publishes and acks are parsed without creating a `Message`, for speed.
    """

    def __init__(self, sid: int, subject: bytes, reply: bytes, headers: bytes, payload: bytes) -> None:
        self.sid: int = sid
        self.subject: bytes = subject
        self.reply: bytes = reply
        self.headers: bytes = headers
        self.payload: bytes = payload


def status_of(headers: bytes) -> str:
    """Return the status in a header block, such as `409 Consumer Deleted`, or "" if it has none."""
    return headers.partition(b"\r\n")[0].partition(b" ")[2].strip().decode(errors="replace")


def header_value(headers: bytes, name: bytes) -> bytes | None:
    """Return the first value of the header `name` in a header block, or None. Names are case-sensitive."""
    _, found, rest = headers.partition(b"\r\n%b:" % name)
    return rest.partition(b"\r\n")[0].strip() if found else None


@dataclass(frozen=True, slots=True)
class _Line:
    """A parsed MSG or HMSG line, without its last field, the size."""

    subject: bytes
    sid: int
    reply: bytes
    header_bytes: int


class Reader:
    """An incremental NATS protocol parser. Control lines accumulate in `control` until the caller removes them."""

    def __init__(self) -> None:
        self.control: list[bytes] = []
        self._line_cache: dict[bytes, _Line] = {}
        self._chunks: list[bytes | memoryview] = []
        self._missing_bytes = 0
        self._payload_sid: int | None = None
        """The subscription ID of a partly received message whose payload is buffered without its MSG line, or None.

        Messages without headers or a reply subject, such as Raft frames, are buffered this way to save two copies.
        """

    def reset(self) -> None:
        """Discard any partial message and unconsumed control lines. Call this for each new connection."""
        self.control = []
        self._chunks = []
        self._missing_bytes = 0
        self._payload_sid = None

    def feed(self, data: bytes) -> dict[int, Received]:
        """Return the messages that `data` completes, by subscription ID. Raises ProtocolError."""
        by_sid: dict[int, Received] = {}
        data, pos = self._resume(data, by_sid) if self._chunks else (data, 0)
        end = len(data)
        while pos < end:
            line_end = data.find(b"\r\n", pos)
            if line_end < 0:
                self._keep_line(data[pos:])
                break
            text = data[pos:line_end]
            prefix, _, digits = text.rpartition(b" ")
            line = self._line_cache.get(prefix) or self._parse(text)
            start = line_end + 2
            if line is None:
                pos = start
                continue
            stop = start + parse_size(digits, text)
            if stop + 2 > end:
                self._keep_message(line, memoryview(data)[pos:], start - pos, stop - pos)
                break
            pos = stop + 2
            received = by_sid.get(line.sid)
            if received is None:
                received = by_sid[line.sid] = Received()
            if line.header_bytes:
                body = start + line.header_bytes
                # A stream can store a message that looks like a status, but delivers it with a reply subject.
                if body == stop and not line.reply and data.startswith(_NO_RESPONDERS, start):
                    received.no_responders += 1
                    continue
                received.headers[len(received.payloads)] = data[start:body]
                start = body
            received.payloads.append(data[start:stop])
            if line.reply:
                received.replies += [b""] * (len(received.payloads) - len(received.replies) - 1) + [line.reply]
                received.subjects.append(line.subject)
        return by_sid

    def _resume(self, data: bytes, by_sid: dict[int, Received]) -> tuple[bytes, int]:
        """Add `data` to the buffered input. Return the bytes that can now be parsed, and the offset to start from.

        If `data` completes a message that was buffered without its MSG line, that message goes directly into `by_sid`.
        """
        sid, missing_bytes = self._payload_sid, self._missing_bytes
        self._chunks.append(data if sid is None else memoryview(data)[: max(missing_bytes - 2, 0)])  # 2 for the CRLF
        self._missing_bytes -= len(data)
        if self._missing_bytes > 0:
            return b"", 0
        joined = b"".join(self._chunks)
        self._chunks = []
        self._payload_sid = None
        if sid is None:
            return joined, 0
        by_sid[sid] = Received([joined])
        return data, missing_bytes

    def _keep_message(self, line: _Line, frame: memoryview, start: int, stop: int) -> None:
        """Buffer an incomplete frame, whose headers and payload will be at the offsets from `start` to `stop`."""
        self._missing_bytes = stop + 2 - len(frame)
        if line.header_bytes or line.reply:
            self._chunks = [frame]
        else:
            self._chunks = [frame[start:stop]]
            self._payload_sid = line.sid

    def _keep_line(self, rest: bytes) -> None:
        if len(rest) > LINE_MAX_BYTES:
            raise ProtocolError("control line is not terminated", line=rest)
        self._chunks = [rest]
        self._missing_bytes = 1

    def _parse(self, text: bytes) -> _Line | None:
        """Parse a MSG or HMSG line. For any other line, add it to `control` and return None."""
        if not text.startswith((b"MSG ", b"HMSG ")):
            self.control.append(text)
            return None
        line = _Line(*split_message_line(text))
        if not line.reply and not line.header_bytes:  # other lines rarely repeat
            if len(self._line_cache) >= LINE_CACHE_MAX:
                self._line_cache.clear()
            self._line_cache[text.rpartition(b" ")[0]] = line
        return line


def split_message_line(text: bytes) -> tuple[bytes, int, bytes, int]:
    """Return the subject, subscription ID, reply subject and header size in the first line of a NATS message.

    The line is `MSG <subject> <sid> [reply] <size>` or `HMSG … <header size> <size>`. Raises ProtocolError.
    """
    tokens = text.split(b" ")
    has_headers = tokens[0] == b"HMSG"
    fixed = 5 if has_headers else 4
    if len(tokens) not in (fixed, fixed + 1) or not tokens[2].isdigit() or len(tokens[2]) > SID_DIGITS_MAX:
        raise ProtocolError("malformed message line", line=text)
    header_bytes = parse_size(tokens[-2], text) if has_headers else 0
    if has_headers and header_bytes > parse_size(tokens[-1], text):
        raise ProtocolError("header longer than message", line=text)
    return tokens[1], int(tokens[2]), tokens[3] if len(tokens) > fixed else b"", header_bytes


def parse_size(digits: bytes, line: bytes) -> int:
    """Parse a size field of the MSG or HMSG line `line`. Raises ProtocolError if it is not a number."""
    if not digits.isdigit() or len(digits) > 10:
        raise ProtocolError("message size is not a number", line=line)
    return int(digits)
