"""Chooses the queue member that receives a message (B305 to B309). Pure.

The member with the fewest pending messages is chosen, among those that are below MaxInflight and whose client answers
heartbeats. Ties go to the first member in the queue group's order, and a member that is chosen while it is first moves
to the end. Equally loaded members therefore receive messages round robin.

Members with free capacity are kept in a heap, so a choice does not examine the other members (B441). A batch
with many messages per member is assigned in whole rounds, which saves a heap operation per message.
"""

from collections import OrderedDict
from collections.abc import Iterable, MutableMapping
from dataclasses import dataclass, field
from heapq import heapify, heappop, heappush, heapreplace
from typing import Final

from store.entries.holders import SLOT_MAX

FAILING_LEVEL: Final = 2**32
"""The pending count assumed for a member that misses heartbeats. It exceeds any MaxInflight, so that it sorts last."""

NO_KEY: Final = -1

LEVEL_SHIFT: Final = 80
"""The bit offset of a member's *level*, its pending count, in its integer heap key."""

RANK_SHIFT: Final = 16
"""The bit offset of a member's round-robin position in its integer heap key, between the slot and the pending count."""

ROUNDS_MIN: Final = 4
"""Above this many messages per queue member, they are assigned in bulk, which is then faster than one by one."""

STALE_MIN: Final = 32
"""The number of outdated heap entries tolerated before a rebuild, in addition to an allowance per queue member."""


@dataclass(slots=True, eq=False)
class Candidate:
    """A queue member that may receive a message. The fields with defaults are internal to `MemberChoice`."""

    slot: int
    max_in_flight: int
    rank: int = field(default=0, init=False)
    """The member's position in the queue group's round-robin order. Lower ranks come first."""
    capacity: int = field(default=0, init=False)
    is_failing: bool = field(default=False, init=False)
    key: int = field(default=NO_KEY, init=False)
    """The heap entry: pending count, round-robin position and slot in one integer. NO_KEY if the member is full."""


