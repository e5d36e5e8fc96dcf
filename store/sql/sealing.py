"""Encrypts message payloads before they are written to the Messages table, and decrypts them (O570, O575, O580).

An encrypted payload has the format of the original, so its tools can read it with the key. A marker field, which those
tools ignore, is appended to the message, so that encrypted and unencrypted payloads are never confused. Only the rows
that the original wrote are encrypted without a marker.

Nonces never repeat: each process starts at a random 95-bit value and counts up across all channels and retries.
"""

import os
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from itertools import count
from typing import Final

from store.encryption.ciphers import NONCE_BYTES, Cipher
from store.encryption.payloads import OVERHEAD_BYTES, PayloadCipher, looks_encrypted
from store.entries.message import DATA_TAG, SUBJECT_TAG, seq, subject, varint, with_data
from store.errors import CorruptionError, DecryptionError

ENCRYPTED: Final = b"\xc0\x3e\x01"
"""Marker appended to a message whose payload is encrypted: field 1000 of MsgProto, set to 1."""

PLAIN: Final = b"\xc0\x3e\x00"
"""Marker for an unencrypted payload: field 1000 set to 0.

It is needed while the table may contain rows that the original encrypted, which have no marker.
"""

MARKER_BYTES: Final = len(ENCRYPTED)
assert len(PLAIN) == MARKER_BYTES

ROW_OVERHEAD_BYTES: Final = OVERHEAD_BYTES + 1 + MARKER_BYTES
"""Maximum number of bytes that encryption adds to a message, including one for a longer length prefix."""


VARINT_CONTINUATION: Final = 0x80


