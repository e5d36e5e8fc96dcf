"""Parses durations and quotes strings as Go does, to match the formats of the original. Pure.

Durations are integers in nanoseconds (O4) and, as in Go, must fit into 64 bits.
"""

import re
from typing import Final

INT64_MIN: Final = -(1 << 63)
INT64_MAX: Final = (1 << 63) - 1
INT64_DIGITS: Final = 19

MICROSECOND_NS: Final = 1_000
MILLISECOND_NS: Final = 1_000_000
SECOND_NS: Final = 1_000_000_000
MINUTE_NS: Final = 60 * SECOND_NS
HOUR_NS: Final = 60 * MINUTE_NS

_UNITS_NS: Final = {
    "ns": 1,
    "us": MICROSECOND_NS,
    "\u00b5s": MICROSECOND_NS,  # micro sign
    "\u03bcs": MICROSECOND_NS,  # Greek mu
    "ms": MILLISECOND_NS,
    "s": SECOND_NS,
    "m": MINUTE_NS,
    "h": HOUR_NS,
}

_TERM = re.compile(r"([0-9]*)(?:\.([0-9]*))?([^0-9.]*)", re.DOTALL)
_FRACTION_DIGITS_MAX: Final = 18
"""The number of digits read after a decimal point. Further digits are below a nanosecond, even for hours."""

_ESCAPES: Final = {
    "\a": "\\a",
    "\b": "\\b",
    "\f": "\\f",
    "\n": "\\n",
    "\r": "\\r",
    "\t": "\\t",
    "\v": "\\v",
    '"': '\\"',
    "\\": "\\\\",
}


def parse_duration(text: str) -> int:
    """Parse a duration such as `2h45m`, `1.5h`, `-1s` or `0` into nanoseconds, dropping any fraction (O4).

    Raises ValueError with Go's error text (O153), for example `time: missing unit in duration "10"`.
    """
    rest = text[1:] if text[:1] in ("+", "-") else text
    if rest == "0":
        return 0
    invalid = f"time: invalid duration {quote(text)}"
    if not rest:
        raise ValueError(invalid)
    total_ns = 0
    while rest:
        match = _TERM.match(rest)
        assert match is not None  # every part of the pattern is optional
        whole = match[1]
        fraction = (match[2] or "")[:_FRACTION_DIGITS_MAX]
        unit = match[3]
        if not whole and not fraction:
            raise ValueError(invalid)
        if not unit:
            raise ValueError(f"time: missing unit in duration {quote(text)}")
        if unit not in _UNITS_NS:
            raise ValueError(f"time: unknown unit {quote(unit)} in duration {quote(text)}")
        if len(whole.lstrip("0")) > INT64_DIGITS:
            raise ValueError(invalid)
        unit_ns = _UNITS_NS[unit]
        total_ns += int(whole.lstrip("0") or "0") * unit_ns
        total_ns += int(fraction or "0") * unit_ns // 10 ** len(fraction)
        rest = rest[match.end() :]
    value_ns = -total_ns if text[0] == "-" else total_ns
    if not INT64_MIN <= value_ns <= INT64_MAX:
        raise ValueError(invalid)
    return value_ns


def quote(text: str) -> str:
    """Return `text` in double quotes with Go's escape sequences, so that an error message stays on one line."""
    return '"' + "".join(_ESCAPES.get(char) or _escape(char) for char in text) + '"'


def _escape(char: str) -> str:
    if char.isprintable():
        return char
    code = ord(char)
    if 0xDC80 <= code <= 0xDCFF:  # a byte of argv that is not UTF-8
        return f"\\x{code - 0xDC00:02x}"
    if code < 0x80:
        return f"\\x{code:02x}"
    return f"\\u{code:04x}" if code < 0x10000 else f"\\U{code:08x}"
