"""Parses, classifies and caches the MSG and HMSG control lines of the NATS protocol. Pure."""

from typing import Final

from server.broker.ingest.ack_windows import NO_WINDOW, AckWindow
from server.broker.ingest.templates import NO_TEMPLATE, Template
from server.errors import ProtocolError

CONTROL_LINE_MAX_BYTES: Final = 64 * 1024
"""Maximum length of a control line, in bytes. The longest valid line is an INFO with many cluster URLs; NATS limits
other lines to 4 KiB."""

LINE_CACHE_MAX: Final = 16384
"""Maximum number of cached control lines. There is one per publisher and channel, and one per subscription. A full
cache is cleared completely."""

SID_DIGITS_MAX: Final = 20
"""Maximum number of digits in a NATS subscription ID, which is a 64-bit number."""

KIND_OTHER: Final = 0
KIND_PUBLISH: Final = 1
KIND_ACK: Final = 2
KIND_IGNORED: Final = 3


class Line:
    """A parsed NATS MSG or HMSG line without its trailing size, plus cached state for messages with that line.

    Repeated lines reuse that state: for a publish, a template that speeds up decoding; for an ack, the record of the
    subscription's unacknowledged messages.
    """

    def __init__(self, kind: int, subject: bytes, sid: int, reply: bytes, header_bytes: int) -> None:
        self.kind: int = kind
        self.subject: bytes = subject
        self.sid: int = sid
        self.reply: bytes = reply
        self.header_bytes: int = header_bytes
        self.template: Template = NO_TEMPLATE
        self.window: AckWindow = NO_WINDOW


class LineParser:
    """Classifies control lines as publishes, acks or other messages, and caches the lines that will repeat.

    `Core` inherits from this class so that the hot path reaches these fields without an extra attribute lookup.
    """

    def __init__(self) -> None:
        self.publish_sids: frozenset[int] = frozenset()
        self.ack_sids: frozenset[int] = frozenset()
        self.ack_subjects: dict[bytes, AckWindow] = {}
        # Maps ack subject to channel name for subscriptions that are moving to another cluster group.
        self.forwarded_acks: dict[bytes, str] = {}
        self.lines: dict[bytes, Line] = {}

    def forget_lines(self) -> None:
        """Clear the cache of parsed control lines, and with it the templates that decode publishes on the fast path.

        A publish that matches a template skips the checks of its client and channel, so this must be called whenever
        the outcome of those checks may change.
        """
        self.lines.clear()

    def parse_line(self, key: bytes, text: bytes) -> Line:
        """Parse `MSG <subject> <sid> [reply] <size>` or `HMSG … <header size> <size>`.

        Lines of publishes and acks repeat, so they are cached under `key`.
        """
        tokens = text.split(b" ")
        has_headers = tokens[0] == b"HMSG"
        fixed = 5 if has_headers else 4
        if len(tokens) not in (fixed, fixed + 1) or not tokens[2].isdigit() or len(tokens[2]) > SID_DIGITS_MAX:
            raise ProtocolError("malformed message line", line=text[:128])
        reply = tokens[3] if len(tokens) == fixed + 1 else b""
        header_bytes = parse_size(tokens[-2], text) if has_headers else 0
        sid = int(tokens[2])
        line = Line(KIND_OTHER, tokens[1], sid, reply, header_bytes)
        if has_headers and header_bytes > parse_size(tokens[-1], text):
            raise ProtocolError("header longer than message", line=text[:128])
        if sid in self.publish_sids:
            line.kind = KIND_PUBLISH
        elif sid in self.ack_sids:
            line.kind = KIND_IGNORED
            window = self.ack_subjects.get(tokens[1])
            if window is not None:
                line.kind = KIND_ACK
                line.window = window
            elif tokens[1] in self.forwarded_acks:
                line.kind = KIND_OTHER
        if line.kind != KIND_OTHER:
            if len(self.lines) >= LINE_CACHE_MAX:
                self.lines.clear()
            self.lines[key] = line
        return line


def parse_size(digits: bytes, line: bytes) -> int:
    """Parse a size field of the control line `line`. Raises ProtocolError if it is not a number."""
    if not digits.isdigit() or len(digits) > 10:
        raise ProtocolError("message size is not a number", line=line[:128])
    return int(digits)
