"""Virtual time: a clock that the test advances, and the event loop that runs on it. Nothing sleeps.

Several loops can share one clock, as the processes of the simulation do. Callbacks that are due at the same time run
in the order in which they were scheduled.
"""

import asyncio
from asyncio import events
from collections.abc import Callable, Coroutine
from contextvars import Context
from heapq import heappop, heappush
from typing import Any, Final

NS: Final = 1_000_000_000

START_NS: Final = 1000 * NS


class Call:
    """A scheduled callback, which also serves as its cancellation handle. `loop` is None outside any process."""

    __slots__ = ("args", "callback", "context", "is_timer", "loop")

    def __init__(
        self,
        loop: MovedLoop | None,
        callback: Callable[..., object],
        args: tuple[object, ...],
        context: Context | None = None,
        *,
        is_timer: bool = False,
    ) -> None:
        self.loop = loop
        self.callback: Callable[..., object] | None = callback
        self.args = args
        self.context = context
        self.is_timer = is_timer

    def __repr__(self) -> str:
        return f"<Call of {getattr(self.callback, '__qualname__', self.callback)}>"

    def cancel(self) -> None:
        self.callback = None


class Clock:
    """A virtual clock in integer nanoseconds, with the queue of all scheduled callbacks."""

    def __init__(self, start_ns: int = START_NS) -> None:
        self.now_ns = start_ns
        self.queue: list[tuple[int, int, Call]] = []
        """A heap of due times, serial numbers and calls."""
        self._count = 0

    @property
    def now(self) -> float:
        """The current time in seconds."""
        return self.now_ns / NS

    def at(self, when: float, callback: Callable[..., object], *args: object) -> Call:
        """Schedule a callback that belongs to no process for `when`. Its exceptions reach the test."""
        return self.put(round(when * NS), Call(None, callback, args, is_timer=True))

    def later(self, delay_s: float, callback: Callable[..., object], *args: object) -> Call:
        """Schedule a callback that belongs to no process for `delay_s` from now."""
        return self.put(self.now_ns + round(delay_s * NS), Call(None, callback, args, is_timer=True))

    def put(self, when_ns: int, call: Call) -> Call:
        self._count += 1
        heappush(self.queue, (when_ns, self._count, call))
        return call

    def advance(self, end_ns: int) -> bool:
        """Advance to the first call that is due by `end_ns`. Return False, without advancing, if there is none."""
        if not self.queue or self.queue[0][0] > end_ns:
            return False
        self.now_ns = max(self.now_ns, self.queue[0][0])
        return True

    @staticmethod
    def execute(call: Call) -> None:
        """Run a call that has left the queue, unless it is cancelled."""
        if call.callback is None:
            return
        if call.loop is None:
            call.callback(*call.args)
        else:
            call.loop.execute(call)


class MovedLoop(asyncio.AbstractEventLoop):
    """An event loop whose time advances only on request. Exceptions from callbacks are collected in `errors`."""

    iteration_ns = 0
    """The duration of one loop iteration."""

    def __init__(self, start_ns: int = START_NS, *, clock: Clock | None = None) -> None:
        self.clock = clock or Clock(start_ns)
        self.errors: list[dict[str, Any]] = []
        self.timers_made = 0
        self.after: Callable[[], object] | None = None
        """A check that runs after each callback."""

    # ---- what the test does

    @property
    def now_ns(self) -> int:
        """The clock's time. Adding to it simulates a stall, because no timer runs meanwhile."""
        return self.clock.now_ns

    @now_ns.setter
    def now_ns(self, now_ns: int) -> None:
        self.clock.now_ns = now_ns

    def run(self) -> None:
        """Run the ready callbacks, and those that they schedule, without advancing the clock."""
        while self.iterate():
            pass

    def turn(self) -> None:
        """Run the callbacks that are ready now, but neither timers nor the callbacks that they schedule."""
        self.iterate(runs_timers=False)

    def iterate(self, *, runs_timers: bool = True) -> bool:
        """Run one iteration as asyncio does: the ready callbacks, then the due timers. Return whether any ran."""
        clock, ready, timers = self.clock, [], []
        while clock.queue and clock.queue[0][0] <= clock.now_ns:
            entry = heappop(clock.queue)
            (timers if entry[2].is_timer else ready).append(entry)
        while timers and not runs_timers:
            heappush(clock.queue, timers.pop())
        for _, _, call in ready + timers:
            clock.execute(call)
        return bool(ready or timers)

    def move(self, seconds: float) -> None:
        """Advance the clock, running each timer at its due time."""
        end_ns = self.now_ns + round(seconds * NS)
        while self.clock.advance(end_ns):
            self.run()
        self.now_ns = max(self.now_ns, end_ns)

    def run_task[T](self, coroutine: Coroutine[Any, Any, T], *, within_s: float = 60.0) -> T:
        """Run `coroutine` to completion, advancing the clock from timer to timer. Raises TimeoutError."""
        task = self.create_task(coroutine)
        end_ns = self.now_ns + round(within_s * NS)
        while not task.done():
            if not self.clock.advance(end_ns):
                task.cancel()
                self.run()
                raise TimeoutError(f"not done within {within_s} s of moved time")
            self.run()
        return task.result()

    def timers(self) -> list[Call]:
        return [call for _, _, call in self.clock.queue if call.loop is self and call.is_timer and call.callback]

    # ---- what the clock, asyncio and the code under test call

    def execute(self, call: Call) -> None:
        """Run a callback with this loop as the running one."""
        outer = events._get_running_loop()
        events._set_running_loop(self)
        try:
            if call.context is None:
                call.callback(*call.args)
            else:
                call.context.run(call.callback, *call.args)
            if self.after is not None:
                self.after()
        except Exception as error:  # noqa: BLE001  an event loop logs it and continues
            self.fail(error)
        finally:
            events._set_running_loop(outer)

    def fail(self, error: Exception) -> None:
        """Record the exception of a callback."""
        self.errors.append({"exception": error})

    def time(self) -> float:
        return self.clock.now_ns / NS

    def call_soon(self, callback: Callable[..., object], *args: Any, context: Context | None = None) -> Call:
        return self.clock.put(self.clock.now_ns + self.iteration_ns, Call(self, callback, args, context))

    call_soon_threadsafe = call_soon

    def call_later(
        self, delay: float, callback: Callable[..., object], *args: Any, context: Context | None = None
    ) -> Call:
        return self._timer(self.clock.now_ns + round(delay * NS), Call(self, callback, args, context, is_timer=True))

    def call_at(self, when: float, callback: Callable[..., object], *args: Any, context: Context | None = None) -> Call:
        return self._timer(round(when * NS), Call(self, callback, args, context, is_timer=True))

    def _timer(self, when_ns: int, call: Call) -> Call:
        self.timers_made += 1
        return self.clock.put(max(when_ns, self.clock.now_ns + self.iteration_ns), call)

    def create_future(self) -> asyncio.Future[Any]:
        return asyncio.Future(loop=self)

    def create_task[T](self, coro: Coroutine[Any, Any, T], **options: Any) -> asyncio.Task[T]:
        return asyncio.Task(coro, loop=self, **options)

    def get_debug(self) -> bool:
        return False

    def is_closed(self) -> bool:
        return False

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        self.errors.append(context)
