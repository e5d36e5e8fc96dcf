"""Formats numbers compactly for tables. Pure."""

import re
from typing import Final

_UNITS: Final = ("", "K", "M", "G", "T", "P", "E")
EXACT_MAX: Final = 99_999
"""The largest number that is printed in full. Larger ones get a unit suffix."""


def short(number: float, *, base: int = 1000) -> str:
    """Format `number` in at most five characters, such as 99999 or 12.3M."""
    if number <= EXACT_MAX:
        return f"{number:.0f}"
    unit = 0
    while number >= base and unit < len(_UNITS) - 1:
        number /= base
        unit += 1
    return f"{number:.1f}{_UNITS[unit]}" if number < 100 else f"{number:.0f}{_UNITS[unit]}"


def rate(number: float | None) -> str:
    """Format a per-second rate, or return a dash if it is None."""
    if number is None:
        return "-"
    return f"{number:.1f}" if 0 < number < 10 else short(number)


def uptime(text: str) -> str:
    """Shorten an uptime in the server's format to its two largest units, such as `1y3d`, `2h5m` or `7s`."""
    return "".join(re.findall(r"[0-9]+[a-z]", text)[:2]) or text
