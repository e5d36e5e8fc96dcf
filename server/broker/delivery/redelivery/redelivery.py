"""Redelivers the pending messages of one dispatcher when they are due, and sets their next deadlines (B260 to B273).

A dispatcher *inherits* the messages that are already pending when it is created. In its *first pass*, it redelivers
those that are due before it sends any new message. A *task* is a generator that sets many deadlines in short steps.
"""

from collections import deque
from collections.abc import Iterable, Iterator
from enum import Enum, auto
from typing import Any, Final

from server.broker.delivery.active_role import ActiveRole
from server.broker.delivery.alarms import NEVER_NS
from server.broker.delivery.clients.probes import Probes
from server.broker.delivery.clients.subscriber import LONG_AGO_NS, Subscriber
from server.broker.delivery.redelivery.pending import SUSPECT_AT
from server.broker.delivery.redelivery.port import DispatcherPort
from server.broker.delivery.redelivery.promises import stored_promise
from server.broker.delivery.redelivery.retry_rules import InheritedMessages, Retries
from server.broker.delivery.redelivery_deadlines import (
    FIRST_EPOCH,
    RANGE_MAX,
    SLACK_NS,
    Deadline,
    next_periodic_deadline,
)
from server.broker.delivery.scheduler import Scheduler
from server.broker.pauses import was_ever_paused
from store.entries.message import redelivered, timestamp_ns
from store.machine.state import QueueGroup

TRANSFER_NS: Final = 100_000_000
"""The delay before the pending messages of a departed queue member are redelivered (B312, B425)."""

COUNT_MAX: Final = 2**32 - 1
"""The largest redeliveryCount, which is a uint32. The count wraps to 1, never to 0 (B271)."""

PendingPage = tuple[list[int], list[int]]
"""Up to RANGE_MAX ascending pending sequences, and the slots that hold them."""


class StartReason(Enum):
    """Why a dispatcher was created, which determines when the messages that are already pending are due."""

    SUBSCRIBED = auto()
    """A durable or a queue group has resumed. They are due at once (B284, B316)."""
    RECOVERED = auto()
    """This node has become the leader. They are due one ack wait after they were published (B363)."""
    MOVED = auto()
    """The channel has moved here, or the previous leader has handed over (B467). They are due in one ack wait."""


