"""Finds out which message crashes its subscribers, by delivering the suspects alone (B455, B456).

A *suspect* is a message whose subscribers have repeatedly left or become unreachable while they held it. A due message
that cannot be sent yet is *parked* here, without a deadline.

While suspects are waiting, the dispatcher sends nothing else. Each is sent to a client that has nothing in flight, and
only the loss of the client during such a *trial* counts as an attempt. While no client is lost, more and more suspects
are sent at a time, to finish sooner.
"""

from heapq import heappop, heappush
from typing import Final

from server.broker.delivery.alarms import NEVER_NS
from server.broker.delivery.clients.probes import QUIET_NS, Probes
from server.broker.delivery.clients.reservations import Reservations
from server.broker.delivery.clients.subscriber import Subscriber
from server.broker.delivery.redelivery.pending import PendingMessages, PendingState
from server.broker.delivery.redelivery.port import DispatcherPort
from server.broker.delivery.redelivery_deadlines import RANGE_MAX, SLACK_NS, Deadline

WIDEN_INTERVAL_NS: Final = 1_000_000_000
"""The interval at which the number of suspects that a subscriber may have in flight doubles, while none crashes."""

DRAIN_POLL_NS: Final = 50_000_000
"""The interval between checks of whether a client's other subscriptions are idle, so that a trial can begin."""

WIDTH_MAX: Final = 2**31
"""A value above every possible MaxInflight, which lifts the limit on the number of suspects in flight."""


