"""Runs a function periodically on the event loop."""

import asyncio
from collections.abc import Callable
from typing import Final

EARLY_SHARE_MAX: Final = 0.1
"""The share by which an interval may be shortened. It is small, because some checks count rounds to measure time."""


def aligned_delay(now_s: float, delay_s: float) -> float:
    """Shorten a delay of whole seconds, so that it ends at a whole second of the clock, or closer to one. Pure.

    Periodic jobs that use this share one wakeup after about ten seconds. On an idle server, waking up costs more than
    most of the jobs.
    """
    if delay_s % 1:
        return delay_s
    return delay_s - min(now_s % 1, delay_s * EARLY_SHARE_MAX)


class RepeatingTimer:
    """Calls `action` every `interval_s` seconds, from `start` or `run_now` until `stop`.

    Each run is scheduled before the previous one begins. An exception in `action` therefore does not end the
    repetition, and `action` may itself stop or reschedule the timer. A run can be early: see `aligned_delay`.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, interval_s: float, action: Callable[[], object]) -> None:
        self._loop = loop
        self._interval_s = interval_s
        self._action = action
        self._next: asyncio.TimerHandle | None = None

    def start(self, delay_s: float | None = None) -> None:
        """Schedule the next run after `delay_s`, by default one interval. This replaces a run that is scheduled."""
        self.stop()
        delay_s = self._interval_s if delay_s is None else delay_s
        self._next = self._loop.call_later(aligned_delay(self._loop.time(), delay_s), self._fire)

    def run_now(self) -> None:
        """Call the action at once, and then after every interval."""
        self.start()
        self._action()

    def stop(self) -> None:
        if self._next is not None:
            self._next.cancel()
            self._next = None

    def _fire(self) -> None:
        self._next = None  # cancelling the running handle would remove its name from asyncio's report of an exception
        self.run_now()
