"""Encodes and decodes the data of a backup in format 2, which consists of the store's records. Pure.

    data:   8 bytes of magic | u32 CRC-32C of the next field | u64 size of the store | records
    record: u32 CRC-32C of the next three fields | u8 database | u16 key length | u32 value length | key | value

Integers are little-endian. A database is identified by its position in `layout.DATABASES`. Records are ordered by
database and key, so the messages come last and can be verified against their channels while they are read.

Values are copied as they are stored, and nothing in a record depends on its position. Unchanged messages therefore have
the same bytes in every backup, which lets other tools deduplicate them. The sizes have their own checksums because they
are used before that of the whole backup is known, and a damaged length could exhaust the memory.
"""

import struct
from collections.abc import Iterator
from io import BytesIO
from typing import Final

from store.errors import CorruptionError
from store.lmdb import layout
from store.lmdb.layout import Record
from store.lmdb.records import CHECKSUM, seal, unseal

START_MAGIC: Final = b"STANRECS"

_STORE_SIZE: Final = struct.Struct("<Q")
_START_BYTES: Final = len(START_MAGIC) + CHECKSUM.size + _STORE_SIZE.size

_HEAD: Final = struct.Struct("<BHI")
_HEAD_BYTES: Final = CHECKSUM.size + _HEAD.size


def encode_start(store_bytes: int) -> bytes:
    """Return what precedes the records. `store_bytes` estimates the disk space that a restore needs."""
    return START_MAGIC + seal(b"", _STORE_SIZE.pack(store_bytes))


def decode_start(start: bytes) -> int | None:
    """Return the size of the store from the first bytes of the data, or None if they are damaged."""
    try:
        (store_bytes,) = _STORE_SIZE.unpack(unseal(b"", start[len(START_MAGIC) : _START_BYTES], "backup"))
    except CorruptionError, struct.error:
        return None
    return int(store_bytes)


def encode_record(record: Record) -> bytes:
    head = _HEAD.pack(layout.DATABASES.index(record.database), len(record.key), len(record.value))
    return seal(b"", head) + record.key + record.value


def decode_records(chunks: Iterator[bytes], place: str) -> Iterator[Record]:
    """Yield the records of the data in `chunks`, without verifying their values. Raises CorruptionError."""
    data = _ChunkReader(chunks)
    data.read(_START_BYTES)
    previous = (0, b"")
    while head := data.read(_HEAD_BYTES):
        if len(head) < _HEAD_BYTES:
            raise CorruptionError(place, "a whole record", "the end of the data")
        number, key_bytes, value_bytes = _HEAD.unpack(unseal(b"", head, place))
        key = data.read(key_bytes)
        value = data.read(value_bytes)
        if len(key) + len(value) < key_bytes + value_bytes:
            raise CorruptionError(place, "a whole record", "the end of the data")

        if number >= len(layout.DATABASES) or (number, key) <= previous:
            raise CorruptionError(place, "ordered records of known databases", f"key {key.hex()} in database {number}")
        previous = (number, key)
        yield Record(layout.DATABASES[number], key, value)


class _ChunkReader:
    """Reads a series of chunks like a file."""

    def __init__(self, chunks: Iterator[bytes]) -> None:
        self._chunks = chunks
        self._current = BytesIO()

    def read(self, size: int) -> bytes:
        """Return the next `size` bytes, or fewer at the end."""
        parts = [self._current.read(size)]
        missing = size - len(parts[0])
        while missing and (chunk := next(self._chunks, None)) is not None:
            self._current = BytesIO(chunk)
            parts.append(self._current.read(missing))
            missing -= len(parts[-1])
        return b"".join(parts)
