"""Tracks the redelivery deadlines of the pending messages of one subscription or queue group. Pure.

An unacknowledged message is due one ack wait after it was sent, and then one ack wait after each previous deadline
(B260). Deadlines that were missed do not cause a burst of redeliveries (B264). Messages that are due within the next 15
ms are sent together (B261). A queue group has one heap, however many members share its messages (B441).
"""

from array import array
from collections import OrderedDict, defaultdict
from collections.abc import Iterable, Sequence
from functools import partial
from typing import Final

from server.broker.deadlines import PrunedHeap
from server.broker.delivery.alarms import NEVER_NS
from server.broker.ingest.ack_windows import Window

SLACK_NS: Final = 15_000_000
"""Messages that are due within this many nanoseconds are redelivered together, slightly early (B261)."""

MERGE_NS: Final = 5_000_000
"""Messages sent within this time share one entry, with the last one's deadline. That caps entries at 200 per second."""

RANGE_MAX: Final = 256
"""The maximum number of messages redelivered to one subscription before other work may run. They take about 2 ms."""

BACKOFF_MIN_NS: Final = 2 * SLACK_NS
"""The minimum backoff. Redeliveries may be SLACK_NS early, so a shorter one could make a message due again at once."""

FIRST_EPOCH: Final = 0
"""The epoch of a message's first deadline, which every cancellation invalidates."""

Deadline = tuple[int, int, int]
"""A message's sequence, the slot that holds it, and its redelivery time in monotonic nanoseconds."""

Entry = tuple[int, int, int, int, Sequence[int], Sequence[int]]
"""A heap entry: the deadline, first sequence, tie-breaking number, epoch, ascending sequences, and their slots."""


def backoff_ns(backoff: Sequence[int], count: int) -> int:
    """Return the backoff after a message's `count`-th redelivery, or 0 if the ack wait applies instead (B275)."""
    if not backoff or not count:
        return 0
    index = min(count, len(backoff)) - 1  # the last delay repeats
    return max(backoff[index], BACKOFF_MIN_NS)


def next_periodic_deadline(due_ns: int, ack_wait_ns: int, now_ns: int) -> int:
    """Return the next deadline of a message that was due at `due_ns` and is redelivered now.

    That is one ack wait after `due_ns` (B260), or one ack wait from now if it would be due again at once (B264).
    """
    due_ns += ack_wait_ns
    return due_ns if due_ns > now_ns + SLACK_NS else now_ns + ack_wait_ns


