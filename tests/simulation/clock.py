"""The simulation's virtual clock, and event loops for processes that can be paused and killed.

A paused process runs its callbacks late, in the same order, and a killed process never runs them. A digest covers
everything that ran, so that two runs can be compared.
"""

import asyncio
from asyncio import events
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager, suppress
from heapq import heappop
from typing import Any, Final

from tests.support.clocks.moved_loop import NS, Call, Clock, MovedLoop

from .violation import ViolationError

_DIGEST_MASK: Final = 2**64 - 1


class VirtualTime(Clock):
    """The virtual clock that all simulated processes share."""

    def __init__(self) -> None:
        super().__init__()
        self.digest = 0
        self._violation: ViolationError | None = None

    def fail(self, error: BaseException) -> None:
        """Fail the run after the current callback. Checks use this where the server's code would catch an exception."""
        if self._violation is None:
            self._violation = error if isinstance(error, ViolationError) else ViolationError("node failed", repr(error))
            self._violation.__cause__ = error.__cause__ if error is self._violation else error

    def run_until(self, is_over: Callable[[], bool], end: float) -> bool:
        """Run callbacks in time order, checking `is_over` after each. Return False if `end` is reached first."""
        end_ns = round(end * NS)
        while not is_over():
            if not self.advance(end_ns):
                self.now_ns = max(self.now_ns, end_ns)
                return False
            self.execute(heappop(self.queue)[2])
            if self._violation is not None:
                raise self._violation
        return True


class ProcessLoop(MovedLoop):
    """The event loop of one process, which can be killed between any two callbacks.

    Nothing reads `errors`, because the garbage collector, whose timing is not deterministic, reports to it.
    """

    clock: VirtualTime
    iteration_ns = 10_000

    def __init__(self, time: VirtualTime, number: int, owner: Any = None) -> None:
        super().__init__(clock=time)
        self.number = number
        self.owner = owner
        self.is_dead = False
        self.timers_fired = 0
        self._resume_ns = self._timers_late_ns = 0
        self._tasks: list[asyncio.Task[Any]] = []

    @property
    def is_paused(self) -> bool:
        return self._resume_ns > self.clock.now_ns

    def execute(self, call: Call) -> None:
        clock = self.clock
        if self.is_dead:
            return
        if self._resume_ns > clock.now_ns:
            clock.put(self._resume_ns + self._timers_late_ns * call.is_timer, call)
            return
        clock.digest = hash((clock.digest, clock.now_ns, self.number)) & _DIGEST_MASK  # independent of the hash seed
        self.timers_fired += call.is_timer
        super().execute(call)

    def fail(self, error: Exception) -> None:
        self.clock.fail(error)

    def create_task(self, coro: Coroutine[Any, Any, Any], **options: Any) -> asyncio.Task[Any]:
        """Start a task. Its creator is responsible for checking the result."""
        self._tasks.append(super().create_task(coro, **options))
        return self._tasks[-1]

    def create_future(self) -> asyncio.Future[Any]:
        """Return a future. In a killed process this raises, so that `finally` clauses exit instead of waiting."""
        if self.is_dead:
            raise RuntimeError("the process is dead")
        return super().create_future()

    def start(self, coroutine: Coroutine[Any, Any, Any]) -> asyncio.Task[Any]:
        """Start a task whose failure ends the run."""
        task = self.create_task(coroutine)
        task.add_done_callback(asyncio.Task.result)
        return task

    def is_closed(self) -> bool:
        return self.is_dead

    def pause(self, seconds: float, *, timers_late_s: float = 0.0) -> None:
        """Stop the process for `seconds`, as SIGSTOP does. Its timers resume `timers_late_s` after other callbacks."""
        self._resume_ns = max(self._resume_ns, self.clock.now_ns + round(seconds * NS))
        self._timers_late_ns = round(timers_late_s * NS)

    @contextmanager
    def running(self) -> Iterator[None]:
        """Let the code in a `with` block run as part of this process."""
        before = events._get_running_loop()
        events._set_running_loop(self)
        try:
            yield
        finally:
            events._set_running_loop(before)

    def kill(self) -> None:
        """End the process. A task that has failed without anyone noticing fails the run."""
        self.is_dead = True
        with self.running():
            for task in self._tasks:
                if task._log_traceback:
                    self.clock.fail(task.exception())
                with suppress(RuntimeError):  # its `finally` clause tried to wait
                    task.get_coro().close()
