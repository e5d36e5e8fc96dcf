"""A heap that removes stale entries incrementally, because removing them all at once would stall the loop. Pure."""

from collections.abc import Callable
from heapq import heappop, heappush
from typing import Final, Generic, TypeVar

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
