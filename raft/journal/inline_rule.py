"""Decides whether a batch of journal records is written inline, on the event loop, or by the writer thread. Pure.

Handing a batch to the thread and back costs about a third of the CPU time of a synchronous publish. A slow fsync,
however, would delay the event loop. Only small batches are therefore written inline, and only while recent writes, on
either thread, have been fast.
"""

from collections import deque
from typing import Final

FAST_SYNC_S: Final = 0.001
"""The longest duration of a write, with its fsync, that counts as fast."""

STALL_S: Final = 0.05
"""One write slower than this suspends inline writing, because it delays the replies to other nodes."""

RECENT_WRITES: Final = 64
"""Number of recent journal writes whose durations decide whether the event loop may do the next write itself."""

SLOW_SHARE_MAX: Final = 0.1
"""Maximum fraction of recent journal writes that may be slow while writes still run on the event loop."""

GROUP_MAX_BYTES: Final = 32 * 1024
"""The largest batch that is written inline. Larger ones use the thread, so the event loop can collect the next."""


class InlineRule:
    """Tracks the duration of recent journal writes, and decides whether the event loop may write inline.

    The writer thread is used until `RECENT_WRITES` writes have been measured.
    """

    __slots__ = ("_recent", "_slow")

    def __init__(self) -> None:
        self._recent: deque[bool] = deque()
        self._slow = 0

    def allows(self, group_bytes: int) -> bool:
        """Return whether to write a write group of this size inline."""
        is_fast = len(self._recent) == RECENT_WRITES and self._slow <= RECENT_WRITES * SLOW_SHARE_MAX
        return is_fast and group_bytes <= GROUP_MAX_BYTES

    def record(self, group_bytes: int, duration_s: float) -> None:
        """Record how long a batch of records took to write and fsync. Batches above `GROUP_MAX_BYTES` are ignored."""
        if group_bytes > GROUP_MAX_BYTES:
            return
        if duration_s > STALL_S:
            self._recent.clear()
            self._slow = 0
            return
        is_slow = duration_s > FAST_SYNC_S
        self._recent.append(is_slow)
        self._slow += is_slow
        if len(self._recent) > RECENT_WRITES:
            self._slow -= self._recent.popleft()
