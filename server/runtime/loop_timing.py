"""Measures the event loop's load and the duration of its iterations, and logs iterations that take too long.

The load is the fraction of the last minute that the loop spent running callbacks.

No socket is read during an iteration, so clients, health checks and other nodes all wait, and a leader needs the other
nodes' replies within its lease. Work that grows with the number of channels, subscriptions or messages therefore runs
in time slices (`server/runtime/time_slices.py`).
"""

import logging
import selectors
import time
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from stan_common.rate_limit import RateLimit

logger = logging.getLogger(__name__)


ITERATION_MAX_S: Final = 0.25
"""The duration above which a loop iteration is logged as slow. It is half of the default lease."""

REPORT_INTERVAL_NS: Final = 10_000_000_000
"""The minimum interval between two log lines of the same kind about slow iterations, in nanoseconds."""

CPU_SAMPLE_INTERVAL_S: Final = 0.002
"""The minimum interval between two readings of the thread's CPU time, which are too slow to take in every iteration. Up
to this much CPU time from earlier iterations may therefore be attributed to a slow one."""

SPAN_S: Final = 60.0
"""The period for which the longest loop iteration is tracked. Monitoring reports the maximum of the last two."""

BLOCKED_TEXT: Final = "The event loop was blocked by a long computation"
"""The start of the log line for an iteration that used too much CPU time, which is a bug. Tests fail on this line."""

STALLED_TEXT: Final = "The event loop stalled while waiting for the CPU or the disk"


LOAD_SPAN_S: Final = 60.0
"""The window over which the load is averaged, in seconds. In a shorter one, every burst would look like overload."""


class TimedSelector(selectors.DefaultSelector):
    """An event loop selector that times each loop iteration, which is the interval between two calls of `select`."""

    def __init__(self) -> None:
        super().__init__()
        self._is_watched = False
        self._began_s = self._sampled_s = self._span_began_s = time.monotonic()
        self._sampled_cpu_s = 0.0
        self._longest_s = self._longest_before_s = 0.0
        self.busy_s = 0.0
        """The total duration of all loop iterations, in seconds. For the rest of the time, the loop was idle."""
        self._reports = RateLimit(REPORT_INTERVAL_NS)

    @property
    def longest_s(self) -> float:
        """The duration of the longest loop iteration in the last one to two minutes, in seconds."""
        return max(self._longest_s, self._longest_before_s)

    def watch(self) -> None:
        """Start logging slow iterations, and discard the maximum measured during startup."""
        self._is_watched = True
        self._longest_s = self._longest_before_s = 0.0
        self._began_s = time.monotonic()
        self._sample_cpu(self._began_s)

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        """Record the duration of the iteration that has just ended, wait for events, and start timing the next one."""
        took_s = time.monotonic() - self._began_s
        self.busy_s += took_s
        self._longest_s = max(self._longest_s, took_s)
        if took_s > ITERATION_MAX_S and self._is_watched:
            self._report(took_s, min(took_s, time.thread_time() - self._sampled_cpu_s))
        ready = super().select(timeout)
        self._began_s = now_s = time.monotonic()
        if now_s - self._sampled_s > CPU_SAMPLE_INTERVAL_S:
            self._sample_cpu(now_s)
        return ready

    def _sample_cpu(self, now_s: float) -> None:
        self._sampled_s = now_s
        self._sampled_cpu_s = time.thread_time()
        if now_s - self._span_began_s > SPAN_S:
            self._span_began_s = now_s
            self._longest_before_s = self._longest_s
            self._longest_s = 0.0

    def _report(self, took_s: float, cpu_s: float) -> None:
        """Log a slow iteration: as a warning if this thread used the time, or as information if it had to wait.

        The thread waits when other processes compete for the CPU or the disk.
        """
        text = BLOCKED_TEXT if cpu_s > ITERATION_MAX_S else STALLED_TEXT
        suppressed = self._reports.admit(text, time.monotonic_ns())
        if suppressed is None:
            return
        if text is BLOCKED_TEXT:
            logger.warning("%s: ms=%.0f not_shown=%d", BLOCKED_TEXT, cpu_s * 1e3, suppressed)
        else:
            logger.info("%s: ms=%.0f not_shown=%d", STALLED_TEXT, took_s * 1e3, suppressed)


@dataclass(frozen=True, slots=True)
class LoadMeter:
    """The functions that report an event loop's busy time and load."""

    busy_s: Callable[[], float]
    """Returns the total time for which the loop has been busy, in seconds."""
    share: Callable[[], float]
    """Returns the load, from 0 to 1."""


IDLE: Final = LoadMeter(busy_s=lambda: 0.0, share=lambda: 0.0)


class LoopLoad:
    """Computes the load from samples of the current time and the event loop's total busy time, both in seconds."""

    def __init__(self) -> None:
        self._samples: deque[tuple[float, float]] = deque()

    def sample(self, now_s: float, busy_s: float) -> None:
        """Record the loop's total busy time `busy_s` at the time `now_s`. Call this at least every few seconds."""
        self._samples.append((now_s, busy_s))
        while len(self._samples) > 2 and self._samples[1][0] <= now_s - LOAD_SPAN_S:
            self._samples.popleft()

    @property
    def share(self) -> float:
        """The load, from 0 to 1. The time before the first sample counts as idle."""
        if not self._samples:
            return 0.0
        first_s, before_s = self._samples[0]
        last_s, busy_s = self._samples[-1]
        return (busy_s - before_s) / max(last_s - first_s, LOAD_SPAN_S)
