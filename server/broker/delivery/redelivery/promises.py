"""Keeps the times before which pending messages are not redelivered, and replicates them (B464).

Such a time is a *promise*. It comes from a NAK with a delay, from a backoff, or from an in-progress request, with which
the subscriber that holds the message extends the ack wait of its *job*.

The store holds each promise as one integer, whose two lowest bits are the reason. The rest is the Unix time in
nanoseconds or, for a job in progress, identifies its holder. The log entry that replaces the holder therefore also ends
the job, and no crash can separate the two.
"""

from collections import deque
from collections.abc import Callable, Iterable
from enum import IntEnum
from functools import partial
from itertools import islice
from typing import Final, NamedTuple
from zlib import crc32

from server.broker.delivery.context import DeliveryContext
from server.broker.delivery.redelivery.port import DispatcherPort
from server.broker.delivery.redelivery_deadlines import RANGE_MAX
from server.protocol.responses import NOT_LEADER, OUTCOME_UNKNOWN
from store.entries.operations import SetDelays
from store.machine.state import Consumer, QueueGroup, Refusal, Result

REASON_MASK: Final = 3


class PromiseReason(IntEnum):
    """Why a message is not redelivered yet. The values are stored."""

    NAK = 1
    BACKOFF = 2
    IN_PROGRESS = 3


class Promise(NamedTuple):
    """The time of a message's next retry or, for IN_PROGRESS, the end of its extended ack wait."""

    reason: PromiseReason
    until_ns: int
    holder: str = ""
    """For IN_PROGRESS, the holder's ack inbox. Unlike a subscription ID, that changes when a durable resumes (B252)."""

    def encode(self) -> int:
        if self.reason is PromiseReason.IN_PROGRESS:
            return (crc32(self.holder.encode()) << 2) | self.reason
        return (self.until_ns & ~REASON_MASK) | self.reason

    @classmethod
    def decode(cls, value: int) -> Promise | None:
        """Decode a stored value. For IN_PROGRESS, only the reason is meaningful."""
        reason = value & REASON_MASK
        if not reason:
            return None
        return cls(PromiseReason(reason), value & ~REASON_MASK)

    def shifted(self, difference_ns: int) -> Promise:
        return Promise(self.reason, self.until_ns + difference_ns, self.holder)


def stored_promise(record: Consumer, seq: int) -> Promise | None:
    """Return a message's replicated promise. A job in progress has no stored time, so `until_ns` is its ack wait."""
    value = record.delays.at(seq)
    stored = Promise.decode(value)
    if stored is None or stored.reason is not PromiseReason.IN_PROGRESS:
        return stored

    # A job is valid only while the subscriber that reported it still holds the message.
    holder = record.members.get(record.holders.at(seq)) if isinstance(record, QueueGroup) else record
    if holder is None:
        return None
    job = Promise(PromiseReason.IN_PROGRESS, holder.ack_wait_s * 1_000_000_000, holder.ack_inbox)
    return job if job.encode() == value else None


class Promises:
    """The promises of one dispatcher, on the monotonic clock.

    Invariant: a promise that differs from the replicated one is in `_changed` or `_proposed`. The time of IN_PROGRESS
    is not replicated, because a new leader replaces that anyway, and requests to extend it are frequent.
    """

    def __init__(self, dispatcher: DispatcherPort, context: DeliveryContext, reconnected_by_ns: int) -> None:
        """A job that is already in progress gets a new ack wait, which begins at `reconnected_by_ns`."""
        self._dispatcher = dispatcher
        self._context = context
        self._batches = context.batches
        self._progress = context.progress
        self._reconnected_by_ns = reconnected_by_ns
        self._known: dict[int, Promise | None] = {}
        """The promises that this dispatcher has made, by sequence. None means that one has ended."""
        self._changed: dict[int, None] = {}
        """The sequences whose promise has yet to be proposed, with the latest change last."""
        self._proposed: deque[SetDelays] = deque()
        """The operations that are proposed and not applied yet, oldest first."""

    @property
    def wall_offset_ns(self) -> int:
        return self._context.wall_ns() - self._context.monotonic_ns()

    def get(self, seq: int) -> Promise | None:
        """Return the message's latest promise. Its time is on the monotonic clock, and may have passed."""
        if seq in self._known:
            return self._known[seq]
        if (stored := stored_promise(self._dispatcher.record, seq)) is None:
            return None
        if stored.reason is PromiseReason.IN_PROGRESS:
            return stored.shifted(self._reconnected_by_ns)
        return stored.shifted(-self.wall_offset_ns)

    def set(self, seq: int, promise: Promise | None) -> None:
        """Replace or end the promise for a message that has a history. `flush` replicates the change."""
        before = self.get(seq)
        # An ended job is deleted too, because the message may return to the queue member that had it.
        if before is None and promise is None and not self._dispatcher.record.delays.at(seq):
            return
        self._known[seq] = promise

        was_in_progress = before is not None and before.reason is PromiseReason.IN_PROGRESS
        is_in_progress = promise is not None and promise.reason is PromiseReason.IN_PROGRESS
        if was_in_progress and is_in_progress:
            return  # the time of a job is not replicated
        self._changed.pop(seq, None)  # so that it moves to the end
        self._changed[seq] = None

    def end(self, seqs: Iterable[int], reason: PromiseReason) -> None:
        """End those promises for `seqs` that were made for `reason`."""
        for seq in seqs:
            if (promise := self.get(seq)) is not None and promise.reason is reason:
                self.set(seq, None)

    def forget(self, seq: int) -> None:
        self._known.pop(seq, None)
        self._changed.pop(seq, None)

    def flush(self, reply: Callable[[str], None] | None = None) -> None:
        """Propose the latest changes, and call `reply` with an error or "" once they are committed.

        Without a `reply`, changes wait for the operation before them, so that a slow log does not accumulate
        operations.
        """
        may_propose = reply is not None or not self._proposed
        if may_propose and (operation := self._take()) is not None:
            self._proposed.append(operation)
            self._progress.hurry(self._dispatcher)  # the store ignores messages that it does not know as sent
            self._batches.add(operation, partial(self._applied, reply))
        elif reply:
            reply("")

    def _applied(self, reply: Callable[[str], None] | None, result: Result) -> None:
        self._proposed.popleft()
        if reply:
            error = result.text if isinstance(result, Refusal) else ""
            reply(OUTCOME_UNKNOWN if error == NOT_LEADER else error)  # this leader has already acted on the request
        if not isinstance(result, Refusal):
            self.flush()

    def hand_over(self) -> None:
        """Propose all that is not committed, after the final progress of a dispatcher whose messages stay pending."""
        unproposed = list(iter(self._take, None))
        for operation in (*self._proposed, *unproposed):
            self._batches.add(operation)

    def _take(self) -> SetDelays | None:
        """Take up to RANGE_MAX of the latest changes as an operation. Return None if there are none."""
        if not self._changed:
            return None

        seqs = list(islice(reversed(self._changed), RANGE_MAX))
        offset_ns = self.wall_offset_ns
        delays = []
        for seq in seqs:
            del self._changed[seq]
            promise = self._known[seq]
            value = 0 if promise is None else promise.shifted(offset_ns).encode()
            delays.append((seq, value))
        return SetDelays(self._dispatcher.key, tuple(delays))
