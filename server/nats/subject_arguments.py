"""Checks the subjects of a NATS protocol line, and formats them as its arguments (O763). Pure. See `lines`."""

import re
from typing import Final

from server.errors import SubjectError

ARGUMENTS_MAX_BYTES: Final = 4096
"""NATS's default `max_control_line`: the maximum length of a line without its verb."""

_NUMBER_BYTES: Final = 11
"""The number of bytes that a line reserves for a size or a subscription ID, including the space before it."""

_SEPARATOR: Final = re.compile(rb"[ \t\r\n]")


def plain_sub_line(subject: str, sid: int, queue: str = "") -> bytes:
    """Return a single SUB line. Raises SubjectError."""
    return b"SUB %b%d\r\n" % (arguments(subject, queue, numbers=1), sid)


def arguments(subject: str | bytes, reply: str | bytes, *, numbers: int) -> bytes:
    """Return `subject [reply] `, leaving room in the line for that many `numbers`. Raises SubjectError."""
    room = ARGUMENTS_MAX_BYTES - numbers * _NUMBER_BYTES
    first = _checked(subject, room)
    return b"%b %b " % (first, _checked(reply, room - len(first) - 1)) if reply else first + b" "


def _checked(subject: str | bytes, room: int) -> bytes:
    encoded = subject.encode(errors="surrogatepass") if isinstance(subject, str) else subject
    if not 0 < len(encoded) <= room or _SEPARATOR.search(encoded):
        raise SubjectError(encoded, room)
    return encoded
