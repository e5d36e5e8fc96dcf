"""Keeps the results of background reads within the memory budget, and decides which of them are evicted. Pure.

A *load* is one such read, usually of consecutive blocks of a channel's messages. `store.persistence.loader` runs them.
"""

from bisect import bisect_right, insort
from collections import OrderedDict
from collections.abc import Callable
from dataclasses import dataclass, field
from enum import IntEnum
from math import inf
from typing import Any, Final

OVERLAPS_MAX: Final = 4
"""How many loads a lookup examines. Loads can overlap, so the nearest one need not be the one with the message."""

IDLE_S: Final = 1.0
"""The time after which a load that nobody has used counts as passed."""


class LoadUse(IntEnum):
    """What a load's memory is used for. Loads are evicted in this order, and then the least recently used first."""

    PASSED = 0
    """Its reader has moved on or is idle. Another reader may still use it."""
    AHEAD = 1
    """It was read ahead, and its reader has not reached it yet."""
    CURRENT = 2
    """A reader is working through it."""
    BUSY = 3
    """It is still being read, or a subscriber holds it. It is never evicted."""


@dataclass(eq=False)
class QueryLoad:
    """One background query, with its result and the callbacks that are waiting for it."""

    channel_id: int = 0
    seq: int = 0
    """The first message that a query for blocks asks for."""
    result: Any = None
    """The value or the exception, or None until the read has finished."""
    seqs: range = range(0)
    """The sequences of the messages that the query has read. Empty unless it found a block or a gap."""
    size: int = 0
    """Its accounted size, which is an estimate until it has finished."""
    ahead_bytes: int = 0
    """How much to read after these blocks once they are used. It is 0 unless their reader is sequential."""
    is_unused: bool = True
    """Whether no reader has taken messages from it yet. Looking up a timestamp does not count."""
    use: LoadUse | None = None
    """Its rank for eviction, or None if `LoadMemory` does not count it. It then lives only while it is referred to."""
    used_s: float = 0.0
    holders: int = 0
    """The number of subscribers' tickets that protect the load from eviction."""
    valid_until_s: float = inf
    waiters: list[Callable[[], object]] = field(default_factory=list)

    def when_done(self, callback: Callable[[], object]) -> None:
        if self.result is None:
            self.waiters.append(callback)
        else:
            callback()


class LoadMemory:
    """The loads that count against `max_bytes`. Their `size` and `seqs` may change only after `remove`."""

    def __init__(self, max_bytes: int) -> None:
        self.max_bytes = max_bytes
        self._loads: list[OrderedDict[QueryLoad, None]] = [OrderedDict() for _ in LoadUse]
        """The loads of each `LoadUse`, the least recently used first. `_bytes` has their total sizes."""
        self._bytes = [0 for _ in LoadUse]
        self._by_position: list[QueryLoad] = []
        """The loads that have messages, ordered by channel and first sequence."""

    def find(self, channel_id: int, seq: int) -> QueryLoad | None:
        """Return a load that contains `seq`. One that many others overlap can be missed."""
        return next((load for load in self._up_to(channel_id, seq) if seq in load.seqs), None)

    def last_before(self, channel_id: int, seq: int) -> QueryLoad | None:
        return next(iter(self._up_to(channel_id, seq - 1)), None)

    def _up_to(self, channel_id: int, seq: int) -> list[QueryLoad]:
        """Return the channel's last few loads that begin at or before `seq`, the latest first."""
        at = bisect_right(self._by_position, (channel_id, seq, inf), key=_position)
        nearest = self._by_position[max(at - OVERLAPS_MAX, 0) : at]
        return [load for load in reversed(nearest) if load.channel_id == channel_id]

    def put(self, load: QueryLoad, use: LoadUse, now_s: float) -> None:
        """Count `load` as recently used for `use`. A held or unfinished load stays BUSY."""
        if load.use is not None:
            self._uncount(load, load.use)
        elif load.seqs:
            insort(self._by_position, load, key=_position)

        is_busy = load.holders > 0 or load.result is None
        load.use = LoadUse.BUSY if is_busy else use
        load.used_s = now_s
        self._loads[load.use][load] = None
        self._bytes[load.use] += load.size

    def remove(self, load: QueryLoad) -> None:
        if load.use is not None:
            self._uncount(load, load.use)
            if load.seqs:
                del self._by_position[bisect_right(self._by_position, _position(load), key=_position) - 1]

    def _uncount(self, load: QueryLoad, use: LoadUse) -> None:
        del self._loads[use][load]
        self._bytes[use] -= load.size
        load.use = None

    def has_room(self, size: int, up_to: LoadUse) -> bool:
        """Return whether `size` more bytes fit if the loads whose use is `up_to` or lower are evicted."""
        return sum(self._bytes[up_to + 1 :]) + size <= self.max_bytes

    def make_room(self, size: int) -> None:
        """Evict loads until `size` more bytes fit, or only busy ones are left."""
        for loads in self._loads[: LoadUse.BUSY]:
            while loads and sum(self._bytes) + size > self.max_bytes:
                self.remove(next(iter(loads)))

    @property
    def is_busy(self) -> bool:
        return bool(self._loads[LoadUse.BUSY])

    def share_bytes(self, waiting: int, now_s: float) -> int:
        """Return how large each reader's load may be, so that the readers do not evict each other's loads.

        `waiting` is the number of readers that are queued for memory. Idle loads are first marked as passed.
        """
        for loads in (self._loads[LoadUse.AHEAD], self._loads[LoadUse.CURRENT]):
            while loads and (oldest := next(iter(loads))).used_s < now_s - IDLE_S:
                self.put(oldest, LoadUse.PASSED, now_s)

        active = sum(map(len, self._loads[LoadUse.AHEAD :]))
        return self.max_bytes // (2 * (1 + waiting + active))


def _position(load: QueryLoad) -> tuple[int, int, float]:
    return load.channel_id, load.seqs.start, id(load)