class RedeliveryDeadlines:
    """A heap of deadlines. Invariant: a pending message has at most one valid deadline.

    Acks, departures and cancellations do not modify entries (B251). Instead, a deadline is skipped if its slot no
    longer holds the message, or if it was cancelled after the entry was created, which a counter, the *epoch*, detects.
    """

    __slots__ = ("_entries", "_epoch", "_newest", "_number", "_slot_valid_from", "_valid_from", "_window")

    def __init__(self, window: Window) -> None:
        self._window = window
        self._entries: PrunedHeap[Entry] = PrunedHeap(partial(_is_pending, window))
        self._newest: tuple[int, int, int, int] | None = None
        """The range that `extend` is still merging into: first and last sequence, deadline, and latest deadline. It is
        kept out of the heap, so that a subscriber that acknowledges promptly costs no heap operation."""
        self._number = self._epoch = 0
        self._valid_from: OrderedDict[int, int] = OrderedDict()
        """For each sequence whose deadline was replaced, the first epoch whose deadlines are valid."""
        self._slot_valid_from: dict[int, int] = {}
        """For each slot whose member has left, the first epoch whose deadlines are valid."""

    def __len__(self) -> int:
        return len(self._entries) + (self._newest is not None)

    def extend(self, first: int, last: int, due_ns: int, oldest: int) -> None:
        """Schedule a plain subscription's new messages `first..last`. `oldest` is its oldest pending sequence."""
        if self._newest is not None:
            newest_first, newest_last, _, merge_until_ns = self._newest
            if newest_last >= oldest:  # otherwise the whole range is acknowledged, and is simply replaced
                if newest_last + 1 == first and due_ns < merge_until_ns:
                    self._newest = newest_first, last, due_ns, merge_until_ns
                    return
                self._close_newest()
                self.forget_below(oldest)
        self._newest = first, last, due_ns, due_ns + MERGE_NS

    def _close_newest(self) -> None:
        """Move the range that `extend` was merging into to the heap."""
        if self._newest is not None:
            first, last, due_ns, _ = self._newest
            self._newest = None
            slots = bytes(last + 1 - first)  # a plain subscription holds all its messages in slot 0
            self.add(due_ns, range(first, last + 1), slots, FIRST_EPOCH)

    def add(self, due_ns: int, seqs: Sequence[int], slots: Sequence[int], epoch: int | None = None) -> None:
        """Schedule the ascending `seqs`, which have no deadline, for `due_ns`. `slots` gives the holder of each."""
        if epoch is None:
            epoch = self._epoch
        self._number += 1
        self._entries.push((due_ns, seqs[0], self._number, epoch, seqs, slots))

    def add_each(self, deadlines: Iterable[Deadline], epoch: int | None = None) -> None:
        """Schedule messages that may have different deadlines. They must be in ascending sequence order."""
        by_deadline: defaultdict[int, list[Deadline]] = defaultdict(list)
        for deadline in deadlines:
            _, _, due_ns = deadline
            by_deadline[due_ns].append(deadline)
        for due_ns, together in by_deadline.items():
            seqs, slots, _ = zip(*together, strict=True)
            self.add(due_ns, array("Q", seqs), array("H", slots), epoch)

    def postpone(self, seqs: Sequence[int], due_ns: int) -> None:
        """Schedule those of the ascending `seqs` that are pending, and replace the deadlines that they may have."""
        if not seqs:
            return
        holder_of = self._window.holder_of
        valid_from = self._valid_from

        # Acks do not clean up `valid_from`, so each call checks twice as many items as it adds.
        for _ in range(min(2 * len(seqs), len(valid_from))):
            seq, epoch = valid_from.popitem(last=False)
            if holder_of(seq) is not None:
                valid_from[seq] = epoch

        self._epoch += 1
        valid_from.update(dict.fromkeys(seqs, self._epoch))
        self.add_each((seq, slot, due_ns) for seq in seqs if (slot := holder_of(seq)) is not None)

    def suspend(self, slot: int) -> None:
        """Ignore all deadlines of a slot whose member is leaving, until `reset` discards them."""
        self._slot_valid_from[slot] = NEVER_NS

    def reset(self, slots: Iterable[int]) -> None:
        """Discard the deadlines of slots whose members have left, so that the slots can be reused."""
        self._epoch += 1
        self._slot_valid_from.update(dict.fromkeys(slots, self._epoch))

    def take_due(self, now_ns: int, *, by_deadline: bool) -> list[Deadline]:
        """Remove up to RANGE_MAX messages that are due (B261), and return the pending ones in sequence order.

        With `by_deadline`, the result ends before a message that would overtake one with an earlier deadline (B262).
        """
        self._close_newest()
        self.forget_below(self._window.oldest)

        holder_of = self._window.holder_of
        valid_from = self._valid_from
        slot_valid_from = self._slot_valid_from.get
        due: list[Deadline] = []
        left = RANGE_MAX
        while left and (entry := self._entries.peek()) is not None:
            due_ns, first_seq, _, epoch, seqs, slots = entry
            if due_ns > now_ns + SLACK_NS:
                break
            if by_deadline and due and first_seq < due[-1][0]:
                break

            self._entries.pop()
            if len(seqs) > left:
                self.add(due_ns, seqs[left:], slots[left:], epoch)
                seqs = seqs[:left]
            left -= len(seqs)

            # Skip the deadlines that an ack, a new holder, a departure or `postpone` has invalidated.
            due += [
                (seq, slot, due_ns)
                for seq, slot in zip(seqs, slots, strict=False)
                if holder_of(seq) == slot
                and slot_valid_from(slot, FIRST_EPOCH) <= epoch
                and not (valid_from and valid_from.get(seq, FIRST_EPOCH) > epoch)
            ]

        due.sort()
        return due

    def forget_below(self, oldest: int) -> None:
        """Drop up to RANGE_MAX of the earliest entries whose messages are all below `oldest`, and so acknowledged."""
        for _ in range(RANGE_MAX):
            entry = self._entries.peek()
            if entry is None:
                return
            _due_ns, _first, _number, _epoch, seqs, _slots = entry
            if seqs[-1] >= oldest:
                return
            self._entries.pop()

    @property
    def next_due_ns(self) -> int:
        """The earliest deadline, or NEVER_NS. It can be too early, because the deadline may be invalid."""
        entry = self._entries.peek()
        heap_due_ns = NEVER_NS if entry is None else entry[0]
        newest_due_ns = NEVER_NS
        if self._newest is not None:
            _, _, newest_due_ns, _ = self._newest
        return min(heap_due_ns, newest_due_ns)


def _is_pending(window: Window, entry: Entry) -> bool:
    _, first_seq, _, _, seqs, _ = entry
    return window.is_any_pending(first_seq, seqs[-1])
