"""Runs all delivery work in time slices, so that no amount of it can stall the event loop (B440).

Applied entries, acks, requests and timers only queue work here. The work is done in steps of bounded size, from three
queues. Every queue gets one time slice per loop iteration, so a redelivery storm delays neither PubAcks nor the
subscribers that keep up.
"""

from collections import OrderedDict, deque
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Final, Generic, Protocol, TypeVar

from server.broker.delivery.alarms import Alarms
from server.broker.loading import after_load
from server.broker.shell import Shell
from server.runtime.time_slices import TIME_SLICE_NS, run_jobs, run_slice
from store.errors import Load

BACKLOG_MIN_NS: Final = 1_000_000
"""The minimum time per event loop iteration that is given to the backlog queue (dispatchers that are catching up or
redelivering), in nanoseconds. The slice is otherwise as long as the rest of the loop iteration took. A commit needs
several loop iterations, so short slices keep the latency of other clients low, while under load the backlog still gets
its share."""


class Schedulable(Protocol):
    """The scheduler's interface to a dispatcher, the object that sends messages to one subscription or queue group.

    Each call does a bounded amount of work, and queues the dispatcher again if more remains.
    """

    key: int

    def deliver(self) -> int:
        """Send the subscription or queue group its next undelivered messages, and return their size in bytes."""

    def serve(self) -> None:
        """Redeliver the messages whose ack wait has expired, then send new messages to the subscriber."""


S = TypeVar("S", bound=Schedulable)


