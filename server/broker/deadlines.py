"""Heaps of deadlines. Pure.

A deadline that is cancelled or replaced stays in its heap as a *stale* entry. Stale entries are *pruned* a few at a
time, because removing them all at once would stall the event loop.
"""

from collections.abc import Callable, Iterator, Mapping
from functools import partial
from heapq import heappop, heappush
from typing import Any, Final

PRUNE_MIN: Final = 1024
"""The heap size below which stale entries are not pruned."""

PRUNE_STEP: Final = 4
"""The number of entries that each push checks while the heap is being pruned."""


class PrunedHeap[E: tuple[object, ...]]:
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
        """Add an entry, and continue or begin a pruning pass if one is due."""
        heappush(self._heap, entry)
        if self._unchecked:
            for _ in range(min(PRUNE_STEP, len(self._unchecked))):
                leaf = self._unchecked.pop()  # the rest stays a heap
                if self._is_needed(leaf):
                    heappush(self._heap, leaf)
            self._prune_at = max(2 * len(self._heap), PRUNE_MIN)
        elif len(self._heap) >= self._prune_at:
            self._unchecked = self._heap
            self._heap = []

    def peek(self) -> E | None:
        heap = self._with_smallest() if self._unchecked else self._heap
        return heap[0] if heap else None

    def pop(self) -> E:
        return heappop(self._with_smallest() if self._unchecked else self._heap)

    def clear(self) -> None:
        self._heap = []
        self._unchecked = []

    def _with_smallest(self) -> list[E]:
        """Return whichever of the two heaps has the smallest entry. `_unchecked` must not be empty."""
        if self._heap and self._heap[0] < self._unchecked[0]:
            return self._heap
        return self._unchecked


class Deadlines[K: (int, str)]:
    """At most one deadline for each key, such as a channel ID. Polling costs time only for the keys that are due."""

    def __init__(self) -> None:
        self._current: dict[K, tuple[int, K]] = {}
        """The valid heap entry of each scheduled key. Any other tuple in the heap is stale, even an equal one."""
        self._heap: PrunedHeap[tuple[int, K]] = PrunedHeap(partial(_is_current, self._current))

    def __contains__(self, key: K) -> bool:
        return key in self._current

    @property
    def is_empty(self) -> bool:
        return not self._current

    @property
    def next_due_ns(self) -> int | None:
        """The earliest deadline, or None. It can be too early, because the earliest entry may be stale."""
        entry = self._heap.peek()
        return None if entry is None else entry[0]

    def is_due_after(self, key: K, time_ns: int) -> bool:
        return key in self._current and self._current[key][0] > time_ns

    def schedule(self, key: K, due_ns: int) -> None:
        entry = self._current[key] = (due_ns, key)
        self._heap.push(entry)

    def forget(self, key: K) -> None:
        self._current.pop(key, None)

    def take_due(self, now_ns: int) -> Iterator[K]:
        """Unschedule and yield the keys that are due. If the caller stops iterating, the rest stay due."""
        while (entry := self._heap.peek()) is not None:
            due_ns, key = entry
            if due_ns > now_ns:
                return
            self._heap.pop()
            if self._current.get(key) is entry:  # otherwise it is stale
                del self._current[key]
                yield key


def _is_current(current: Mapping[Any, object], entry: tuple[int, object]) -> bool:
    _, key = entry
    return current.get(key) is entry
