"""The loops over the messages of a block. `_packing.c` implements the same functions. Pure.

A *table* holds the length of each message as a little-endian u32, and the *content* is the messages, concatenated.
"""

import struct
from collections.abc import Sequence
from itertools import accumulate, pairwise


def pack(messages: Sequence[bytes], /) -> tuple[bytes, bytes]:
    """Return the table and the content of `messages`."""
    return struct.pack(f"<{len(messages)}I", *map(len, messages)), b"".join(messages)


def unpack(table: bytes | memoryview, content: bytes | memoryview, /) -> list[bytes]:
    """Return the messages that `pack` was given. Raises ValueError if the lengths do not add up to the content."""
    ends = list(accumulate(_lengths(table), initial=0))
    if ends[-1] != len(content):
        raise ValueError("the lengths do not add up to the size of the content")
    data = bytes(content)  # slices of bytes are cheaper than copies of slices of a memoryview
    return [data[begin:end] for begin, end in pairwise(ends)]


def content_bytes(table: bytes | memoryview, /) -> int:
    """Return the sum of the lengths in `table`."""
    return sum(_lengths(table))


def _lengths(table: bytes | memoryview) -> tuple[int, ...]:
    if len(table) % 4:
        raise ValueError("the size of the table is not a multiple of 4")
    return struct.unpack(f"<{len(table) // 4}I", table)
