"""Moves pending messages through their states, for `max_deliveries`, backoffs and subscribers' requests.

A message that is due passes these stages, and is redelivered only if none keeps it:

1. Its delivery is judged as an attempt, an interruption or neither (B453, B454).
2. It waits for a NAK delay or a backoff (B464).
3. It is given up if it has had its attempts (B276).
4. It waits for the trials of suspects (B455).

An *attempt* counts towards `max_deliveries`. An *interruption* is a delivery whose subscriber left or became
unreachable. Repeated interruptions make a message a *suspect*, which is delivered alone in a *trial* to see whether it
crashes its subscriber. A *promise* is a time before which a message is not redelivered. `pending` defines the states.
"""

from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from itertools import islice
from typing import Final, NamedTuple

from server.broker.delivery.clients.subscriber import LONG_AGO_NS, Subscriber
from server.broker.delivery.redelivery.attempts import SubscriberBuffer
from server.broker.delivery.redelivery.dead_lettering import DeadLettering
from server.broker.delivery.redelivery.pending import SUSPECT_AT, DeliveryHistory, PendingMessages, PendingState
from server.broker.delivery.redelivery.port import DispatcherPort
from server.broker.delivery.redelivery.promises import Promise, PromiseReason, Promises
from server.broker.delivery.redelivery.trials import Trials
from server.broker.delivery.redelivery_deadlines import MERGE_NS, RANGE_MAX, SLACK_NS, Deadline, backoff_ns
from server.broker.ingest.ack_windows import GroupWindow

SEARCH_MAX: Final = 2048
"""The most pending messages that are examined to judge one delivery (B440). That takes about half a millisecond."""


class InheritedMessages(NamedTuple):
    """The messages that were pending before their deliveries were tracked. Those are not attempts (B279)."""

    last_seq: int
    interruptions: int = 0
    """The interruptions to add to each message. It is nonzero if the subscription that received them has ended."""
    reconnected_by_ns: int = LONG_AGO_NS
    """The time by which the holder of a job in progress should have reconnected (B464)."""


