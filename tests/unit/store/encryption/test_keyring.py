"""Data keys: the format of encrypted values, which keys decrypt them, and rotation of the operator's key."""

import hmac

import pytest
from cryptography.hazmat.primitives.ciphers.aead import AESGCM, ChaCha20Poly1305

from store.encryption.ciphers import Cipher
from store.encryption.keyring import (
    OVERHEAD_BYTES,
    Keyring,
    key_id,
    must_store,
    open_keyring,
    received_keyring,
    stored_keyring,
)
from store.encryption.operator_key import OperatorKey
from store.errors import DecryptionError, EncryptionKeyError

PLACE = b"channel and sequence"


def operator_key(*texts: bytes, must_encrypt: bool | None = True, cipher: Cipher = Cipher.AES) -> OperatorKey:
    """Return an operator key whose current text is the first one, followed by older texts."""
    return OperatorKey(texts[0], cipher=cipher, older=texts[1:], must_encrypt=must_encrypt)


def sealed(keyring: Keyring, data: bytes = b"data", place: bytes = PLACE) -> bytes:
    """Encrypt `data`, and return the result as one byte string."""
    return b"".join(keyring.seal(data, place))


@pytest.mark.spec("O573", "O574")
@pytest.mark.parametrize(("cipher", "made"), [(Cipher.AES, AESGCM), (Cipher.CHACHA, ChaCha20Poly1305)])
def test_encrypted_value_has_the_documented_format(cipher: Cipher, made: type[AESGCM | ChaCha20Poly1305]) -> None:
    keyring = Keyring({b"datakey1": bytes(range(32))}, cipher=cipher)
    for number in range(3):
        value = sealed(keyring, b"text")
        assert value[:9] == bytes([cipher]) + b"datakey1"
        assert value[25:33] == number.to_bytes(8, "little")
        key = hmac.digest(bytes(range(32)), value[:25], "sha256")
        assert made(key).decrypt(value[25:33] + bytes(4), value[33:], PLACE) == b"text"
        assert len(value) == 4 + OVERHEAD_BYTES


@pytest.mark.spec("O574")
def test_nonces_never_repeat_across_restarts_or_nodes() -> None:
    given = operator_key(b"k")
    first = open_keyring(None, given)
    assert first is not None
    again = open_keyring(first.wrapped(), given)
    copied = Keyring.new(Cipher.AES).joined(first.exported())
    assert again is not None
    values = [sealed(keyring) for keyring in (first, again, first.joined(b""), copied) for _ in range(100)]
    assert len({value[:33] for value in values}) == len(values)
    assert all(copied.open(value, PLACE) == b"data" for value in values)


def test_damaged_or_relocated_value_is_refused() -> None:
    keyring = Keyring.new(Cipher.AES)
    value = sealed(keyring)
    for position in range(len(value)):
        changed = bytearray(value)
        changed[position] ^= 4
        with pytest.raises(DecryptionError):
            keyring.open(bytes(changed), PLACE)
    for wrong, place in ((value, b"elsewhere"), (value[:-1], PLACE), (value[:20], PLACE), (b"", PLACE)):
        with pytest.raises(DecryptionError):
            keyring.open(wrong, place)


@pytest.mark.spec("O571", "O576", "O577")
def test_keyring_is_created_only_on_request_and_needs_the_operators_key() -> None:
    keyring = open_keyring(None, operator_key(b"right"))
    assert keyring is not None
    assert must_store(None, keyring)
    wrapped = keyring.wrapped()
    assert b"right" not in wrapped
    assert keyring.exported()[8:40] not in wrapped
    again = open_keyring(wrapped, operator_key(b"right"))
    assert again is not None
    assert not must_store(wrapped, again)
    assert again.open(sealed(keyring), PLACE) == b"data"
    with pytest.raises(EncryptionKeyError, match=r"^encryption key does not match the store$"):
        open_keyring(wrapped, operator_key(b"wrong"))
    with pytest.raises(EncryptionKeyError, match=r"^store is encrypted, key required$"):
        open_keyring(wrapped, None)
    assert open_keyring(None, None) is None
    assert open_keyring(None, operator_key(b"k", must_encrypt=None)) is None
    assert open_keyring(None, operator_key(b"k", must_encrypt=False)) is None
    assert stored_keyring(None, operator_key(b"k")) is None


def test_rotating_the_operators_key_rewraps_the_data_keys() -> None:
    first = open_keyring(None, operator_key(b"old"))
    assert first is not None
    value, wrapped = sealed(first), first.wrapped()
    changed = open_keyring(wrapped, operator_key(b"new", b"older", b"old"))
    assert changed is not None
    assert must_store(wrapped, changed)
    wrapped = changed.wrapped()
    found = open_keyring(wrapped, operator_key(b"new"))
    assert found is not None
    assert found.open(value, PLACE) == b"data"
    with pytest.raises(EncryptionKeyError):
        open_keyring(wrapped, operator_key(b"old"))


@pytest.mark.spec("O578")
def test_encrypted_data_stays_readable_after_encryption_is_turned_off() -> None:
    keyring = open_keyring(None, operator_key(b"k"))
    assert keyring is not None
    for must_encrypt, is_sealing in ((True, True), (None, True), (False, False)):
        again = open_keyring(keyring.wrapped(), operator_key(b"k", must_encrypt=must_encrypt))
        assert again is not None
        assert again.is_sealing == is_sealing


def test_interrupted_data_key_rotation_resumes_with_the_same_new_key() -> None:
    given = operator_key(b"k")
    keyring = open_keyring(None, given)
    assert keyring is not None
    old = sealed(keyring)
    renewed = keyring.renewed()
    assert renewed.newest_id != keyring.newest_id
    again = open_keyring(renewed.wrapped(), given)
    assert again is not None
    assert again.renewed().newest_id == renewed.newest_id
    assert again.open(old, PLACE) == b"data"
    assert again.reduced({key_id(old)}).open(old, PLACE) == b"data"
    done = again.reduced()
    assert not done.is_renewing
    with pytest.raises(DecryptionError, match="a value of data key"):
        done.open(old, PLACE)


@pytest.mark.spec("O579")
def test_exported_keys_decrypt_on_another_node() -> None:
    other, own = Keyring.new(Cipher.CHACHA), Keyring.new(Cipher.AES)
    value = sealed(other)
    joined = own.joined(other.exported())
    assert joined.newest_id == own.newest_id
    assert joined.open(value, PLACE) == b"data"
    received = received_keyring(other.exported())
    assert received is not None
    assert received.open(value, PLACE) == b"data"
    assert received_keyring(b"") is None
    with pytest.raises(DecryptionError):
        received_keyring(b"no keys")


@pytest.mark.spec("O572")
def test_forgotten_operator_key_decrypts_nothing() -> None:
    given = operator_key(b"k")
    keyring = open_keyring(None, given)
    assert keyring is not None
    given.forget()
    with pytest.raises(EncryptionKeyError):
        open_keyring(keyring.wrapped(), given)