class Trials:
    """The trials of one dispatcher. Invariant: each PARKED message is in a heap here, which may have stale entries."""

    def __init__(
        self, dispatcher: DispatcherPort, pending: PendingMessages, probes: Probes, reservations: Reservations
    ) -> None:
        self._dispatcher = dispatcher
        self._deadlines = dispatcher.deadlines
        self._subscribers = dispatcher.subscribers
        self._pending = pending
        self._probes = probes
        self._reservations = reservations

        self._suspects: list[int] = []
        """A heap of the sequences of the parked suspects."""
        self._others: list[int] = []
        """A heap of the other parked sequences, which wait for the suspects or for an available subscriber."""
        self._candidates: dict[Subscriber, None] = {}
        """An ordered set of the subscribers that may have finished a trial or become ready for one."""
        self._chosen: Subscriber | None = None
        """The idle subscriber that is about to be ready for a trial. No other is considered meanwhile."""
        self._running: dict[Subscriber, int] = {}
        """The sequence of the suspect that each subscriber in a trial has been sent."""
        self._recheck_ns = NEVER_NS
        """The time at which busy subscribers are next checked for whether they can receive a suspect."""
        self._width = 1
        """How many suspects a subscriber may have in flight. Only if it is 1 is a delivery a trial."""
        self._widen_ns = NEVER_NS
        """The time from which an ack doubles `_width`."""
        self._waiting: Subscriber | None = None
        """The subscriber that was ready for a trial whose suspect had to be loaded first."""
        self._released_ns: int | None = None
        """The deadline of the parked messages that were released last, until they have been redelivered."""

    @property
    def blocks_new(self) -> bool:
        """Whether new messages must wait until the suspects, and the messages parked behind them, are sent."""
        return bool(self._pending.waiting_suspects or self._others) or self._released_ns is not None

    def admits(self, subscriber: Subscriber) -> bool:
        """Return whether the subscriber may be sent messages, as far as the trials of its client are concerned."""
        holder = self._reservations.holder(subscriber.contact)
        if holder is subscriber:
            return subscriber not in self._running
        return holder is None or not self._dispatcher.limits.max_deliveries

    def suspect_of(self, subscriber: Subscriber) -> int:
        """Return the sequence of the suspect in the subscriber's trial, or 0 if it is not in one."""
        return self._running.get(subscriber, 0)

    def park(self, due: list[Deadline]) -> list[Deadline]:
        """Return the DUE messages if they can be redelivered now, and otherwise park them."""
        if not self._pending.waiting_suspects and self._dispatcher.has_available():
            return due

        for seq, _, _ in due:
            history = self._pending.histories[seq]
            self._pending.enter(history, PendingState.PARKED)
            if history.is_suspect and not self._suspects:
                self.recheck_all()
            heappush(self._suspects if history.is_suspect else self._others, seq)
        return []

    def end(self, seq: int, slot: int) -> None:
        """Note that the subscriber in `slot` is done with a message, which ends the message's trial if it has one."""
        if (subscriber := self._subscribers.get(slot)) is not None:
            if self._running.get(subscriber) == seq:
                del self._running[subscriber]
                self._candidates[subscriber] = None
            self.consider(subscriber)

    def narrow(self) -> None:
        """Send suspects one at a time, because one was interrupted."""
        self._width = 1
        self._widen_ns = NEVER_NS

    def lift_width(self) -> None:
        """Send all suspects, because each trial takes a whole ack wait with a subscriber that does not acknowledge."""
        self._width = WIDTH_MAX

    def left(self, subscriber: Subscriber) -> int:
        """Forget a subscription that has ended. Return the sequence of the suspect in its trial, or 0."""
        self._candidates.pop(subscriber, None)
        if self._chosen is subscriber:
            self._chosen = None
        if self._waiting is subscriber:
            self._waiting = None
        return self._running.pop(subscriber, 0)

    def consider(self, subscriber: Subscriber) -> bool:
        """Queue the subscriber as a candidate if a trial is needed. Return whether the dispatcher should be woken."""
        if self._suspects or self._reservations.holder(subscriber.contact) is subscriber:
            self._candidates[subscriber] = None
        return bool(self._candidates or self._others)

    def acked(self, subscriber: Subscriber, now_ns: int) -> bool:
        """Note an ack, which may free the subscriber for a suspect. Return whether the dispatcher should be woken."""
        if now_ns >= self._widen_ns and self._suspects:
            self._width = min(2 * self._width, WIDTH_MAX)
            self._widen_ns = now_ns + WIDEN_INTERVAL_NS
        return self.consider(subscriber)

    def step(self, now_ns: int) -> tuple[Subscriber, list[int]] | None:
        """Return a subscriber that is ready and the suspects to send it now, or reschedule other parked messages."""
        if self._suspects and not self._pending.waiting_suspects:  # all are stale, so release the reserved clients
            self._suspects.clear()
            self._waiting = None
            self.recheck_all()
        elif now_ns + SLACK_NS >= self._recheck_ns:
            self.recheck_all()

        # The subscriber that was nearly ready goes first. `_choose` sets `_chosen` again if it still has to wait.
        if (chosen := self._chosen) is not None and self._candidates:
            self._chosen = None
            seqs = self._choose(chosen, now_ns)
            if self._chosen is None:
                self.recheck_all()
            if seqs:
                return chosen, seqs

        left = RANGE_MAX - 1
        while self._candidates and left:
            left -= 1
            subscriber, _ = self._candidates.popitem()
            if seqs := self._choose(subscriber, now_ns):
                return subscriber, seqs

        if self._can_release():
            self._deadlines.postpone(self._take(self._others, RANGE_MAX), now_ns)
            self._released_ns = now_ns
        return None

    def note_next_due(self, due_ns: int) -> None:
        """Let new messages follow the released ones once the next redelivery, at `due_ns`, is not one of those."""
        if self._released_ns is not None and due_ns > self._released_ns:
            self._released_ns = None

    def next_step_ns(self, now_ns: int) -> int:
        """Return when `step` must next process the parked messages, unless an event occurs earlier."""
        return now_ns if self._candidates or self._can_release() else self._recheck_ns

    def _can_release(self) -> bool:
        """Return whether the parked messages that are not suspects can be redelivered now."""
        return bool(self._others) and not self._pending.waiting_suspects and self._dispatcher.has_available()

    def recheck_all(self) -> None:
        """Queue all subscribers, so that the newest is tried first. A deployment stops it last, if at all."""
        self._candidates = dict.fromkeys(self._subscribers.values())
        self._recheck_ns = NEVER_NS

    def _choose(self, subscriber: Subscriber, now_ns: int) -> list[int]:
        """Return the oldest suspects, if the subscriber is ready for them."""
        dispatcher = self._dispatcher
        on_trial = self._pending.histories.get(self.suspect_of(subscriber))
        if on_trial is not None and on_trial.state < PendingState.DUE:
            return []  # its current trial has no outcome yet
        self._running.pop(subscriber, None)  # the suspect could not be read
        dispatcher.refresh(subscriber)

        width = self._width if dispatcher.limits.max_deliveries else WIDTH_MAX
        capacity = 0
        if self._suspects and dispatcher.is_available(subscriber):
            capacity = min(width, subscriber.record.max_in_flight) - dispatcher.in_flight(subscriber, now_ns)
            if capacity <= 0:
                self._recheck_ns = min(self._recheck_ns, subscriber.busy_until_ns)
            elif subscriber.contact.failed_ns is not None:
                capacity = 0
                self._probes.request_probe(subscriber)

        if capacity <= 0:
            self._reservations.release(subscriber)
            return []
        if width > 1:  # this is not a trial, so the client's other subscriptions need not wait
            self._reservations.release(subscriber)
        elif not self._check_ready_for_trial(subscriber, now_ns):
            return []

        if seqs := self._take(self._suspects, min(capacity, RANGE_MAX)):
            self._widen_ns = min(self._widen_ns, now_ns + WIDEN_INTERVAL_NS)
        self.consider(subscriber)
        return seqs

    def begin(self, subscriber: Subscriber, seqs: list[int], done: int) -> None:
        """Note that `done` of the suspects that `step` chose have been sent. The others are parked again."""
        self._waiting = None if done else subscriber
        if done and self._reservations.holder(subscriber.contact) is subscriber:
            self._running[subscriber] = seqs[0]
        for seq in self._pending.leave(seqs[done:], PendingState.DUE, PendingState.PARKED):
            heappush(self._suspects, seq)
        self.consider(subscriber)
        self._dispatcher.refresh(subscriber)

    def _check_ready_for_trial(self, subscriber: Subscriber, now_ns: int) -> bool:
        """Return whether a trial can begin on the subscriber. If not, schedule another check.

        Its client must have nothing in flight on channels with `max_deliveries`, and must have responded recently. A
        new subscriber also waits QUIET_NS, so that a crash from another channel's messages is not blamed on the
        suspect. A load does not restart these checks, or a slow disk could prevent the trial forever.
        """
        is_idle = self._reservations.reserve(subscriber, now_ns)
        if is_idle and now_ns >= subscriber.subscribed_ns + QUIET_NS:
            has_responded = subscriber.last_seen_ns > now_ns - QUIET_NS
            if has_responded or subscriber is self._waiting:
                return True
            self._probes.request_probe(subscriber)

        if is_idle:
            self._chosen = subscriber
            self._candidates = {}
        self._recheck_ns = min(self._recheck_ns, now_ns + DRAIN_POLL_NS)
        return False

    def _take(self, heap: list[int], count: int) -> list[int]:
        """Unpark and return up to `count` of the lowest sequences in `heap`, examining at most RANGE_MAX entries."""
        taken: list[int] = []
        for _ in range(min(len(heap), RANGE_MAX)):
            taken += self._pending.leave([heappop(heap)], PendingState.PARKED, PendingState.DUE)
            if len(taken) == count:
                break
        return taken
