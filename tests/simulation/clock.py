"""Virtual time: one callback queue for the whole cluster, and a minimal event loop for each process.

Callbacks that are due at the same time run in the order they were scheduled. A paused process runs its callbacks late,
in the same order, and a killed process never runs them. A digest covers everything that ran, so that two runs can be
compared.
"""

import asyncio
import contextvars
from asyncio import events
from collections.abc import Callable, Coroutine
from heapq import heappop, heappush
from typing import Final, cast

START_S: Final = 1000.0
"""Time at which a simulation begins, seconds."""

TURN_S: Final = 0.00001
"""The duration of one loop iteration, in seconds. A process can be killed between two iterations."""

_DIGEST_MASK: Final = 2**64 - 1


class Call:
    """A scheduled callback. It belongs to no process if `loop` is None."""

    __slots__ = ("args", "callback", "context", "loop")

    def __init__(
        self,
        loop: "ProcessLoop | None",
        callback: Callable[..., object],
        args: tuple[object, ...],
        context: contextvars.Context | None = None,
    ) -> None:
        self.loop = loop
        self.callback: Callable[..., object] | None = callback
        self.args = args
        self.context = context

    def cancel(self) -> None:
        """Cancel the callback."""
        self.callback = None


class VirtualTime:
    """The clock of the cluster. `after` is called after every callback of a process."""

    def __init__(self) -> None:
        self.now = START_S
        self.digest = 0
        self.steps = 0
        self.after: Callable[[ProcessLoop], None] = lambda loop: None
        self._queue: list[tuple[float, int, Call]] = []
        self._count = 0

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

    def note(self, *facts: float) -> None:
        """Let the digest cover `facts`: numbers only, whose hash is the same in every process."""
        self.digest = hash((self.digest, *facts)) & _DIGEST_MASK

    def run_until(self, is_over: Callable[[], bool], end: float) -> bool:
        """Run callbacks in time order, checking `is_over` after each. Return False if `end` is reached first."""
        while not is_over():
            if not self._queue or self._queue[0][0] > end:
                self.now = max(self.now, end)
                return False
            self._step()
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
            self.put(loop.resume_at + (loop.timers_late_s if call.context is None and not call.args else 0.0), call)
            return
        self.steps += 1
        self.note(self.now, loop.number)
        if call.context is None:
            callback(*call.args)
        else:
            events._set_running_loop(cast("asyncio.AbstractEventLoop", loop))
            try:
                call.context.run(callback, *call.args)
            finally:
                events._set_running_loop(None)
        self.after(loop)


class ProcessLoop:
    """The event loop of one process. It implements `Scheduler`, and supports tasks, events and timeouts."""

    def __init__(self, time: VirtualTime, number: int) -> None:
        self.number = number
        self.is_dead = False
        self.resume_at = 0.0
        self.timers_late_s = 0.0
        """When the process resumes, timers fire this much later than the other waiting callbacks."""
        self._time = time
        self._coroutines: list[Coroutine[object, object, object]] = []

    def time(self) -> float:
        """Monotonic seconds."""
        return self._time.now

    def call_soon(
        self, callback: Callable[..., object], *args: object, context: contextvars.Context | None = None
    ) -> Call:
        """Schedule a callback for the next loop iteration."""
        return self._time.put(self._time.now + TURN_S, Call(self, callback, args, context))

    def call_at(
        self, when: float, callback: Callable[..., object], *args: object, context: contextvars.Context | None = None
    ) -> Call:
        """Schedule a callback for `when`, or for now if that time has passed."""
        return self._time.put(max(when, self._time.now), Call(self, callback, args, context))

    def call_later(self, delay_s: float, callback: Callable[..., object], *args: object) -> Call:
        """Call `delay_s` from now."""
        return self.call_at(self._time.now + delay_s, callback, *args)

    def pause(self, seconds: float, *, timers_late_s: float = 0.0) -> None:
        """Stop the process for `seconds`, as SIGSTOP does."""
        self.resume_at = max(self.resume_at, self._time.now + seconds)
        self.timers_late_s = timers_late_s

    def run(self, coroutine: Coroutine[object, object, object]) -> "asyncio.Task[object]":
        """Begin a coroutine in this process."""
        self._coroutines.append(coroutine)
        return asyncio.Task(coroutine, loop=cast("asyncio.AbstractEventLoop", self))

    def kill(self) -> None:
        """Nothing of this process runs any more."""
        self.is_dead = True
        for coroutine in self._coroutines:
            coroutine.close()

    # What tasks and futures ask their loop for.

    def create_future(self) -> "asyncio.Future[object]":
        """A future of this loop."""
        return asyncio.Future(loop=cast("asyncio.AbstractEventLoop", self))

    def get_debug(self) -> bool:
        """Return False: debug mode is off."""
        return False

    def call_exception_handler(self, context: dict[str, object]) -> None:
        """Ignore a task that was dropped with its process. A coroutine that raised is a bug in the simulation."""
        if not self.is_dead and "exception" in context:
            raise AssertionError(str(context))
