"""Runs the stages of a log entry back to back, without returning to the event loop between them.

A publish is proposed and written, then committed and applied, then delivered and acknowledged. The later two stages
must not be called directly, because the caller's state is not yet consistent at that point. A loop iteration for each,
however, costs a system call and more CPU time than a small stage itself. Each is therefore queued as a *follow-up*,
which runs as soon as the handler of the current event has returned.

A follow-up may always be postponed to the next loop iteration, so nothing but speed may depend on when it runs.
"""

from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Final

from .wakeup import CallScheduler

FOLLOW_UPS_MAX: Final = 4
"""The maximum number of follow-ups that run after one event. A log entry needs two."""

FOLLOW_UP_WITHIN_S: Final = 0.002
"""The time in seconds after the start of an event's handler within which a follow-up may start.

Later ones wait for the next loop iteration, whose cost is negligible by then.
"""


class FollowUps:
    """The queue of callbacks that run after the handler of the current event. There is one for each node."""

    def __init__(self, loop: CallScheduler) -> None:
        self._loop = loop
        self._queue: deque[Callable[[], object]] = deque()
        self._is_running = False

    def add(self, callback: Callable[[], object]) -> None:
        """Queue `callback` as a follow-up. Outside a handler that `run` called, it runs in the next loop iteration."""
        if self._is_running:
            self._queue.append(callback)
        else:
            self.postpone(callback)

    def postpone(self, callback: Callable[[], object]) -> None:
        """Run `callback` in the next loop iteration, as a handler that can have follow-ups of its own."""
        self._loop.call_soon(partial(self.run, callback))

    def run(self, handler: Callable[[], object]) -> None:
        """Call the event handler `handler`, then the follow-ups that it queues, including those that they queue.

        Call this only from an event loop callback, and only while all state is consistent, since any follow-up may run.
        """
        assert not self._is_running
        self._is_running = True
        queue = self._queue
        clock = self._loop.time
        end_s = clock() + FOLLOW_UP_WITHIN_S

        try:
            handler()
            for _ in range(FOLLOW_UPS_MAX):
                if not queue or clock() >= end_s:
                    break
                follow_up = queue.popleft()
                follow_up()
        finally:
            self._is_running = False
            while queue:
                self.postpone(queue.popleft())
