"""Runs the work of one leadership on the event loop, and is the only place that checks the leader's lease (B401).

The *lease* is the period in which the leader knows that no other node can have been elected.

While the lease has lapsed, work is *held*: it is queued, and runs in order after the renewal. After a pause of the
process, Raft may report a lapse too late, so the shell checks the lease before it runs work or writes to NATS. Each
callback is followed by the *end-of-iteration work*, which processes the received acks, proposes the next batch and
flushes the output. `server/broker/shell.py` states all guarantees.
"""

import asyncio
import logging
import types
from collections import deque
from collections.abc import Callable, Coroutine, Generator, Iterator, Sequence
from contextlib import closing
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Any, Final, Protocol, cast

from raft.node import RaftNode
from raft.node.follow_ups import FollowUps
from raft.node.proposals import Outcome
from server.nats.connection import NatsConnection
from server.nats.output_buffer import OutputBuffer
from server.node.leader.commit_gate import CommitGate
from server.runtime.time_slices import TIME_SLICE_MAX_NS, run_slice

if TYPE_CHECKING:  # a dataclass would resolve a lazy import
    from server.cluster.ft.group import FtGroup

logger = logging.getLogger(__name__)


RECHECK_S: Final = 0.05
"""The interval in seconds at which the lease is polled after the shell itself has found it expired.

Polling is needed because Raft may not notice a brief expiry, and would then not report the renewal either.
"""

CANCELLED_AT_ONCE_MAX: Final = 1000
"""The number of tasks that are cancelled as soon as the leadership stops. The others follow in time slices."""


class ShellOwner(Protocol):
    """The callbacks through which the shell notifies the broker. `Leadership` implements them."""

    def on_finish(self) -> None:
        """Process the received acks and propose the next batch. This is called only while the lease is valid."""

    def on_lease_changed(self) -> None:
        """React to the lapse or the renewal of the lease."""


@dataclass(frozen=True, slots=True)
class FtLease:
    """The lease of the active server among fault-tolerant (FT) servers that share a store.

    It is valid while Raft's lease is, and no standby can have taken over.
    """

    raft: RaftNode
    ft_group: FtGroup

    def check_lease(self) -> bool:
        return self.raft.check_lease() and self.ft_group.is_certain


@dataclass(slots=True, eq=False)
class _Timer:
    """A timer that can be cancelled even after it became due during a suspension."""

    pending: dict[_Timer, asyncio.TimerHandle]
    """The shell's table of timers. A timer's callback runs only if the timer is still in it."""

    def cancel(self) -> None:
        if (handle := self.pending.pop(self, None)) is not None:
            handle.cancel()


