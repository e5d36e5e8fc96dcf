"""Declares everything that the broker and the extensions need from outside: clocks, timers, tasks and output to NATS.

The broker does no I/O. It reacts to events (bytes read, an entry applied, a timer) by calling a `Shell`, whose one
implementation is in `server/node/leader/shell.py`. The shell gives these guarantees for every callback, time slice and
task step that it runs:

- It runs only while the leader's lease is valid. Otherwise it is held, and runs in order after the renewal (B401).
- It is followed by the end-of-iteration work, which proposes the queued operations and flushes the output.
- It never runs after the leadership has ended (B396). Timers and tasks already stop when a graceful shutdown begins.
- If it raises an exception, the node stops, unless it is a task that was started with a retry interval.

The output is written to NATS only after a lease check. Replies that are sent from an operation's result callback are
exempt, because they are true under any leader (B400, B402).
"""

from collections.abc import Awaitable, Callable, Coroutine, Iterator
from typing import Any, Protocol

from server.nats.output_buffer import OutputBuffer


class Cancellable(Protocol):
    """A timer or a task."""

    def cancel(self) -> object:
        """Prevent the timer's callback from running, even if it is already due, or cancel the task."""


class Shell(Protocol):
    """Runs the work of one leadership."""

    output: OutputBuffer
    is_suspended: bool
    """Whether the lease has lapsed. Only the result callbacks of operations run in that state."""
    resumed_ns: int
    """The monotonic time at which a lapsed lease was last renewed, and reading from NATS resumed, or 0."""
    is_stopping: bool
    """Whether a graceful shutdown has begun or the leadership has ended. No new work should be started then."""

    @property
    def monotonic_ns(self) -> Callable[[], int]:
        """The clock for durations and deadlines."""

    @property
    def wall_ns(self) -> Callable[[], int]:
        """The clock for timestamps, in Unix nanoseconds."""

    def is_connected(self) -> bool:
        """Return whether output can reach NATS now."""

    def is_writable(self) -> bool:
        """Return whether output can reach NATS now, and the connection's write buffer has space."""

    def finish_soon(self) -> None:
        """Make sure that the end-of-iteration work runs in this loop iteration or the next."""

    def call_soon(self, callback: Callable[[], object]) -> None:
        """Call `callback` in the next loop iteration."""

    def follow_up(self, callback: Callable[[], object]) -> None:
        """Call `callback` after the current event has been handled, in this loop iteration if there is time.

        Work that continues after a time slice must use `call_soon`, so that the sockets are read in between.
        """

    def call_later(self, delay_s: float, callback: Callable[[], object]) -> Cancellable:
        """Call `callback` after `delay_s`."""

    def set_timeout(self, delay_s: float, callback: Callable[[], object]) -> Cancellable:
        """Call `callback` after `delay_s`. If the lease lapses meanwhile, the delay restarts when it is renewed.

        Use this to time out a reply, because nothing is read from NATS while the lease has lapsed.
        """

    def schedule_in_slices(self, steps: Iterator[object]) -> None:
        """Run `steps` in the background, one time slice per loop iteration, starting with the next iteration."""

    def start(
        self, work: Callable[[], Coroutine[Any, Any, object]], name: str, *, retry_s: float | None
    ) -> Cancellable:
        """Run `work()` as a task.

        If it raises an exception, that is logged with `name`, and `work` is called again after `retry_s`. If `retry_s`
        is None, the node stops instead.
        """

    def run_in_slices(self, steps: Iterator[object]) -> Awaitable[None]:
        """Run all `steps` as part of a task. Shared state may change between any two steps."""

    def wait[T](self, begin: Callable[[Callable[[T], None]], object]) -> Awaitable[T]:
        """Await a callback-style function: call `begin(callback)`, and return the first value passed to `callback`."""

    def report(self, error: Exception) -> None:
        """Log an unexpected error from which the caller recovers."""

    def at_end(self, callback: Callable[[], object]) -> None:
        """Call `callback` when the leadership ends, after those that were registered earlier.

        It may refuse outstanding requests (B400), and what it puts into the output is sent.
        """
