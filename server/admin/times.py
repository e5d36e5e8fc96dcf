"""Parses the times, durations and message sequence numbers that an operator passes to `stan-admin`.

Any timestamp that the server or its tools print can be pasted back as an argument, with no loss of precision.
"""

import re
from collections.abc import Callable, Sequence
from datetime import UTC, datetime
from typing import Final

from server.clock import local_to_unix_times
from server.config.units import SECOND_NS, parse_duration

ALLOWED: Final = (
    "a time such as 2026-01-31T08:30 (local, unless it ends with Z or +01:00), or how long ago, such as 90m; "
    "a time must be later than 1970-01-01T00:00Z and not in the future"
)

Zone = Callable[[int], Sequence[int]]
"""A time zone: maps a wall-clock reading to the Unix times at which it occurred, as `local_to_unix_times` does."""

_TIME: Final = re.compile(
    r"(?P<date>\d{4}(?:-\d\d-\d\d|/\d\d/\d\d|-W\d\d-\d|\d{4}(?=.)))"
    r"(?:[Tt _](?P<clock>\d\d(?::?\d\d(?::?\d\d(?:[.,](?P<fraction>\d{1,9}))?)?)?)"
    r" ?(?P<offset>Z|UTC|[+-]\d\d(?::?[0-5]\d)?)?)?",
    re.ASCII,
)
"""The accepted time formats.

They are stricter than `fromisoformat`, which reads `2026-01-31+01:00` as one o'clock and `T08.5` as half a second after
eight.
"""

_COMPACT_DATE: Final = re.compile(r"20\d\d(0[1-9]|1[0-2])(0[1-9]|[12]\d|3[01])(([01]\d|2[0-3])([0-5]\d){0,2})?")
_SEQUENCE: Final = re.compile(r"(seq:)?([1-9][0-9]{0,17})")


class AmbiguousError(ValueError):
    """A value has two interpretations, or is a local time that does not exist. The message suggests a fix."""


def parse_time_ns(text: str, now_ns: int, log_zone: Zone = local_to_unix_times) -> int | None:
    """Return `text` in Unix nanoseconds, or None if it is neither a time nor a duration. Raises AmbiguousError.

    A duration counts back from `now_ns`. A time without an offset is local, except that one in the format of the text
    log is in `log_zone`.
    """
    match = _TIME.fullmatch(text)
    if match is None:
        span_ns = duration_ns(text)
        return None if span_ns is None else now_ns - span_ns
    date, fraction, offset = match["date"], match["fraction"] or "", match["offset"] or ""
    clock = re.split("[.,]", match["clock"] or "00")[0]
    try:
        moment = datetime.fromisoformat(f"{date.replace('/', '-')}T{clock}{offset.replace('UTC', 'Z')}")
    except ValueError:
        return None
    seconds = int((moment if offset else moment.replace(tzinfo=UTC)).timestamp())
    if seconds < 0:
        return 0
    if not offset:
        seconds = _unique_instant(seconds, (log_zone if "/" in date else local_to_unix_times)(seconds))
    return max(seconds * SECOND_NS + int(fraction.ljust(9, "0")), 0)


def duration_ns(text: str) -> int | None:
    """Return a duration in nanoseconds, or None if `text` is not one.

    A unit is required and a sign is not allowed, because `0` could be a sequence and `+5m` a time in the future.
    """
    if text.startswith(("+", "-")) or text.strip().isdigit():
        return None
    try:
        return parse_duration(text)
    except ValueError:
        return None


def parse_sequence(text: str) -> int | None:
    """Return the sequence, or None if `text` is not one. Raises AmbiguousError for digits that could be a date."""
    match = _SEQUENCE.fullmatch(text)
    if match is None:
        return None
    if _COMPACT_DATE.fullmatch(text):
        date = f"{text[:4]}-{text[4:6]}-{text[6:8]}"
        raise AmbiguousError(f"it could be a date or a sequence: write {date} or seq:{text}")
    return int(match[2])


def _unique_instant(reading_s: int, found: Sequence[int]) -> int:
    """Return the only Unix time in `found`. Raises AmbiguousError if a clock change skipped or repeated the time."""
    if len(found) == 1:
        return found[0]
    if not found:
        raise AmbiguousError("a clock change skipped this local time: append its UTC offset, such as Z or +01:00")
    offsets = [(reading_s - one) // 60 for one in found]
    texts = [f"{'-' if one < 0 else '+'}{abs(one) // 60:02}:{abs(one) % 60:02}" for one in offsets]
    raise AmbiguousError(f"a clock change made this local time occur twice: append {' or '.join(texts)}")
