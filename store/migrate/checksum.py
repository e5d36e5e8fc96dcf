"""Computes the checksum of the original Go server's records: CRC-32 with a configurable polynomial (O547). Pure."""

import zlib
from collections.abc import Callable
from typing import Final

import google_crc32c

IEEE: Final = 0xEDB88320
"""The default CRC-32 polynomial. All polynomials here are in reversed bit order, as Go writes them."""
CASTAGNOLI: Final = 0x82F63B78
KOOPMAN: Final = 0xEB31D82E

Checksum = Callable[[bytes], int]


def checksum(polynomial: int) -> Checksum:
    """Return a function that computes CRC-32 with `polynomial`.

    Polynomials other than IEEE and Castagnoli are computed byte by byte in Python, at about 10 MB/s.
    """
    if polynomial == IEEE:
        return zlib.crc32
    if polynomial == CASTAGNOLI:
        return lambda data: int(google_crc32c.value(data))
    table = [_remainder(byte, polynomial) for byte in range(256)]

    def by_table(data: bytes) -> int:
        register = 0xFFFFFFFF
        for byte in data:
            register = table[(register ^ byte) & 0xFF] ^ register >> 8
        return register ^ 0xFFFFFFFF

    return by_table


def guess(data: bytes, found: int) -> int | None:
    """Return the well-known polynomial with which `data` has the checksum `found`, or None."""
    return next((one for one in (IEEE, CASTAGNOLI, KOOPMAN) if checksum(one)(data) == found), None)


def _remainder(byte: int, polynomial: int) -> int:
    for _ in range(8):
        byte = byte >> 1 ^ (polynomial if byte & 1 else 0)
    return byte