class Retries:
    """The retry rules of one dispatcher, created when they are first needed. Each call does bounded work."""

    def __init__(self, dispatcher: DispatcherPort, inherited: InheritedMessages) -> None:
        context = dispatcher.context
        self._dispatcher = dispatcher
        self._deadlines = dispatcher.deadlines
        self._window = dispatcher.window
        self._subscribers = dispatcher.subscribers
        self._probes = context.probes
        self._monotonic_ns = context.monotonic_ns

        self._inherited = inherited
        self.pending = PendingMessages(dispatcher.record, dispatcher.window.counts)
        self.promises = Promises(dispatcher, context, inherited.reconnected_by_ns)
        self.trials = Trials(dispatcher, self.pending, context.probes, context.reservations)
        self._dead_lettering = DeadLettering(dispatcher, self.pending, context)
        self._buffers: dict[Subscriber, SubscriberBuffer] = {}
        self._unconfirmed: dict[Subscriber, list[Deadline]] = {}
        """The expired deadlines of each subscriber's UNCONFIRMED messages, which none may overtake. Some are stale."""
        self._stored_from = 0
        """The channel's first sequence when the delays of removed messages were last ended."""

        self._window.forget = self.forget
        if isinstance(self._window, GroupWindow):
            self._window.acked_by_other = self.acked_by_other

    @property
    def _is_judging(self) -> bool:
        """Whether it matters if a delivery has failed, or is still in its subscriber's buffer."""
        return bool(self._dispatcher.limits.max_deliveries or self._dispatcher.limits.redelivery_backoff_ns)

    @property
    def is_confirming(self) -> bool:
        """Whether an expired ack wait cannot be judged until its subscriber answers a probe, or fails to."""
        return bool(self._unconfirmed)

    def _ensure_buffer(self, subscriber: Subscriber) -> SubscriberBuffer:
        if subscriber not in self._buffers:
            self._buffers[subscriber] = SubscriberBuffer(subscriber.ack_wait_ns)
        return self._buffers[subscriber]

    # ---- due messages

    def classify(self, due: list[Deadline], now_ns: int) -> list[Deadline]:
        """Return the due messages to redeliver now. The others are rescheduled, parked or given up."""
        later: list[Deadline] = []
        ready: list[Deadline] = []
        for deadline in self._dead_lettering.give_up_terminated(due, now_ns):
            if not self._judge(deadline, now_ns, later):
                continue
            if self._is_due(deadline, now_ns, later):
                ready.append(deadline)
        self._deadlines.add_each(later)

        limit = self._dispatcher.limits.max_deliveries
        histories = self.pending.histories
        exhausted = [seq for seq, _, _ in ready if 0 < limit <= histories[seq].attempts]
        if exhausted:
            self.acquit(exhausted)
            kept, unread = self._dead_lettering.give_up(exhausted, now_ns)
            end = bisect_left(ready, (unread[0],)) if unread else len(ready)
            self._deadlines.add_each(ready[end:])  # an unread message may be redelivered, so none may overtake it
            given_up = set(exhausted).difference(kept)
            ready = [deadline for deadline in ready[:end] if deadline[0] not in given_up]

        return self.trials.park(ready)

    def _judge(self, deadline: Deadline, now_ns: int, later: list[Deadline]) -> bool:
        """Make a message DUE, and count the outcome of its delivery. Return False if that is not known yet."""
        seq, slot, due_ns = deadline
        pending = self.pending
        subscriber = self._subscribers.get(slot)
        is_tracked = seq in pending.histories
        sent_ns = due_ns if subscriber is None else due_ns - subscriber.ack_wait_ns
        history = pending.ensure_history(seq, slot, sent_ns)

        if history.state is not PendingState.IN_FLIGHT:
            pending.enter(history, PendingState.DUE)
        elif seq <= self._inherited.last_seq and not is_tracked:
            self._inherit(seq, slot)
        elif subscriber is None or not self._is_judging:
            pending.failed(seq, is_attempt=False)
        else:
            buffer = self._ensure_buffer(subscriber)
            restarted_until_ns = buffer.restarted_until_ns(history)
            if restarted_until_ns > min(due_ns, now_ns) + SLACK_NS:
                # An ack has restarted the ack wait (B458). The message is rescheduled even if the new deadline has
                # passed, so that older messages are judged first.
                later.append((seq, slot, restarted_until_ns))
                buffer.note_expired(seq, now_ns)  # a newer message ahead of it is not the oldest
            elif pending.is_excused(history):
                # It needs no verdict, and new messages would overtake it while it waited for a probe.
                pending.lost(seq, slot)
            else:
                self._expire(deadline, history, subscriber, now_ns)

        if history.state is PendingState.DUE:
            self.trials.end(seq, slot)
        return history.state is PendingState.DUE

    def _inherit(self, seq: int, slot: int) -> None:
        """Make a message DUE whose delivery was not tracked, and is therefore not an attempt (B279)."""
        if self._is_rejected(seq):  # its subscriber had finished with it
            self.pending.failed(seq, is_attempt=False)
        else:
            self._interrupt(seq, slot, interruptions=self._inherited.interruptions, is_recent=False)

    def _expire(self, deadline: Deadline, history: DeliveryHistory, subscriber: Subscriber, now_ns: int) -> None:
        """Judge a delivery whose ack wait has expired, or make it UNCONFIRMED until the subscriber responds."""
        seq, slot, due_ns = deadline
        probes = self._probes
        buffer = self._ensure_buffer(subscriber)
        has_arrived = probes.has_arrived(subscriber, history.sent_ns, MERGE_NS)

        if (failed_ns := subscriber.contact.failed_ns) is not None:
            # Outside a trial, a message that crashed its client looks like one sent to a client that had just died.
            is_attempt = has_arrived and self.trials.suspect_of(subscriber) == seq
            was_sent_before_failure = history.sent_ns - MERGE_NS < failed_ns
            self._interrupt(seq, slot, is_attempt=is_attempt, interruptions=int(was_sent_before_failure))
        elif not has_arrived:
            self.pending.lost(seq, slot)
        elif subscriber in self._unconfirmed or not subscriber.has_outlived(history.sent_ns, due_ns - SLACK_NS):
            # The judgement needs a sign of life after the deadline (B453), and must not overtake earlier ones.
            self.pending.enter(history, PendingState.UNCONFIRMED)
            self._unconfirmed.setdefault(subscriber, []).append(deadline)
            probes.request_probe(subscriber)
            return
        else:
            # The subscriber is alive, and has left the message unacknowledged.
            if history.is_suspect:
                self.trials.lift_width()
            has_limit = self._dispatcher.limits.max_deliveries > 0
            search = partial(self._may_hold_older, subscriber, deadline, now_ns)
            is_attempt = has_limit and buffer.is_attempt(seq, history, now_ns, search)
            self.pending.failed(seq, is_attempt=is_attempt)
        buffer.note_expired(seq, now_ns)

    def _may_hold_older(self, subscriber: Subscriber, deadline: Deadline, now_ns: int) -> bool:
        """Return whether a backoff ended the ack wait early, and the subscriber may have an older message in flight."""
        seq, slot, due_ns = deadline
        holder_of = self._window.holder_of
        histories = self.pending.histories
        if due_ns >= histories[seq].sent_ns + subscriber.ack_wait_ns:
            return False

        for other in islice(self._dispatcher.pending_seqs(), SEARCH_MAX):
            if other == seq:
                return False
            if holder_of(other) == slot and (other not in histories or histories[other].state < PendingState.DUE):
                return True

        # The search was inconclusive, so any other message in flight may be older.
        return self._dispatcher.in_flight(subscriber, now_ns) > 1

    def _interrupt(
        self, seq: int, slot: int, *, is_attempt: bool = False, interruptions: int, is_recent: bool = True
    ) -> None:
        """Make a message DUE in `slot`, after its subscriber has left or become unreachable.

        `is_recent` is false for an inherited message, for which the time of the interruption is unknown.
        """
        if not self._dispatcher.limits.max_deliveries:
            interruptions = 0

        history = self.pending.histories[seq]
        adds_suspicion = interruptions > 0 and is_recent and not history.is_suspect
        if is_attempt or adds_suspicion:
            self.pending.blame(seq, self._monotonic_ns())

        self.pending.lost(seq, slot, is_attempt=is_attempt, interruptions=interruptions)
        if history.is_suspect:
            self.trials.narrow()

    def _is_due(self, deadline: Deadline, now_ns: int, later: list[Deadline]) -> bool:
        """Return whether a DUE message may proceed. If a promise delays it, add its new deadline to `later` instead."""
        seq, slot, _ = deadline
        dispatcher = self._dispatcher
        promise = self.promises.get(seq)
        history = self.pending.histories[seq]
        if promise is None or promise.until_ns <= now_ns + SLACK_NS:
            return True
        if seq < dispatcher.channel.first_seq:
            return True  # a limit or a purge has removed the message, which ends its delay (B462)
        if promise.reason is PromiseReason.NAK and 0 < dispatcher.limits.max_deliveries <= history.attempts:
            return True  # it is given up at once (B462)

        if promise.reason is PromiseReason.BACKOFF and (holder := dispatcher.subscribers.get(slot)) is not None:
            latest_ns = now_ns + max((holder.ack_wait_ns, *dispatcher.limits.redelivery_backoff_ns))
            if promise.until_ns > latest_ns:  # the operator has shortened the backoff (B275)
                promise = Promise(PromiseReason.BACKOFF, latest_ns)
                self.promises.set(seq, promise)

        self.pending.enter(history, PendingState.DELAYED)
        later.append((seq, slot, promise.until_ns))
        return False

    def sent(self, seq: int, subscriber: Subscriber, now_ns: int) -> int:
        """Record a redelivery, and return its ack wait, or 0 if the message stays on its periodic schedule (B260)."""
        limits = self._dispatcher.limits
        ack_wait_ns = subscriber.ack_wait_ns
        followed_by = self._ensure_buffer(subscriber).note_redelivered(seq, subscriber.new_below, now_ns)
        history = self.pending.sent(seq, subscriber.record.slot, followed_by, now_ns)

        # A backoff applies only once a live subscriber has failed to process the message (B275).
        redeliveries = self._window.counts[seq] if history.has_failed else 0
        wait_ns = backoff_ns(limits.redelivery_backoff_ns, redeliveries)
        was_promised = self.promises.get(seq) is not None
        self.promises.set(seq, Promise(PromiseReason.BACKOFF, now_ns + wait_ns) if wait_ns else None)

        # A short backoff does not shorten the last attempt (B453) or a trial (B455).
        is_last = history.attempts + 1 == limits.max_deliveries
        if limits.max_deliveries and (is_last or history.is_suspect or not wait_ns):
            return ack_wait_ns
        if wait_ns:
            return min(wait_ns, ack_wait_ns)  # a longer backoff continues after the delivery is judged
        if was_promised:
            return ack_wait_ns  # its previous deadline may be earlier than the promised time
        return 0

    def acquit(self, seqs: Iterable[int]) -> None:
        """Clear the suspicion of DUE messages that will not be sent, so that they do not block the others."""
        for seq in seqs:
            if seq in self.pending.histories:
                self.pending.count(seq, interruptions=-SUSPECT_AT)

    # ---- subscribers

    def acked(self, subscriber: Subscriber, seqs: list[int], now_ns: int) -> bool:
        """Note a subscriber's acks, even of messages that are not pending. Return whether there is more to do now."""
        if self._is_judging:
            next_seq = self._window.next_seq
            if seqs := [seq for seq in seqs if 0 < seq < next_seq]:
                self._ensure_buffer(subscriber).note_acked(seqs, now_ns)
        return self.trials.acked(subscriber, now_ns) or subscriber in self._unconfirmed

    def reconsider(self, subscriber: Subscriber) -> Iterator[None] | None:
        """Return the steps that restore the deadlines of the subscriber's UNCONFIRMED messages, to judge them again."""
        self.trials.consider(subscriber)
        return self._restore(subscriber) if subscriber in self._unconfirmed else None

    def _restore(self, subscriber: Subscriber) -> Iterator[None]:
        deadlines = self._unconfirmed.pop(subscriber, [])
        for start in range(0, len(deadlines), RANGE_MAX):
            restored = []
            for deadline in sorted(deadlines[start : start + RANGE_MAX]):
                seq, _, _ = deadline
                if self.pending.leave([seq], PendingState.UNCONFIRMED, PendingState.IN_FLIGHT):
                    restored.append(deadline)
            self._deadlines.add_each(restored)
            yield

    def left(self, subscriber: Subscriber, *, is_clean: bool) -> None:
        """Handle the end of a subscription. If it was in a trial, judge that now (B455).

        Its other messages count as interrupted when they are reassigned, or when the subscription resumes.
        """
        self._unconfirmed.pop(subscriber, None)
        self._buffers.pop(subscriber, None)

        seq = self.trials.left(subscriber)
        history = self.pending.histories.get(seq)
        if history is not None and history.state < PendingState.DUE:
            has_arrived = self._probes.has_arrived(subscriber, history.sent_ns, MERGE_NS)
            is_attempt = has_arrived and not (is_clean and _may_be_scaled_down(subscriber, history))
            self._interrupt(seq, history.slot, is_attempt=is_attempt, interruptions=1)

    def reassigned(self, seqs: Sequence[int], slots: Iterable[int]) -> None:
        """Record that messages of departed queue members moved to `slots`. Those in flight count as interrupted."""
        for seq, slot in zip(seqs, slots, strict=True):
            history = self.pending.ensure_history(seq, slot, LONG_AGO_NS)
            was_in_flight = history.state < PendingState.DUE
            self._interrupt(seq, slot, interruptions=int(was_in_flight))
        self.promises.end(seqs, PromiseReason.IN_PROGRESS)

    def undelivered(self, seqs: list[int], slot: int) -> list[int]:
        """Record that the latest deliveries of `seqs` reached nobody. Return those that are DUE as a result."""
        seqs = [seq for seq in seqs if self.pending.ensure_history(seq, slot, LONG_AGO_NS).state < PendingState.DUE]
        for seq in seqs:
            self.pending.lost(seq, slot)
            self.trials.end(seq, slot)
        self.promises.end(seqs, PromiseReason.BACKOFF)
        return seqs

    def acked_by_other(self, seq: int, slot: int) -> None:
        """Note that the queue member in `slot` had a message pending until another one acknowledged it (B248)."""
        holder = self._subscribers.get(slot)
        history = self.pending.histories.get(seq)
        if holder is not None and (history is None or history.state is PendingState.IN_FLIGHT):
            self._ensure_buffer(holder).note_expired(seq, self._monotonic_ns())

    def forget(self, seq: int) -> None:
        """Discard what is known about a message that is no longer pending."""
        if (history := self.pending.histories.get(seq)) is not None:
            self.trials.end(seq, history.slot)
            self.pending.forget(seq)
            self.promises.forget(seq)
            self._dead_lettering.forget(seq)

    # ---- requests of the holder

    def extend(self, holder: Subscriber, seqs: list[int], now_ns: int) -> None:
        """Restart the ack wait of the ascending `seqs` (B461). A late request does not undo a NAK or a terminate."""
        seqs = [seq for seq in seqs if not (self._dead_lettering.is_terminated(seq) or self._is_rejected(seq))]
        if not seqs:
            return

        due_ns = now_ns + holder.ack_wait_ns
        for seq in seqs:
            history = self.pending.ensure_history(seq, holder.record.slot, now_ns)
            self.pending.extended(history, now_ns)
            self.promises.set(seq, Promise(PromiseReason.IN_PROGRESS, due_ns, holder.record.ack_inbox))
        self._ensure_buffer(holder).note_working(seqs[0], self.pending.histories[seqs[0]], now_ns)
        self._deadlines.postpone(seqs, due_ns)

    def reject(self, holder: Subscriber, seq: int, delay_ns: int, now_ns: int) -> None:
        """Count a NAK as an attempt, and make the message due after `delay_ns` unless that was its last (B462)."""
        if self._dead_lettering.is_terminated(seq):
            return

        self.pending.ensure_history(seq, holder.record.slot, now_ns)
        is_attempt = self._dispatcher.limits.max_deliveries > 0 and not self._is_rejected(seq)
        self.pending.failed(seq, is_attempt=is_attempt)
        self.trials.end(seq, holder.record.slot)
        self.promises.set(seq, Promise(PromiseReason.NAK, now_ns + delay_ns) if delay_ns else None)

        # Even a delayed message is due at once: `classify` then either applies the promise or gives the message up.
        self._deadlines.postpone([seq], now_ns)

    def _is_rejected(self, seq: int) -> bool:
        """Return whether the message's latest delivery ended in a NAK with a delay."""
        return (promise := self.promises.get(seq)) is not None and promise.reason is PromiseReason.NAK

    def terminate(self, seq: int, reply: Callable[[str], None]) -> None:
        """Give a rejected message up, and call `reply` with an error or "" when that is done (B463)."""
        self._dead_lettering.terminate(seq, reply)

    # ---- limits

    def count_from(self, seq: int) -> None:
        """Count only deliveries of `seq` and later messages, and redeliveries, because `max_deliveries` is new."""
        self._inherited = InheritedMessages(seq - 1)

    def take_removed(self) -> range:
        """Return the sequences in the window that a limit or a purge has removed since the last call."""
        window = self._window
        first_seq = self._dispatcher.channel.first_seq
        seqs = range(max(window.oldest, self._stored_from), min(first_seq, window.next_seq))
        self._stored_from = first_seq
        return seqs

    def review_delays(self, seqs: Sequence[int]) -> Iterator[None]:
        """Check again whether the DELAYED messages among `seqs` have to wait, in steps."""
        for start in range(0, len(seqs), RANGE_MAX):
            delayed = self.pending.leave(seqs[start : start + RANGE_MAX], PendingState.DELAYED, PendingState.DUE)
            self._deadlines.postpone(sorted(delayed), self._monotonic_ns())
            yield


def _may_be_scaled_down(subscriber: Subscriber, history: DeliveryHistory) -> bool:
    """Return whether a queue member's clean close during a trial is excused, and so is not an attempt (B455).

    A member that joined before the message was last blamed cannot be the restart of the worker that it stopped then.
    A member that joined under an earlier leader is excused too.

    An excused close must not advance `blamed_ns`. In a pool of restarting workers, the next one has always joined
    before the latest close, so that none would ever count.
    """
    is_inherited = subscriber.subscribed_ns == LONG_AGO_NS
    return bool(subscriber.record.queue_group) and (is_inherited or subscriber.subscribed_ns < history.blamed_ns)