class RowCipher:
    """Encrypts messages into row data, in one thread at a time, and decrypts row data, in any thread."""

    def __init__(self, keys: Sequence[bytes], cipher: Cipher, *, is_sealing: bool, has_original_rows: bool) -> None:
        """Create a cipher from the payload keys, newest first.

        New rows are encrypted only if `is_sealing`. `has_original_rows` means that the table may contain unmarked rows
        written by the original.
        """
        self._ciphers = [PayloadCipher(key, cipher.name, is_text=False) for key in keys]
        self._is_sealing = is_sealing
        self._has_original_rows = has_original_rows
        self._nonces = count(int.from_bytes(os.urandom(NONCE_BYTES)) >> 1)  # halved so that it cannot overflow

    def to_rows(self, messages: Sequence[bytes]) -> list[bytes]:
        """Return the row data for `messages`, which must all belong to one channel.

        This is on the hot path, so it parses as little of each message as possible.
        """
        if not self._is_sealing:
            return [message + PLAIN for message in messages] if self._has_original_rows else list(messages)
        channel = next(filter(None, map(subject, messages)), "")  # a lost message's placeholder has no subject
        nonces = self._nonces
        code, encrypt = self._ciphers[0].encryptor(channel)

        def seal(payload: bytes) -> bytes:
            nonce = next(nonces).to_bytes(NONCE_BYTES)
            return b"".join((code, nonce, encrypt(nonce, payload, None))) if payload else payload

        begin, expected = _head(messages[0], channel)
        end = begin + len(expected)
        known_size, length = 0, b""
        rows = []
        for message in messages:
            start, stop = _payload_bounds(message, begin, expected)
            if start == stop:  # no payload, or a layout that needs a full parse
                sealed = with_data(message, seal)
                rows.append(message if sealed is message else sealed + ENCRYPTED)
                continue
            if stop - start != known_size:
                known_size = stop - start
                length = varint(known_size + OVERHEAD_BYTES)
            nonce = next(nonces).to_bytes(NONCE_BYTES)
            encrypted = encrypt(nonce, message[start:stop], None)
            rows.append(b"".join((message[:end], length, code, nonce, encrypted, message[stop:], ENCRYPTED)))
        return rows

    def is_current(self, row: bytes) -> bool:
        """Return whether `row` is encrypted with the newest key and the configured cipher."""
        if not self._is_sealing or not row.endswith(ENCRYPTED):
            return False
        channel, newest = subject(row), self._ciphers[0]
        code, _ = newest.encryptor(channel)
        is_current = False

        def check(payload: bytes) -> bytes:
            nonlocal is_current
            with suppress(DecryptionError):
                is_current = payload.startswith(code) and bool(newest.open(channel, payload))
            return payload

        with_data(row, check)
        return is_current

    def from_rows(self, rows: Sequence[bytes]) -> list[bytes]:
        """Return the decrypted messages of `rows`, which must all belong to one channel. Raises CorruptionError."""
        channel = subject(rows[0])
        newest = self._ciphers[0]
        begin, expected = _head(rows[0], channel)
        end = begin + len(expected)
        messages = []
        for row in rows:
            start, stop = _payload_bounds(row, begin, expected) if row.endswith(ENCRYPTED) else (0, 0)
            if start < stop:
                try:
                    data = newest.open(channel, row[start:stop])
                except DecryptionError:
                    pass  # probably encrypted with an older key
                else:
                    messages.append(b"".join((row[:end], varint(len(data)), data, row[stop:-MARKER_BYTES])))
                    continue
            messages.append(self._from_row(row))
        return messages

    def _from_row(self, row: bytes) -> bytes:
        """Decrypt one row of any format and key. This is the slow path of `from_rows`."""
        marker = row[-MARKER_BYTES:]
        if marker == ENCRYPTED:
            message = row[:-MARKER_BYTES]
            return with_data(message, partial(self._open, message))
        if marker == PLAIN:
            return row[:-MARKER_BYTES]
        return with_data(row, partial(self._open_original, row))

    def _open(self, message: bytes, payload: bytes) -> bytes:
        channel = subject(message)
        for cipher in self._ciphers:
            try:
                return cipher.open(channel, payload)
            except DecryptionError:
                continue
        where = f"channel {channel}, sequence {seq(message)}"
        raise CorruptionError(
            where, "data encrypted with one of the store's keys", f"{len(payload)} bytes that cannot be decrypted"
        )

    def _open_original(self, message: bytes, payload: bytes) -> bytes:
        """Decrypt the payload of a row that the original wrote, or return it as is if it looks unencrypted.

        Unlike the original, this also reads an unencrypted payload that begins with a cipher's code, 1 or 2 (O575).
        The original can also add rows unnoticed. Such a payload must both look encrypted and be authentic.
        """
        if not (self._has_original_rows or looks_encrypted(payload, seq(message))):
            return payload
        try:
            return self._open(message, payload)
        except CorruptionError:
            if self._has_original_rows and looks_encrypted(payload, seq(message)):
                raise
            return payload


def _head(message: bytes, channel: str) -> tuple[int, bytes]:
    """Return the offset after the sequence field of `message`, and the bytes expected from there to the payload.

    These are the subject field for `channel` and the payload's tag. Comparing them lets the caller find the payload of
    each message without parsing the protobuf.
    """
    name = channel.encode()
    return 1 + len(varint(seq(message))), b"".join(
        (SUBJECT_TAG.to_bytes(), varint(len(name)), name, DATA_TAG.to_bytes())
    )


def _payload_bounds(message: bytes, begin: int, expected: bytes) -> tuple[int, int]:
    """Locate the payload in an encoded message without a full protobuf parse, and return its start and end offsets.

    `expected` is the bytes that should lie between offset `begin` and the payload's length. The offsets are equal if
    there is no payload, if its length takes more than two bytes, or if the layout differs.
    """
    # A continuation bit means that this sequence has a longer encoding than the first message's.
    if not message.startswith(expected, begin) or message[begin - 1] >= VARINT_CONTINUATION:
        return 0, 0
    start = begin + len(expected) + 1
    size = message[start - 1]
    if size >= VARINT_CONTINUATION:
        size += (message[start] - 1) << 7  # the 1 cancels the first byte's continuation bit
        start += 1
        if message[start - 1] >= VARINT_CONTINUATION:
            return 0, 0
    return start, start + size
