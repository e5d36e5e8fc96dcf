"""Runs a function periodically on the event loop."""

import asyncio
from collections.abc import Callable


class RepeatingTimer:
    """Calls `action` every `interval_s` seconds, from `start` or `run_now` until `stop`.

    Each run is scheduled before the previous one begins. An exception in `action` therefore does not end the
    repetition, and `action` may itself stop or reschedule the timer.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, interval_s: float, action: Callable[[], object]) -> None:
        self._loop = loop
        self._interval_s = interval_s
        self._action = action
        self._next: asyncio.TimerHandle | None = None

    def start(self, delay_s: float | None = None) -> None:
        """Schedule the next run after `delay_s`, by default one interval. This replaces a run that is scheduled."""
        self.stop()
        self._next = self._loop.call_later(self._interval_s if delay_s is None else delay_s, self._fire)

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
