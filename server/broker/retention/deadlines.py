"""A priority queue of the times at which channels must be checked for expired messages or inactivity. Pure."""

import heapq
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Final

STALE_ENTRIES_SLACK: Final = 64
"""The heap is rebuilt when its stale entries outnumber the scheduled channels by more than this. Otherwise stale
entries with distant deadlines would accumulate."""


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
