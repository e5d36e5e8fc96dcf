"""64-bit HighwayHash, the checksum of JetStream's metadata files. Pure. It is too slow for large inputs."""

import struct
from collections.abc import Sequence
from operator import itemgetter
from typing import Final

_PACKET: Final = struct.Struct("<4Q")
_MASK_32: Final = 2**32 - 1
_MASK_64: Final = 2**64 - 1
_MUL0: Final = (0xDBE6D5D5FE4CCE2F, 0xA4093822299F31D0, 0x13198A2E03707344, 0x243F6A8885A308D3)
_MUL1: Final = (0x3BD39E10CB0EF593, 0xC0ACF169B5F18A8C, 0xBE5466CF34E90C6C, 0x452821E638D01377)
_ZIPPER: Final = itemgetter(
    *(half + at for half in (0, 16) for at in (3, 12, 2, 5, 14, 1, 15, 0, 11, 4, 10, 13, 9, 6, 8, 7))
)


def highway_hash(key: bytes, data: bytes) -> bytes:
    """Return the hash of `data` under a 32-byte `key`, as 8 bytes in little-endian order."""
    keys = _PACKET.unpack(key)
    mul0: list[int] = list(_MUL0)
    mul1: list[int] = list(_MUL1)
    v0 = [lane ^ other for lane, other in zip(mul0, keys, strict=True)]
    v1 = [lane ^ _swap_halves(other) for lane, other in zip(mul1, keys, strict=True)]

    def update(lanes: Sequence[int]) -> None:
        for i, lane in enumerate(lanes):
            v1[i] = (v1[i] + mul0[i] + lane) & _MASK_64
            mul0[i] ^= (v1[i] & _MASK_32) * (v0[i] >> 32)
            v0[i] = (v0[i] + mul1[i]) & _MASK_64
            mul1[i] ^= (v0[i] & _MASK_32) * (v1[i] >> 32)
        for source, target in ((v1, v0), (v0, v1)):
            for i, lane in enumerate(_PACKET.unpack(bytes(_ZIPPER(_PACKET.pack(*source))))):
                target[i] = (target[i] + lane) & _MASK_64

    size = len(data) % _PACKET.size
    for packet in _PACKET.iter_unpack(data[: len(data) - size]):
        update(packet)
    if size:
        v0[:] = [(lane + (size << 32) + size) & _MASK_64 for lane in v0]
        v1[:] = [_rotate(lane >> 32, size) << 32 | _rotate(lane & _MASK_32, size) for lane in v1]
        update(_PACKET.unpack(_padded(data[-size:])))
    for _ in range(4):
        update([_swap_halves(v0[i]) for i in (2, 3, 0, 1)])
    return struct.pack("<Q", (v0[0] + v1[0] + mul0[0] + mul1[0]) & _MASK_64)


def _padded(rest: bytes) -> bytes:
    """Pad the last bytes of the input to a full 32-byte packet, as HighwayHash prescribes."""
    odd = len(rest) % 4
    words = len(rest) - odd
    packet = bytearray(rest[:words].ljust(_PACKET.size, b"\0"))
    if len(rest) >= 16:
        packet[-4:] = rest[-4:]
    elif odd:
        packet[16:19] = (rest[words], rest[words + odd // 2], rest[-1])
    return bytes(packet)


def _swap_halves(lane: int) -> int:
    return (lane >> 32 | lane << 32) & _MASK_64


def _rotate(half: int, bits: int) -> int:
    return (half << bits | half >> (32 - bits)) & _MASK_32
