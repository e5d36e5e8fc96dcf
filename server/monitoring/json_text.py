"""Writes JSON, timestamps and durations in the formats of the original's endpoints (O306, O309, O320). Pure.

Go's encoder indents by two spaces, puts one field on each line, and makes strings safe for HTML. Objects are formatted
by hand because Python's indenting encoder is slow and needs the whole document in advance.
"""

import json
import re
from collections.abc import Iterable
from datetime import UTC, datetime, timedelta, tzinfo
from typing import Final

from server.config.units import SECOND_NS

from .response import Fragment, Fragments

INDENT: Final = "  "

FIELD_US: Final = 0.5
"""The CPU time of writing a field whose value is already encoded, in microseconds."""

Field = tuple[str, str]
"""A key and its JSON-encoded value."""

_encode: Final = json.JSONEncoder(ensure_ascii=False).encode
_UNSAFE: Final = re.compile("[<>&\u2028\u2029]")

_MINUTE: Final = timedelta(minutes=1)


def string(text: str) -> str:
    """Encode `text` as a JSON string. Characters that could end a script in HTML are escaped, as in Go (O324)."""
    return _UNSAFE.sub(_escape, _encode(text))


def boolean(*, value: bool) -> str:
    return "true" if value else "false"


def open_object(fields: Iterable[Field], pad: str) -> str:
    """Return an object with at least one field and no closing brace. `pad` is the indentation of its first line."""
    return "{\n" + more_fields(fields, pad)[2:]


def more_fields(fields: Iterable[Field], pad: str) -> str:
    """Return additional fields, each preceded by a comma, for an object that `open_object` started."""
    return "".join(f',\n{pad}{INDENT}"{key}": {value}' for key, value in fields)


def close_object(pad: str) -> str:
    return f"\n{pad}}}"


def closed_object(fields: Iterable[Field], pad: str) -> str:
    return open_object(fields, pad) + close_object(pad)


def array(items: Iterable[Iterable[Fragment]], pad: str) -> Fragments:
    """Generate a JSON array from the fragments of each item. Items are indented one level deeper than `pad`."""
    separator = f"[\n{pad}{INDENT}"
    end = "[]"
    for item in items:
        yield Fragment(separator, FIELD_US)
        yield from item
        separator, end = f",\n{pad}{INDENT}", f"\n{pad}]"
    yield Fragment(end, 0)


def _escape(match: re.Match[str]) -> str:
    return f"\\u{ord(match[0]):04x}"


def rfc3339(time_ns: int, zone: tzinfo | None) -> str:
    """Format nanoseconds since the Unix epoch as an RFC 3339 time in `zone`, or in the local zone if it is None.

    As in Go, the fraction has no trailing zeros, and a zero offset is written as `Z`.
    """
    seconds, part_ns = divmod(time_ns, SECOND_NS)
    moment = datetime.fromtimestamp(seconds, tz=UTC).astimezone(zone)
    fraction = f".{part_ns:09}".rstrip("0") if part_ns else ""
    return f"{moment.replace(tzinfo=None).isoformat()}{fraction}{_offset(moment)}"


def uptime(span_ns: int) -> str:
    """Format a duration without its leading zero units, as in `1m2s` or `1y2d3h4m5s`. A negative one gives `0s`."""
    minutes, seconds = divmod(max(span_ns, 0) // SECOND_NS, 60)
    hours, minutes = divmod(minutes, 60)
    days, hours = divmod(hours, 24)
    years, days = divmod(days, 365)
    units = [(years, "y"), (days, "d"), (hours, "h"), (minutes, "m"), (seconds, "s")]
    while len(units) > 1 and not units[0][0]:
        del units[0]
    return "".join(f"{number}{unit}" for number, unit in units)


def _offset(moment: datetime) -> str:
    minutes = (moment.utcoffset() or timedelta()) // _MINUTE
    if not minutes:
        return "Z"
    return f"{'-' if minutes < 0 else '+'}{abs(minutes) // 60:02}:{abs(minutes) % 60:02}"
