"""Caches the newest blocks of messages in memory, within limits for all channels. The oldest are evicted first.

A block is evicted only after the backend has written it, so a reader always finds a message in one of the two places. A
block whose messages have all been removed from the channel is dropped immediately.
"""

from bisect import bisect_left, bisect_right
from collections import OrderedDict, deque
from collections.abc import Iterator
from dataclasses import dataclass
from operator import attrgetter
from typing import Final

from store.constants import SPLIT_MAX_BYTES, TAIL_MAX_BLOCKS, TAIL_MAX_BYTES

BLOCK_OVERHEAD_BYTES: Final = 512
"""The memory that a block's objects and index entries need in addition to its data (measured: about 450 bytes)."""

COMPACT_MIN: Final = 64
"""Evicted blocks leave placeholders in a channel's list. The list is shortened only once it has at least this many."""

_FIRST_SEQ: Final = attrgetter("first_seq")


@dataclass(slots=True, eq=False)
class Block:
    """A block that one log entry appended, cached in memory in its encoded form."""

    channel_id: int
    first_seq: int
    count: int
    size: int
    data: bytes | memoryview
    messages: list[bytes] | None
    """The block already split into messages, for faster delivery. None except in a leader's newest blocks."""
    index: int
    """The index of the log entry that contains the block."""

    @property
    def last_seq(self) -> int:
        return self.first_seq + self.count - 1


class ChannelTail:
    """The cached blocks of messages of one channel. They are consecutive and end with the channel's newest message."""

    __slots__ = ("_start", "blocks")

    def __init__(self) -> None:
        self.blocks: list[Block] = []
        """The cached blocks, oldest first, after `_start` placeholders for evicted ones. `Tail.add` appends to it."""
        self._start = 0

    def find(self, seq: int) -> Block | None:
        """Return the block that contains `seq`, or None if it is not in memory."""
        if self._start == len(self.blocks):
            return None
        newest = self.blocks[-1]
        if seq >= newest.first_seq:
            return newest if seq < newest.first_seq + newest.count else None
        position = bisect_right(self.blocks, seq, self._start, key=_FIRST_SEQ) - 1
        return self.blocks[position] if position >= self._start else None

    def discard_oldest(self) -> None:
        """Remove the channel's oldest cached block, which must exist. For speed, the block is not returned."""
        start = self._start
        if start >= COMPACT_MIN and start * 2 >= len(self.blocks):
            self.remove_oldest()
        else:
            self.blocks[start] = _REMOVED
            self._start = start + 1

    def oldest(self) -> Block | None:
        return self.blocks[self._start] if self._start < len(self.blocks) else None

    def remove_oldest(self, number: int = 1) -> list[Block]:
        """Remove up to `number` of the channel's oldest message blocks from the cache, and return them."""
        begin = self._start
        self._start = min(begin + number, len(self.blocks))
        removed = self.blocks[begin : self._start]

        # Deleting from the front moves the whole list, so that waits until most of it is placeholders.
        if self._start >= COMPACT_MIN and self._start * 2 > len(self.blocks):
            del self.blocks[: self._start]
            self._start = 0
        else:
            self.blocks[begin : self._start] = [_REMOVED] * len(removed)
        return removed

    def copy_oldest(self, index: int) -> None:
        """Copy the data of the leading blocks from log entry `index`, so that they no longer pin it in memory."""
        for position in range(self._start, len(self.blocks)):
            block = self.blocks[position]
            if block.index != index:
                return
            block.data = bytes(block.data)

    def count_before(self, seq: int) -> int:
        """Return the number of this channel's cached message blocks that end before the sequence `seq`."""
        position = bisect_left(self.blocks, seq, self._start, key=_FIRST_SEQ)
        # Only the preceding block can still contain `seq`.
        if position > self._start and self.blocks[position - 1].last_seq >= seq:
            position -= 1
        return position - self._start

    def __iter__(self) -> Iterator[Block]:
        return iter(self.blocks[self._start :])

    def __len__(self) -> int:
        return len(self.blocks) - self._start


_REMOVED: Final = Block(0, 0, 0, 0, b"", None, 0)
"""A placeholder that replaces a removed block in the list, so that the block's memory can be freed."""


class Tail:
    """The newest blocks of all channels, in the order they were applied. `used_bytes` is their memory use."""

    __slots__ = ("_blocks", "_split", "_split_bytes", "max_bytes", "used_bytes")

    def __init__(self, max_bytes: int = TAIL_MAX_BYTES) -> None:
        self.max_bytes = max_bytes
        self.used_bytes = 0
        self._blocks: OrderedDict[Block, ChannelTail] = OrderedDict()
        self._split: deque[Block] = deque()
        """The blocks that also have their separate `messages`, oldest first."""
        self._split_bytes = 0

    def add(self, tail: ChannelTail, block: Block) -> None:
        """Cache `block` as the newest one of the channel that `tail` belongs to."""
        self._blocks[block] = tail
        tail.blocks.append(block)
        size = block.size + BLOCK_OVERHEAD_BYTES
        self.used_bytes += size
        if block.messages is None:
            return

        # Only the newest blocks keep their separate messages, which are a second copy of the data.
        self._split.append(block)
        self._split_bytes += size
        while self._split_bytes > SPLIT_MAX_BYTES:
            older = self._split.popleft()
            older.messages = None
            self._split_bytes -= older.size + BLOCK_OVERHEAD_BYTES

    def drop_before(self, tail: ChannelTail, first_seq: int) -> None:
        """Free the cached message blocks that end before `first_seq`, the channel's oldest remaining message.

        Remaining blocks from the same log entry are copied, as their memoryviews would keep the whole entry in memory.
        """
        removed = tail.remove_oldest(tail.count_before(first_seq))
        if removed:
            self._drop(removed)
            tail.copy_oldest(removed[-1].index)

    def drop_all(self, tail: ChannelTail) -> None:
        self._drop(tail.remove_oldest(len(tail)))

    def _drop(self, removed: list[Block]) -> None:
        """Take `removed` out of the eviction order and the cache's size. This must be fast even for 100,000 blocks."""
        self.used_bytes -= sum([block.size for block in removed]) + BLOCK_OVERHEAD_BYTES * len(removed)
        for block in removed:
            del self._blocks[block]

    def evict(self, durable_index: int) -> None:
        """Evict the oldest blocks until the cache is within its limits, keeping those that are not yet on disk.

        Blocks from log entries up to `durable_index` are on disk.
        """
        while self.used_bytes > self.max_bytes or len(self._blocks) > TAIL_MAX_BLOCKS:
            block, tail = self._blocks.popitem(last=False)
            if block.index > durable_index:
                # The backend does not have this block yet, nor any later one. Put it back.
                self._blocks[block] = tail
                self._blocks.move_to_end(block, last=False)
                return
            tail.discard_oldest()
            self.used_bytes -= block.size + BLOCK_OVERHEAD_BYTES