class MemberChoice[C: Candidate]:
    """Tracks the available members of one queue group, and chooses among them by load."""

    __slots__ = ("_capacity", "_changed", "_heap", "_held", "_rank", "members")

    def __init__(self, held: MutableMapping[int, int], changed: set[int]) -> None:
        """Share `held`, the pending count of each slot (0 by default), with the caller.

        Other code that changes a count must add the slot to `changed`.
        """
        self.members: OrderedDict[int, C] = OrderedDict()
        """The available queue members by slot, in round-robin order."""
        self._held = held
        self._changed = changed
        self._heap: list[int] = []
        self._rank = 0
        self._capacity = [0, 0]
        """How many more messages the members can accept: [those that answer heartbeats, those that miss them]."""

    def add(self, member: C) -> None:
        self.members[member.slot] = member
        self._rank += 1
        member.rank = self._rank
        self._update([member.slot])

    def set_failing(self, member: C, *, is_failing: bool) -> None:
        """Record whether the member's client misses heartbeats. Such members are chosen last."""
        if member.is_failing != is_failing:
            self._capacity[member.is_failing] -= member.capacity
            member.capacity = 0
            member.is_failing = is_failing
            self._update([member.slot])

    def remove(self, slot: int) -> None:
        member = self.members.pop(slot)
        self._capacity[member.is_failing] -= member.capacity
        member.capacity = 0
        assert self.members or self._capacity == [0, 0]

    def capacity(self) -> int:
        """Return how many new messages the queue members can accept now: 0 if all are at MaxInflight (B307)."""
        if self._changed:
            self._refresh()
        return self._capacity[False] or self._capacity[True]

    def distribute(self, count: int) -> list[C]:
        """Choose a member for each of `count` new messages, at most `capacity()`, and update the pending counts."""
        if self._changed:
            self._refresh()
        is_failing = not self._capacity[False]  # `capacity()` counts either healthy or failing members, never both
        assert count <= self._capacity[is_failing]

        members = self.members
        held = self._held
        left = count
        chosen: list[C] = []
        while left > ROUNDS_MIN * len(members):
            chosen += self._assign_rounds(left)
            left = count - len(chosen)

        # The rest is assigned one by one.
        self._capacity[is_failing] -= left
        heap = self._heap
        level_step = 0 if is_failing else 1 << LEVEL_SHIFT  # a failing member stays at FAILING_LEVEL
        for _ in range(left):  # calls of `_best`, `_rotate` and `_update` would cost more than their work
            while True:
                slot = heap[0] & SLOT_MAX
                member = members.get(slot)
                if member is not None and member.key == heap[0]:
                    break
                heappop(heap)  # the entry is stale

            key = member.key + level_step
            if next(iter(members)) == slot:  # the first member in the order moves to the end
                members.move_to_end(slot)
                self._rank += 1
                key += (self._rank - member.rank) << RANK_SHIFT
                member.rank = self._rank

            held[slot] += 1
            member.capacity -= 1
            if member.capacity:
                member.key = key
                heapreplace(heap, key)
            else:
                member.key = NO_KEY
            chosen.append(member)
        return chosen

    def _assign_rounds(self, limit: int) -> list[C]:
        """Assign at most `limit` messages to the least loaded queue members, the same number to each."""
        ready, lead = self._take_equals(limit)
        # Several rounds can be assigned at once if a round preserves the order, by moving all members or none.
        if len(ready) == len(self.members) or ready[0].slot != next(iter(self.members)):
            capacities = [member.capacity for member in ready]
            rounds = max(min(limit // len(ready), lead, *capacities), 1)
        else:
            rounds = 1
            for member in ready:
                self._rotate(member)

        for member in ready:
            self._held[member.slot] += rounds
        self._update([member.slot for member in ready])
        return ready * rounds

    def redistribute(self, slots: Iterable[int]) -> list[C]:
        """Choose a member for each message to redeliver, given the slot that holds it, and update the pending counts.

        Members are chosen as for new messages. If all members are full or miss heartbeats, the first is chosen (B309).
        """
        if self._changed:
            self._refresh()

        members = self.members
        held = self._held
        chosen: list[C] = []
        for slot in slots:
            member = self._best() if self._capacity[False] else None
            if member is None:
                member = members[next(iter(members))]
            self._rotate(member)
            held[slot] -= 1
            held[member.slot] += 1
            self._update({slot, member.slot})
            chosen.append(member)
        return chosen

    def _take_equals(self, limit: int) -> tuple[list[C], int]:
        """Pop up to `limit` queue members that tie for the fewest pending messages off the heap.

        Return them, and how many more pending messages the next best member has.
        """
        ready: list[C] = []
        level = 0
        while (member := self._best()) is not None:
            if ready and member.is_failing:  # only the first failing member gets a message (B306)
                break
            if ready and (self._held[member.slot] > level or len(ready) == limit):
                return ready, self._held[member.slot] - level
            heappop(self._heap)
            member.key = NO_KEY
            level = self._held[member.slot]
            ready.append(member)
        return ready, limit

    def _best(self) -> C | None:
        """Return the least loaded queue member that can accept a message, or None. Stale heap entries are discarded."""
        heap = self._heap
        while heap:
            member = self.members.get(heap[0] & SLOT_MAX)
            if member is not None and member.key == heap[0]:
                return member
            heappop(heap)
        return None

    def _rotate(self, member: C) -> None:
        """Move a chosen member to the end of the round-robin order, if it is the first."""
        if next(iter(self.members)) == member.slot:
            self.members.move_to_end(member.slot)
            self._rank += 1
            member.rank = self._rank

    def _refresh(self) -> None:
        """Recompute the members' free capacity and order, after acks or reassignments changed their pending counts."""
        if 2 * len(self._changed) >= len(self.members):  # starting over costs less than skipping the stale entries
            self._heap = []
            self._update(self.members)
        else:
            self._update(self._changed)
        self._changed.clear()

    def _update(self, slots: Iterable[int]) -> None:
        """Recompute how many more messages the queue members in `slots` can accept, and their positions in the heap.

        Slots without a member are ignored. The heap is rebuilt if most of its entries are stale.
        """
        members = self.members
        totals = self._capacity
        heap = self._heap
        for slot in slots:
            if (member := members.get(slot)) is None:
                continue
            level = self._held[slot]
            capacity = member.max_in_flight - level
            if capacity > 0:
                if member.is_failing:
                    level = FAILING_LEVEL
                member.key = (level << LEVEL_SHIFT) | (member.rank << RANK_SHIFT) | slot
                heappush(heap, member.key)
            else:
                capacity = 0
                member.key = NO_KEY
            totals[member.is_failing] += capacity - member.capacity
            member.capacity = capacity

        if len(heap) > 4 * len(members) + STALE_MIN:
            self._heap = [member.key for member in members.values() if member.capacity]
            heapify(self._heap)
