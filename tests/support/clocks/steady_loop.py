"""An event loop for real sockets whose clock does not count the time for which this process stalls.

A timeout of 50 ms then means "after the loop has had the chance to work for 50 ms", however busy the machine is.
"""

import asyncio
import selectors
from collections.abc import Callable

WAIT_MAX_S = 0.01
"""The longest wait for sockets. The clock counts a wait only if no socket became ready."""

ITERATION_MAX_S = 0.001
"""The most time that the clock counts for the rest of a loop iteration."""


class SteadyLoop(asyncio.SelectorEventLoop):
    """The loop of all asynchronous unit tests. Its clock advances between iterations, at most in real time."""

    def __init__(self) -> None:
        self.now_s = self._real_s = self._paced_s = super().time()
        """The loop's time, to which a test may add."""
        self.is_clock_stopped = False
        self.pacers: list[Callable[[], None]] = []
        """Functions that block while another process stalls, so that the clock does not count that time either."""
        selector = selectors.DefaultSelector()
        self._select, selector.select = selector.select, self._select_and_count  # type: ignore[method-assign,assignment]
        super().__init__(selector)

    def time(self) -> float:
        return self.now_s

    def _select_and_count(self, timeout: float | None) -> list[tuple[selectors.SelectorKey, int]]:
        if self.now_s - self._paced_s >= WAIT_MAX_S:
            self._paced_s = self.now_s
            for pacer in self.pacers:
                pacer()
        wait_s = WAIT_MAX_S if timeout is None else min(timeout, WAIT_MAX_S)
        ready = self._select(wait_s)
        before_s, self._real_s = self._real_s, super().time()
        if not self.is_clock_stopped:
            self.now_s += min(self._real_s - before_s, ITERATION_MAX_S + (0 if ready else wait_s))
        return ready


def steady_loop() -> SteadyLoop:
    """Return the running loop, which must be a `SteadyLoop`."""
    loop = asyncio.get_running_loop()
    assert isinstance(loop, SteadyLoop)
    return loop
