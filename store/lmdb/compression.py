"""Compresses and expands the content of a block with Zstandard (O1000). Pure.

The compressed content is `u32 size of the plain block | start of the plain block | zstd frame of the rest | any zeros`.
The start has the messages' lengths and the first one's sequence and channel, so limits can measure a block from its
first page. `store.lmdb.stored` puts a mark and a checksum in front.
"""

import struct
from functools import cache
from importlib import import_module
from types import ModuleType
from typing import Final

from store.constants import BLOCK_LARGE_BYTES, BLOCK_SMALL_BYTES
from store.entries import block
from store.errors import CorruptionError, StoreError

PLAIN_SIZE: Final = struct.Struct("<I")

LEVEL: Final = 1

PLAIN_MAX_BYTES: Final = 16 * 1024 * 1024
"""The size limit of an expanded block, which is part of the format. A larger message is stored uncompressed."""

SAVED_MIN_BYTES: Final = 4096
"""LMDB allocates whole pages, so a smaller saving may free nothing, and is not worth an expansion in every read."""

CONTENT_MIN_BYTES: Final = 2048
"""Shorter content is padded, because LMDB would keep it in a leaf page instead of giving it a page of its own.

Joining such blocks leaves their leaves almost empty, which was measured to cost a page for each joined block. A repair
also could not save them from a damaged leaf.
"""

MISSES_MAX: Final = 8
"""The number of a channel's consecutive blocks that must fail to compress before the writer skips any."""

RETRY_BLOCKS: Final = 17
"""After that, the writer tries one block in this many. A prime is unlikely to match a period of the payloads."""


class CompressionBackoff:
    """Skips most attempts to compress the blocks of a channel whose payloads do not compress (O1002)."""

    def __init__(self) -> None:
        self._misses: dict[tuple[int, bool], int] = {}
        """The number of blocks since the last compressed one, by channel ID and by whether they are large.

        Payloads that save too little in small blocks can still be worth compressing once those are joined.
        """

    def should_try(self, channel_id: int, size: int) -> bool:
        misses = self._misses.get((channel_id, size >= BLOCK_LARGE_BYTES), 0)
        return misses < MISSES_MAX or misses % RETRY_BLOCKS == 0

    def record(self, channel_id: int, size: int, stored_size: int) -> None:
        """Count a block of `size` bytes that has been stored, whether or not it was tried."""
        key = (channel_id, size >= BLOCK_LARGE_BYTES)
        if stored_size < size:
            self._misses.pop(key, None)
        elif size >= BLOCK_SMALL_BYTES:
            self._misses[key] = self._misses.get(key, 0) + 1

    def forget(self, channel_id: int) -> None:
        for is_large in (False, True):
            self._misses.pop((channel_id, is_large), None)


@cache
def load_zstd() -> ModuleType:
    """Import the library on first use, because Python can be built without it. Raises StoreError."""
    try:
        return import_module("compression.zstd")
    except ImportError as error:
        raise StoreError(f"compressed messages need the Python module compression.zstd: {error}") from error


def compress(data: bytes | memoryview) -> bytes | None:
    """Return the compressed content of the block `data`, or None if it should be stored as it is."""
    # The writer may rewrite a smaller block in every transaction.
    if not BLOCK_SMALL_BYTES <= len(data) <= PLAIN_MAX_BYTES:
        return None

    view = memoryview(data)
    start_bytes = block.start_bytes(block.count(data))
    frame = load_zstd().compress(view[start_bytes:], LEVEL)
    if start_bytes + len(frame) + SAVED_MIN_BYTES > len(data):
        return None
    content = b"".join((PLAIN_SIZE.pack(len(data)), view[:start_bytes], frame))
    return content.ljust(CONTENT_MIN_BYTES, b"\0")


def plain_bytes(content: bytes | memoryview) -> int:
    """Return the size of the plain block, given the start of its compressed content."""
    return int.from_bytes(content[: PLAIN_SIZE.size], "little")


def expand(content: memoryview) -> bytes:
    """Return the unverified plain block. It never expands more than the declared size. Raises CorruptionError."""
    size = plain_bytes(content)
    body = content[PLAIN_SIZE.size :]
    start_bytes = block.start_bytes(block.count(body))
    if not start_bytes < size <= PLAIN_MAX_BYTES:
        raise CorruptionError("block", f"an expanded size of at most {PLAIN_MAX_BYTES} bytes", f"{size}")

    zstd = load_zstd()
    decompressor = zstd.ZstdDecompressor()
    try:
        rest = decompressor.decompress(body[start_bytes:], size - start_bytes)
    except zstd.ZstdError as error:
        raise CorruptionError("block", "compressed messages", str(error)) from error
    if not decompressor.eof or start_bytes + len(rest) != size:
        raise CorruptionError("block", f"messages that expand to {size} bytes", "others")
    return b"".join((body[:start_bytes], rest))