class Redelivery:
    """The redeliveries of one dispatcher.

    Invariant: a pending message has a deadline, or `retries` or an unfinished task will give it one.
    """

    __slots__ = (
        "_dispatcher",
        "_first_pass_ns",
        "_probes",
        "_scheduler",
        "_suspended_until_ns",
        "_tasks",
        "in_first_pass",
        "resent",
        "retries",
    )  # fmt: skip

    def __init__(self, dispatcher: DispatcherPort, scheduler: Scheduler[Any], probes: Probes) -> None:
        self._dispatcher = dispatcher
        self._scheduler = scheduler
        self._probes = probes
        self.retries: Retries | None = None
        """The rules for `max_deliveries`, backoffs and subscribers' requests. None until one of them applies."""
        self.resent = 0
        """The number of redeliveries so far."""
        self.in_first_pass = False
        """Whether new messages wait for redeliveries: after a resume (B284) or restart (B363), or to keep the order."""
        self._first_pass_ns = NEVER_NS
        """The first pass consists of the redeliveries that are due by this time."""
        self._suspended_until_ns = LONG_AGO_NS
        """The time when redelivery last resumed after an outage, a congestion or a pause. NEVER_NS meanwhile."""
        self._tasks: deque[Iterator[None]] | None = None
        """The unfinished tasks that set deadlines, oldest first. Redelivery waits until they are complete."""

    @property
    def blocks_new(self) -> bool:
        return self.in_first_pass or (self.retries is not None and self.retries.trials.blocks_new)

    def start(self, start: StartReason, pages: Iterable[PendingPage], ack_waits_ns: dict[int, int]) -> None:
        """Schedule the messages that are already pending, given the ack wait of each slot."""
        dispatcher = self._dispatcher
        window = dispatcher.window
        now_ns = dispatcher.context.monotonic_ns()

        # If a consumer resumes, the end of its previous subscription has interrupted the deliveries (B454).
        if start is not StartReason.SUBSCRIBED:
            inherited = InheritedMessages(window.next_seq - 1, reconnected_by_ns=now_ns + self._probes.timeout_ns)
        elif isinstance(dispatcher.record, QueueGroup) or window.held_by(0) > 1:
            inherited = InheritedMessages(window.next_seq - 1, interruptions=1)
        else:  # the trial of a single pending message delays no other
            inherited = InheritedMessages(window.next_seq - 1, interruptions=SUSPECT_AT)
        if dispatcher.limits.max_deliveries or dispatcher.limits.redelivery_backoff_ns or dispatcher.record.delays:
            self.ensure_retries(inherited)

        if window.oldest < window.next_seq:
            self.in_first_pass = True
            self.add_task(self._schedule_inherited(start, pages, ack_waits_ns, now_ns))

    def _schedule_inherited(
        self, start: StartReason, pages: Iterable[PendingPage], waits_ns: dict[int, int], now_ns: int
    ) -> Iterator[None]:
        """Give each inherited message a deadline, one ack wait after the time at which it counts as sent."""
        dispatcher = self._dispatcher
        offset_ns = dispatcher.context.monotonic_ns() - dispatcher.context.wall_ns()
        long_past_ns = now_ns - max(waits_ns.values())  # earlier deadlines make no difference (B264)
        for seqs, slots in pages:
            sent_ns = dict.fromkeys(seqs, now_ns if start is StartReason.MOVED else LONG_AGO_NS)

            # After a recovery, a message counts as sent when it was published, so its timestamp must be read (B363).
            unread = seqs if start is StartReason.RECOVERED else []
            while unread:
                done, read_seqs, messages = dispatcher.read_pending(unread)
                # Truncating to a millisecond lets a burst share its entries in the heap.
                times_ns = (time_ns - time_ns % 1_000_000 for time_ns in map(timestamp_ns, messages))
                # Timestamps never decrease (B203), so a clock that was set back must not extend the wait.
                published_ns = (min(time_ns + offset_ns, now_ns) for time_ns in times_ns)
                sent_ns.update(zip(read_seqs, published_ns, strict=True))
                unread = unread[done:]
                if unread:
                    yield

            if dispatcher.record.delays:  # their promises decide, but overdue messages keep their order
                for seq in seqs:
                    if stored_promise(dispatcher.record, seq):
                        sent_ns[seq] = min(sent_ns[seq], long_past_ns)

            due_ns = (max(sent_ns[seq] + waits_ns[slot], long_past_ns) for seq, slot in zip(seqs, slots, strict=True))
            dispatcher.deadlines.add_each(zip(seqs, slots, due_ns, strict=True), FIRST_EPOCH)
            yield

    def ensure_retries(self, inherited: InheritedMessages = InheritedMessages(0)) -> Retries:  # noqa: B008  it is immutable
        if self.retries is None:
            self.retries = Retries(self._dispatcher, inherited)
            # The log does not record when a pause ended, so any delivery so far may have preceded one.
            if was_ever_paused(self._dispatcher.channel):
                self.excuse_deliveries()
        return self.retries

    def begin_pass(self, steps: Iterator[None]) -> None:
        """Make new messages wait until `steps` has run, and the messages that are due by then are redelivered."""
        self.in_first_pass = True
        self.add_task(steps)

    def excuse_deliveries(self) -> None:
        """Ensure that no delivery so far becomes an attempt, because the cause of a pause may have failed it (B501)."""
        if self.retries is not None:
            self.retries.pending.excuse(self._dispatcher.window.next_seq - 1)

    def abandon_trial(self, subscriber: Subscriber) -> None:
        """End the subscriber's trial, if it has one, without a verdict."""
        if self.retries is not None:
            self.retries.trials.left(subscriber)

    def resume(self) -> None:
        """Continue after a pause, with the suspects and the overdue messages before any new one."""
        self._first_pass_ns = NEVER_NS
        self.in_first_pass = True
        if self.retries is not None:
            self.retries.trials.recheck_all()
        self._scheduler.wake(self._dispatcher)

    def add_task(self, steps: Iterator[None]) -> None:
        if self._tasks is None:
            self._tasks = deque()
        self._tasks.append(steps)
        self._scheduler.wake(self._dispatcher)

    def reconsider(self, subscriber: Subscriber) -> None:
        """Act on a subscriber's sign of life or failure: recall what it has missed (B452), and judge what it holds."""
        if undelivered := self._probes.take_undelivered(subscriber):
            self.add_task(self._recall(subscriber, undelivered))
        if self.retries is not None and (steps := self.retries.reconsider(subscriber)) is not None:
            self.add_task(steps)

    def _recall(self, subscriber: Subscriber, undelivered: list[int]) -> Iterator[None]:
        """Make the messages that never reached the subscriber due at once, if it still holds them."""
        dispatcher = self._dispatcher
        slot = subscriber.record.slot
        for start in range(0, len(undelivered), RANGE_MAX):
            if dispatcher.subscribers.get(slot) is not subscriber:
                return
            seqs = [seq for seq in undelivered[start : start + RANGE_MAX] if dispatcher.window.holder_of(seq) == slot]
            if self.retries is not None:
                # This records the failed deliveries, and keeps only the messages that become due through it.
                seqs = self.retries.undelivered(seqs, slot)
            # `postpone` replaces the deadlines, which here brings them forward.
            dispatcher.deadlines.postpone(seqs, dispatcher.context.monotonic_ns())
            yield

    def left(self, subscriber: Subscriber, *, is_clean: bool = False) -> None:
        if self.retries is not None:
            self.retries.left(subscriber, is_clean=is_clean)

    def hand_over_promises(self) -> None:
        if self.retries is not None:
            self.retries.promises.hand_over()

    def review_promises(self) -> None:
        """Replicate the promises that had to wait for a feature level, and end those of removed messages (B462)."""
        if self.retries is not None:
            self.retries.promises.flush()
            if removed := self.retries.take_removed():
                self.add_task(self.retries.review_delays(removed))

    def close(self) -> None:
        """Break the reference cycles."""
        del self._dispatcher
        self._tasks = self.retries = None

    def step(self, now_ns: int, role: ActiveRole | None) -> int:
        """Advance a task, or redeliver up to RANGE_MAX messages, even beyond MaxInflight (B265).

        Return the time of the next step, or NEVER_NS if that waits for an event.
        """
        dispatcher = self._dispatcher
        retries = self.retries
        if role is not None:
            role.review(now_ns)

        while self._tasks:
            is_finished = next(self._tasks[0], True)  # a task yields None
            if not is_finished:
                return now_ns
            self._tasks.popleft()

        if dispatcher.is_paused or dispatcher.is_congested():
            self._suspended_until_ns = NEVER_NS
            return NEVER_NS

        # Messages that are suspected of crashing their subscribers go before all others (B455).
        if retries is not None and (trial := retries.trials.step(now_ns)) is not None:
            subscriber, seqs = trial
            done = self._send([(seq, 0, now_ns) for seq in seqs], now_ns, subscriber)
            retries.trials.begin(subscriber, seqs, done)
            return now_ns

        if dispatcher.is_unreachable():
            self._suspended_until_ns = NEVER_NS
            due_ns = NEVER_NS
        else:
            self._suspended_until_ns = min(self._suspended_until_ns, now_ns)
            is_plain = not isinstance(dispatcher.record, QueueGroup)
            if due := dispatcher.deadlines.take_due(now_ns, by_deadline=is_plain):
                self._handle_due(due, now_ns, role)
            due_ns = dispatcher.deadlines.next_due_ns
        if retries is not None:
            retries.trials.note_next_due(due_ns)
            due_ns = min(due_ns, retries.trials.next_step_ns(now_ns))

        if self.in_first_pass or role is not None:
            self._review_first_pass(due_ns, now_ns, role)
        return due_ns

    def _review_first_pass(self, due_ns: int, now_ns: int, role: ActiveRole | None) -> None:
        """Decide whether new messages must wait for the next redelivery, which is due at `due_ns`."""
        if role is not None:  # with `single_active`, no new message may overtake any that is due (B481)
            self._first_pass_ns = now_ns + SLACK_NS
        else:
            self._first_pass_ns = min(self._first_pass_ns, now_ns + SLACK_NS)
        self.in_first_pass = due_ns <= self._first_pass_ns

    def _handle_due(self, due: list[Deadline], now_ns: int, role: ActiveRole | None) -> None:
        """Redeliver the `due` messages, unless a retry rule keeps them or the active queue member is replaced."""
        retries = self.retries
        if retries is not None:
            due = retries.classify(due, now_ns)

        # Deliveries are judged first, or a message on which every active member hangs would never be given up.
        if role is not None and (retries is None or not retries.is_confirming) and role.replace_if_silent(now_ns):
            self._dispatcher.deadlines.add_each(due)
        elif due:
            done = self._send(due, now_ns)
            self._dispatcher.deadlines.add_each(due[done:])  # unread ones keep their deadlines

    def _send(self, due: list[Deadline], now_ns: int, subscriber: Subscriber | None = None) -> int:
        """Redeliver as many `due` messages as one step can read (B271) with a new deadline, and return how many."""
        dispatcher = self._dispatcher
        counts = dispatcher.window.counts
        done, seqs, messages = dispatcher.read_pending([seq for seq, _, _ in due])

        frames: list[bytes] = []
        for seq, message in zip(seqs, messages, strict=True):
            count = counts.get(seq, 0) % COUNT_MAX + 1
            counts[seq] = count
            frames.append(redelivered(message, count))
        receivers = dispatcher.resend(seqs, frames, subscriber) if frames else []
        self.resent += len(frames)
        dispatcher.context.resent(frames)

        waits_ns: dict[int, int] = {}
        if self.retries is not None:
            for seq, receiver in zip(seqs, receivers, strict=True):
                waits_ns[seq] = self.retries.sent(seq, receiver, now_ns)
            unsent = (seq for seq, _, _ in due[:done] if seq not in waits_ns)
            self.retries.acquit(unsent)
        dispatcher.deadlines.add_each(self._next_deadlines(due[:done], waits_ns, now_ns))
        return done

    def _next_deadlines(self, due: list[Deadline], waits_ns: dict[int, int], now_ns: int) -> Iterator[Deadline]:
        """Yield the next deadline of each message.

        A message resent to the same subscriber stays on its periodic schedule (B260), which an outage restarts. One
        sent to another queue member is due after that member's ack wait (B310). `waits_ns` overrides both rules.
        """
        holder_of = self._dispatcher.window.holder_of
        subscribers = self._dispatcher.subscribers
        resumed_ns = min(self._suspended_until_ns, now_ns)
        for seq, former_slot, due_ns in due:
            if (slot := holder_of(seq)) is None:
                continue
            if slot not in subscribers:  # it is unreadable, and its holder is joining or leaving
                yield seq, slot, now_ns + TRANSFER_NS
            elif wait_ns := waits_ns.get(seq):
                yield seq, slot, now_ns + wait_ns
            elif slot != former_slot:
                yield seq, slot, now_ns + subscribers[slot].ack_wait_ns
            else:
                yield seq, slot, next_periodic_deadline(max(due_ns, resumed_ns), subscribers[slot].ack_wait_ns, now_ns)
