"""Writes JSON, timestamps and durations in the formats of the original's endpoints (O306, O309, O320). Pure.

Go's encoder indents by two spaces, puts one field on each line, and makes strings safe for HTML. A long document must
not be encoded in one step (O311), so it is assembled from parts. `pad` is the indentation of a part's first line.
"""

from collections.abc import Iterable
from datetime import UTC, datetime, timedelta, tzinfo
from typing import Final

from pydantic_core import to_json

from server.config.units import SECOND_NS

from .response import Fragment, Fragments

INDENT: Final = "  "

FIELD_US: Final = 0.5
"""The CPU time of writing a field, in microseconds."""

Fields = dict[str, object]
"""The fields of a JSON object, in the order in which they are written."""

_HTML_ESCAPES: Final = tuple((char, f"\\u{ord(char):04x}") for char in "<>&\u2028\u2029")

_MINUTE: Final = timedelta(minutes=1)


def encode(value: object, pad: str = "") -> str:
    """Encode `value` as JSON. Characters that could end a script in HTML are escaped, as in Go (O324)."""
    text = to_json(value, indent=len(INDENT)).decode()
    for char, escape in _HTML_ESCAPES:
        if char in text:
            text = text.replace(char, escape)
    return text.replace("\n", "\n" + pad) if pad else text


def open_object(fields: Fields, pad: str) -> str:
    """Return an object with at least one field and no closing brace."""
    return encode(fields, pad).removesuffix(close_object(pad))


def more_fields(fields: Fields, pad: str) -> str:
    """Return one or more additional fields for an object that `open_object` started."""
    return "," + open_object(fields, pad).removeprefix("{")


def next_key(key: str, pad: str) -> str:
    """Return the key of an additional field, whose value follows in other fragments."""
    return f",\n{pad}{INDENT}{encode(key)}: "


def close_object(pad: str) -> str:
    return f"\n{pad}}}"


def array(items: Iterable[Iterable[Fragment]], pad: str) -> Fragments:
    """Generate a JSON array from the fragments of each item. Items are indented one level deeper than `pad`."""
    separator = f"[\n{pad}{INDENT}"
    end = "[]"
    for item in items:
        yield Fragment(separator, FIELD_US)
        yield from item
        separator, end = f",\n{pad}{INDENT}", f"\n{pad}]"
    yield Fragment(end, 0)


def rfc3339(time_ns: int, zone: tzinfo | None) -> str:
    """Format nanoseconds since the Unix epoch as an RFC 3339 time in `zone`, or in the local zone if it is None.

    As in Go, the fraction has no trailing zeros, and a zero offset is written as `Z`.
    """
    seconds, part_ns = divmod(time_ns, SECOND_NS)
    moment = datetime.fromtimestamp(seconds, tz=UTC).astimezone(zone)
    return f"{moment.replace(tzinfo=None).isoformat()}{second_fraction(part_ns)}{_offset(moment)}"


def second_fraction(part_ns: int) -> str:
    """Format the part of a timestamp that follows its whole seconds, such as `.25`. It is empty for 0."""
    return f".{part_ns:09}".rstrip("0") if part_ns else ""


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
