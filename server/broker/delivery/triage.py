"""Decides whether a due message on a channel with `max_deliveries` is resent, delayed or given up (B453 to B456).

A delivery is a failed *attempt* only if it has left the subscriber's buffer, and the subscriber shows a sign of life
after the deadline. If the subscriber is lost instead, the delivery was *interrupted*, and any of the messages in flight
may be to blame. Repeated interruptions make a message a *suspect*. While suspects are waiting, the dispatcher sends
nothing else. Each suspect is sent to a client that has nothing in flight, and losing the client during such a *trial*
also counts as an attempt. While no client is lost, more and more suspects are sent at a time, to finish sooner.

Invariant: a pending message either has a deadline in its dispatcher's schedule, or is *parked* in one of the queues
here. The queues may also contain stale entries, which are skipped.
"""

from collections import deque
from collections.abc import Iterable
from heapq import heappop, heappush
from typing import Final, Protocol

from server.broker.delivery.alarms import NEVER_NS
from server.broker.delivery.attempts import IN_FLIGHT, SUSPECT_AT, Attempts, History
from server.broker.delivery.dead_lettering import DeadLettering, DeadLetterOrigin
from server.broker.delivery.probes import QUIET_NS, Probes
from server.broker.delivery.queue_group_schedule import Deadline
from server.broker.delivery.schedule import MERGE_NS, RANGE_MAX, SLACK_NS
from server.broker.delivery.subscriber import LONG_AGO_NS, Subscriber

WIDEN_INTERVAL_NS: Final = 1_000_000_000
"""The interval at which the number of suspects that a subscriber may have in flight doubles, while none crashes."""

DRAIN_POLL_NS: Final = 50_000_000
"""The interval between checks of whether a client's other subscriptions are idle, so that a trial can begin."""

UNPROVEN_ROUNDS: Final = 10
"""The most ack waits for which a message is presumed to be still buffered, if no subscriber has ever sent an ack."""

ROUNDS_PER_COPY: Final = 5
"""The number of ack waits that a stalled subscriber is allowed for each delivery of the message that blocks it. The
later messages in its buffer collect no attempts for at least `max_deliveries` times this many ack waits."""

WIDTH_MAX: Final = 2**31
"""A value above every possible MaxInflight, which lifts the limit on the number of suspects in flight."""


class TriageTarget(DeadLetterOrigin, Protocol):
    """The methods of `Dispatcher` with which `Triage` inspects subscribers and sends them suspects."""

    has_acks: bool
    last_inherited_seq: int
    inherited_interruptions: int

    @property
    def next_seq(self) -> int: ...

    def held(self, slot: int) -> int: ...

    def in_flight(self, subscriber: Subscriber, now_ns: int) -> int: ...

    def is_available(self, subscriber: Subscriber) -> bool: ...

    def has_available(self) -> bool: ...

    def refresh(self, subscriber: Subscriber) -> None: ...

    def send_to(self, subscriber: Subscriber, seqs: list[int], now_ns: int) -> None: ...