@dataclass(slots=True, kw_only=True)
class LeaderShell:
    """Runs the broker's callbacks, timers and tasks, and writes its output to NATS, only while the lease is valid."""

    loop: asyncio.AbstractEventLoop
    connection: NatsConnection
    raft: RaftNode | CommitGate
    lease: RaftNode | FtLease
    monotonic_ns: Callable[[], int]
    wall_ns: Callable[[], int]
    on_fatal: Callable[[BaseException], None]
    owner: ShellOwner
    follow_ups: FollowUps
    output: OutputBuffer = field(init=False)
    is_suspended: bool = False
    resumed_ns: int = 0
    is_stopping: bool = False
    is_ended: bool = False
    _held: deque[Callable[[], object]] = field(default_factory=deque)
    """The callbacks that wait for the lease to be renewed or for earlier held callbacks to run, oldest first."""
    _unsent: list[bytes] = field(default_factory=list)
    """The output that was withheld because the lease had lapsed. It is sent on renewal, unless the leadership ends."""
    _timers: dict[_Timer, asyncio.TimerHandle] = field(default_factory=dict)
    _tasks: dict[asyncio.Task[Any], None] = field(default_factory=dict)
    _at_end: list[Callable[[], object]] = field(default_factory=list)
    _between_steps: list[Callable[[], object]] = field(default_factory=list)
    _recheck: asyncio.TimerHandle | None = None
    """The timer that polls a lapsed lease (see RECHECK_S)."""
    _is_finish_scheduled: bool = False

    def __post_init__(self) -> None:
        self.output = OutputBuffer(self._flush, self.finish_soon)

    # ---- the lease

    def confirm(self) -> bool:
        """Return whether this node may act as the leader now. If its lease has lapsed, suspend the leadership."""
        if self.is_suspended or self.is_ended:
            return False
        if self.lease.check_lease():
            return True
        self.suspend()
        self._recheck = self.loop.call_later(RECHECK_S, self._check_again)
        return False

    def suspend(self) -> None:
        """Hold all work and output until `resume`."""
        self._stop_polling()
        if not (self.is_suspended or self.is_ended):
            self.is_suspended = True
            self._unsent += self.output.take()
            self.owner.on_lease_changed()

    def resume(self) -> None:
        """Run the held work and send the withheld output, because the lease has been renewed."""
        self._stop_polling()
        if self.is_suspended and not self.is_ended:
            self.is_suspended = False
            self.resumed_ns = self.monotonic_ns()
            self.output.parts[:0] = self._unsent
            self._unsent = []
            self.owner.on_lease_changed()
            self._catch_up()

    @property
    def is_catching_up(self) -> bool:
        """Whether work that was held during a suspension is still being run, so that reads from NATS should wait."""
        return bool(self._held) and not self.is_suspended

    def _check_again(self) -> None:
        if self.lease.check_lease():
            self.resume()
        else:
            self._recheck = self.loop.call_later(RECHECK_S, self._check_again)

    def _stop_polling(self) -> None:
        if self._recheck is not None:
            self._recheck.cancel()
            self._recheck = None

    def _catch_up(self) -> None:
        """Run the held callbacks, one time slice per loop iteration."""
        if not run_slice(self._held_steps(), self.monotonic_ns):
            self.loop.call_soon(self._catch_up)
        self.finish_iteration()

    def _held_steps(self) -> Iterator[None]:
        while self._held and self.confirm():
            self._call_as_step(self._held.popleft())
            yield

    # ---- running work

    def run_or_hold(self, callback: Callable[[], object]) -> None:
        """Call `callback`, or hold it if the lease has lapsed or other work is held.

        The caller must call `finish_iteration` afterwards, so `finish_soon` has no effect during the callback.
        """
        if not self._held and self.confirm():
            was_scheduled = self._is_finish_scheduled
            self._is_finish_scheduled = True
            self._call_as_step(callback)
            self._is_finish_scheduled = was_scheduled
        elif not self.is_ended:
            self._held.append(callback)

    def run(self, callback: Callable[[], object]) -> None:
        """Call `callback`, then do the end-of-iteration work. Hold it if the lease has lapsed or other work is held."""
        try:
            if not self._held and self.confirm():
                callback()
            elif not self.is_ended:
                self._held.append(callback)
            self._finish()
        except Exception as error:  # noqa: BLE001  as in `_call`
            self.on_fatal(error)

    def _call(self, callback: Callable[[], object]) -> None:
        try:
            callback()
        except Exception as error:  # noqa: BLE001  the work is lost, so the node stops and reports the error
            self.on_fatal(error)

    def _call_as_step(self, callback: Callable[[], object]) -> None:
        """Call one of several callbacks that share the end-of-iteration work, possibly with a socket read."""
        self._separate_steps()
        self._call(callback)
        self._separate_steps()

    def _separate_steps(self) -> None:
        for callback in self._between_steps:
            callback()

    def between_steps(self, callback: Callable[[], object]) -> None:
        """Call `callback` between those callbacks and task steps that no end-of-iteration work separates."""
        self._between_steps.append(callback)

    def report(self, error: Exception) -> None:
        self.loop.call_exception_handler({"message": "unexpected error in the broker", "exception": error})

    def finish_iteration(self) -> None:
        """Process the received acks, propose the next batch and flush the output, unless the lease has lapsed."""
        if self.confirm():
            self._finish()

    def _finish(self) -> None:
        """Do the end-of-iteration work. The caller has already checked the lease."""
        if not (self.is_suspended or self.is_ended):
            self.owner.on_finish()
            if self.output.parts:
                self._flush()

    def finish_soon(self) -> None:
        if not self._is_finish_scheduled:
            self._is_finish_scheduled = True
            self.follow_ups.add(partial(self._call, self._finish_scheduled))

    def _finish_scheduled(self) -> None:
        self._is_finish_scheduled = False
        self.finish_iteration()

    def call_soon(self, callback: Callable[[], object]) -> None:
        self.loop.call_soon(self.run, callback)

    def follow_up(self, callback: Callable[[], object]) -> None:
        self.follow_ups.add(partial(self.run, callback))

    def call_later(self, delay_s: float, callback: Callable[[], object]) -> _Timer:
        timer = _Timer(self._timers)

        def fire() -> None:
            if self._timers.pop(timer, None) is not None:
                callback()

        self._arm(timer, delay_s, fire)
        return timer

    def set_timeout(self, delay_s: float, callback: Callable[[], object]) -> _Timer:
        """Call `callback` after `delay_s`. The delay restarts after a suspension, during which no reply can be read."""
        timer = _Timer(self._timers)
        self._arm(timer, delay_s, partial(self._expire, timer, delay_s, callback, self.resumed_ns))
        return timer

    def _expire(self, timer: _Timer, delay_s: float, callback: Callable[[], object], resumed_ns: int) -> None:
        """Fire a timeout. If a suspension has ended since it was set, restart its delay from that time instead."""
        # Not a closure: one that refers to itself is a reference cycle, which the server may never collect.
        if self._timers.pop(timer, None) is None:
            return
        if resumed_ns == self.resumed_ns:
            callback()
        else:
            left_s = delay_s - (self.monotonic_ns() - self.resumed_ns) / 1e9
            self._arm(timer, left_s, partial(self._expire, timer, delay_s, callback, self.resumed_ns))

    def _arm(self, timer: _Timer, delay_s: float, fire: Callable[[], None]) -> None:
        if not self.is_stopping:
            self._timers[timer] = self.loop.call_later(max(delay_s, 0), self.run, fire)

    def schedule_in_slices(self, steps: Iterator[object]) -> None:
        self.call_soon(partial(self._run_slice, steps))

    def _run_slice(self, steps: Iterator[object]) -> None:
        if not run_slice(steps, self.monotonic_ns):
            self.schedule_in_slices(steps)

    # ---- tasks

    def start(
        self, work: Callable[[], Coroutine[Any, Any, object]], name: str, *, retry_s: float | None
    ) -> asyncio.Task[None]:
        """Run `work()` as a task. If it fails, repeat it after `retry_s`, or stop the node if that is None."""

        async def supervised() -> None:
            while True:
                try:
                    await work()
                except Exception as error:
                    if retry_s is None:
                        self.on_fatal(error)
                        return
                    logger.exception("%s failed, retrying in %gs", name, retry_s)
                    await asyncio.sleep(retry_s)
                else:
                    return

        return self.loop.create_task(self.guard(supervised))

    async def guard[T](self, work: Callable[[], Coroutine[Any, Any, T]]) -> T:
        """Await `work()`, pausing it while the lease has lapsed. Cancel the calling task if the leadership stops."""
        task = asyncio.current_task()
        if task is None or self.is_stopping:
            raise asyncio.CancelledError
        self._tasks[task] = None
        try:
            with closing(work()) as coroutine:
                return await self._step_through(coroutine)
        finally:
            del self._tasks[task]

    @types.coroutine
    def _step_through[T](self, coroutine: Coroutine[Any, Any, T]) -> Generator[Any, None, T]:
        """Await `coroutine`, but resume it only while the lease is valid, or to deliver a cancellation."""
        step: Callable[[], object] = partial(coroutine.send, None)
        error: BaseException | None = None
        while True:
            # Wait for the lease. If the task is cancelled meanwhile, the next step delivers the cancellation instead.
            if not isinstance(error, asyncio.CancelledError):
                try:
                    yield from self._await_turn()
                except asyncio.CancelledError as interruption:
                    step = partial(coroutine.throw, interruption)

            # Run the coroutine until it has to wait.
            try:
                awaited = step()
            except StopIteration as stop:
                return cast("T", stop.value)
            finally:
                self._separate_steps()
                self.finish_soon()

            # Pass what it waits for to the asyncio task, and prepare to resume it with the outcome.
            try:
                yield awaited
            except GeneratorExit:  # not passed on, because the garbage collector may have closed the coroutine already
                raise
            except BaseException as thrown:  # noqa: BLE001  it is passed on to the coroutine
                step = partial(coroutine.throw, thrown)
                error = thrown
            else:
                step = partial(coroutine.send, None)
                error = None

    def _await_turn(self) -> Generator[Any]:
        """Wait until the work that is already held has run and the lease is valid."""
        is_behind = bool(self._held)
        while self.is_stopping or is_behind or not self.confirm():
            if self.is_stopping:  # the task has caught its cancellation, or has not received it yet
                raise asyncio.CancelledError
            yield from self.wait(self._hold).__await__()
            is_behind = False

    def _hold(self, done: Callable[[None], None]) -> None:
        self._held.append(partial(done, None))

    async def run_in_slices(self, steps: Iterator[object]) -> None:
        # A slice lasts as long as the other work since the previous one. Otherwise a continuous flood of publishes
        # would starve these steps, and the clients that wait for them.
        others_ns = 0
        while not run_slice(steps, self.monotonic_ns, min(others_ns, TIME_SLICE_MAX_NS)):
            paused_ns = self.monotonic_ns()
            await asyncio.sleep(0)
            others_ns = self.monotonic_ns() - paused_ns
        await self._notice_end()

    async def wait[T](self, begin: Callable[[Callable[[T], None]], object]) -> T:
        """Call `begin(callback)`, and return the first value that is passed to `callback`."""
        future: asyncio.Future[T] = self.loop.create_future()

        def resolve(value: T) -> None:
            if not future.done():
                future.set_result(value)

        begin(resolve)
        await self._notice_end()
        return await future

    async def _notice_end(self) -> None:
        """Yield to the event loop if the leadership has ended, so that the calling task is cancelled at this point."""
        if self.is_ended:
            await asyncio.sleep(0)

    # ---- output

    def is_connected(self) -> bool:
        return self.connection.is_connected and not (self.is_suspended or self.is_ended)

    def is_writable(self) -> bool:
        connection = self.connection
        return connection.is_connected and connection.is_writable and not (self.is_suspended or self.is_ended)

    def _flush(self) -> None:
        if self.output.parts and self.confirm():
            self.connection.write(self.output.take())

    def answer(self, frames: Sequence[bytes] = ()) -> None:
        """Send the buffered output and `frames` without a lease check.

        That is safe only for the results of log operations, because they are true under any leader.
        """
        self.output.parts += frames
        if self.output.parts:
            self.connection.write(self.output.take())

    def propose(self, parts: Sequence[bytes], done: Callable[[Outcome], None], operations: object) -> None:
        """Propose a log entry. `done` is called even if the lease has lapsed or the leadership has ended by then."""
        self.raft.propose(parts, partial(self._report, done), operations)

    def _report(self, done: Callable[[Outcome], None], outcome: Outcome) -> None:
        if not self.confirm():
            self._unsent += self.output.take()  # so that `answer` writes only what `done` adds
        done(outcome)

    # ---- the end

    def at_end(self, callback: Callable[[], object]) -> None:
        self._at_end.append(callback)

    def stop(self) -> None:
        """Cancel all timers and tasks, and accept no new ones. Callbacks and time slices continue until `end`."""
        self.is_stopping = True
        for timer in tuple(self._timers):
            timer.cancel()

        tasks = tuple(self._tasks)
        for task in tasks[:CANCELLED_AT_ONCE_MAX]:
            task.cancel()
        later = tasks[CANCELLED_AT_ONCE_MAX:]
        if later:
            self.clean_up(task.cancel() for task in later)

    def end(self) -> None:
        """Drop all work and unsent output, call the `at_end` callbacks, and send their replies."""
        if self.is_ended:
            return
        self.is_ended = True
        self.stop()
        self._stop_polling()
        self._held.clear()
        self._unsent.clear()
        self.output.take()

        for callback in self._at_end:
            callback()
        self.answer()

    def clean_up(self, steps: Iterator[object]) -> None:
        """Free the state of the ended leadership in the background, one time slice per loop iteration."""

        def run_next() -> None:
            if not run_slice(steps, self.monotonic_ns):
                self.loop.call_soon(run_next)

        self.loop.call_soon(run_next)
