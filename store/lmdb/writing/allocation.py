"""Measures LMDB's search for consecutive free pages, and avoids it while the free pages are fragmented (O978).

For a value that fits no gap, LMDB merges up to 60 records of its free list for each page of the value, in quadratic
time, and then writes them all back. It repeats that in every transaction, and does not report it, so it is timed.
The result affects only the layout of the file.
"""

from time import monotonic, thread_time
from typing import Final

import lmdb

from store.constants import BLOCK_MAX_BYTES, SEALING_BYTES
from store.lmdb.pages import HEADER_BYTES

TIMED_MIN_BYTES: Final = 256 * 1024 * 1024
"""The size of the free pages below which even a complete search takes only a few milliseconds."""

SLOW_S: Final = 0.02
"""The CPU time from which storing a value counts as a search. Copying a block takes a thousandth of that."""

FITTING_BYTES: Final = 3 * 4096 - HEADER_BYTES - SEALING_BYTES
"""The size of a block that fits the gap of a removed small block."""

RETRY_FACTOR: Final = 10_000
"""After a search for a merged block, blocks stay small for this many times its duration."""
RETRY_MAX_S: Final = 3600

REWRITTEN_PAGES_PER_S: Final = 2000
"""The approximate number of pages of the free list that LMDB rewrites for each second of searching."""


class PageSearch:
    """The searches in one data file. Only the writer thread changes it while a transaction is written."""

    def __init__(self) -> None:
        self.last_s = self.total_s = 0.0
        """The CPU time of the searches in the latest transaction, and since the last attempt at a compaction."""
        self.needs_small_blocks = False
        """Whether large blocks have recently fitted no gap. Small ones use up the gaps, and need no search."""
        self._is_timed = False
        self._retry_at_s = 0.0

    @property
    def block_max_bytes(self) -> int:
        return FITTING_BYTES if self.needs_small_blocks else BLOCK_MAX_BYTES

    @property
    def operations(self) -> int:
        """An estimate of the disk operations that the latest transaction's searches have caused."""
        return round(self.last_s * REWRITTEN_PAGES_PER_S)

    def begin(self, free_bytes: int) -> None:
        """Begin a transaction in a file with `free_bytes` of free pages."""
        self.last_s = 0.0
        self._is_timed = free_bytes >= TIMED_MIN_BYTES
        self.needs_small_blocks = self._is_timed and monotonic() < self._retry_at_s

    def put(self, cursor: lmdb.Cursor[memoryview], key: bytes, value: bytes | memoryview) -> None:
        if not self._is_timed:
            cursor.put(key, value)
            return
        began_s = thread_time()
        cursor.put(key, value)
        spent_s = thread_time() - began_s
        if spent_s >= SLOW_S:
            # An earlier search, for a large message, slows down the rest of its transaction even if the blocks fit.
            if not self.last_s and len(value) <= BLOCK_MAX_BYTES + SEALING_BYTES:
                self.needs_small_blocks = True
                self._retry_at_s = monotonic() + min(RETRY_FACTOR * spent_s, RETRY_MAX_S)
            self.last_s += spent_s
            self.total_s += spent_s
