"""Runs all delivery work in time slices, so that no amount of it can stall the event loop (B440).

Applied entries, acks, requests and timers only queue work here. There are three queues: the *jobs* that deliver applied
entries, the *priority queue* of dispatchers that acks have brought below MaxInflight, and the *background queue* of
those that are catching up or redelivering. Each gets one time slice per loop iteration, so a redelivery storm delays
neither PubAcks nor the subscribers that keep up.
"""

from collections import OrderedDict, deque
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import Final, Protocol

from server.broker.delivery.alarms import Alarms
from server.broker.loading import after_load
from server.broker.shell import Shell
from server.runtime.time_slices import TIME_SLICE_NS, run_jobs, run_slice
from store.errors import MessageLoad

BACKGROUND_MIN_NS: Final = 1_000_000
"""The minimum time slice of the background queue, whose slice otherwise matches the time spent on other work since its
last one. Short slices keep commits fast, as those need several loop iterations, and matching avoids starvation."""


class Schedulable(Protocol):
    """A dispatcher, as the scheduler sees it. Each call runs one step, and requeues the dispatcher if work remains."""

    key: int

    def deliver(self) -> object:
        """Send the subscription or queue group its next undelivered messages."""

    def serve(self) -> None:
        """Redeliver the messages whose ack wait has expired, then send new messages to the subscriber."""


@dataclass(frozen=True, slots=True, eq=False)
class _Pause:
    """The wait before a failed read is repeated, in the form of a `MessageLoad`."""

    shell: Shell
    delay_s: float

    def when_done(self, callback: Callable[[], object]) -> None:
        self.shell.call_later(self.delay_s, callback)


