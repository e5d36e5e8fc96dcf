"""Heaps of deadlines. Pure.

A deadline that is cancelled or replaced stays in its heap as a *stale* entry. Stale entries are *pruned* a few at a
time, because removing them all at once would stall the event loop.
"""

import heapq
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from heapq import heappop, heappush
from typing import Final, Generic, TypeVar

STALE_ENTRIES_SLACK: Final = 64
"""The heap is rebuilt when its stale entries outnumber the scheduled channels by more than this. Otherwise stale
entries with distant deadlines would accumulate."""

PRUNE_MIN: Final = 1024
"""The heap size below which stale entries are not pruned."""

PRUNE_STEP: Final = 4
"""The number of entries that each push checks while the heap is being pruned."""

E = TypeVar("E", bound=tuple[object, ...])


class PrunedHeap(Generic[E]):
    """A min-heap that gradually discards the entries for which `is_needed` returns False.

    Pruning begins when the heap has doubled since it was last pruned. Callers must still expect stale entries.
    """

    __slots__ = ("_heap", "_is_needed", "_prune_at", "_unchecked")

    def __init__(self, is_needed: Callable[[E], bool]) -> None:
        self._is_needed = is_needed
        self._heap: list[E] = []
        self._unchecked: list[E] = []
        """A second heap with the entries that the current pruning pass has not yet checked for staleness."""
        self._prune_at = PRUNE_MIN

    def __len__(self) -> int:
        return len(self._heap) + len(self._unchecked)

    def push(self, entry: E) -> None:
        """Add an entry, and prune a few stale ones if pruning is in progress."""
        heappush(self._heap, entry)
        if self._unchecked:
            for _ in range(min(PRUNE_STEP, len(self._unchecked))):
                leaf = self._unchecked.pop()  # the rest stays a heap
                if self._is_needed(leaf):
                    heappush(self._heap, leaf)
            self._prune_at = max(2 * len(self._heap), PRUNE_MIN)
        elif len(self._heap) >= self._prune_at:
            self._unchecked, self._heap = self._heap, []

    def peek(self) -> E | None:
        heap = self._with_smallest() if self._unchecked else self._heap
        return heap[0] if heap else None

    def pop(self) -> E:
        return heappop(self._with_smallest() if self._unchecked else self._heap)

    def clear(self) -> None:
        self._heap, self._unchecked = [], []

    def _with_smallest(self) -> list[E]:
        return self._heap if self._heap and self._heap[0] < self._unchecked[0] else self._unchecked


@dataclass(slots=True)
class DueChannels:
    """Channel IDs ordered by the time of their next check. Polling costs time only for channels that are due."""

    _due_ns: dict[int, int] = field(default_factory=dict)
    _heap: list[tuple[int, int]] = field(default_factory=list)

    def __contains__(self, channel_id: int) -> bool:
        return channel_id in self._due_ns

    def schedule(self, channel_id: int, due_ns: int) -> None:
        """Schedule a check of the channel at `due_ns`, replacing any check that is already scheduled."""
        self._due_ns[channel_id] = due_ns
        heapq.heappush(self._heap, (due_ns, channel_id))

    def forget(self, channel_id: int) -> None:
        if (
            self._due_ns.pop(channel_id, None) is not None
            and len(self._heap) > 2 * len(self._due_ns) + STALE_ENTRIES_SLACK
        ):
            self._heap = [(due_ns, scheduled_id) for scheduled_id, due_ns in self._due_ns.items()]
            heapq.heapify(self._heap)

    def take_due(self, now_ns: int) -> Iterator[int]:
        """Unschedule and yield the channels that are due. If the caller stops iterating, the rest stay due."""
        while self._heap and self._heap[0][0] <= now_ns:
            due_ns, channel_id = heapq.heappop(self._heap)
            if self._due_ns.get(channel_id) == due_ns:
                del self._due_ns[channel_id]
                yield channel_id

    @property
    def is_empty(self) -> bool:
        return not self._due_ns
