"""The base class of the dispatchers, each of which delivers a channel's messages to a subscription or queue group.

A dispatcher sends at most SEND_AHEAD_MAX sequences beyond the last sent sequence that is replicated (B394). It sends
nothing while the NATS connection is down (B236), and never skips an unreadable message (B238). Only the scheduler runs
`serve` and `deliver`, and each call is one *step*, which does a bounded amount of work (B440).
"""

import logging
from abc import ABC, abstractmethod
from bisect import bisect_left
from collections import deque
from collections.abc import Iterator
from functools import partial
from typing import Final

from server.broker.deadlines import PrunedHeap
from server.broker.delivery.alarms import NEVER_NS, Alarm
from server.broker.delivery.attempts import Attempts
from server.broker.delivery.context import DeliveryContext
from server.broker.delivery.queue_group_schedule import Deadline
from server.broker.delivery.schedule import RANGE_MAX, SLACK_NS, backoff_ns, next_periodic_deadline
from server.broker.delivery.subscriber import LONG_AGO_NS, Subscriber
from server.broker.delivery.triage import Triage
from server.broker.ingest.ack_windows import AckWindow, GroupWindow, forget_nothing
from server.broker.ingest.open_batch import REDELIVERY_FIELDS_BYTES
from server.config.channel_limits import EffectiveLimits
from store.constants import SEND_AHEAD_MAX
from store.entries.message import redelivered
from store.entries.operations import GroupProgress, Progress
from store.errors import CorruptionError, NotLoadedError
from store.machine.state import Channel, Group, Subscription
from store.memory_budget import scaled

logger = logging.getLogger(__name__)

STEP_MAX_BYTES: Final = scaled(1024 * 1024, at_least=128 * 1024)
"""The maximum number of message bytes that a dispatcher reads and sends before it lets other dispatchers run (B241)."""

STEP_MAX_MESSAGES: Final = 2048
"""The maximum number of new messages that a dispatcher sends before it lets other dispatchers run."""

READ_MIN_BYTES: Final = 16 * 1024
"""The minimum that each store read for redelivery uses of a step's byte limit, because it may load a whole block."""

UNREPORTED_MAX: Final = 4096
"""The number of dropped or reassigned messages awaiting replication at which a dispatcher pauses redelivery. It bounds
the size of one progress operation, which is encoded and applied without yielding (B442)."""

TALLIES_MAX: Final = 1024
"""The maximum number of messages whose attempts one operation replicates. Applying that many takes about 2 ms."""

READ_RETRY_NS: Final = 1_000_000_000
"""The delay before a failed read of a new message is retried (B238)."""

COUNT_MAX: Final = 2**32 - 1
"""The largest redeliveryCount, which is a uint32. The count wraps to 1, never to 0 (B271)."""


