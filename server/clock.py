"""Provides the wall clock and the monotonic clocks, and converts local times to Unix time.

Pure code takes the time as a parameter. Code with timers takes a `Clock` or a clock function, so that tests can control
time.
"""

import time
from collections.abc import Callable
from datetime import UTC, datetime
from typing import Protocol

from store.files import system


class Clock(Protocol):
    """The interface for reading the time. All readings are in nanoseconds."""

    def now_ns(self) -> int:
        """Return the Unix time. It may jump either way, so use it for timestamps, never for intervals."""

    def monotonic_ns(self) -> int: ...

    def uptime_ns(self) -> int:
        """Return a monotonic time that also advances while the machine is suspended.

        Use it for deadlines after which another machine may have acted, such as the expiry of a lock.
        """


class SystemClock:
    """The `Clock` that reads the operating system's clocks."""

    __slots__ = ()

    def now_ns(self) -> int:
        return time.time_ns()

    def monotonic_ns(self) -> int:
        return time.monotonic_ns()

    def uptime_ns(self) -> int:
        return system.uptime_ns()


def now_ns() -> int:
    """Return the wall clock time in nanoseconds since the Unix epoch, for code that has no `Clock`."""
    return time.time_ns()


def monotonic_ns() -> int:
    return time.monotonic_ns()


def clock_functions() -> tuple[Callable[[], int], Callable[[], int]]:
    """Return the wall clock and the monotonic clock in nanoseconds, as built-ins that are cheap on the hot path."""
    return time.time_ns, time.monotonic_ns


def local_to_unix_times(reading_s: int) -> list[int]:
    """Return the Unix times of a local date and time, given as seconds since 1970-01-01 00:00 on the local calendar.

    Daylight saving time skips some local times and repeats others, so there may be no result, or two.
    """
    try:
        reading = datetime.fromtimestamp(reading_s, UTC).replace(tzinfo=None)
        candidates = sorted({int(reading.replace(fold=fold).timestamp()) for fold in (0, 1)})
        return [
            candidate
            for candidate in candidates
            if datetime.fromtimestamp(candidate, UTC).astimezone().replace(tzinfo=None) == reading
        ]
    except ValueError, OverflowError, OSError:  # outside the range of `datetime`
        return []
