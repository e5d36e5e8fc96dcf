"""Splits a channel's messages in a batch into runs, each of which is stored as one block. Pure."""

from bisect import bisect_right
from itertools import accumulate
from typing import Final

from store.constants import BLOCK_MAX_BYTES
from store.entries.block import HEADER, LENGTH_BYTES

_ROOM_BYTES: Final = BLOCK_MAX_BYTES - HEADER.size
"""The space in a block for the messages and their lengths."""

_FEW: Final = 256
"""The number of messages up to which they probably fit into one block, so that this is checked first."""


def split_blocks(messages: list[bytes]) -> list[list[bytes]]:
    """Split `messages` into runs that encode to at most BLOCK_MAX_BYTES. A larger message gets a run of its own."""
    count = len(messages)
    if count == 1 or (count <= _FEW and sum(map(len, messages)) + LENGTH_BYTES * count <= _ROOM_BYTES):
        return [messages]
    ends = list(accumulate(map(len, messages), initial=0))

    def offset(index: int) -> int:
        return ends[index] + LENGTH_BYTES * index

    runs: list[list[bytes]] = []
    first = 0
    while first < count:
        beyond = bisect_right(ends, ends[first] + _ROOM_BYTES, first)  # ignores the lengths, but narrows the search
        stop = max(first + 1, bisect_right(range(beyond), offset(first) + _ROOM_BYTES, first, key=offset) - 1)
        runs.append(messages[first:stop])
        first = stop
    return runs