class Dispatcher(ABC):
    """Tracks a position in a channel, and delivers from there to one plain subscription or one queue group."""

    record: Subscription | Group
    window: AckWindow | GroupWindow

    def __init__(self, key: int, channel: Channel, context: DeliveryContext, lost: int, last_sent: int) -> None:
        self.key = key
        """The ID of the subscription or queue group."""
        self.channel = channel
        self.context = context
        self.limits = context.channels.limits_of(channel.name)
        self.subscribers: dict[int, Subscriber] = {}
        """The online subscribers by slot."""
        self.triage: Triage | None = None
        """Enforces `max_deliveries`. It is created on first use, and only on channels with that limit."""
        self.has_acks = False
        """Whether any subscriber has sent an ack while the channel had `max_deliveries`."""
        self.in_first_pass = False
        """Whether new messages wait for the redeliveries that follow a durable's resume (B284) or a restart (B363)."""
        self.resent = 0
        self.extensions = 0
        """The number of in-progress requests so far, except for messages that keep being redelivered."""
        self.delayed: PrunedHeap[tuple[int, int]] | None = None
        """The sequence and deadline of each message that a NAK has delayed for longer than its ack wait."""
        self.lost = self._reported_lost = lost
        """The number of messages that channel limits removed before they were acknowledged."""
        self.replicated_last = last_sent
        """The last sent sequence that is committed, which limits how far delivery may run ahead. It is not read from
        the store, because an SQL store shows an entry's effects before the database has committed them (O522)."""
        self.last_inherited_seq = 0
        """The last sequence that was sent before this dispatcher began to count delivery attempts. Those earlier
        deliveries do not count towards `max_deliveries` (B279)."""
        self.inherited_interruptions = 0
        """The number of interruptions to assume for the messages that were already pending when this dispatcher
        started. It is nonzero if the subscription that received them has ended, and 0 after a failover."""
        self.unreported = 0
        """The number of pending messages that were dropped or reassigned, which the Raft log has yet to record."""
        self.alarm = Alarm(context.scheduler.alarms, partial(context.scheduler.wake, self))
        self._bookkeeping: Iterator[None] | None = None
        """The unfinished part of a long task, such as scheduling or reassigning all pending messages."""
        self._rescheduling: deque[Iterator[None]] | None = None
        """Unfinished tasks that change deadlines. Redelivery waits until they are complete."""
        self._first_pass_ns = NEVER_NS
        """After a restart or when a durable resumes, redeliveries that are due by this time precede new messages."""
        self._step_budget = 0
        """The number of bytes that the current call of `serve` may still read from the store for redelivery."""
        self._paused_until_ns = LONG_AGO_NS
        """The time when redelivery last resumed after an outage or a congestion. NEVER_NS during such a pause."""
        self._prefers_new = False
        """Whether redeliveries have congested the client, so that new messages go first once it recovers (B466)."""
        self._retry_ns = 0
        """The time at which the failed read of a new message is retried."""

    # ---- differences between plain subscriptions and queue groups

    @property
    @abstractmethod
    def next_seq(self) -> int:
        """The sequence number of the next message to be delivered for the first time."""

    @property
    def counts(self) -> dict[int, int]:
        """The redelivery counts of pending messages, by sequence (B271)."""
        return self.window.counts

    @abstractmethod
    def held(self, slot: int) -> int:
        """Return the number of pending messages of the subscriber in `slot`."""

    @abstractmethod
    def has_available(self) -> bool:
        """Return whether messages may be sent to at least one subscriber."""

    def refresh(self, subscriber: Subscriber) -> None:  # noqa: B027  only a queue group has such a record
        """Update a queue group's set of members that may be sent messages, after `subscriber` changed state."""

    @abstractmethod
    def postpone(self, seqs: list[int], due_ns: int) -> None:
        """Schedule pending messages for redelivery at `due_ns`. `seqs` must ascend and have no deadline yet."""

    @abstractmethod
    def reschedule(self, seqs: list[int], due_ns: int) -> None:
        """Replace the deadlines of the ascending pending messages `seqs` by `due_ns`."""

    @abstractmethod
    def holder_of(self, seq: int) -> int | None:
        """Return the slot of the subscriber that holds the message, or None if it is not pending."""

    @abstractmethod
    def is_congested(self) -> bool:
        """Return whether nothing can be sent until earlier deliveries have reached a client (B465)."""

    @abstractmethod
    def cap_deadlines(self, longest_backoff_ns: int) -> Iterator[None]:
        """Shorten redelivery deadlines to at most the longer of the ack wait and `longest_backoff_ns` from now."""

    @abstractmethod
    def send_again(self, due: list[Deadline], now_ns: int, subscriber: Subscriber | None = None) -> None:
        """Redeliver and reschedule due messages. A queue group chooses the members unless `subscriber` is given."""

    @abstractmethod
    def capacity(self) -> int:
        """Return the number of new messages that may be sent now without exceeding MaxInflight (B232, B307)."""

    @abstractmethod
    def skip_to(self, seq: int) -> None:
        """Treat the unsent sequences before `seq` as sent and acknowledged, because a limit removed them (B235)."""

    @abstractmethod
    def mark_acked(self, seq: int) -> bool:
        """Treat a removed (B267) or oversized (B97) message as acknowledged. Return whether it was pending."""

    @abstractmethod
    def send_new(self, first: int, messages: list[bytes], size: int) -> None:
        """Queue at most `capacity()` messages for their first delivery, and schedule their ack deadlines."""

    @abstractmethod
    def is_paused(self) -> bool:
        """Return whether redelivery is paused because no subscriber is reachable (B268, B451)."""

    @abstractmethod
    def redeliver(self, now_ns: int) -> int | None:
        """Redeliver up to RANGE_MAX overdue messages, even beyond MaxInflight (B265). Return the next deadline."""

    @abstractmethod
    def progress(self) -> Progress | GroupProgress | None:
        """Return an operation with the progress since the last call, or None if there is none (B381)."""

    @abstractmethod
    def acknowledgement(self, seqs: list[int]) -> Progress | GroupProgress:
        """Return a log operation that only acknowledges `seqs`. They must ascend and be in the Raft log as sent."""

    @property
    @abstractmethod
    def names(self) -> tuple[str, str]:
        """The durable name and the queue group name. Each is empty if it does not apply."""

    @abstractmethod
    def statistics(self) -> tuple[int, int]:
        """Return the number of pending messages, and of subscriptions that are stalled at MaxInflight."""

    def is_stuck(self) -> bool:
        """Return whether delivery has hung: messages could be sent, but the dispatcher is not scheduled to run."""
        if self.context.scheduler.is_waiting(self) or self.alarm.due_ns <= self._retry_ns or self.is_congested():
            return False
        if self.in_first_pass:
            return self.unreported < UNREPORTED_MAX
        if self.next_seq > self.channel.deliverable_seq or self.next_seq > self.replicated_last + SEND_AHEAD_MAX:
            return False
        return self.capacity() > 0

    def close(self) -> None:
        """Cancel the timer and break the reference cycles."""
        self.alarm.end()
        self._bookkeeping = self._rescheduling = self.triage = self.delayed = None
        self.window.forget = forget_nothing

    # ---- subscribers and limits

    def is_available(self, subscriber: Subscriber) -> bool:
        """Return whether messages may be sent to the subscriber (B451, B455). A congested one is woken later."""
        contact = subscriber.contact
        if contact.is_congested:
            contact.paced[subscriber.record.subscription_id] = subscriber
            return False
        if contact.reserved_by is not None and (subscriber.trial or subscriber.must_yield):
            return False
        return not (contact.is_absent or (contact.is_silent and self.limits.max_deliveries))

    def in_flight(self, subscriber: Subscriber, now_ns: int) -> int:
        """Count the subscriber's pending messages not known to have failed, or 0 after an ack wait without traffic."""
        if now_ns + SLACK_NS >= subscriber.busy_until_ns:
            return 0
        slot = subscriber.record.slot
        return self.held(slot) - (0 if self.triage is None else self.triage.attempts.idle[slot])

    def acked(self, subscriber: Subscriber, seqs: list[int], now_ns: int) -> None:
        subscriber.active_ns = now_ns
        if subscriber.has_limit:
            subscriber.note_acks(seqs, self.next_seq, now_ns)
            self.has_acks = True
        if not subscriber.contact.first_unanswered:  # otherwise the probe has yet to show whether deliveries were lost
            subscriber.quiet_since_ns = None
        contact, record = subscriber.contact, subscriber.record
        if contact.is_congested and contact.last_receiver == record.subscription_id and not self.held(record.slot):
            self.context.probes.drained(contact)
        if self.triage is not None and self.triage.acked(subscriber, now_ns):
            self.context.scheduler.wake(self)

    def reconsider(self, subscriber: Subscriber) -> None:
        """Adjust delivery after the subscriber's client has answered a probe or has become unreachable."""
        if subscriber.contact.is_silent and self.limits.max_deliveries:
            self.context.probes.request_probe(subscriber)  # no delivery would prompt a probe
        self.refresh(subscriber)
        if self.triage is not None:
            self.triage.reconsider(subscriber, self.context.monotonic_ns())
        self.context.scheduler.wake(self)

    def adopt_limits(self, limits: EffectiveLimits) -> Iterator[None]:
        """Apply reloaded channel limits, yielding after each subscriber that is updated."""
        before, self.limits = self.limits, limits
        if limits.redelivery_backoff_ns != before.redelivery_backoff_ns and before.redelivery_backoff_ns:
            self._reschedule_in_steps(self.cap_deadlines(max(limits.redelivery_backoff_ns, default=0)))
        if bool(limits.max_deliveries) != bool(before.max_deliveries):
            self.last_inherited_seq, self.inherited_interruptions = self.next_seq - 1, 0
            for subscriber in tuple(self.subscribers.values()):
                self._set_frame_head(subscriber)
                self.context.probes.release(subscriber)
                self.reconsider(subscriber)
                yield

    def _set_frame_head(self, subscriber: Subscriber) -> None:
        subscriber.has_limit = self.limits.max_deliveries > 0
        subscriber.unbounced = COUNT_MAX  # deliveries without a reply subject cannot be shown to have failed
        subscriber.frame_head = self.context.probes.frame_head(subscriber.record, has_receipt=subscriber.has_limit)

    def _reschedule_in_steps(self, steps: Iterator[None]) -> None:
        if self._rescheduling is None:
            self._rescheduling = deque()
        self._rescheduling.append(steps)
        self.context.scheduler.wake(self)

    def ensure_triage(self) -> Triage:
        if self.triage is None:
            record = self.record
            attempts = Attempts(lambda seq: record.tallies.at(seq), self.counts)  # noqa: PLW0108  the field may be replaced
            self.triage = Triage(self, attempts, self.context.probes)
            self.window.forget = self.triage.forget
        return self.triage

    def _take_report_fields(self) -> tuple[tuple[tuple[int, int], ...], int]:
        """Return what to replicate: changed attempt counts by sequence, and the total lost to limits (0 if same)."""
        lost, self._reported_lost = (self.lost if self.lost != self._reported_lost else 0), self.lost
        if self.triage is None:
            return (), lost
        tallies = self.triage.attempts.take_tallies(TALLIES_MAX)
        self._note_tallies()
        return tallies, lost

    def _note_tallies(self) -> None:
        if self.triage is not None and self.triage.attempts.unreported:
            self.context.scheduler.note_change(self)

    # ---- steps

    def serve(self) -> None:
        """Do a bounded amount of work: update the schedule, redeliver due messages, and then send new ones."""
        if self.unreported >= UNREPORTED_MAX:
            self._wait_for_log()
            self.deliver()
            return
        if self.in_first_pass and self._bookkeeping_step():
            return
        if self._prefers_new and not self.is_congested():
            self._prefers_new = False
            self.deliver()
        if self.is_congested():
            self._paused_until_ns = NEVER_NS
            self._bookkeeping_step()
            return
        now_ns = self.context.monotonic_ns()
        due_ns = now_ns if self._reschedule_step() else self._redeliver_step(now_ns)
        self._prefers_new = self.is_congested()
        if self.in_first_pass:
            self._first_pass_ns = min(self._first_pass_ns, now_ns + SLACK_NS)
            self.in_first_pass = due_ns is not None and due_ns <= self._first_pass_ns
        if due_ns is not None and due_ns <= now_ns + SLACK_NS:
            self.context.scheduler.wake(self)
        else:
            self.alarm.set(due_ns)
        self.deliver()

    def _reschedule_step(self) -> bool:
        """Advance the oldest unfinished task that changes redelivery deadlines. Return False if there is none."""
        if not self._rescheduling:
            return False
        if next(self._rescheduling[0], True):
            self._rescheduling.popleft()
        return True

    def _redeliver_step(self, now_ns: int) -> int | None:
        self._step_budget = STEP_MAX_BYTES
        if self.triage is not None:
            self.triage.step(now_ns)
        due_ns = None
        if self.is_paused():
            self._paused_until_ns = NEVER_NS
        else:
            self._paused_until_ns = min(self._paused_until_ns, now_ns)
            due_ns = self.redeliver(now_ns)
        if self.triage is None:
            return due_ns
        self._note_tallies()
        due_ns = min(self.triage.next_step_ns(now_ns), NEVER_NS if due_ns is None else due_ns)
        return None if due_ns == NEVER_NS else due_ns

    def _bookkeeping_step(self) -> bool:
        """Continue the task that schedules or reassigns pending messages. Return whether more work may remain."""
        if self._bookkeeping is not None:
            for _ in self._bookkeeping:
                self.context.scheduler.wake(self)
                return True
            self._bookkeeping = None
        return False

    def _wait_for_log(self) -> None:
        """Have this dispatcher's progress replicated at once, because delivery is blocked until it is applied."""
        self.context.scheduler.note_change(self)
        self.context.batches.want_progress(at_once=True)

    def progress_applied(self, last_sent: int) -> None:
        """Resume delivery if it was waiting for the Raft log to record deliveries, acks or dead letters."""
        self.replicated_last = max(self.replicated_last, last_sent)
        if self.unreported >= UNREPORTED_MAX or (self.triage is not None and self.triage.blocks_new):
            self.context.scheduler.wake(self)
        elif self.next_seq <= self.channel.deliverable_seq:
            self.context.scheduler.wake_acked(self)
        self.unreported = 0

    def drop(self, seq: int) -> None:
        """Stop redelivering an unacknowledged message by treating it as acknowledged, and have that replicated."""
        if self.mark_acked(seq):  # otherwise the dispatcher could wait forever for a report that is never sent
            self.unreported += 1
            self.context.scheduler.note_change(self)

    # ---- new messages

    def deliver(self) -> int:
        """Send one batch of new messages, limited by MaxInflight (B230, B232), and return its size in bytes."""
        if self.in_first_pass:
            return 0
        if self._bookkeeping is not None:
            self._bookkeeping_step()
        channel, context, scheduler = self.channel, self.context, self.context.scheduler
        while (next_seq := self.next_seq) <= (last_seq := channel.deliverable_seq) and (
            capacity := self.capacity()
        ) > 0:
            if not scheduler.can_send():
                scheduler.wake(self)
                break
            ahead = self.replicated_last + SEND_AHEAD_MAX - next_seq + 1
            if ahead <= 0:
                self._wait_for_log()
                break
            count = min(capacity, ahead, last_seq - next_seq + 1, STEP_MAX_MESSAGES)
            try:
                first, messages = context.read(channel, next_seq, count, STEP_MAX_BYTES)
            except NotLoadedError as missing:
                scheduler.wake_after(missing.load, self)
                break
            except CorruptionError as error:
                self._read_failed(next_seq, error)
                break
            scheduler.note_change(self)
            if first > next_seq:
                self.note_lost(first - next_seq)
                self.skip_to(first)
                continue  # the send-ahead limit counts from the replicated position, so check it again
            assert first == next_seq
            assert len(messages) <= count  # within MaxInflight, the send-ahead limit and the deliverable messages
            size = self._send_new(first, messages)
            if self.next_seq <= last_seq and self.capacity() > 0:
                scheduler.wake(self)
            return size
        return 0

    def _send_new(self, first: int, messages: list[bytes]) -> int:
        """Send consecutive new messages, skipping oversized ones. Return their size in bytes."""
        context = self.context
        sendable = messages
        if first <= self.record.suspect_to:
            sendable = self._mark_suspects(first, messages)
        size = sum(map(len, sendable))
        if size > context.max_payload and max(map(len, sendable)) > context.max_payload:
            self._skip_unsendable(first, messages)
            return size
        self.send_new(first, sendable, size)
        context.delivered += len(messages)
        context.sent(size)
        return size

    def _mark_suspects(self, first: int, messages: list[bytes]) -> list[bytes]:
        """Set the redelivered flag on the messages that an earlier leader may already have sent (B394)."""
        marked = min(len(messages), self.record.suspect_to - first + 1)
        self.counts.update(dict.fromkeys(range(first, first + marked), 1))
        return [redelivered(message, 1) for message in messages[:marked]] + messages[marked:]

    def _skip_unsendable(self, first: int, messages: list[bytes]) -> None:
        """Send up to RANGE_MAX messages one by one (which is slow), skipping those above the NATS max_payload."""
        for seq, message in enumerate(messages[:RANGE_MAX], first):
            if self._is_unsendable(seq, message):
                self.counts.pop(seq, None)
                self.skip_to(seq + 1)
            else:
                self._send_new(seq, [message])

    # ---- redelivery

    def send_due(self, due: list[Deadline], now_ns: int) -> None:
        """Redeliver overdue messages, unless the `max_deliveries` limit delays, drops or dead-letters them."""
        if self.triage is not None:
            due = self.triage.dead_lettering.give_up_terminated(due, now_ns)
        if self.limits.max_deliveries:
            due = self.ensure_triage().classify(due, now_ns)
        if due:
            self.send_again(due, now_ns)

    def send_to(self, subscriber: Subscriber, seqs: list[int], now_ns: int) -> None:
        """Redeliver `seqs` to one subscriber and schedule them. They must ascend and have no deadline yet."""
        self.send_again([(seq, 0, now_ns) for seq in seqs], now_ns, subscriber)

    def read_pending(self, pending: list[int]) -> tuple[int, list[int], list[bytes]]:
        """Read as many of the `pending` sequences from the store as STEP_MAX_BYTES allows, possibly none.

        Return the number of sequences processed, the sequences found, and their messages. Messages that a limit removed
        or that are too large (B97) are dropped. Unreadable messages wait for their next deadline (B273).
        """
        seqs: list[int] = []
        found: list[bytes] = []
        size_max = self.context.max_payload - REDELIVERY_FIELDS_BYTES
        done, budget = 0, STEP_MAX_BYTES
        total = len(pending)
        is_readable = True
        while done < total and budget > 0:
            try:
                first, messages = self.context.read(self.channel, pending[done], read_span(pending, done), budget)
            except NotLoadedError as missing:
                self.context.scheduler.wake_after(missing.load, self)
                self._step_budget = 0
                break
            except CorruptionError as error:
                if is_readable:
                    self.log_unreadable(pending[done], error)
                is_readable = False
                done += 1
                continue
            cost = max(sum(map(len, messages)), READ_MIN_BYTES)
            budget -= cost
            self._step_budget -= cost
            available = first + len(messages)
            while done < total and (pending[done] < available or not messages):
                seq = pending[done]
                done += 1
                message = messages[seq - first] if seq >= first and messages else None
                if message is None:
                    self.note_lost(1)
                if message is None or (len(message) > size_max and self._is_unsendable(seq, message)):
                    self.drop(seq)
                else:
                    seqs.append(seq)
                    found.append(message)
        return done, seqs, found

    def redelivery_frames(self, pending: list[int], now_ns: int) -> tuple[int, list[int], list[bytes]]:
        """Read as many `pending` messages as one step allows, and set their redelivered flag and count (B271).

        Return the number of sequences processed, the sequences found, and their encoded messages.
        """
        done, seqs, messages = self.read_pending(pending)
        if self.triage is not None:
            for seq in seqs:
                self.triage.attempts.sent(seq, self.next_seq, now_ns)
            for seq in set(pending[:done]).difference(seqs):  # an unreadable suspect must not block the dispatcher
                self.triage.clear_suspicion(seq)
        counts = self.counts
        frames: list[bytes] = []
        for seq, message in zip(seqs, messages, strict=True):
            count = counts[seq] = counts.get(seq, 0) % COUNT_MAX + 1
            frames.append(redelivered(message, count))
        return done, seqs, frames

    def next_periodic_deadline(self, due_ns: int, ack_wait_ns: int, now_ns: int) -> int:
        """Return the next redelivery time: one ack wait after `due_ns` (B260) or, if later, after a pause ended."""
        return next_periodic_deadline(max(due_ns, min(self._paused_until_ns, now_ns)), ack_wait_ns, now_ns)

    def own_wait_ns(self, seq: int, ack_wait_ns: int) -> int:
        """Return the delay from now until the just redelivered message `seq` is due again (B260, B275).

        That is the configured backoff. Without one, 0 means one ack wait after the previous deadline. With
        `max_deliveries`, a full ack wait replaces that 0 and a suspect's backoff, and is the last attempt's minimum.
        """
        wait_ns = backoff_ns(self.limits.redelivery_backoff_ns, self.counts.get(seq, 0))
        if not self.limits.max_deliveries or (history := self.ensure_triage().attempts.histories.get(seq)) is None:
            return wait_ns
        if history.is_suspect or not wait_ns:
            return ack_wait_ns
        return max(wait_ns, ack_wait_ns) if history.attempts + 1 == self.limits.max_deliveries else wait_ns

    def note_redelivered(self, frames: list[bytes]) -> None:
        self.context.redelivered += len(frames)
        self.resent += len(frames)
        self.context.sent(sum(map(len, frames)))

    def _is_unsendable(self, seq: int, message: bytes) -> bool:
        """Return whether a message exceeds NATS's max_payload, and log it if so. The caller skips it (B97)."""
        if len(message) <= self.context.max_payload - REDELIVERY_FIELDS_BYTES:
            return False
        logger.error(
            "message is larger than NATS allows, skipped: channel=%s seq=%d size=%d max_payload=%d",
            self.channel.name, seq, len(message), self.context.max_payload,
        )  # fmt: skip
        return True

    # ---- failures

    def lost_total(self) -> int:
        """Return how many messages channel limits removed before they were acknowledged, including unsent ones."""
        return self.lost + max(self.channel.first_seq - self.next_seq, 0)

    def note_lost(self, count: int) -> None:
        """Count messages that channel limits removed before they were acknowledged (B235, B267)."""
        self.lost += count
        self.context.lost += count

    def _read_failed(self, seq: int, error: CorruptionError) -> None:
        """Log that the next new message is unreadable and schedule a retry. The message is never skipped (B238)."""
        now_ns = self.context.monotonic_ns()
        if now_ns >= self._retry_ns:
            self._retry_ns = now_ns + READ_RETRY_NS
            self.log_unreadable(seq, error)
        self.alarm.set(self._retry_ns)

    def log_unreadable(self, seq: int, error: CorruptionError) -> None:
        logger.error("Error looking up message %s:%d (%s)", self.channel.name, seq, error)
        self.context.on_unreadable(error)


def read_span(pending: list[int], index: int) -> int:
    """Return the length of the longest range of up to RANGE_MAX sequences from `pending[index]` to a pending one."""
    return pending[bisect_left(pending, pending[index] + RANGE_MAX, index) - 1] - pending[index] + 1
