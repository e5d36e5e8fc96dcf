"""Splits the output of nats-server into lines, parses their log level and redacts secrets (O117). Pure."""

import re
from typing import Final

LINE_MAX_BYTES: Final = 64 * 1024
"""Maximum size of a buffered partial line. A longer line is relayed in chunks, which bounds memory use."""

PLAIN_LEVEL: Final = "INF"
"""The log level for output that is not a log line, such as the stack trace of a panic (O117)."""

TRACE_LEVEL: Final = "TRC"

_LOGIN_OF_URL: Final = re.compile(r"(?<=://).*@")
_NO_PORT_OF_URL: Final = re.compile(r"(?<=://)([^\s:/@\[\]\"]+):(?![0-9]+(?:[\s/,\]\"]|$))[^\"]*")
"""Matches `://name:value` where the value is not a port. In a URL without a host, that value is a password."""
_QUOTED_VALUES: Final = re.compile(r"(config reload not supported for .+?|Expected user entry .+?)(?:: old=|, got ).*")

_HEAD: Final = r"\[\d+\] (?:\d{4}/\d\d/\d\d \d\d:\d\d:\d\d\.\d+ )?\[([A-Z]{3})\] "
_HEAD_BYTES: Final = re.compile(_HEAD.encode())
_HEAD_TEXT: Final = re.compile(_HEAD)
_LINE: Final = re.compile(f"{_HEAD}(.*)", re.DOTALL)


def parse(line: str) -> tuple[str, str]:
    """Return the level and message of a `[pid] [LVL] message` line. Any other line has the level INF."""
    match = _LINE.fullmatch(line)
    return (match[1], match[2]) if match is not None else (PLAIN_LEVEL, line)


def is_trace(line: str) -> bool:
    head = _HEAD_TEXT.match(line)
    return head is not None and head[1] == TRACE_LEVEL


def trace_text(line: str) -> str:
    """Return the message of a line for which `is_trace` holds. This is cheaper than `parse`."""
    return line.partition("[TRC] ")[2]


def quotes_values(level: str, text: str) -> bool:
    """Return whether a log message ends with configuration values. A newline in one continues it on the next line."""
    return level != TRACE_LEVEL and _QUOTED_VALUES.search(text) is not None


def without_secrets(level: str, text: str) -> str:
    """Redact a log message's URL credentials, and the configuration values that an error quotes.

    Trace lines (level TRC) contain client traffic and are returned unchanged.
    """
    if level == TRACE_LEVEL:
        return text
    text = _LOGIN_OF_URL.sub("[REDACTED]@", _QUOTED_VALUES.sub(r"\1", text))
    return _NO_PORT_OF_URL.sub(r"\1:[REDACTED]", text)


class LineJoiner:
    """Assembles lines from reads of the output pipe. It buffers at most `LINE_MAX_BYTES`.

    A longer line, such as the trace of a payload, is split into chunks. Each chunk repeats the line's prefix, so that
    all have the same log level.
    """

    __slots__ = ("_rest",)

    def __init__(self) -> None:
        self._rest = b""

    def feed(self, data: bytes) -> list[str]:
        """Return the non-empty lines that `data` completes, without line endings."""
        *complete, rest = (self._rest + data).split(b"\n")
        while len(rest) > LINE_MAX_BYTES:
            complete.append(rest[:LINE_MAX_BYTES])
            head = _HEAD_BYTES.match(rest)
            rest = (head[0] if head else b"") + rest[LINE_MAX_BYTES:]
        self._rest = rest
        return [text for line in complete if (text := _decoded(line))]

    def end(self) -> list[str]:
        """Return the buffered partial line, if there is one. Call this at the end of the output."""
        rest, self._rest = self._rest, b""
        text = _decoded(rest)
        return [text] if text else []


def _decoded(line: bytes) -> str:
    return line.decode(errors="backslashreplace").rstrip("\r")
