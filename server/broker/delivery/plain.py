"""Delivers every message of a channel, in order, to one plain subscription, durable or not (B230)."""

import logging
from collections.abc import Iterator
from itertools import groupby
from typing import Final

from server.broker.delivery.attempts import SUSPECT_AT
from server.broker.delivery.context import DeliveryContext
from server.broker.delivery.dispatcher import Dispatcher
from server.broker.delivery.publish_times import publish_times
from server.broker.delivery.queue_group_schedule import Deadline
from server.broker.delivery.schedule import RANGE_MAX, Schedule
from server.broker.delivery.subscriber import Subscriber
from server.broker.ingest.ack_windows import AckWindow
from server.nats.output_buffer import delivery_frames
from store.entries.operations import Progress
from store.machine.state import Channel, Subscription

logger = logging.getLogger(__name__)

ENTRY_MIN: Final = 4
"""The minimum that a redelivered range counts towards a step's message limit, because each range needs a store read."""


class PlainDispatcher(Dispatcher):
    """The dispatcher of one online plain subscription. It tracks pending messages and their deadlines."""

    record: Subscription
    window: AckWindow

    def __init__(self, subscriber: Subscriber, channel: Channel, window: AckWindow, context: DeliveryContext) -> None:
        record = subscriber.record
        super().__init__(record.subscription_id, channel, context, record.lost, record.last_sent)
        self.record = record
        self.subscriber = self.subscribers[0] = subscriber
        self._set_frame_head(subscriber)
        self.window = window
        window.sent_to(record.last_sent + 1)
        for first, last in record.acked.ranges():
            window.recover_acked(first, last)
        self.schedule = Schedule(record.ack_wait_s * 1_000_000_000)
        self.reported = (record.last_sent, record.floor)
        """The last sent sequence and the ack floor, as last submitted for replication. Neither ever decreases."""

    @property
    def next_seq(self) -> int:
        return self.window.next_seq

    def held(self, slot: int) -> int:  # noqa: ARG002  there is only one subscriber
        return self.window.pending_count()

    def has_available(self) -> bool:
        return self.is_available(self.subscriber)

    def holder_of(self, seq: int) -> int | None:
        return 0 if seq < self.next_seq and self.window.is_any_pending(seq, seq) else None

    def is_congested(self) -> bool:
        return self.subscriber.contact.is_congested and not self.has_available()

    def capacity(self) -> int:
        if not self.is_available(self.subscriber) or (self.triage is not None and self.triage.blocks_new):
            return 0
        return self.window.max_in_flight - self.window.pending_count()

    def skip_to(self, seq: int) -> None:
        self.window.skip_to(seq)

    def mark_acked(self, seq: int) -> bool:
        return self.window.ack(seq)

    def resend_pending(self) -> None:
        """Redeliver all pending messages immediately, before new ones, when a durable resumes (B284)."""
        if count := self.window.pending_count():
            self.in_first_pass = True
            self.last_inherited_seq = self.window.next_seq - 1
            # A single pending message becomes a suspect immediately, because its trial delays no other message.
            self.inherited_interruptions = SUSPECT_AT if count == 1 else 1
            past_ns = self.context.monotonic_ns() - self.schedule.ack_wait_ns
            self.schedule.add(past_ns, self.window.floor, self.window.next_seq - 1)

    def adopt_pending(self) -> None:
        """Restart the ack wait of all pending messages, after their channel has moved here."""
        self.last_inherited_seq = self.window.next_seq - 1
        if self.window.pending_count():
            self.schedule.sent(self.window.floor, self.window.next_seq - 1, self.context.monotonic_ns())
            self.alarm.set(self.schedule.next_due_ns)

    def recover(self) -> None:
        """Rebuild the redelivery schedule of the pending messages after this node has become the leader.

        Messages that are already overdue are sent before new ones (B363). The deadlines depend on the timestamps of the
        messages, which are read incrementally after this call.
        """
        self.last_inherited_seq = self.window.next_seq - 1
        if self.window.pending_count():
            self.in_first_pass = True
            self._bookkeeping = self._recover_deadlines()

    def _recover_deadlines(self) -> Iterator[None]:
        window, ack_wait_ns = self.window, self.schedule.ack_wait_ns
        now_ns, wall_ns = self.context.monotonic_ns(), self.context.wall_ns()
        long_past_ns = now_ns - ack_wait_ns  # earlier deadlines make no difference (B264), so they share an entry
        for first in range(window.floor, window.next_seq, RANGE_MAX):
            start = first  # each range includes the acknowledged sequences before it, so that ranges can be merged
            for found in publish_times(self, window.pending(first, first + RANGE_MAX - 1), now_ns, wall_ns):
                for seq, published_ns in found:
                    self.schedule.extend(start, seq, max(published_ns + ack_wait_ns, long_past_ns))
                    start = seq + 1
                yield
            yield

    def send_new(self, first: int, messages: list[bytes], size: int) -> None:
        context, window = self.context, self.window
        last = first + len(messages) - 1
        delivery_frames(self.subscriber.frame_head, messages, context.output.parts)
        assert first == window.next_seq
        window.sent_to(last + 1)
        self.schedule.forget_below(window.floor)
        self.schedule.prune(window.is_any_pending)
        now_ns = context.monotonic_ns()
        self.schedule.sent(first, last, now_ns)
        context.probes.note_sent(self.subscriber, first, size, now_ns)
        if now_ns + self.schedule.ack_wait_ns < self.alarm.due_ns:
            self.alarm.set(self.schedule.next_due_ns)
        if context.trace is not None:
            context.trace.delivered(self.record, self.channel.name, range(first, last + 1), is_redelivery=False)

    def is_paused(self) -> bool:
        """Return whether redelivery waits, because the client is unreachable or in another subscription's trial.

        A resumed durable receives its pending messages once even if its client misses heartbeats.
        """
        contact = self.subscriber.contact
        is_paused = contact.is_absent or (contact.is_silent and not self.in_first_pass)
        if is_paused and self.window.pending_count():
            logger.debug(
                "[Client:%s] Skipping redelivery to subid=%d due to missed client heartbeat",
                contact.client_id,
                self.key,
            )
        return is_paused or self.subscriber.must_yield

    def redeliver(self, now_ns: int) -> int | None:
        context, schedule = self.context, self.schedule
        schedule.forget_below(self.window.floor)
        left = RANGE_MAX
        while left > 0 and self._step_budget > 0 and context.scheduler.can_send() and not self.is_congested():
            entry = schedule.pop_due(now_ns)
            if entry is None:
                break
            seqs = self.window.pending(entry.first, entry.last)
            if entry.epoch < schedule.epoch:
                seqs = [seq for seq in seqs if schedule.valid_from.get(seq, 0) <= entry.epoch]
            self.send_due([(seq, 0, entry.due_ns) for seq in seqs], now_ns)
            # With `max_deliveries` a sequence counts twice, because GIVE_UP_MAX is half of RANGE_MAX.
            left -= max(entry.last + 1 - entry.first, ENTRY_MIN) * (2 if self.limits.max_deliveries else 1)
        return schedule.next_due_ns

    def send_again(self, due: list[Deadline], now_ns: int, subscriber: Subscriber | None = None) -> None:  # noqa: ARG002
        """Redeliver as many of the `due` messages as one store read returns, and give all of them a new deadline.

        All the messages in `due` must have the same deadline.
        """
        context, ack_wait_ns = self.context, self.schedule.ack_wait_ns
        pending, due_ns = [seq for seq, _, _ in due], due[0][2]
        done, seqs, frames = self.redelivery_frames(pending, now_ns)
        if frames:
            delivery_frames(self.subscriber.frame_head, frames, context.output.parts)
            context.probes.note_sent(self.subscriber, self.next_seq, sum(map(len, frames)), now_ns)
            if context.trace is not None:
                context.trace.delivered(self.record, self.channel.name, seqs, is_redelivery=True)
            self.note_redelivered(frames)
        if done < len(pending):
            self.postpone(pending[done:], due_ns)
        if done and not (self.limits.redelivery_backoff_ns or self.triage or self.schedule.epoch):
            self.schedule.add(self.next_periodic_deadline(due_ns, ack_wait_ns, now_ns), pending[0], pending[done - 1])
            return
        for wait_ns, same_wait in groupby(pending[:done], lambda seq: self.own_wait_ns(seq, ack_wait_ns)):
            for first, last in self._runs(list(same_wait)):
                if wait_ns in (0, ack_wait_ns):
                    self.schedule.add(
                        now_ns + wait_ns if wait_ns else self.next_periodic_deadline(due_ns, ack_wait_ns, now_ns),
                        first,
                        last,
                    )
                else:
                    self.schedule.wait(first, last, now_ns + wait_ns)

    def postpone(self, seqs: list[int], due_ns: int) -> None:
        for first, last in self._runs(seqs):
            self.schedule.wait(first, last, due_ns)

    def reschedule(self, seqs: list[int], due_ns: int) -> None:
        self.schedule.cancel(seqs, self.window.is_any_pending)
        self.postpone(seqs, due_ns)

    def _runs(self, seqs: list[int]) -> list[tuple[int, int]]:
        """Return inclusive ranges that cover `seqs` and contain no other pending message."""
        runs: list[tuple[int, int]] = []
        for seq in seqs:
            if runs and (seq == runs[-1][1] + 1 or not self.window.is_any_pending(runs[-1][1] + 1, seq - 1)):
                runs[-1] = (runs[-1][0], seq)
            else:
                runs.append((seq, seq))
        return runs

    def cap_deadlines(self, longest_backoff_ns: int) -> Iterator[None]:
        return self.schedule.cap(self.context.monotonic_ns() + max(longest_backoff_ns, self.schedule.ack_wait_ns))

    def progress(self) -> Progress | None:
        window = self.window
        floor = window.floor - 1
        last_sent = window.next_seq - 1
        window.trim()
        window.check()
        assert last_sent >= self.reported[0]
        assert floor >= self.reported[1]
        tallies, lost = self._take_report_fields()
        if (last_sent, floor) == self.reported and not (window.acked_ahead or window.skipped or tallies or lost):
            return None
        acked = _ranges([seq for seq in window.acked_ahead if seq > floor], window.skipped, floor)
        self.reported = (last_sent, floor)
        window.acked_ahead = []
        window.skipped = []
        return Progress(
            subscription_id=self.key, last_sent=last_sent, floor=floor, acked=acked, tallies=tallies, lost=lost
        )

    def acknowledgement(self, seqs: list[int]) -> Progress:
        return Progress(subscription_id=self.key, last_sent=0, floor=0, acked=_ranges(seqs, [], 0))

    @property
    def names(self) -> tuple[str, str]:
        return self.record.durable_name, ""

    def statistics(self) -> tuple[int, int]:
        return self.window.pending_count(), self.window.pending_count() >= self.window.max_in_flight


def _ranges(sequences: list[int], skipped: list[tuple[int, int]], floor: int) -> tuple[tuple[int, int], ...]:
    """Merge the acked `sequences` and the `skipped` ranges into disjoint ascending ranges above the ack floor."""
    if not sequences and not skipped:
        return ()
    ranges = [(seq, seq) for seq in sequences] + [
        (max(first, floor + 1), last) for first, last in skipped if last > floor
    ]
    ranges.sort()
    merged: list[tuple[int, int]] = []
    for first, last in ranges:
        if merged and first <= merged[-1][1] + 1:
            merged[-1] = (merged[-1][0], max(merged[-1][1], last))
        else:
            merged.append((first, last))
    return tuple(merged)
