"""A timer for a deadline that is often postponed. It is rescheduled only when it must fire earlier."""

from collections.abc import Callable
from typing import Final, Protocol

SLACK_S: Final = 0.001
"""The delay added to each deadline. PySyncObj compares times strictly, so a tick exactly on time would do nothing."""


class CallHandle(Protocol):
    """The handle of a scheduled call, such as `asyncio.Handle`."""

    def cancel(self) -> None:
        """Cancel the scheduled call."""


class CallScheduler(Protocol):
    """The subset of the asyncio event loop that a node uses. The simulation provides its own implementation."""

    def time(self) -> float:
        """Return the monotonic time in seconds."""

    def call_soon(self, callback: Callable[[], object], /) -> CallHandle:
        """Call `callback` in the next loop iteration."""

    def call_at(self, when: float, callback: Callable[[], object], /) -> CallHandle:
        """Call `callback` at time `when`."""


class Wakeup:
    """A timer that calls a callback once a deadline has passed, and whose deadline is cheap to postpone repeatedly."""

    def __init__(self, loop: CallScheduler, callback: Callable[[], None]) -> None:
        self._loop = loop
        self._callback = callback
        self._deadline: float | None = None
        self._timer: CallHandle | None = None
        self._fires_at = 0.0

    def set(self, deadline: float | None) -> None:
        """Schedule the callback for when the loop's time has passed `deadline`. None cancels the callback."""
        self._deadline = deadline
        if deadline is None:
            if self._timer is not None:
                self._timer.cancel()
                self._timer = None
            return

        if self._timer is not None:
            if self._fires_at <= deadline + SLACK_S:
                return  # `_fire` sets the timer again if it fires too early
            self._timer.cancel()
        self._fires_at = deadline + SLACK_S
        self._timer = self._loop.call_at(self._fires_at, self._fire)

    def _fire(self) -> None:
        self._timer = None
        assert self._deadline is not None
        if self._deadline < self._loop.time():
            self._callback()
        else:
            self.set(self._deadline)
