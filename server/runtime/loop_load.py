"""Computes the event loop's load: the fraction of the last minute that it spent running callbacks. Pure."""

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

SPAN_S: Final = 60.0
"""The window over which the load is averaged, in seconds. In a shorter one, every burst would look like overload."""


@dataclass(frozen=True, slots=True)
class LoadMeter:
    """Reads the load of an event loop. The default describes a loop that is always idle."""

    busy_s: Callable[[], float] = float
    """Returns the total time for which the loop has been busy, in seconds."""
    share: Callable[[], float] = float
    """Returns `LoopLoad.share`."""


IDLE: Final = LoadMeter()


class LoopLoad:
    """Computes the load from samples of the current time and the event loop's total busy time, both in seconds."""

    def __init__(self) -> None:
        self._samples: deque[tuple[float, float]] = deque()

    def sample(self, now_s: float, busy_s: float) -> None:
        """Record the loop's total busy time `busy_s` at the time `now_s`. Call this at least every few seconds."""
        self._samples.append((now_s, busy_s))
        while len(self._samples) > 2 and self._samples[1][0] <= now_s - SPAN_S:
            self._samples.popleft()

    @property
    def share(self) -> float:
        """The fraction of the last minute, from 0 to 1, that the event loop was busy.

        The time before the first sample counts as idle.
        """
        if not self._samples:
            return 0.0
        (first_s, before_s), (last_s, busy_s) = self._samples[0], self._samples[-1]
        return (busy_s - before_s) / max(last_s - first_s, SPAN_S)
