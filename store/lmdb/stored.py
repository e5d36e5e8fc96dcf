"""Converts blocks of messages to and from their stored form, which is plain or sealed (encrypted as a whole). Pure.

A plain block is stored as `store.entries.block` encodes it. It begins with its message count, which is never 0. A
sealed block is stored little-endian as `u32 0 | u32 count | u32 crc32c of count and what follows | sealed block`, and
is authenticated together with its LMDB key and count. As a result, it cannot be mistaken for a plain block (O575), its
messages can be counted without the encryption key, and damage can be distinguished from a wrong key.
"""

import struct
from typing import Final

import google_crc32c

from store.constants import SEALING_BYTES
from store.encryption.keyring import OVERHEAD_BYTES, Keyring, key_id
from store.entries import block
from store.errors import CorruptionError, DecryptionError, EncryptionKeyError

HEAD: Final = struct.Struct("<III")

assert HEAD.size + OVERHEAD_BYTES <= SEALING_BYTES

SEALED: Final = bytes(4)
PLAIN_ID: Final = b""


def count(value: bytes | memoryview) -> int:
    return block.count(value) or int.from_bytes(value[4:8], "little")


def data_key_id(value: bytes | memoryview) -> bytes:
    """Return the ID of the data key of a sealed block, or PLAIN_ID for a plain one."""
    return PLAIN_ID if value[:4] != SEALED else key_id(value[HEAD.size :])


def to_stored(key: bytes, data: bytes | memoryview, keyring: Keyring | None) -> bytes | memoryview:
    """Return the value to store under `key` for the block `data`, encrypted if `keyring` is set to encrypt."""
    if keyring is None or not keyring.is_sealing:
        return data
    number = block.count(data)
    head, sealed = keyring.seal(data, _associated_data(key, number))
    checksum = google_crc32c.extend(google_crc32c.value(_encode_count(number) + head), sealed)
    return b"".join((HEAD.pack(0, number, checksum), head, sealed))


def from_stored(key: bytes, value: bytes, keyring: Keyring | None) -> bytes:
    """Verify, decrypt and return the block stored under `key`. Raises CorruptionError or EncryptionKeyError."""
    if value[:4] != SEALED:
        block.verify(value)
        check_sequence(key, value)
        return value
    number = _verify_sealed(value)
    if keyring is None:
        raise EncryptionKeyError("a block of messages is encrypted, but no encryption key is available")
    try:
        return keyring.open(value[HEAD.size :], _associated_data(key, number))
    except DecryptionError as error:
        raise CorruptionError("block", "data that its data key can decrypt", str(error)) from error


def start_bytes(start: bytes) -> int:
    """Return how much `checked_start` needs of the stored block that begins with `start`."""
    return SEALING_BYTES + block.start_bytes(count(start))


def checked_start(key: bytes, start: bytes, size: int, keyring: Keyring | None) -> bytes:
    """Return the start of a block, given that of its stored form of `size` bytes. Raises StoreError.

    The checksum needs the whole block, so the lengths are validated by their sum. Nothing else may be relied on.
    """
    data = start
    if start[:4] == SEALED and keyring is not None:
        data, size = keyring.peek(start[HEAD.size :]), size - HEAD.size - OVERHEAD_BYTES
    if block.count(data) != count(start) or not block.has_valid_lengths(data, size):
        raise CorruptionError("block", f"lengths that add up to {size} bytes", "others")
    check_sequence(key, data)
    return data


def check_sequence(key: bytes | memoryview, data: bytes | memoryview) -> None:
    """Raise CorruptionError if the plain block `data` begins with another message than `key` says."""
    expected, actual = int.from_bytes(key[8:]), block.first_seq(data)
    if actual not in (0, expected):
        raise CorruptionError("block", f"message {expected}", f"message {actual}")


def verify(key: bytes, value: bytes, keyring: Keyring | None) -> None:
    """Raise CorruptionError if a stored block is damaged. Without `keyring`, a sealed block is not decrypted."""
    if keyring is None and value[:4] == SEALED:
        _verify_sealed(value)
    else:
        from_stored(key, value, keyring)


def _verify_sealed(value: bytes) -> int:
    """Verify the checksum of an encrypted block and return its message count. Raises CorruptionError."""
    if len(value) < HEAD.size:
        raise CorruptionError("block", f"at least {HEAD.size} bytes", f"{len(value)}")
    _, number, checksum = HEAD.unpack_from(value)
    actual = google_crc32c.extend(google_crc32c.value(_encode_count(number)), value[HEAD.size :])
    if actual != checksum:
        raise CorruptionError("block", f"checksum {checksum:08x}", f"{actual:08x}")
    return int(number)


def _associated_data(key: bytes, number: int) -> bytes:
    return key + _encode_count(number)


def _encode_count(number: int) -> bytes:
    return number.to_bytes(4, "little")
