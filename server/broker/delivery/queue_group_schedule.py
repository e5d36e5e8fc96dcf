"""Tracks the redelivery deadlines of a queue group's pending messages. Pure.

The whole queue group has one schedule, so due messages are found and read in sequence order, however many members share
them (B441). An entry lists messages with the slots that held them when it was created. Acks and
departures do not modify entries. Instead, a message is skipped if it is acknowledged, or if its slot was vacated after
the entry was created, which a counter called the *epoch* detects. Each pending message thus has one valid deadline.
"""

from array import array
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from typing import Final

from server.broker.deadlines import PrunedHeap
from server.broker.delivery.alarms import NEVER_NS
from server.broker.delivery.schedule import RANGE_MAX, SLACK_NS, Cancellations
from store.entries.holders import Holders

Entry = tuple[int, int, int, int, Sequence[int], Sequence[int]]
"""A heap entry: the deadline, first sequence, tie-breaking number, epoch, ascending sequences, and their slots."""

Deadline = tuple[int, int, int]
"""A message's sequence, the slot that holds it, and its redelivery time in monotonic nanoseconds."""

FIRST_EPOCH: Final = 0
"""The initial epoch, which the messages get that were already pending when the schedule was created."""


class QueueGroupSchedule(Cancellations):
    """A heap of the redelivery deadlines of one queue group."""

    __slots__ = ("_entries", "_holders", "_number", "_slot_valid_from", "floor")

    def __init__(self, holders: Holders) -> None:
        super().__init__()
        self._holders = holders
        self._entries: PrunedHeap[Entry] = PrunedHeap(partial(_is_pending, holders))
        self._number = 0
        self.floor = 0
        """The ack floor at the last complete cleanup of acknowledged entries. None is needed until the floor rises."""
        self._slot_valid_from: dict[int, int] = {}
        """For each slot whose member has left, the first epoch whose deadlines are valid."""

    def add(self, due_ns: int, seqs: Sequence[int], slots: Sequence[int], epoch: int | None = None) -> None:
        """Schedule the ascending `seqs` for redelivery at `due_ns`. `slots` gives the queue member holding each."""
        self._number += 1
        self._entries.push((due_ns, seqs[0], self._number, self.epoch if epoch is None else epoch, seqs, slots))

    def add_each(self, deadlines: Iterable[Deadline], epoch: int | None = None) -> None:
        """Schedule messages that may have different deadlines. They must be in ascending sequence order."""
        by_deadline: defaultdict[int, list[Deadline]] = defaultdict(list)
        for deadline in deadlines:
            by_deadline[deadline[2]].append(deadline)
        for due_ns, together in by_deadline.items():
            seqs, slots, _ = zip(*together, strict=True)
            self.add(due_ns, array("Q", seqs), array("H", slots), epoch)

    def suspend(self, slot: int) -> None:
        """Ignore all deadlines of a slot whose member is leaving, until `reset` discards them."""
        self._slot_valid_from[slot] = NEVER_NS

    def reset(self, slots: Iterable[int]) -> None:
        """Discard the deadlines of slots whose members have left, so that the slots can be reused."""
        self.epoch += 1
        self._slot_valid_from.update(dict.fromkeys(slots, self.epoch))

    def cap(self, due_ns: int) -> Iterator[None]:
        """Bring every deadline that is later than `due_ns` forward to `due_ns`, in steps."""
        entries, self._entries = self._entries, PrunedHeap(partial(_is_pending, self._holders))
        while entries:
            for _ in range(min(len(entries), RANGE_MAX)):
                was_due_ns, _, _, epoch, seqs, slots = entries.pop()
                self.add(min(was_due_ns, due_ns), seqs, slots, epoch)
            yield

    def take_due(self, now_ns: int) -> list[Deadline]:
        """Remove up to RANGE_MAX messages due for redelivery (B261), and return the unacknowledged ones in order."""
        at, valid_from = self._holders.at, self._slot_valid_from.get
        due: list[Deadline] = []
        left, cancelled = RANGE_MAX, self.valid_from
        while left and (entry := self._entries.peek()) is not None and entry[0] <= now_ns + SLACK_NS:
            due_ns, _, _, epoch, seqs, slots = self._entries.pop()
            if len(seqs) > left:
                self.add(due_ns, seqs[left:], slots[left:], epoch)
                seqs = seqs[:left]
            left -= len(seqs)
            due += [
                (seq, slot, due_ns)
                for seq, slot in zip(seqs, slots, strict=False)
                if at(seq) == slot
                and valid_from(slot, FIRST_EPOCH) <= epoch
                and not (cancelled and cancelled.get(seq, FIRST_EPOCH) > epoch)
            ]
        due.sort()
        return due

    def forget_below(self, floor: int) -> None:
        """Drop up to RANGE_MAX of the earliest entries whose messages are all below `floor`, and so acknowledged."""
        for _ in range(RANGE_MAX):
            entry = self._entries.peek()
            if entry is None or entry[4][-1] >= floor:
                self.floor = floor
                return
            self._entries.pop()

    @property
    def next_due_ns(self) -> int | None:
        entry = self._entries.peek()
        return None if entry is None else entry[0]


def _is_pending(holders: Holders, entry: Entry) -> bool:
    return holders.is_any_held(entry[1], entry[4][-1])