@dataclass(slots=True)
class Scheduler[S: Schedulable]:
    """Queues the leader's work of delivering messages to subscribers, and runs it in short slices on the event loop."""

    shell: Shell
    alarms: Alarms = field(init=False)
    is_stopped: bool = False
    _is_started: bool = False
    _jobs: deque[Iterator[None]] = field(default_factory=deque)
    """The jobs of applied entries, in log order. They run even if sending is blocked."""
    _acked: OrderedDict[int, S] = field(default_factory=OrderedDict)
    """The priority queue, by subscription or queue group ID. No dispatcher is both here and in the background queue."""
    _background: OrderedDict[int, S] = field(default_factory=OrderedDict)
    """The background queue, which is served round robin."""
    _loading: dict[int, set[MessageLoad]] = field(default_factory=dict)
    """The reads of the store that each dispatcher waits for. It joins the background queue after each."""
    _is_scheduled: bool = False
    _background_paused_ns: int = 0
    """When the background queue was last served. The time since then is the length of its next time slice."""
    _serve_now_until_ns: int | None = None
    """The end of the time slice in which new subscriptions are served without queueing, or None if none has begun."""

    def __post_init__(self) -> None:
        self.alarms = Alarms(self.shell)

    # ---- queueing work

    def submit(self, steps: Iterator[None]) -> None:
        """Queue the job that delivers an applied entry, after those of the earlier entries."""
        self._jobs.append(steps)
        if not self._is_scheduled:
            self._is_scheduled = True
            self.shell.follow_up(self._run_scheduled)

    def wake(self, dispatcher: S) -> None:
        """Put the dispatcher into the background queue, so that it redelivers and sends as soon as that is possible."""
        if dispatcher.key not in self._loading:
            self._queue(dispatcher)

    def _queue(self, dispatcher: S) -> None:
        if not self.is_stopped:
            self._background[dispatcher.key] = dispatcher
            self._acked.pop(dispatcher.key, None)
            self._run_soon()

    def wake_acked(self, dispatcher: S) -> None:
        """Put the dispatcher into the priority queue, unless it is in the background queue or waits for the store.

        Unless the caller is a job, it must call `run_acked` afterwards.
        """
        if not self.is_stopped and dispatcher.key not in self._background and dispatcher.key not in self._loading:
            self._acked[dispatcher.key] = dispatcher

    def wake_after(self, load: MessageLoad, dispatcher: S) -> None:
        """Suspend the dispatcher while the store's background read `load` runs, and then queue it again.

        It gets a step after each of its loads. Otherwise it could hold the memory that its other load waits for.
        """
        key = dispatcher.key

        def wake() -> None:
            if self._loading.get(key) is loads:  # otherwise `forget` has removed the dispatcher
                loads.remove(load)
                if not loads:
                    del self._loading[key]
                self._queue(dispatcher)

        loads = self._loading.setdefault(key, set())
        if load not in loads:
            loads.add(load)
            after_load(self.shell, load, wake)

    def wake_later(self, delay_s: float, dispatcher: S) -> None:
        """Suspend the dispatcher for `delay_s`, unless it already waits for the store."""
        if dispatcher.key not in self._loading:
            self.wake_after(_Pause(self.shell, delay_s), dispatcher)

    def forget(self, dispatcher: S) -> None:
        for waiting in (self._acked, self._background, self._loading):
            waiting.pop(dispatcher.key, None)

    @property
    def has_jobs(self) -> bool:
        """Whether any applied entry still has messages to deliver or PubAcks to send."""
        return bool(self._jobs)

    def is_waiting(self, dispatcher: S) -> bool:
        """Return whether the dispatcher is queued to run, or will be once the store has read its messages."""
        return dispatcher.key in self._background or dispatcher.key in self._acked or dispatcher.key in self._loading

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
        if self._acked or self._background:
            self._run_soon()

    def stop(self) -> None:
        """Stop sending messages permanently. Jobs that were submitted still run."""
        self.is_stopped = True
        self.alarms.stop()
        self._acked.clear()
        self._background.clear()

    def serve_now(self, dispatcher: S) -> None:
        """Run a new subscription's dispatcher at once, so that its first messages are written with the reply.

        All such calls share one time slice. Once that is over, the dispatcher waits in the background queue instead.
        """
        clock = self.shell.monotonic_ns
        output = self.shell.output
        if self._serve_now_until_ns is None:
            self._serve_now_until_ns = clock() + TIME_SLICE_NS
            self._run_soon()

        # Run steps until one of them has sent something.
        size = len(output.parts)
        try:
            while dispatcher.key in self._background and self.can_send() and clock() < self._serve_now_until_ns:
                self._background.pop(dispatcher.key).serve()
                if len(output.parts) != size:
                    return
        except Exception as error:  # noqa: BLE001  as in `run`
            self.shell.report(error)

    def run_acked(self) -> None:
        """Serve the priority queue without waiting for the next loop iteration, unless a run is scheduled anyway."""
        if self._acked and not self._is_scheduled:
            self.run()

    def run(self) -> None:
        """Run one time slice of each queue of delivery work."""
        self._serve_now_until_ns = None
        try:
            if self._jobs:
                run_jobs(self._jobs, self.shell.monotonic_ns)
            if self._acked:
                self._run_acked_slice()
            if self._background:
                run_slice(self._background_steps(), self.shell.monotonic_ns)
        except Exception as error:  # noqa: BLE001  one dispatcher must not stop the others, and the watchdog wakes it again
            self.shell.report(error)

        if self._jobs or ((self._acked or self._background) and self.can_send()):
            self._run_soon()

    def _run_acked_slice(self) -> None:
        acked = self._acked
        clock = self.shell.monotonic_ns
        end_ns = clock() + TIME_SLICE_NS
        while self.can_send():
            _, dispatcher = acked.popitem(last=False)
            dispatcher.deliver()
            if not acked or clock() >= end_ns:
                return

    def _background_steps(self) -> Iterator[None]:
        """Serve the background queue for as long as other work has run since its last time slice."""
        now_ns = self.shell.monotonic_ns()
        end_ns = now_ns + max(now_ns - self._background_paused_ns, BACKGROUND_MIN_NS)
        while self._background and self.can_send() and now_ns < end_ns:
            _, dispatcher = self._background.popitem(last=False)
            dispatcher.serve()
            now_ns = self.shell.monotonic_ns()
            self._background_paused_ns = now_ns
            yield

    def _run_soon(self) -> None:
        if not self._is_scheduled:
            self._is_scheduled = True
            self.shell.call_soon(self._run_scheduled)

    def _run_scheduled(self) -> None:
        self._is_scheduled = False
        self.run()
