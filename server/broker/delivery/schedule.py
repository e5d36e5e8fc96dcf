"""Tracks the redelivery deadlines of a plain subscription's pending messages. Pure.

An unacknowledged message is due one ack wait after it was sent, and then one ack wait after each previous deadline
(B260). Deadlines that were missed do not cause a burst of redeliveries (B264). Messages that are due within the next 15
ms are sent together (B261), ordered by deadline and then by sequence (B262).

An entry covers a range of sequences that were sent together. Acks do not modify entries (B251), because the
subscription's `AckWindow` records which sequences of a range are still unacknowledged.
"""

from bisect import insort
from collections import OrderedDict
from collections.abc import Callable, Iterator, Sequence
from heapq import heapify, heappop, heappush
from typing import Final, NamedTuple

SLACK_NS: Final = 15_000_000
"""Messages that are due within this many nanoseconds are redelivered together, slightly early (B261)."""

MERGE_NS: Final = 5_000_000
"""Messages sent within this time share one entry, with the last one's deadline. That caps entries at 200 per second."""

RANGE_MAX: Final = 256
"""The maximum number of messages redelivered to one subscription before other work may run. They take about 2 ms."""

PRUNE_MIN_ENTRIES: Final = 4096
"""The schedule size at which fully acknowledged entries are searched for and removed. Without that, one unacknowledged
message would keep all later entries in memory."""


class Due(NamedTuple):
    """A schedule entry: the sequences `first..last` are due at `due_ns` (monotonic clock, nanoseconds)."""

    due_ns: int
    first: int
    last: int
    epoch: int = 0
    """`Cancellations.epoch` when the entry was created, or 0 for the first deadline of its messages."""


class Cancellations:
    """Invalidates the deadlines of single messages, without a search for their entries in the schedule."""

    __slots__ = ("epoch", "valid_from")

    def __init__(self) -> None:
        self.epoch = 0
        """A counter that rises with each cancellation, and whose current value each new schedule entry stores."""
        self.valid_from: OrderedDict[int, int] = OrderedDict()
        """For each sequence whose deadline was cancelled, the lowest epoch that a valid entry for it can have."""

    def cancel(self, seqs: Sequence[int], is_any_pending: Callable[[int, int], bool]) -> None:
        """Cancel the current deadlines of `seqs`, and forget some earlier messages that are no longer pending."""
        for _ in range(min(2 * len(seqs), len(self.valid_from))):
            seq, epoch = self.valid_from.popitem(last=False)
            if is_any_pending(seq, seq):
                self.valid_from[seq] = epoch
        self.epoch += 1
        self.valid_from.update(dict.fromkeys(seqs, self.epoch))


BACKOFF_MIN_NS: Final = 2 * SLACK_NS
"""The minimum backoff. Redeliveries may be SLACK_NS early, so a shorter one could make a message due again at once."""


def backoff_ns(backoff: Sequence[int], count: int) -> int:
    """Return the backoff after a message's `count`-th redelivery, or 0 if the ack wait applies instead (B275)."""
    return max(backoff[min(count, len(backoff)) - 1], BACKOFF_MIN_NS) if backoff and count else 0


def next_periodic_deadline(due_ns: int, ack_wait_ns: int, now_ns: int) -> int:
    """Return the next deadline of a message that was due at `due_ns` and is redelivered now.

    That is one ack wait after `due_ns` (B260), or one ack wait from now if it would be due again at once (B264).
    """
    due_ns += ack_wait_ns
    return due_ns if due_ns > now_ns + SLACK_NS else now_ns + ack_wait_ns