class Triage:
    """Enforces `max_deliveries` for one dispatcher, and runs its trials. Each call does a bounded amount of work."""

    def __init__(self, dispatcher: TriageTarget, attempts: Attempts, probes: Probes) -> None:
        self.dead_lettering = DeadLettering(dispatcher, attempts)
        self.attempts = attempts
        self._dispatcher = dispatcher
        self._probes = probes
        self._unconfirmed: dict[Subscriber, list[int]] = {}
        """The overdue sequences that are parked until a probe shows whether their subscriber is alive."""
        self._confirmed: deque[tuple[int, list[int]]] = deque()
        """The parked sequences whose probe has ended, each list with the deadline at which to reschedule it."""
        self._suspects: list[int] = []
        """A heap of the sequences of the suspects that wait for an idle subscriber."""
        self._deferred: list[int] = []
        """A heap of the due sequences that are parked while suspects are waiting or no subscriber is available."""
        self._candidates: dict[Subscriber, None] = {}
        """An ordered set of the subscribers that may have finished a trial or become ready for one."""
        self._trials: dict[int, Subscriber] = {}
        """The subscriber of each running trial, by the suspect's sequence."""
        self._recheck_ns = NEVER_NS
        """The time at which busy subscribers are next checked for whether they can receive a suspect."""
        self._width = 1
        """How many suspects a subscriber may have in flight. Only if it is 1 does a crash count as an attempt."""
        self._widen_ns = NEVER_NS

    @property
    def blocks_new(self) -> bool:
        """Whether new messages must wait until the suspects, and the messages parked behind them, are sent."""
        return bool(self.attempts.idle_suspects or self._deferred)

    # ---- due messages

    def classify(self, due: list[Deadline], now_ns: int) -> list[Deadline]:
        """Count the failures of overdue messages. Return those to redeliver now, and park or give up the others."""
        dispatcher, histories = self._dispatcher, self.attempts.histories
        due = [deadline for deadline in self._postpone_buffered(due, now_ns) if self._settle(*deadline)]
        max_deliveries = dispatcher.limits.max_deliveries
        if exhausted := {seq: due_ns for seq, _, due_ns in due if histories[seq].attempts >= max_deliveries}:
            for seq in exhausted:
                self.clear_suspicion(seq)
            kept = set(self.dead_lettering.give_up(list(exhausted), min(exhausted.values()), now_ns))
            due = [deadline for deadline in due if deadline[0] in kept or deadline[0] not in exhausted]
        if not self.attempts.idle_suspects and dispatcher.has_available():
            return due
        for seq, _, _ in due:
            history = histories[seq]
            history.is_parked = True
            if history.is_suspect and not self._suspects:
                self._recheck_all()
            heappush(self._suspects if history.is_suspect else self._deferred, seq)
        return []

    def _postpone_buffered(self, due: list[Deadline], now_ns: int) -> list[Deadline]:
        """Restart the ack wait of messages whose subscriber is still acknowledging earlier ones. Return the others."""
        dispatcher, overdue, buffered = self._dispatcher, list[Deadline](), dict[int, list[int]]()
        for deadline in due:
            seq, slot, due_ns = deadline
            subscriber = dispatcher.subscribers.get(slot)
            is_tracked = seq > dispatcher.last_inherited_seq or seq in self.attempts.histories
            if subscriber is not None and subscriber.recent_acks and is_tracked:
                history = self.attempts.history_of(seq, due_ns - subscriber.ack_wait_ns)
                acked_ns = subscriber.acked_below_ns(history.followed_by)
                later_ns = acked_ns + subscriber.ack_wait_ns
                if history.idle_at == IN_FLIGHT and acked_ns > history.sent_ns and later_ns > now_ns + SLACK_NS:
                    buffered.setdefault(later_ns, []).append(seq)
                    continue
            overdue.append(deadline)
        for due_ns, seqs in buffered.items():
            dispatcher.postpone(seqs, due_ns)
        return overdue

    def _is_passed(self, seq: int, history: History, subscriber: Subscriber) -> bool:
        """Return whether the subscriber has acknowledged a message that was behind this one in its buffer.

        A redelivered message is in the buffer several times. Its latest delivery is compared, or its first if none has
        counted as an attempt and there is no other queue member, which might have received the first.
        """
        has_first_copy = history.excused and not history.attempts and len(self._dispatcher.subscribers) == 1
        return subscriber.highest_acked >= (seq + 1 if has_first_copy else history.followed_by)

    def _is_attempted(self, seq: int, history: History, subscriber: Subscriber) -> bool:
        """Return whether an overdue message can be assumed to have reached the handler of its live subscriber.

        If the subscriber has stopped acknowledging, this is assumed at once for the first message in its buffer. Later
        messages get a grace period, because the handler may be blocked on the first and never have seen them.
        """
        if self._is_passed(seq, history, subscriber):
            return True
        is_first = subscriber.highest_acked >= subscriber.stalled_before
        subscriber.stalled_before = self._dispatcher.next_seq
        if is_first or history.attempts or subscriber.trial == seq:
            return True
        if subscriber.active_ns >= history.sent_ns:  # this is a new stall
            history.excused = min(history.excused, 1)
        held = self._dispatcher.held(subscriber.record.slot)
        least = ROUNDS_PER_COPY * self._dispatcher.limits.max_deliveries
        return history.excused + 1 >= (max(held, least) if self._dispatcher.has_acks else min(held, UNPROVEN_ROUNDS))

    def _settle(self, seq: int, slot: int, due_ns: int) -> bool:
        """Record whether an overdue delivery was an attempt, was interrupted, or never arrived.

        Return False if that is not known yet. The message is then parked until a probe of its subscriber has ended.
        """
        dispatcher, attempts = self._dispatcher, self.attempts
        subscriber = dispatcher.subscribers.get(slot)
        is_inherited = seq <= dispatcher.last_inherited_seq and seq not in attempts.histories
        history = attempts.history_of(seq, due_ns - (0 if subscriber is None else subscriber.ack_wait_ns))
        if is_inherited:
            self._end(seq, slot, history, interruptions=dispatcher.inherited_interruptions)
        elif history.idle_at != IN_FLIGHT or subscriber is None:
            attempts.settle(seq, slot)
        elif not subscriber.contact.is_reachable:
            self._interrupt(seq, slot, history, subscriber)
        elif not self._has_arrived(history, subscriber):
            attempts.settle(seq, slot)
        elif subscriber.last_seen_ns < due_ns - SLACK_NS or (
            subscriber in self._unconfirmed and self._is_last_attempt(seq)
        ):
            history.is_parked = True
            self._unconfirmed.setdefault(subscriber, []).append(seq)
            self._probes.request_probe(subscriber)
            return False
        else:
            if history.is_suspect:  # with a subscriber that never acks, each trial would take a whole ack wait
                self._width = WIDTH_MAX
            is_attempt = self._is_attempted(seq, history, subscriber)
            history.excused += not is_attempt
            attempts.settle(seq, slot, attempts=is_attempt, interruptions=-SUSPECT_AT)
        self._end_trial(seq)
        if subscriber is not None:
            self.consider(subscriber)
        return True

    def _is_last_attempt(self, seq: int) -> bool:
        """Return whether one more failed attempt brings the message to `max_deliveries`.

        To keep dead letters in order, such a message does not overtake those that wait for a probe, and is handled
        before any other once the probe has been answered.
        """
        return self.attempts.histories[seq].attempts + 1 == self._dispatcher.limits.max_deliveries

    def _end_trial(self, seq: int) -> None:
        if (subscriber := self._trials.pop(seq, None)) is not None:
            subscriber.trial = 0
            self._candidates[subscriber] = None

    def forget(self, seq: int) -> None:
        self.attempts.forget(seq)
        if seq in self.dead_lettering.terminated:
            self.dead_lettering.terminated.pop(seq)("")
        self._end_trial(seq)

    def _has_arrived(self, history: History, subscriber: Subscriber) -> bool:
        """Return whether the message's latest delivery can be assumed to have reached the subscriber.

        The result is False if a connection outage or a NATS "no responders" status followed the delivery. A status up
        to MERGE_NS before the recorded send time counts too, because send times are rounded up by that much.
        """
        restored_ns = max(subscriber.contact.returned_ns, self._probes.reconnected_ns)
        return history.sent_ns >= restored_ns and history.sent_ns - MERGE_NS > subscriber.bounced_ns

    def _interrupt(self, seq: int, slot: int, history: History, subscriber: Subscriber) -> None:
        is_attempt = subscriber.trial == seq and self._has_arrived(history, subscriber)
        self._end(seq, slot, history, attempts=is_attempt, interruptions=1)

    def _end(self, seq: int, slot: int, history: History, *, attempts: int = 0, interruptions: int) -> None:
        self.attempts.settle(seq, slot, attempts=attempts, interruptions=interruptions)
        if history.is_suspect:
            self._width, self._widen_ns = 1, NEVER_NS

    # ---- calls from the dispatcher

    def left(self, subscriber: Subscriber) -> None:
        """Handle the end of a subscription. If it was in a trial, count that against the suspect now.

        Its other messages count as interrupted when they are reassigned, or when the subscription resumes.
        """
        self._unconfirmed.pop(subscriber, None)
        self._candidates.pop(subscriber, None)
        if self.attempts.is_in_flight(seq := subscriber.trial):
            self._interrupt(seq, subscriber.record.slot, self.attempts.histories[seq], subscriber)
        self._trials.pop(seq, None)

    def reassigned(self, seqs: Iterable[int], slots: Iterable[int]) -> None:
        """Record that messages of departed queue members moved to `slots`. Those in flight count as interrupted."""
        has_limit = self._dispatcher.limits.max_deliveries > 0
        for seq, slot in zip(seqs, slots, strict=True):
            history = self.attempts.history_of(seq, LONG_AGO_NS)
            self._end(seq, slot, history, interruptions=has_limit and history.idle_at == IN_FLIGHT)

    def extended(self, seqs: list[int]) -> None:
        """Record that a subscriber is still working on `seqs`. The caller must give them a new deadline (B461)."""
        self.unpark(seqs)
        for seq in seqs:
            self.clear_suspicion(seq)

    def rejected(self, subscriber: Subscriber, seq: int, now_ns: int) -> bool:
        """Count a NAK or terminate request as an attempt, and return whether that was the message's last (B462)."""
        history, limit = self.attempts.history_of(seq, now_ns), self._dispatcher.limits.max_deliveries
        self.attempts.settle(
            seq, subscriber.record.slot, attempts=history.idle_at == IN_FLIGHT, interruptions=-SUSPECT_AT
        )
        self._end_trial(seq)
        self.consider(subscriber)
        return 0 < limit == history.attempts

    def undelivered(self, seq: int, slot: int) -> None:
        """Record that a message's last delivery reached no subscriber, so that it is not counted as a failure."""
        self.attempts.history_of(seq, LONG_AGO_NS)
        self.attempts.settle(seq, slot)
        self._end_trial(seq)

    def clear_suspicion(self, seq: int) -> None:
        """Reset a message's interruptions, so that it is no longer a suspect, unless it is in flight."""
        history = self.attempts.histories.get(seq)
        if history is not None and history.idle_at != IN_FLIGHT:
            self.attempts.settle(seq, history.idle_at, interruptions=-SUSPECT_AT)

    def unpark(self, seqs: Iterable[int]) -> list[int]:
        """Unpark those of `seqs` that are parked, and return them. The caller must send or schedule them."""
        found = []
        for seq in seqs:
            history = self.attempts.histories.get(seq)
            if history is not None and history.is_parked:
                history.is_parked = False
                found.append(seq)
        return found

    def reconsider(self, subscriber: Subscriber, now_ns: int) -> None:
        """Requeue the messages that awaited a probe, now that the client has answered or is unreachable."""
        if subscriber in self._unconfirmed:
            due_ns = subscriber.last_seen_ns if subscriber.contact.is_reachable else now_ns
            self._confirmed.append((due_ns, self._unconfirmed.pop(subscriber)))
        self.consider(subscriber)

    def consider(self, subscriber: Subscriber) -> bool:
        """Queue the subscriber as a candidate if a trial is needed. Return whether the dispatcher should be woken."""
        if self._suspects or subscriber.contact.reserved_by is subscriber:
            self._candidates[subscriber] = None
        return bool(self._candidates or self._deferred)

    def acked(self, subscriber: Subscriber, now_ns: int) -> bool:
        """Note an ack, which may free the subscriber for a suspect. Return whether the dispatcher should be woken."""
        if now_ns >= self._widen_ns and self._suspects:
            self._width, self._widen_ns = min(2 * self._width, WIDTH_MAX), now_ns + WIDEN_INTERVAL_NS
        return self.consider(subscriber)

    # ---- parked messages

    def step(self, now_ns: int) -> None:
        """Send suspects to a subscriber that is ready, and reschedule some parked messages whose wait is over."""
        dispatcher = self._dispatcher
        if self._confirmed:
            due_ns, seqs = self._confirmed[0]
            found = sorted(self.unpark(seqs[:RANGE_MAX]))
            dispatcher.postpone([seq for seq in found if self._is_last_attempt(seq)], LONG_AGO_NS)
            dispatcher.postpone([seq for seq in found if not self._is_last_attempt(seq)], due_ns)
            del seqs[:RANGE_MAX]
            if not seqs:
                self._confirmed.popleft()
        if now_ns + SLACK_NS >= self._recheck_ns:
            self._recheck_all()
        for _ in range(min(len(self._candidates), RANGE_MAX)):
            subscriber, _ = self._candidates.popitem()
            if self._try_suspects(subscriber, now_ns):
                break
        if self._can_release():
            dispatcher.postpone(self._take(self._deferred, RANGE_MAX), now_ns)

    def next_step_ns(self, now_ns: int) -> int:
        """Return when `step` must next process the parked messages, unless an event occurs earlier."""
        if self._confirmed or self._candidates or self._can_release():
            return now_ns
        return self._recheck_ns

    def _can_release(self) -> bool:
        return bool(self._deferred) and not self.attempts.idle_suspects and self._dispatcher.has_available()

    def _recheck_all(self) -> None:
        self._candidates = dict.fromkeys(reversed(self._dispatcher.subscribers.values()))
        self._recheck_ns = NEVER_NS

    def _try_suspects(self, subscriber: Subscriber, now_ns: int) -> bool:
        """Send the oldest suspects to the subscriber if it is ready for them, and return whether it was."""
        dispatcher = self._dispatcher
        if self.attempts.is_in_flight(subscriber.trial):
            return False
        self._trials.pop(subscriber.trial, None)
        subscriber.trial = 0
        dispatcher.refresh(subscriber)
        width = self._width if dispatcher.limits.max_deliveries else WIDTH_MAX
        capacity = 0
        if self._suspects and dispatcher.is_available(subscriber):
            capacity = min(width, subscriber.record.max_in_flight) - dispatcher.in_flight(subscriber, now_ns)
            if capacity <= 0:
                self._recheck_ns = min(self._recheck_ns, subscriber.busy_until_ns)
        if capacity <= 0 or width > 1:
            self._probes.release(subscriber)
        if capacity <= 0 or (width == 1 and not self._is_ready_for_trial(subscriber, now_ns)):
            return False
        seqs = self._take(self._suspects, min(capacity, RANGE_MAX))
        if seqs:
            self._widen_ns = min(self._widen_ns, now_ns + WIDEN_INTERVAL_NS)
            if width == 1:
                subscriber.trial, self._trials[seqs[0]] = seqs[0], subscriber
            dispatcher.send_to(subscriber, seqs, now_ns)
            dispatcher.refresh(subscriber)
        self.consider(subscriber)
        return True

    def _is_ready_for_trial(self, subscriber: Subscriber, now_ns: int) -> bool:
        """Return whether a trial can begin on the subscriber. If not, schedule another check.

        Its client must have nothing in flight on channels with `max_deliveries`, and must have responded recently. A
        new subscriber also waits QUIET_NS, so that a crash from another channel's messages is not blamed on the
        suspect.
        """
        if not self._probes.reserve(subscriber, now_ns) or now_ns < subscriber.subscribed_ns + QUIET_NS:
            self._recheck_ns = min(self._recheck_ns, now_ns + DRAIN_POLL_NS)
            return False
        if subscriber.last_seen_ns <= now_ns - QUIET_NS:
            self._probes.request_probe(subscriber)
            return False
        return True

    def _take(self, heap: list[int], count: int) -> list[int]:
        """Unpark and return up to `count` of the lowest sequences in `heap`, examining at most RANGE_MAX entries."""
        taken: list[int] = []
        for _ in range(min(len(heap), RANGE_MAX)):
            taken += self.unpark([heappop(heap)])
            if len(taken) == count:
                break
        return taken
