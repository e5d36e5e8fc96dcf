"""Decodes MessagePack, the format of the original Go server's Raft log entries, for data import. Pure."""

import struct
from typing import Final

NUMBERS: Final = {
    0xCA: ">f", 0xCB: ">d", 0xCC: ">B", 0xCD: ">H", 0xCE: ">I", 0xCF: ">Q",
    0xD0: ">b", 0xD1: ">h", 0xD2: ">i", 0xD3: ">q",
}  # fmt: skip
CONSTANTS: Final = {0xC0: None, 0xC2: False, 0xC3: True}
SIZES: Final = {0xC4: 1, 0xC5: 2, 0xC6: 4, 0xD9: 1, 0xDA: 2, 0xDB: 4}
"""Width in bytes of the length prefix of strings and binary data, by type byte.

The original Go server uses the older MessagePack format, which does not distinguish the two.
"""

EXTENSION_SIZES: Final = {0xC7: 1, 0xC8: 2, 0xC9: 4}
COLLECTION_SIZES: Final = {0xDC: 2, 0xDD: 4, 0xDE: 2, 0xDF: 4}


def decode(data: bytes) -> object:
    """Decode the first MessagePack value in `data`. Strings are returned as bytes. Raises ValueError."""
    try:
        return _value(data, 0)[0]
    except (IndexError, struct.error) as error:
        raise ValueError(f"MessagePack value is truncated after {len(data)} bytes") from error


def _value(data: bytes, at: int) -> tuple[object, int]:  # noqa: PLR0911 - one return per MessagePack type
    kind = data[at]
    at += 1
    if kind < 0x80 or kind >= 0xE0:
        return (kind if kind < 0x80 else kind - 0x100), at
    if kind in CONSTANTS:
        return CONSTANTS[kind], at
    if kind in NUMBERS:
        form = NUMBERS[kind]
        return struct.unpack_from(form, data, at)[0], at + struct.calcsize(form)
    if kind < 0xA0 or kind in COLLECTION_SIZES:
        width = COLLECTION_SIZES.get(kind, 0)
        count = int.from_bytes(data[at : at + width]) if width else kind & 0x0F
        return _collection(data, at + width, count, is_map=kind < 0x90 or kind >= 0xDE)
    if kind < 0xC0:
        return _bytes(data, at, kind & 0x1F)
    if kind in SIZES:
        width = SIZES[kind]
        return _bytes(data, at + width, int.from_bytes(data[at : at + width]))
    if kind in EXTENSION_SIZES:
        width = EXTENSION_SIZES[kind]
        return _bytes(data, at + width + 1, int.from_bytes(data[at : at + width]))
    if 0xD4 <= kind <= 0xD8:
        return _bytes(data, at + 1, 1 << kind - 0xD4)
    raise ValueError(f"invalid MessagePack type byte {kind:#x}")


def _bytes(data: bytes, at: int, size: int) -> tuple[bytes, int]:
    if at + size > len(data):
        raise IndexError
    return data[at : at + size], at + size


def _collection(data: bytes, at: int, count: int, *, is_map: bool) -> tuple[object, int]:
    items: list[object] = []
    for _ in range(2 * count if is_map else count):
        item, at = _value(data, at)
        items.append(item)
    return (dict(zip(items[::2], items[1::2], strict=True)) if is_map else items), at
