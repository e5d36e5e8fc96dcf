"""Formats timestamps and durations as the original Go server's monitoring endpoints do (O309, O320). Pure."""

from datetime import UTC, datetime, timedelta, tzinfo
from typing import Final

from server.config.units import SECOND_NS

_MINUTE: Final = timedelta(minutes=1)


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
