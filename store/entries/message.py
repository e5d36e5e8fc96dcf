"""Reads and modifies single fields of an encoded MsgProto without decoding the whole message. Pure.

This relies on the canonical field order: 1 sequence (varint), 2 subject, 3 reply, 4 data, 5 timestamp (varint). Fields
with default values are absent. Fields 6 (`redelivered`) and 7 (`redeliveryCount`) come after these, so appending them
preserves the order.
"""

from collections.abc import Callable
from typing import Final

from store.errors import CorruptionError

SEQUENCE_TAG: Final = 0x08
SUBJECT_TAG: Final = 0x12
BYTES_TAGS: Final = (SUBJECT_TAG, 0x1A, 0x22)
DATA_TAG: Final = 0x22
TIMESTAMP_TAG: Final = 0x28
REDELIVERED_HEAD: Final = b"\x30\x01\x38"
"""The encoding of `redelivered = true` (field 6 of STAN's MsgProto), followed by the tag of field 7."""

VARINT_MAX_BITS: Final = 64

_LOST_HEAD: Final = bytes((TIMESTAMP_TAG,))


def seq(message: bytes) -> int:
    """Return the message's sequence, or 0 if the field is absent."""
    if not message or message[0] != SEQUENCE_TAG:
        return 0
    return _varint(message, 1)[0]


def timestamp_ns(message: bytes) -> int:
    """Return the message's timestamp in Unix nanoseconds, or 0 if the field is absent.

    Raises CorruptionError if `message` is not a valid MsgProto.
    """
    position = 0
    end = len(message)
    if end and message[0] == SEQUENCE_TAG:
        position = _varint(message, 1)[1]
    for tag in BYTES_TAGS:
        if position < end and message[position] == tag:
            length, position = _varint(message, position + 1)
            position += length
    if position == end:
        return 0
    if position > end or message[position] != TIMESTAMP_TAG:
        raise CorruptionError(
            f"message of {end} bytes",
            "the timestamp (field 5) or the end of the message",
            f"other data at byte {position}",
        )
    value, _ = _varint(message, position + 1)
    return value - (1 << 64) if value >> 63 else value


def lost(timestamp_ns: int) -> bytes:
    """Return a placeholder that occupies the sequence of a message lost to corruption, and is never delivered."""
    return _LOST_HEAD + varint(timestamp_ns)


def is_lost(message: bytes | memoryview) -> bool:
    """Return whether `message` is a placeholder for a lost message. A real message starts with its sequence."""
    return message[:1] == _LOST_HEAD


def subject(message: bytes) -> str:
    """Return the message's channel name, or an empty string if the field is absent. Raises CorruptionError."""
    position = _varint(message, 1)[1] if message[:1] == SEQUENCE_TAG.to_bytes() else 0
    if message[position : position + 1] != SUBJECT_TAG.to_bytes():
        return ""
    length, begin = _varint(message, position + 1)
    return message[begin : begin + length].decode(errors="replace")


def payload(message: bytes) -> bytes:
    """Return the message's payload, or b"" if the field is absent. Raises CorruptionError."""
    position = _varint(message, 1)[1] if message and message[0] == SEQUENCE_TAG else 0
    while position < len(message) and message[position] in BYTES_TAGS:
        length, begin = _varint(message, position + 1)
        if message[position] == DATA_TAG:
            return message[begin : begin + length]
        position = begin + length
    return b""


def with_data(message: bytes, change: Callable[[bytes], bytes]) -> bytes:
    """Return `message` with its payload replaced by `change(payload)`.

    A message without a payload is returned unchanged. Raises CorruptionError.
    """
    position = _varint(message, 1)[1] if message[:1] == SEQUENCE_TAG.to_bytes() else 0
    while position < len(message) and message[position] in BYTES_TAGS:
        length, begin = _varint(message, position + 1)
        if message[position] == DATA_TAG:
            data = change(message[begin : begin + length])
            return b"".join((message[: position + 1], varint(len(data)), data, message[begin + length :]))
        position = begin + length
    return message


def redelivered(message: bytes, count: int) -> bytes:
    """Return `message` with `redelivered` set to true and `redeliveryCount` set to `count` (B271, B272)."""
    assert 0 < count < 1 << 32
    if count < 0x80:
        return message + REDELIVERED_HEAD + count.to_bytes()
    return message + REDELIVERED_HEAD + varint(count)


def varint(value: int) -> bytes:
    encoded = bytearray()
    while value > 0x7F:
        encoded.append(value & 0x7F | 0x80)
        value >>= 7
    encoded.append(value)
    return bytes(encoded)


def _varint(data: bytes, position: int) -> tuple[int, int]:
    """Decode the varint at `position`. Return its value and the position after it."""
    value = shift = 0
    end = len(data)
    while position < end and shift < VARINT_MAX_BITS:
        byte = data[position]
        position += 1
        value |= (byte & 0x7F) << shift
        if byte < 0x80:
            return value & (1 << VARINT_MAX_BITS) - 1, position
        shift += 7
    raise CorruptionError(f"message of {end} bytes", "a varint", f"an unterminated varint at byte {position}")
