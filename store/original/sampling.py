"""Estimates how well the original's message files compress, without reading all of them (O1011)."""

import math
import mmap
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

from store.constants import BLOCK_MAX_BYTES
from store.lmdb import compression

SAMPLES: Final = 128
"""The number of reads, which a slow volume serves in about a second."""


def compressed_share(files: Iterable[Path]) -> float:
    """Return the share of their size that `files` take in compressed blocks. Raises OSError, StoreError."""
    shares = []
    for sample in filter(None, _samples(files)):
        frame = compression.load_zstd().compress(sample, compression.LEVEL)
        stored_bytes = math.ceil(len(frame) / mmap.PAGESIZE) * mmap.PAGESIZE  # a block takes whole pages
        shares.append(min(stored_bytes / len(sample), 1.0))
    return sum(shares) / len(shares) if shares else 1.0


def _samples(files: Iterable[Path]) -> Iterator[bytes]:
    """Yield pieces of the size of a block, evenly spaced over all bytes. A running original may delete any file."""
    sizes = {}
    for path in files:
        with suppress(FileNotFoundError):
            sizes[path] = path.stat().st_size

    stride = sum(sizes.values()) // SAMPLES + 1
    offset = stride // 2
    for path, size in sizes.items():
        while offset < size:
            with suppress(FileNotFoundError), path.open("rb") as file:
                file.seek(min(offset, max(size - BLOCK_MAX_BYTES, 0)))
                yield file.read(BLOCK_MAX_BYTES)
            offset += stride
        offset -= size
