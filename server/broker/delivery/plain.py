"""Delivers every message of a channel, in order, to one plain subscription, durable or not (B230)."""

import logging
from collections.abc import Iterator

from server.broker.delivery.clients.subscriber import Subscriber
from server.broker.delivery.context import DeliveryContext
from server.broker.delivery.dispatcher import Dispatcher
from server.broker.delivery.redelivery.redelivery import StartReason
from server.broker.delivery.redelivery_deadlines import RANGE_MAX
from server.broker.ingest.ack_windows import AckWindow
from server.broker.ingest.open_batch import LiveChannel
from server.nats.output_buffer import delivery_frames
from store.entries.operations import Progress
from store.machine.state import Channel, Subscription

logger = logging.getLogger(__name__)


class PlainDispatcher(Dispatcher):
    """The dispatcher of one online plain subscription, whose subscriber is in slot 0."""

    __slots__ = ("_reported",)

    record: Subscription
    window: AckWindow

    def __init__(self, record: Subscription, channel: Channel, live: LiveChannel, context: DeliveryContext) -> None:
        self.record = record
        self.window = AckWindow(live, record.subscription_id, record.max_in_flight, record.floor + 1)
        self.window.sent_to(record.last_sent + 1)
        for first, last in record.acked.ranges():
            self.window.recover_acked(first, last)
        self._reported = (record.last_sent, record.floor)
        """The last sent sequence and the ack floor, as last submitted for replication. Neither ever decreases."""
        super().__init__(record.subscription_id, channel, context)

    def join(self, subscriber: Subscriber, start: StartReason | None) -> AckWindow:
        assert start is not None
        window = self.window
        last = window.next_seq - 1
        self.subscribers[0] = subscriber
        self.refresh(subscriber)

        # The messages that are already pending are listed lazily, one page per step. Slot 0 holds all of them.
        firsts = range(window.floor, last + 1, RANGE_MAX)
        pages = (window.pending(first, min(first + RANGE_MAX - 1, last)) for first in firsts)
        pages_with_slots = ((seqs, [0] * len(seqs)) for seqs in pages)
        self.redelivery.start(start, pages_with_slots, {0: subscriber.ack_wait_ns})
        return window

    def has_available(self) -> bool:
        return self.is_available(self.subscribers[0])

    def is_congested(self) -> bool:
        return self.subscribers[0].contact.congested_by > 0 and not self.has_available()

    def is_unreachable(self) -> bool:
        """Return whether redelivery is paused because the client misses heartbeats or probes."""
        subscriber = self.subscribers[0]
        if subscriber.contact.failed_ns is None:
            return False
        if self.redelivery.in_first_pass and not subscriber.is_absent:
            # A resumed durable receives its pending messages once even if its client is failing.
            return False

        if self.window.pending_count():
            client_id = subscriber.contact.client_id
            logger.debug(
                "[Client:%s] Skipping redelivery to subid=%d due to missed client heartbeat", client_id, self.key
            )
        return True

    def capacity(self) -> int:
        if not self.is_available(self.subscribers[0]):
            return 0
        return self.window.max_in_flight - self.window.pending_count()

    def pending_seqs(self) -> Iterator[int]:
        window = self.window
        index = window.floor - window.base - 1
        while (index := window.is_acked.find(0, index + 1)) >= 0:
            yield window.base + index

    def send_new(self, first: int, messages: list[bytes], size: int) -> None:
        assert first == self.window.next_seq
        delivery_frames(self.subscribers[0].frame_head, messages, self.context.output.parts)
        self.note_sent(self.context, [self], range(first, first + len(messages)), size)

    def withhold(self, seq: int) -> Subscriber:
        self.window.sent_to(seq + 1)
        return self.subscribers[0]

    @staticmethod
    def note_sent(context: DeliveryContext, dispatchers: list[PlainDispatcher], seqs: range, size: int) -> None:
        """Record each dispatcher's first delivery of `seqs`. Output the frames first, because a probe may follow."""
        first = seqs.start
        stop = seqs.stop
        last = stop - 1
        now_ns = context.monotonic_ns()
        changed = context.progress.changed

        subscribers: list[Subscriber] = []
        for dispatcher in dispatchers:
            window = dispatcher.window
            subscriber = dispatcher.subscribers[0]
            subscribers.append(subscriber)
            changed[dispatcher.key] = dispatcher
            window.sent_to(stop)

            due_ns = now_ns + subscriber.ack_wait_ns
            dispatcher.deadlines.extend(first, last, due_ns, window.floor)
            if due_ns < dispatcher.alarm.due_ns:
                dispatcher.alarm.set(due_ns)
            if context.trace is not None:
                context.trace.delivered(dispatcher.record, dispatcher.channel.name, seqs, is_redelivery=False)

        context.probes.note_sent(subscribers, seqs, size, now_ns, is_new=True)

    def resend(self, seqs: list[int], frames: list[bytes], subscriber: Subscriber | None) -> list[Subscriber]:
        context = self.context
        subscriber = self.subscribers[0]
        delivery_frames(subscriber.frame_head, frames, context.output.parts)
        context.probes.note_sent([subscriber], seqs, sum(map(len, frames)), context.monotonic_ns(), is_new=False)
        if context.trace is not None:
            context.trace.delivered(self.record, self.channel.name, seqs, is_redelivery=True)
        return [subscriber] * len(seqs)

    def progress(self) -> Progress | None:
        window = self.window
        floor = window.floor - 1  # the window's floor is the oldest pending sequence, and the log's is the one before
        last_sent = window.next_seq - 1
        window.trim()
        window.check()
        reported_last_sent, reported_floor = self._reported
        assert last_sent >= reported_last_sent
        assert floor >= reported_floor

        tallies, lost = self._take_counts()
        is_same_position = (last_sent, floor) == self._reported
        if is_same_position and not (window.acked_ahead or window.skipped or tallies or lost):
            return None

        acked = _ranges([seq for seq in window.acked_ahead if seq > floor], window.skipped, floor)
        self._reported = (last_sent, floor)
        window.acked_ahead = []
        window.skipped = []
        return Progress(
            subscription_id=self.key, last_sent=last_sent, floor=floor, acked=acked, tallies=tallies, lost=lost
        )


def _ranges(sequences: list[int], skipped: list[tuple[int, int]], floor: int) -> tuple[tuple[int, int], ...]:
    """Merge the acked `sequences` and the `skipped` ranges into disjoint ascending ranges above the ack floor."""
    if not sequences and not skipped:
        return ()

    ranges = [(seq, seq) for seq in sequences]
    ranges += [(max(first, floor + 1), last) for first, last in skipped if last > floor]
    ranges.sort()

    merged: list[tuple[int, int]] = []
    for first, last in ranges:
        if merged and first <= merged[-1][1] + 1:
            merged[-1] = (merged[-1][0], max(merged[-1][1], last))
        else:
            merged.append((first, last))
    return tuple(merged)
