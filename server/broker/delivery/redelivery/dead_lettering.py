"""Drops messages that have reached `max_deliveries`, or moves them to a dead-letter channel (B276 to B278).

A move is one log entry, which both appends the message to the dead-letter channel and acknowledges it for the
subscription. The message counts as unacknowledged until that entry is applied. Otherwise the leader's periodic
recording of acks could put the ack into an earlier or later entry, and the move would not be atomic.
"""

from collections.abc import Callable
from functools import partial
from typing import Final

from server.broker.delivery.context import DeliveryContext
from server.broker.delivery.progress import acknowledgement
from server.broker.delivery.redelivery.pending import PendingMessages
from server.broker.delivery.redelivery.port import DispatcherPort
from server.broker.delivery.redelivery_deadlines import BACKOFF_MIN_NS, Deadline
from server.broker.recent_counts import ConsumerNames
from server.protocol.dead_letter import DeadLetter
from server.protocol.stan_pb2 import MsgProto
from store.machine.state import Refusal, Result

GIVE_UP_MAX: Final = 128
"""The maximum number of messages that are dropped or dead-lettered in one step. That many take about 4 ms."""

GIVE_UP_RETRY_NS: Final = 1_000_000_000
"""The delay before a message whose dead letter could not be stored yet is tried again."""


class DeadLettering:
    """*Gives up* (drops or dead-letters) a dispatcher's messages that reached `max_deliveries` or were terminated."""

    def __init__(self, dispatcher: DispatcherPort, pending: PendingMessages, context: DeliveryContext) -> None:
        self._dispatcher = dispatcher
        self._pending = pending
        self._context = context
        self._deadlines = dispatcher.deadlines
        self._window = dispatcher.window
        self._log = dispatcher.log
        self._batches = context.batches
        self._targets = context.dead_letter_channels

        self._terminated: dict[int, Callable[[str], None]] = {}
        """The messages that their holder has terminated, each with the function that answers the request."""
        self._moving: set[int] = set()
        """The sequences of the messages whose move to the dead-letter channel is queued but not yet applied."""

    def terminate(self, seq: int, reply: Callable[[str], None]) -> None:
        """Have a message given up when it is next due. `reply` is then called with an error, or "" for success."""
        self._terminated[seq] = reply

    def is_terminated(self, seq: int) -> bool:
        return seq in self._terminated

    def forget(self, seq: int) -> None:
        """Note that a message is no longer pending, so that a request to terminate it has succeeded."""
        if seq in self._terminated:
            reply = self._terminated.pop(seq)
            reply("")

    def give_up_terminated(self, due: list[Deadline], now_ns: int) -> list[Deadline]:
        """Give up the terminated messages among `due`, and return the others (B463)."""
        if not self._terminated:
            return due
        slots = {seq: slot for seq, slot, _ in due if seq in self._terminated}
        if not slots:
            return due

        kept, unread = self.give_up(list(slots), now_ns)
        self._deadlines.postpone(unread, now_ns)
        for seq in kept:
            reply = self._terminated.pop(seq)
            reply(f"message {seq} is a dead letter already, or its dead letter cannot be stored (see the server's log)")
            holder = self._dispatcher.subscribers.get(slots[seq])
            wait_ns = GIVE_UP_RETRY_NS if holder is None else holder.ack_wait_ns
            self._deadlines.postpone([seq], now_ns + wait_ns)
        return [deadline for deadline in due if deadline[0] not in slots]

    def give_up(self, seqs: list[int], now_ns: int) -> tuple[list[int], list[int]]:
        """Drop or dead-letter as many of the ascending `seqs` as one step can read (B276).

        Return those that must be redelivered instead (B278), and those that this step could not read. The caller must
        give the latter a deadline.
        """
        done, read_seqs, messages = self._dispatcher.read_pending(seqs[:GIVE_UP_MAX])
        moved: list[int] = []
        kept: list[int] = []
        for seq, message in zip(read_seqs, messages, strict=True):
            if not self._give_up_one(seq, message, moved):
                kept.append(seq)
        self._acknowledge(moved)

        # The messages that are still pending need a new deadline, even if their move is queued.
        histories = self._pending.histories
        waiting = sorted({seq for seq in seqs[:done] if seq in histories}.difference(kept))
        # A subscriber can reject a message before its delivery is in the log, which takes only milliseconds.
        is_early = bool(waiting) and waiting[-1] > self._log.last_sent
        if is_early:
            self._batches.want_progress(at_once=True)
        self._deadlines.postpone(waiting, now_ns + (BACKOFF_MIN_NS if is_early else GIVE_UP_RETRY_NS))
        return kept, seqs[done:]

    def _give_up_one(self, seq: int, message: bytes, moved: list[int]) -> bool:
        """Try to drop or dead-letter one message. Return False if it must be redelivered instead.

        If its dead letter was added to the open batch, `seq` is appended to `moved`.
        """
        limits = self._dispatcher.limits
        name = self._dispatcher.channel.name
        target = limits.dead_letter_channel(name)
        if target == name:
            return False
        if seq in self._moving:
            return True
        stored = MsgProto.FromString(message)
        if DeadLetter.decode(stored.reply) is not None:  # already a dead letter: moving it again could loop
            return False

        if limits.max_deliveries:
            # A terminated message has no attempt if a pause has excused its delivery, but a dead letter needs a count.
            deliveries = max(self._pending.histories[seq].attempts, 1)
        else:
            deliveries = self._window.counts[seq] + 1
        consumer = ConsumerNames.of(name, self._dispatcher.record)
        letter = DeadLetter(name, seq, consumer.durable, consumer.queue_group, deliveries, stored.reply)
        if not target:
            self._targets.log_outcome(letter, "is dropped")
            self._dispatcher.drop(seq)
            self._context.count_dropped(self._dispatcher.given_up())
            return True

        if seq > self._log.last_sent or not self._targets.has_capacity:
            return True  # the log is lagging, so retry at the next deadline
        is_accepted = self._targets.append(target, letter, stored.data)
        if is_accepted:
            moved.append(seq)
        if is_accepted is False:
            # A message whose dead letter is refused waits (B278), but a request to terminate it fails.
            return seq not in self._terminated
        return True

    def _acknowledge(self, moved: list[int]) -> None:
        """Acknowledge the messages `moved` for their subscriber, in the log entry that stores their dead letters."""
        if moved:
            self._moving.update(moved)
            operation = acknowledgement(self._dispatcher.record, moved)
            self._batches.add(operation, partial(self._on_applied, moved))
            self._batches.end_step()  # one time slice may serve many dispatchers

    def _on_applied(self, seqs: list[int], result: Result) -> None:
        """Finish dead-lettering `seqs` once its log entry has a result: record the messages as acknowledged.

        Nothing is recorded if the entry was refused, because the subscription or the leadership ended first.
        """
        self._moving.difference_update(seqs)
        if not isinstance(result, Refusal):
            self._context.count_dead_letters(self._dispatcher.given_up(), len(seqs))
            for seq in seqs:
                self._window.write_off(seq)
