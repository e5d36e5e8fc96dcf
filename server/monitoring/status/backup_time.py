"""Chooses the time of a cluster's last backup from the records of its nodes. Pure."""

from collections.abc import Iterable
from typing import Final

CLOCK_SKEW_MAX_S: Final = 3600
"""A backup whose time is further ahead was made with a wrong clock. The console and the alert use the same value."""


def is_in_future(time_s: int, now_s: float) -> bool:
    return time_s > now_s + CLOCK_SKEW_MAX_S


def newest_backup(times_s: Iterable[int | None], now_s: float) -> int | None:
    """Return the newest time. One in the future would hide the others, so it counts only if there is no other."""
    recorded = [time_s for time_s in times_s if time_s is not None]
    plausible = [time_s for time_s in recorded if not is_in_future(time_s, now_s)]
    return max(plausible or recorded, default=None)
