"""Decides how long a file store may postpone its next transaction, so that it needs few disk operations (O975). Pure.

A transaction costs about one operation for each channel that it touches, however little it adds. That cost is
estimated and not timed, because a cloud volume stays fast until its burst credits have run out.
"""

import math
from typing import Final

from store.constants import BLOCK_MAX_BYTES, POSTPONED_MAX_S, WRITE_DUE_BLOCKS, WRITE_DUE_BYTES

OPERATIONS_PER_S: Final = 4
"""The rate at which the store earns disk operations."""

SAVED_MAX_S: Final = 30.0
"""How long unused operations are saved. They let a quiet server write an occasional change promptly."""

ENTRIES_PER_OPERATION: Final = 32
"""A postponement ends after this many entries for each disk operation of the last transaction.

The next transaction then costs little compared with writing those entries to the journal.
"""

ENTRIES_MAX: Final = min(4096, WRITE_DUE_BLOCKS)
"""The most entries that are postponed. They stay in memory, and are applied again after a crash."""

FREED_MIN_BYTES: Final = 1024 * 1024
"""A transaction that shrinks the store by this much is not postponed."""


class WriteBudget:
    """A token bucket that limits the rate of disk operations by postponing transactions.

    A postponement ends early once enough entries or bytes have accumulated to justify the cost of a transaction.
    """

    def __init__(self) -> None:
        self.entries_left = self.bytes_left = 0
        """The store subtracts each applied entry and its size. The postponement ends when either is negative."""
        self._earned_at_s = -math.inf
        """The time at which all operations so far will have been earned."""

    def spend(self, operations: int, now_s: float) -> float:
        """Account for a transaction, and return the seconds by which the next one may be postponed."""
        self.entries_left = min(ENTRIES_PER_OPERATION * operations, ENTRIES_MAX)
        self.bytes_left = min(BLOCK_MAX_BYTES * operations, WRITE_DUE_BYTES)

        earned_at_s = max(self._earned_at_s, now_s - SAVED_MAX_S) + operations / OPERATIONS_PER_S
        self._earned_at_s = min(earned_at_s, now_s + POSTPONED_MAX_S)
        return max(self._earned_at_s - now_s, 0.0)
