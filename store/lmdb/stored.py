"""Converts blocks of messages to and from their stored form, which is plain, compressed or sealed. Pure.

A plain block is stored as `store.entries.block` encodes it. It begins with its message count, which is never 0. A
sealed block is stored little-endian as `u32 0 | u32 count | u32 crc32c of count and what follows | sealed block`, and
is authenticated together with its LMDB key and count. As a result, it cannot be mistaken for a plain block (O575), its
messages can be counted without the encryption key, and damage can be distinguished from a wrong key.

A compressed block has the same head with `COMPRESSED` in place of the zero, and then the content that
`store.lmdb.compression` encodes. Sealing encrypts a plain or a compressed block as a whole.
"""

import struct
from functools import reduce
from typing import Final

import google_crc32c

from store.constants import SEALING_BYTES
from store.encryption.keyring import OVERHEAD_BYTES, Keyring, key_id
from store.entries import block
from store.errors import CorruptionError, DecryptionError, EncryptionKeyError
from store.lmdb import compression

HEAD: Final = struct.Struct("<4sII")

assert HEAD.size + OVERHEAD_BYTES <= SEALING_BYTES

SEALED: Final = bytes(4)
COMPRESSED: Final = b"ZST\xff"
"""The mark of a compressed block. No plain block has that count, because its lengths alone would take 16 GiB."""
MARKS: Final = (SEALED, COMPRESSED)

_COMPRESSED_HEAD_BYTES: Final = HEAD.size + compression.PLAIN_SIZE.size
PEEK_BYTES: Final = SEALING_BYTES + _COMPRESSED_HEAD_BYTES
"""How much of a stored block `is_compressed` and `plain_bytes` need."""

PLAIN_ID: Final = b""


def count(value: bytes | memoryview) -> int:
    first_word = value[:4]
    return int.from_bytes(value[4:8] if first_word in MARKS else first_word, "little")


def data_key_id(value: bytes | memoryview) -> bytes:
    """Return the ID of the data key of a sealed block, or PLAIN_ID for a plain one."""
    return PLAIN_ID if value[:4] != SEALED else key_id(value[HEAD.size :])


def to_stored(
    key: bytes, data: bytes | memoryview, keyring: Keyring | None, *, may_compress: bool = False
) -> bytes | memoryview:
    """Return the value to store under `key` for the block `data`, encrypted if `keyring` is set to encrypt.

    `may_compress` requires a store whose format allows compressed blocks (`Environment.may_have_compressed`).
    """
    if may_compress and (content := compression.compress(data)):
        data = _with_head(COMPRESSED, block.count(data), content)
    if keyring is None or not keyring.is_sealing:
        return data
    number = count(data)
    return _with_head(SEALED, number, *keyring.seal(data, _associated_data(key, number)))


def from_stored(key: bytes, value: bytes, keyring: Keyring | None) -> bytes:
    """Verify, decrypt, expand and return the block stored under `key`. Raises CorruptionError or EncryptionKeyError."""
    mark = value[:4]
    if mark != SEALED:
        data = expand(value) if mark == COMPRESSED else value
        block.verify(data)
        check_sequence(key, data)
        return data

    number = _verify_head(value)
    if keyring is None:
        raise EncryptionKeyError("a block of messages is encrypted, but no encryption key is available")
    try:
        data = keyring.open(value[HEAD.size :], _associated_data(key, number))
    except DecryptionError as error:
        raise CorruptionError("block", "data that its data key can decrypt", str(error)) from error
    return expand(data) if data[:4] == COMPRESSED else data


def expand(value: bytes) -> bytes:
    """Verify an unencrypted, compressed block and return its plain form. Raises CorruptionError."""
    _verify_head(value)
    return compression.expand(memoryview(value)[HEAD.size :])


def is_compressed(start: bytes | memoryview, keyring: Keyring | None) -> bool:
    """Return whether the unverified stored block that begins with `start` is compressed. Raises StoreError."""
    inner, _ = _peek(bytes(start[:PEEK_BYTES]), len(start), keyring)
    return inner[:4] == COMPRESSED


def plain_bytes(start: bytes | memoryview, size: int, keyring: Keyring | None) -> int:
    """Return the unverified size of a block, given the start of its stored form of `size` bytes. Raises StoreError."""
    _, plain_size = _plain_start(bytes(start[:PEEK_BYTES]), size, keyring)
    return plain_size


def start_bytes(start: bytes) -> int:
    """Return how much `checked_start` needs of the stored block that begins with `start`."""
    return PEEK_BYTES + block.start_bytes(count(start))


def checked_start(key: bytes, start: bytes, size: int, keyring: Keyring | None) -> bytes:
    """Return the start of a block, given that of its stored form of `size` bytes. Raises StoreError.

    The checksum needs the whole block, so the lengths are validated by their sum. Nothing else may be relied on.
    """
    data, size = _plain_start(start, size, keyring)
    if block.count(data) != count(start) or not block.has_valid_lengths(data, size):
        raise CorruptionError("block", f"lengths that add up to {size} bytes", "others")
    check_sequence(key, data)
    return data


def _plain_start(start: bytes, size: int, keyring: Keyring | None) -> tuple[bytes, int]:
    """Convert the start and the size of a stored block to those of the plain block, without verifying them."""
    start, size = _peek(start, size, keyring)
    if start[:4] == COMPRESSED:
        return start[_COMPRESSED_HEAD_BYTES:], compression.plain_bytes(start[HEAD.size :])
    return start, size


def _peek(start: bytes, size: int, keyring: Keyring | None) -> tuple[bytes, int]:
    """Convert the start and the size of a stored block to those before encryption, without verifying them."""
    if start[:4] == SEALED and keyring is not None:
        return keyring.peek(start[HEAD.size :]), size - HEAD.size - OVERHEAD_BYTES
    return start, size


def check_sequence(key: bytes | memoryview, data: bytes | memoryview) -> None:
    """Raise CorruptionError if the plain block `data` begins with another message than `key` says."""
    expected, actual = int.from_bytes(key[8:]), block.first_seq(data)
    if actual not in (0, expected):
        raise CorruptionError("block", f"message {expected}", f"message {actual}")


def verify(key: bytes, value: bytes, keyring: Keyring | None) -> None:
    """Raise CorruptionError if a stored block is damaged. Without `keyring`, a sealed block is not decrypted."""
    if keyring is None and value[:4] == SEALED:
        _verify_head(value)
    else:
        from_stored(key, value, keyring)


def _with_head(mark: bytes, number: int, *parts: bytes) -> bytes:
    """Return a sealed or compressed block of `number` messages, whose content is the concatenation of `parts`."""
    checksum = reduce(google_crc32c.extend, parts, google_crc32c.value(_encode_count(number)))
    return b"".join((HEAD.pack(mark, number, checksum), *parts))


def _verify_head(value: bytes) -> int:
    """Verify the checksum of a sealed or compressed block and return its message count. Raises CorruptionError."""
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
