"""Reads the checksummed records of the original's file store. Pure.

A file begins with `u32 version = 1`, followed by records of the form `u32 head | u32 payload checksum | payload`, all
little-endian. The head is the payload size, and in some files its highest byte is the record type. A head and checksum
that are both 0 mark the zero padding at the end of a file, after which no record may follow.

The checksum is CRC-32 with a configurable polynomial (O547).
"""

import mmap
import struct
import zlib
from collections.abc import Callable, Iterator
from typing import Final, NamedTuple

import google_crc32c

from store.errors import CorruptionError

Buffer = bytes | mmap.mmap

VERSION: Final = 1
VERSION_FIELD: Final = struct.Struct("<I")
HEAD: Final = struct.Struct("<II")
SIZE_BITS: Final = 24
"""Number of low bits of a record's head that hold the size, in files whose records have a type."""

ZEROS_CHUNK_BYTES: Final = 1 << 20

IEEE: Final = 0xEDB88320
"""The default CRC-32 polynomial. All polynomials here are in reversed bit order, as Go writes them."""
CASTAGNOLI: Final = 0x82F63B78
KOOPMAN: Final = 0xEB31D82E

Checksum = Callable[[bytes], int]


class FileRecord(NamedTuple):
    """One record of a file. `kind` is its type, or 0 if the file has no record types."""

    offset: int
    kind: int
    payload: bytes


def read_records(data: Buffer, name: str, checksum: Checksum, *, is_typed: bool) -> Iterator[FileRecord]:
    """Yield all records of the file `name`. Raises CorruptionError at the first truncated or damaged record."""
    offset = first_offset(data, name)
    while offset < len(data):
        record = read_record(data, offset, name, checksum, is_typed=is_typed)
        if record is None:
            return
        yield record
        offset += HEAD.size + len(record.payload)


def first_offset(data: Buffer, name: str) -> int:
    """Check the file's version field and return the offset of the first record. An empty file has no version."""
    if not data:
        return 0
    if len(data) < VERSION_FIELD.size:
        raise damage(name, 0, "a version of 4 bytes", f"{len(data)} bytes")
    (version,) = VERSION_FIELD.unpack_from(data)
    if version != VERSION:
        raise damage(name, 0, f"version {VERSION} of the original's format", f"version {version}")
    return VERSION_FIELD.size


def read_record(data: Buffer, offset: int, name: str, checksum: Checksum, *, is_typed: bool) -> FileRecord | None:
    """Return the record at `offset`, or None if only zero padding follows. Raises CorruptionError."""
    left = len(data) - offset
    if left < HEAD.size:
        raise damage(name, offset, f"a record header of {HEAD.size} bytes", f"{left} bytes to the end of the file")
    head, expected = HEAD.unpack_from(data, offset)
    if head == expected == 0:
        _check_zeros(data, offset, name)
        return None
    kind, size = (head >> SIZE_BITS, head & (1 << SIZE_BITS) - 1) if is_typed else (0, head)
    start = offset + HEAD.size
    if size > len(data) - start:
        actual = f"{len(data) - start} bytes to the end of the file"
        raise damage(name, offset, f"a record of {size} bytes", actual)
    payload = data[start : start + size]
    found_sum = checksum(payload)
    if found_sum != expected:
        other = guess(payload, expected)
        hint = "" if other is None else f", which matches with -file_crc_poly {other}"
        raise damage(name, offset, f"a record with checksum {expected:08x}{hint}", f"{found_sum:08x}")
    return FileRecord(offset, kind, payload)


def damage(name: str, offset: int, expected: str, actual: str) -> CorruptionError:
    return CorruptionError(f"{name}, byte {offset}", expected, actual)


def _check_zeros(data: Buffer, offset: int, name: str) -> None:
    """Raise CorruptionError unless the file contains only zeros from `offset` to its end."""
    for start in range(offset, len(data), ZEROS_CHUNK_BYTES):
        chunk = data[start : start + ZEROS_CHUNK_BYTES]
        rest = chunk.lstrip(b"\0")
        if rest:
            raise damage(
                name, offset, "zeros up to the end of the file", f"other data at byte {start + len(chunk) - len(rest)}"
            )


def checksum(polynomial: int) -> Checksum:
    """Return a function that computes CRC-32 with `polynomial`.

    Polynomials other than IEEE and Castagnoli are computed byte by byte in Python, at about 10 MB/s.
    """
    if polynomial == IEEE:
        return zlib.crc32
    if polynomial == CASTAGNOLI:
        return lambda data: int(google_crc32c.value(data))
    return crc_by_table(polynomial, 32)


def crc_by_table(polynomial: int, bits: int) -> Checksum:
    ones = (1 << bits) - 1
    table = [_remainder(byte, polynomial) for byte in range(256)]

    def by_table(data: bytes) -> int:
        register = ones
        for byte in data:
            register = table[(register ^ byte) & 0xFF] ^ register >> 8
        return register ^ ones

    return by_table


def guess(data: bytes, expected: int) -> int | None:
    """Return the well-known polynomial with which `data` has the checksum `expected`, or None."""
    return next(
        (polynomial for polynomial in (IEEE, CASTAGNOLI, KOOPMAN) if checksum(polynomial)(data) == expected), None
    )


def _remainder(byte: int, polynomial: int) -> int:
    for _ in range(8):
        byte = byte >> 1 ^ (polynomial if byte & 1 else 0)
    return byte