class Schedule(Cancellations):
    """The redelivery deadlines of one plain subscription.

    Invariant: `_entries` is sorted. All messages of a subscription have the same ack wait, so new entries are appended.
    Entries with any other delay, such as a backoff, are in the heap `_others`, because at the end of `_entries` they
    would prevent the deadlines of consecutive messages from being merged into one range.
    """

    __slots__ = ("_entries", "_merge_end_ns", "_others", "_prune_at", "ack_wait_ns")

    def __init__(self, ack_wait_ns: int) -> None:
        super().__init__()
        self.ack_wait_ns = ack_wait_ns
        self._entries: list[Due] = []
        self._others: list[Due] = []
        self._prune_at = PRUNE_MIN_ENTRIES
        # Deadlines before this time are merged into the newest entry. It is fixed when that entry is created,
        # because steady traffic would otherwise postpone the entry forever.
        self._merge_end_ns = 0

    def __len__(self) -> int:
        return len(self._entries) + len(self._others)

    def sent(self, first: int, last: int, now_ns: int) -> None:
        self.extend(first, last, now_ns + self.ack_wait_ns)

    def extend(self, first: int, last: int, due_ns: int) -> None:
        """Schedule `first..last` for `due_ns`, merging it into the last entry if possible. Call in sequence order."""
        if self._entries:
            newest = self._entries[-1]
            if newest.due_ns <= due_ns < self._merge_end_ns and newest.last + 1 == first and not newest.epoch:
                self._entries[-1] = Due(due_ns, newest.first, last)
                return
        self._merge_end_ns = due_ns + MERGE_NS
        self.add(due_ns, first, last, 0)

    def add(self, due_ns: int, first: int, last: int, epoch: int | None = None) -> None:
        entry = Due(due_ns, first, last, self.epoch if epoch is None else epoch)
        if not self._entries or self._entries[-1] <= entry:
            self._entries.append(entry)
        else:
            insort(self._entries, entry)

    def wait(self, first: int, last: int, due_ns: int) -> None:
        """Schedule the sequences `first..last` for a deadline that is not one ack wait away, such as a backoff."""
        heappush(self._others, Due(due_ns, first, last, self.epoch))

    def cap(self, due_ns: int) -> Iterator[None]:
        """Shorten the backoffs that end after `due_ns` so that they end then, in steps."""
        waiting, self._others = self._others, []
        while waiting:
            for _ in range(min(len(waiting), RANGE_MAX)):
                entry = heappop(waiting)
                heappush(self._others, entry._replace(due_ns=min(entry.due_ns, due_ns)))
            yield

    def pop_due(self, now_ns: int) -> Due | None:
        """Remove and return the next due range, or None. Any part beyond RANGE_MAX sequences stays scheduled."""
        earliest = self._earliest()
        if not earliest or earliest[0].due_ns > now_ns + SLACK_NS:
            return None
        entry = heappop(self._others) if earliest is self._others else earliest.pop(0)
        end = entry.first + RANGE_MAX
        if entry.last < end:
            return entry
        self.add(entry.due_ns, end, entry.last, entry.epoch)
        return Due(entry.due_ns, entry.first, end - 1, entry.epoch)

    def _earliest(self) -> list[Due]:
        """Return whichever of the two lists of entries has the next deadline. The lower sequence wins a tie (B262)."""
        entries, others = self._entries, self._others
        return others if others and not (entries and entries[0] < others[0]) else entries

    def forget_below(self, floor: int) -> None:
        """Drop the earliest entries while their messages are all below `floor`, and so acknowledged."""
        count = 0
        for entry in self._entries:
            if entry.last >= floor:
                break
            count += 1
        if count:
            del self._entries[:count]
        left = RANGE_MAX
        while self._others and self._others[0].last < floor and left:
            heappop(self._others)
            left -= 1

    def prune(self, is_pending: Callable[[int, int], bool]) -> None:
        """Drop the fully acknowledged entries, if the schedule has doubled in size since this was last done."""
        if len(self._entries) + len(self._others) >= self._prune_at:
            self._entries = [entry for entry in self._entries if is_pending(entry.first, entry.last)]
            self._others = [entry for entry in self._others if is_pending(entry.first, entry.last)]
            heapify(self._others)
            self._prune_at = max(2 * len(self), PRUNE_MIN_ENTRIES)

    @property
    def next_due_ns(self) -> int | None:
        earliest = self._earliest()
        return earliest[0].due_ns if earliest else None
