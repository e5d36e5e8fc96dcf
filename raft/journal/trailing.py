"""Decides how far the log may be trimmed. Pure.

An entry may be trimmed once the store has made it durable, but the most recent (trailing) entries are kept, so that a
member that was briefly disconnected can catch up without a snapshot. A cluster of one node needs no trailing entries.
"""

from collections import deque
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

from stan_common.memory_budget import BUDGET_BYTES, MIB, scaled

from .log import LogEntry

TRAILING_ENTRIES_MAX: Final = 10240
"""Default maximum number of applied entries that are kept for lagging members (O419)."""

TRAILING_BYTES_MAX: Final = scaled(64 * 1024 * 1024)
"""Maximum total command size in bytes of the applied entries kept for lagging members. They are held in memory."""

SNAPSHOT_HOLD_BYTES: Final = min(max(BUDGET_BYTES * 2 // 3 - 12 * MIB, 2 * MIB), 256 * MIB)
"""Maximum size in bytes of the applied entries that are kept while a member fetches a snapshot.

Without the entries that follow the snapshot, the member would immediately need another one. They may therefore use
most of the memory budget.
"""


@dataclass(frozen=True, slots=True)
class TrailingBounds:
    """Limits on the applied entries kept for lagging members. Exceeding either the count or the size causes a trim."""

    entries_max: int = TRAILING_ENTRIES_MAX
    bytes_max: int = TRAILING_BYTES_MAX
    hold_bytes_max: int = SNAPSHOT_HOLD_BYTES
    """The size up to which the log may grow in order to keep the entries after a snapshot that is being fetched."""


class TrailingEntries:
    """Tracks the number and size of the applied entries that are still in the log, to decide which may be trimmed.

    `_batches` has one item for each run of entries that were applied together. `_entries` and `_bytes` are its totals.
    """

    def __init__(self, log: Iterable[LogEntry] = (), applied_index: int = 0) -> None:
        """Start tracking the entries of `log` up to and including `applied_index`."""
        self._batches: deque[tuple[int, int, int]] = deque()  # last index, entries, bytes
        self._entries = 0
        self._bytes = 0
        self._trim_index = 0
        for command, index, _ in log:
            if index <= applied_index:
                self.applied(index, 1, len(command))

    def applied(self, last_index: int, entries: int, size: int) -> None:
        """Record a newly applied batch that ends at `last_index` and has `entries` entries of `size` bytes in total."""
        self._batches.append((last_index, entries, size))
        self._entries += entries
        self._bytes += size

    def trim_index(self, durable_index: int, bounds: TrailingBounds) -> int:
        """Return the index of the last entry that may be trimmed, or 0 if there is none.

        Only entries that exceed `bounds` qualify, up to the store's `durable_index`. The result never decreases.
        """
        batches = self._batches
        while batches:
            last_index, entries, size = batches[0]
            exceeds_bounds = self._entries > bounds.entries_max or self._bytes > bounds.bytes_max
            if last_index > durable_index or not exceeds_bounds:
                break
            batches.popleft()
            self._trim_index = last_index
            self._entries -= entries
            self._bytes -= size
        return self._trim_index