@dataclass(slots=True)
class Scheduler(Generic[S]):
    """Queues the leader's work of delivering messages to subscribers, and runs it in short slices on the event loop."""

    shell: Shell
    alarms: Alarms = field(init=False)
    changed: dict[int, S] = field(default_factory=dict)
    """The dispatchers with deliveries or acks not yet recorded in the Raft log, by subscription or queue group ID."""
    is_stopped: bool = False
    _is_started: bool = False
    _jobs: deque[Iterator[None]] = field(default_factory=deque)
    """The queue of delivery work caused by applied Raft entries, in log order. It runs even if sending is blocked."""
    _acked: OrderedDict[int, S] = field(default_factory=OrderedDict)
    """The priority queue: subscriptions that can be sent more messages because acks brought them below MaxInflight.

    It holds their dispatchers, except those that already wait in `_backlog`.
    """
    _backlog: OrderedDict[int, S] = field(default_factory=OrderedDict)
    """The backlog queue: the dispatchers of subscriptions that are catching up or have redeliveries due.

    It holds every dispatcher with work that is not in `_acked`, and is served round robin.
    """
    _loading: dict[int, S] = field(default_factory=dict)
    """The dispatchers that wait for an SQL store to read messages. They join the backlog queue afterwards."""
    _is_scheduled: bool = False
    _backlog_paused_ns: int = 0
    """The monotonic time at which the scheduler last did catch-up or redelivery work, in nanoseconds.

    The time since then sets the length of the next time slice for that work.
    """
    _serve_now_until_ns: int | None = None
    """The end of the time slice that all calls of `serve_now` share until the next `run`."""

    def __post_init__(self) -> None:
        self.alarms = Alarms(self.shell)

    # ---- queueing work

    def submit(self, steps: Iterator[None]) -> None:
        """Queue a job, given as an iterator of steps, to run after all previously submitted jobs."""
        self._jobs.append(steps)
        if not self._is_scheduled:
            self._is_scheduled = True
            self.shell.follow_up(self._run_scheduled)

    def wake(self, dispatcher: S) -> None:
        """Schedule the dispatcher to redeliver and send its subscription's messages, as soon as sending is possible.

        It joins the backlog queue, which is served round robin.
        """
        if not self.is_stopped and dispatcher.key not in self._loading:
            self._backlog[dispatcher.key] = dispatcher
            self._acked.pop(dispatcher.key, None)
            self._run_soon()

    def wake_acked(self, dispatcher: S) -> None:
        """Queue a subscription's dispatcher to send more messages, because acks brought it below MaxInflight.

        It goes into the priority queue, unless it already waits in the queue for catching up and redelivery.
        """
        if not self.is_stopped and dispatcher.key not in self._backlog and dispatcher.key not in self._loading:
            self._acked[dispatcher.key] = dispatcher
            self._run_soon()

    def wake_after(self, load: Load, dispatcher: S) -> None:
        """Keep the dispatcher out of the queues until `load`, which it needs to continue, is done."""

        def wake() -> None:
            if self._loading.get(dispatcher.key) is dispatcher:
                self.wake(self._loading.pop(dispatcher.key))

        if dispatcher.key not in self._loading:
            self._loading[dispatcher.key] = dispatcher
            self._acked.pop(dispatcher.key, None)
            self._backlog.pop(dispatcher.key, None)
            after_load(self.shell, load, wake)

    def note_change(self, dispatcher: S) -> None:
        """Note that the dispatcher has new deliveries or acks, which must be recorded in the Raft log."""
        self.changed[dispatcher.key] = dispatcher

    def forget(self, dispatcher: S) -> None:
        """Remove a dispatcher from all queues, because its subscription or queue group no longer receives messages."""
        for waiting in (self.changed, self._acked, self._backlog, self._loading):
            waiting.pop(dispatcher.key, None)

    @property
    def has_jobs(self) -> bool:
        """Whether any applied entry still has messages to deliver or PubAcks to send."""
        return bool(self._jobs)

    def is_waiting(self, dispatcher: S) -> bool:
        """Return whether the dispatcher, which sends one subscription's or queue group's messages, is queued to run."""
        return dispatcher.key in self._backlog or dispatcher.key in self._acked or dispatcher.key in self._loading

    # ---- running it

    def can_send(self) -> bool:
        """Return whether messages may be sent to subscribers now. If not, deliveries stay queued until `resume`."""
        return self._is_started and not self.is_stopped and self.shell.is_writable()

    def pause(self) -> None:
        """Queue all deliveries until `resume`, which sends the due redeliveries ahead of new messages."""
        self._is_started = False

    def resume(self) -> None:
        """Start delivering messages to subscribers, or resume after the NATS connection has become writable again."""
        self._is_started = True
        if self._acked or self._backlog:
            self._run_soon()

    def stop(self) -> None:
        """Stop sending messages permanently. Jobs that were submitted still run."""
        self.is_stopped = True
        self.alarms.stop()
        self._acked.clear()
        self._backlog.clear()

    def serve_now(self, dispatcher: S) -> None:
        """Serve a dispatcher ahead of the backlog queue until it has sent something, so that this joins the next write.

        Once the shared time slice is over, the dispatcher waits for its place in the queue instead.
        """
        clock, output = self.shell.monotonic_ns, self.shell.output
        if self._serve_now_until_ns is None:
            self._serve_now_until_ns = clock() + TIME_SLICE_NS
            self._run_soon()
        size = len(output.parts)
        try:
            while dispatcher.key in self._backlog and self.can_send() and clock() < self._serve_now_until_ns:
                self._backlog.pop(dispatcher.key).serve()
                if len(output.parts) != size:
                    return
        except Exception as error:  # noqa: BLE001  as in `run`
            self.shell.report(error)

    def run(self) -> None:
        """Run one time slice of each queue of delivery work."""
        self._serve_now_until_ns = None
        try:
            if self._jobs:
                run_jobs(self._jobs, self.shell.monotonic_ns)
            if self._acked:
                run_slice(self._acked_steps(), self.shell.monotonic_ns)
            if self._backlog:
                run_slice(self._backlog_steps(), self.shell.monotonic_ns)
        except Exception as error:  # noqa: BLE001  one dispatcher must not stop the others, and the watchdog wakes it again
            self.shell.report(error)
        if self._jobs or ((self._acked or self._backlog) and self.can_send()):
            self._run_soon()

    def _acked_steps(self) -> Iterator[None]:
        while self._acked and self.can_send():
            self._acked.popitem(last=False)[1].deliver()
            yield

    def _backlog_steps(self) -> Iterator[None]:
        now_ns = self.shell.monotonic_ns()
        end_ns = now_ns + max(now_ns - self._backlog_paused_ns, BACKLOG_MIN_NS)
        while self._backlog and self.can_send() and now_ns < end_ns:
            self._backlog.popitem(last=False)[1].serve()
            self._backlog_paused_ns = now_ns = self.shell.monotonic_ns()
            yield

    def _run_soon(self) -> None:
        if not self._is_scheduled:
            self._is_scheduled = True
            self.shell.call_soon(self._run_scheduled)

    def _run_scheduled(self) -> None:
        self._is_scheduled = False
        self.run()
