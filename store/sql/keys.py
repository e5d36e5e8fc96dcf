"""Stores the payload encryption keys in the ServerInfo row, encrypted with the operator's key (O574, O576, O577).

A wrong operator key is therefore rejected before anything is changed, and after a key rotation the old operator key is
not needed. The original stores no keys, so in its databases the key is checked by decrypting messages.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from hashlib import sha256
from typing import Final

from google.protobuf.message import DecodeError

from store.encryption.keyring import (
    KEY_ID_BYTES,
    KEY_REQUIRED_TEXT,
    WRONG_KEY_TEXT,
    Keyring,
    must_store,
    stored_keyring,
)
from store.encryption.operator_key import OperatorKey, WrappingKey
from store.encryption.payloads import looks_encrypted
from store.errors import CorruptionError, EncryptionKeyError
from store.original.original_pb2 import Message
from store.sql import rows_pb2 as pb
from store.sql.sealing import RowCipher

SAMPLES_MAX: Final = 10
"""Maximum number of the original's messages that are decrypted to check a key."""


@dataclass(frozen=True, slots=True)
class Encryption:
    """The ciphers of one database: `rows` for message rows and `copies` for exported snapshots."""

    rows: RowCipher
    copies: Keyring | None
    """The keyring that encrypts the snapshot files exported for other nodes, or None if they are not encrypted."""


def wrapped_keys(info: pb.ServerInfo) -> bytes | None:
    """Return the stored payload keys in their encrypted form, or None if the database is not encrypted."""
    return info.encryption.keys or None


def open_encryption(
    info: pb.ServerInfo, operator_key: OperatorKey | None, original_messages: Iterable[bytes]
) -> Encryption | None:
    """Return the ciphers for the database that `info` describes, and record any change to its keys in `info`.

    Return None if the database is not encrypted and encryption is not requested. Otherwise `operator_key.must_encrypt`
    is set to whether new rows are encrypted: an encrypted database stays encrypted unless the operator turns encryption
    off.

    `original_messages` is a sample of the stored messages, which is read only if the original wrote the database.
    Raises EncryptionKeyError, in which case `info` is unchanged.
    """
    wrapped = wrapped_keys(info)
    known = stored_keyring(wrapped, operator_key)
    has_original_rows = info.encryption.has_original_rows
    if known is None:
        has_original_rows = not info.HasField("position")
        encrypted = _encrypted_samples(original_messages) if has_original_rows else []
        if encrypted:
            _check_key(encrypted, operator_key)
        elif operator_key is None or not operator_key.must_encrypt:
            return None
    assert operator_key is not None
    is_sealing = operator_key.must_encrypt = operator_key.must_encrypt is not False
    keys = operator_key.payload_keys()
    if known is not None:
        older = known.data_keys().values()
        keys = list(dict.fromkeys([*keys[:is_sealing], *older]))
    wrapping = operator_key.new_wrapping() if known is None else known.wrapping
    keyring = _keyring(keys, operator_key, wrapping)
    if known is None or keyring.data_keys() != known.data_keys() or must_store(wrapped, keyring):
        info.encryption.keys = keyring.wrapped()
        info.encryption.has_original_rows = has_original_rows
    return Encryption(
        RowCipher(keys, operator_key.cipher, is_sealing=is_sealing, has_original_rows=has_original_rows),
        Keyring.new(operator_key.cipher, wrapping) if is_sealing else None,
    )


def drop_old_keys(info: pb.ServerInfo, operator_key: OperatorKey) -> bool:
    """Remove the encryption keys that are obsolete once all message rows have been re-encrypted or decrypted.

    Only the newest key remains after re-encryption, and none after decryption.

    Return False if the caller must convert all rows again and repeat this call. That happens after decrypting the
    original's rows: the first pass marks rows as unencrypted, and the second removes those markers, which a server
    without keys would not strip.
    """
    if operator_key.must_encrypt:
        newest = operator_key.payload_keys()[0]
        info.encryption.keys = _keyring([newest], operator_key, operator_key.new_wrapping()).wrapped()
    elif not info.encryption.has_original_rows:
        info.ClearField("encryption")
        return True
    info.encryption.has_original_rows = False
    return bool(operator_key.must_encrypt)


def _keyring(keys: Iterable[bytes], operator_key: OperatorKey, wrapping: WrappingKey | None) -> Keyring:
    """Return a keyring of the payload keys, in which each key's ID is derived from its SHA-256 hash."""
    return Keyring(
        {sha256(key).digest()[:KEY_ID_BYTES]: key for key in keys}, cipher=operator_key.cipher, wrapping=wrapping
    )


def _encrypted_samples(messages: Iterable[bytes]) -> list[bytes]:
    """Return up to SAMPLES_MAX messages that appear to be encrypted.

    `messages` is always exhausted, because a streamed result must be read to its end.
    """
    samples: list[bytes] = []
    for message in messages:
        if len(samples) < SAMPLES_MAX and _looks_encrypted(message):
            samples.append(message)
    return samples


def _looks_encrypted(message: bytes) -> bool:
    try:
        decoded = Message.FromString(message)
    except DecodeError:  # the damage is reported when the message is read
        return False
    return looks_encrypted(decoded.data, decoded.sequence)


def _check_key(encrypted: Iterable[bytes], operator_key: OperatorKey | None) -> None:
    """Raise EncryptionKeyError unless the key decrypts one of the messages. One suffices, as some may be damaged."""
    if operator_key is None:
        raise EncryptionKeyError(KEY_REQUIRED_TEXT)
    cipher = RowCipher(operator_key.payload_keys(), operator_key.cipher, is_sealing=False, has_original_rows=True)
    for message in encrypted:
        try:
            cipher.from_rows([message])
        except CorruptionError:
            continue
        return
    raise EncryptionKeyError(WRONG_KEY_TEXT)
