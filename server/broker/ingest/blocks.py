"""Splits a channel's messages in a batch into runs, each of which is stored as one block. Pure."""

from bisect import bisect_right
from itertools import accumulate

from store.constants import BLOCK_MAX_BYTES
from store.entries.block import encoded_bytes


def split_blocks(messages: list[bytes]) -> list[list[bytes]]:
    """Split `messages` into runs that encode to at most BLOCK_MAX_BYTES. A larger message gets a run of its own."""
    if len(messages) == 1:
        return [messages]
    ends = list(accumulate(map(len, messages), initial=0))
    runs: list[list[bytes]] = []
    first = 0
    while first < len(messages):
        stop = first + _run_length(ends, first)
        runs.append(messages[first:stop])
        first = stop
    return runs


def _run_length(ends: list[int], first: int) -> int:
    """Return how many messages from index `first` on fit into one block, by binary search over their offsets."""
    lengths = range(1, len(ends) - first)
    return max(1, bisect_right(lengths, BLOCK_MAX_BYTES, key=lambda n: encoded_bytes(n, ends[first + n] - ends[first])))
