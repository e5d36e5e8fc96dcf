"""Virtual time: one callback queue for the whole cluster, and a minimal event loop for each process.

Callbacks that are due at the same time run in the order they were scheduled. A paused process runs its callbacks late,
in the same order, and a killed process never runs them. A digest covers everything that ran, so that two runs can be
compared.
"""

import asyncio
import contextvars
from asyncio import events
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager, suppress
from heapq import heappop, heappush
from typing import Any, Final

from .violation import ViolationError

START_S: Final = 1000.0
"""Time at which a simulation begins, seconds."""

TURN_S: Final = 0.00001
"""The duration of one loop iteration, in seconds. A process can be killed between two iterations."""

_DIGEST_MASK: Final = 2**64 - 1


class Call:
    """A scheduled callback. It belongs to no process if `loop` is None."""

    __slots__ = ("args", "callback", "context", "is_timer", "loop")

    def __init__(
        self,
        loop: "ProcessLoop | None",
        callback: Callable[..., object],
        args: tuple[object, ...],
        context: contextvars.Context | None = None,
        *,
        is_timer: bool = False,
    ) -> None:
        self.loop = loop
        self.callback: Callable[..., object] | None = callback
        self.args = args
        self.context = context
        self.is_timer = is_timer

    def cancel(self) -> None:
        """Cancel the callback."""
        self.callback = None


class VirtualTime:
    """The clock of all processes."""

    def __init__(self) -> None:
        self.now = START_S
        self.digest = 0
        self._violation: ViolationError | None = None
        self._queue: list[tuple[float, int, Call]] = []
        self._count = 0

    @property
    def now_ns(self) -> int:
        """The current time in nanoseconds."""
        return round(self.now * 1e9)

    def fail(self, error: BaseException) -> None:
        """End the run after the current callback. Checks that server code calls use this, because it catches errors."""
        if self._violation is None:
            self._violation = error if isinstance(error, ViolationError) else ViolationError("node failed", repr(error))
            self._violation.__cause__ = error.__cause__ if error is self._violation else error

    def at(self, when: float, callback: Callable[..., object], *args: object) -> Call:
        """Schedule a callback that belongs to no process for `when`."""
        return self.put(when, Call(None, callback, args))

    def later(self, delay_s: float, callback: Callable[..., object], *args: object) -> Call:
        """Schedule a callback that belongs to no process for `delay_s` from now."""
        return self.put(self.now + delay_s, Call(None, callback, args))

    def put(self, when: float, call: Call) -> Call:
        """Queue `call`."""
        self._count += 1
        heappush(self._queue, (when, self._count, call))
        return call

    def run_until(self, is_over: Callable[[], bool], end: float) -> bool:
        """Run callbacks in time order, checking `is_over` after each. Return False if `end` is reached first."""
        while not is_over():
            if not self._queue or self._queue[0][0] > end:
                self.now = max(self.now, end)
                return False
            self._step()
            if self._violation is not None:
                raise self._violation
        return True

    def _step(self) -> None:
        when, _, call = heappop(self._queue)
        callback, loop = call.callback, call.loop
        if callback is None:
            return
        self.now = max(self.now, when)
        if loop is None:
            callback(*call.args)
            return
        if loop.is_dead:
            return
        if loop.resume_at > self.now:
            self.put(loop.resume_at + loop.timers_late_s * call.is_timer, call)
            return
        self.digest = hash((self.digest, self.now, loop.number)) & _DIGEST_MASK  # numbers hash alike in every process
        events._set_running_loop(loop)
        try:
            if call.context is None:
                callback(*call.args)
            else:
                call.context.run(callback, *call.args)
            loop.after()
        except Exception as error:  # noqa: BLE001  an event loop would log it and continue
            self.fail(error)
        finally:
            events._set_running_loop(None)


class ProcessLoop(asyncio.AbstractEventLoop):
    """The event loop of one process. It supports callbacks, timers and tasks, and calls `after` after each of them."""

    def __init__(self, time: VirtualTime, number: int, owner: Any = None) -> None:
        self.number = number
        self.owner = owner
        self.after: Callable[[], None] = lambda: None
        self.is_dead = False
        self.resume_at = 0.0
        self.timers_late_s = 0.0
        """When the process resumes, timers fire this much later than the other waiting callbacks."""
        self._time = time
        self._tasks: list[asyncio.Task[Any]] = []

    def time(self) -> float:
        """Return the monotonic time in seconds."""
        return self._time.now

    def call_soon(
        self, callback: Callable[..., object], *args: object, context: contextvars.Context | None = None
    ) -> Call:
        """Schedule a callback for the next loop iteration."""
        return self._time.put(self._time.now + TURN_S, Call(self, callback, args, context))

    call_soon_threadsafe = call_soon

    def call_at(
        self, when: float, callback: Callable[..., object], *args: object, context: contextvars.Context | None = None
    ) -> Call:
        """Schedule a callback for `when`, but not before the next loop iteration."""
        return self._time.put(max(when, self._time.now + TURN_S), Call(self, callback, args, context, is_timer=True))

    def call_later(
        self, delay_s: float, callback: Callable[..., object], *args: object, context: contextvars.Context | None = None
    ) -> Call:
        """Schedule a callback for `delay_s` from now."""
        return self.call_at(self._time.now + delay_s, callback, *args, context=context)

    def create_task(self, coroutine: Coroutine[Any, Any, Any], **options: Any) -> "asyncio.Task[Any]":
        """Start a task. Its creator is responsible for checking the result."""
        self._tasks.append(asyncio.Task(coroutine, loop=self, **options))
        return self._tasks[-1]

    def run(self, coroutine: Coroutine[Any, Any, Any]) -> "asyncio.Task[Any]":
        """Start a task whose failure ends the run."""
        task = self.create_task(coroutine)
        task.add_done_callback(asyncio.Task.result)
        return task

    def create_future(self) -> "asyncio.Future[Any]":
        """Return a future of this loop."""
        return asyncio.Future(loop=self)

    def get_debug(self) -> bool:
        """Return False: debug mode is off."""
        return False

    def is_closed(self) -> bool:
        """Return whether the process has ended."""
        return self.is_dead

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        """Ignore a report from the garbage collector, whose timing is not deterministic."""

    def pause(self, seconds: float, *, timers_late_s: float = 0.0) -> None:
        """Stop the process for `seconds`, as SIGSTOP does."""
        self.resume_at = max(self.resume_at, self._time.now + seconds)
        self.timers_late_s = timers_late_s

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
                    self._time.fail(task.exception())
                with suppress(RuntimeError):  # its `finally` clause tried to wait
                    task.get_coro().close()
