"""Parses, classifies and caches the MSG and HMSG control lines of the NATS protocol. Pure.

A cached line also caches a decision: the ack window of its subject, the template of a publish that passed all checks,
or that its publishes belong to another server. The cache records what each decision depends on, so a change of state
drops only the lines that it affects. Refusals are never cached, so a change that allows more publishes, such as a new
client or channel, drops nothing.
"""

from collections.abc import Iterable, Mapping
from types import MappingProxyType
from typing import Final, Literal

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

Dependency = tuple[Literal["channel", "client", "inbox"], str | bytes]
"""State that a cached line relies on: a channel by name, a client by client ID (str) or connection ID (bytes), or a
subscription by ack inbox."""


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
        self.key: bytes = b""
        """The key under which the line was cached, if it ever was."""
        self.dependencies: tuple[Dependency, ...] = ()


class LineParser:
    """Classifies control lines as publishes, acks or other messages, and caches the lines that will repeat.

    `Core` inherits from this class so that the hot path reaches these fields without an extra attribute lookup.
    """

    def __init__(self) -> None:
        self._publish_sids: set[int] = set()
        self._ack_sids: set[int] = set()
        self._windows: dict[bytes, AckWindow] = {}
        self._forwarded_acks: dict[bytes, str] = {}
        self._lines: dict[bytes, Line] = {}
        self._dependents: dict[Dependency, set[Line]] = {}
        """The inverse of the `dependencies` of the lines in `_lines`. No set is empty."""
        self.ack_subjects: Final[Mapping[bytes, AckWindow]] = MappingProxyType(self._windows)
        """The windows of the online subscriptions, by ack inbox."""
        self.forwarded_acks: Final[Mapping[bytes, str]] = MappingProxyType(self._forwarded_acks)
        """The channel names of the subscriptions whose acks are diverted, by ack inbox."""

    # ---- changes of state

    def add_publish_sids(self, sids: Iterable[int]) -> None:
        self._publish_sids.update(sids)

    def remove_publish_sid(self, sid: int, channel: str) -> None:
        """Stop treating the messages of `sid`, the NATS subscription for just one channel, as publishes."""
        self._publish_sids.discard(sid)
        self.channel_changed(channel)

    def add_ack_sids(self, sids: Iterable[int]) -> None:
        self._ack_sids.update(sids)

    def add_window(self, inbox: bytes, window: AckWindow) -> None:
        self._windows[inbox] = window
        self._invalidate(("inbox", inbox))

    def remove_window(self, inbox: bytes) -> None:
        del self._windows[inbox]
        self._invalidate(("inbox", inbox))

    def forward_acks(self, inboxes: Iterable[bytes], channel: str) -> None:
        """Pass the acks on those of `inboxes` that have no window to the diversion of `channel`."""
        self._forwarded_acks.update(dict.fromkeys(inboxes, channel))

    def stop_forwarding_acks(self, inboxes: Iterable[bytes]) -> None:
        for inbox in inboxes:
            self._forwarded_acks.pop(inbox, None)

    def client_closed(self, client_id: str, conn_id: bytes) -> None:
        """Check the next publishes with this client ID or connection ID again (B91, B345)."""
        self._invalidate(("client", client_id))
        self._invalidate(("client", conn_id))

    def channel_changed(self, name: str) -> None:
        """Check the next publishes to a channel again, because it became unavailable or its owner may have changed."""
        self._invalidate(("channel", name))

    def publishes_refused(self) -> None:
        """Check the next publishes of every client again."""
        self._clear_cache()

    def ignore(self, line: Line, channel: str) -> None:
        """Drop later publishes with this control line unchecked, until `channel` changes."""
        line.kind = KIND_IGNORED
        self._depend(line, ("channel", channel))

    # ---- the cache

    def _depend(self, line: Line, *dependencies: Dependency) -> None:
        """Replace the dependencies of `line`. A line that is not in the cache needs none, since no read can find it."""
        if dependencies == line.dependencies or self._lines.get(line.key) is not line:
            return
        for one in line.dependencies:
            dependents = self._dependents[one]
            dependents.remove(line)
            if not dependents:
                del self._dependents[one]
        line.dependencies = dependencies
        for one in dependencies:
            self._dependents.setdefault(one, set()).add(line)

    def _invalidate(self, dependency: Dependency) -> None:
        for line in tuple(self._dependents.get(dependency, ())):
            self._depend(line)
            del self._lines[line.key]

    def _clear_cache(self) -> None:
        self._lines.clear()  # in place, because a read that is being parsed holds a reference
        self._dependents.clear()

    def _clear_routes(self) -> None:
        for known in (self._publish_sids, self._ack_sids, self._windows, self._forwarded_acks):
            known.clear()
        self._clear_cache()

    def parse_line(self, key: bytes, text: bytes) -> Line:
        """Parse `MSG <subject> <sid> [reply] <size>` or `HMSG … <header size> <size>`.

        Lines of publishes, and of the acks of online subscriptions, repeat, so they are cached under `key`.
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
        if sid in self._publish_sids:
            line.kind = KIND_PUBLISH
        elif sid in self._ack_sids and line.subject in self._windows:
            line.kind = KIND_ACK
            line.window = self._windows[line.subject]
        else:
            if sid in self._ack_sids and line.subject not in self._forwarded_acks:
                line.kind = KIND_IGNORED
            return line
        if len(self._lines) >= LINE_CACHE_MAX:
            self._clear_cache()
        line.key = key
        self._lines[key] = line
        if line.kind == KIND_ACK:
            self._depend(line, ("inbox", line.subject))
        return line


def parse_size(digits: bytes, line: bytes) -> int:
    """Parse a size field of the control line `line`. Raises ProtocolError if it is not a number."""
    if not digits.isdigit() or len(digits) > 10:
        raise ProtocolError("message size is not a number", line=line[:128])
    return int(digits)
