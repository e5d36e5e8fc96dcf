"""Encrypted payloads in the original server's format.

Every expected value is either computed here from the documented format or a recorded constant.
"""

import hashlib
from collections.abc import Callable

import pytest
from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes
from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305

from store.encryption.payloads import OVERHEAD_BYTES, PayloadCipher
from store.errors import DecryptionError

KEY = "a key of any length"
RANDOM = bytes.fromhex("0a0b0c0d")


def channel_key(key_text: str, channel: str) -> bytes:
    """Derive a channel's key in the same way as the original server, independently of the code under test."""
    digest = hashlib.sha256()
    for _ in range(32 + 1 + len(channel.encode())):
        digest.update(b"\0")
    digest.update(hashlib.sha256(key_text.encode()).digest())
    digest.update(f".{channel}".encode())
    return digest.digest()


def aes(key: bytes, nonce: bytes, text: bytes) -> bytes:
    """Encrypt with AES-256-GCM, through a different API than the code under test uses."""
    encryptor = Cipher(algorithms.AES256(key), modes.GCM(nonce)).encryptor()
    return encryptor.update(text) + encryptor.finalize() + encryptor.tag


def chacha(key: bytes, nonce: bytes, text: bytes) -> bytes:
    return ChaCha20Poly1305(key).encrypt(nonce, text, b"")


def begun(cipher: str = "AES", *, key: str = KEY, channel: str = "foo", last_seq: int = 0) -> PayloadCipher:
    """Return a cipher that is ready to encrypt for `channel`."""
    made = PayloadCipher(key, cipher)  # type: ignore[arg-type]
    made.begin(channel, RANDOM + (last_seq + 1).to_bytes(8))
    return made


@pytest.mark.spec("O573", "O580")
@pytest.mark.parametrize(("name", "code", "encrypt"), [("AES", b"\x01", aes), ("CHACHA", b"\x02", chacha)])
@pytest.mark.parametrize("channel", ["foo", "größe.9"])
def test_encrypted_payload_has_the_original_servers_format(
    name: str, code: bytes, encrypt: Callable[[bytes, bytes, bytes], bytes], channel: str
) -> None:
    """A payload consists of a byte that identifies the cipher, the nonce, and the ciphertext with its tag.

    The key is derived per channel, and the nonce ends in a counter that starts at the channel's next sequence.
    """
    cipher = begun(name, channel=channel, last_seq=0x1FF)
    for end, text in (("0200", b"first"), ("0201", b"second" * 1000)):
        nonce = RANDOM + bytes.fromhex("000000000000" + end)
        expected = code + nonce + encrypt(channel_key(KEY, channel), nonce, text)
        assert cipher.seal(channel, text) == expected
        assert len(expected) == len(text) + OVERHEAD_BYTES
        assert PayloadCipher(KEY).open(channel, expected) == text


@pytest.mark.spec("O580")
def test_ciphertexts_match_the_recorded_test_vectors() -> None:
    assert (
        begun("AES", key="key").seal("foo", b"hello").hex()
        == "010a0b0c0d0000000000000001033228a19da1060299632478338dfa23e351179a9e"
    )
    assert (
        begun("CHACHA", key="key").seal("foo", b"hello").hex()
        == "020a0b0c0d000000000000000152cc6c4273ee1daf65ccf502a98a0d52f2baf4ffc0"
    )


@pytest.mark.spec("O580")
def test_nonce_counter_carries_into_the_random_prefix() -> None:
    cipher = begun(last_seq=(1 << 64) - 2)
    first, second = cipher.seal("foo", b"x"), cipher.seal("foo", b"x")
    assert first[1:13].hex() == "0a0b0c0dffffffffffffffff"
    assert second[1:13].hex() == "0a0b0c0e0000000000000000"


@pytest.mark.spec("O570")
def test_empty_payloads_stay_empty() -> None:
    cipher = begun()
    assert cipher.seal("foo", b"") == b""
    assert cipher.open("foo", b"") == b""


@pytest.mark.spec("O575")
def test_payload_without_a_cipher_byte_is_plain_text() -> None:
    assert PayloadCipher(KEY).open("foo", b"\x03plain") == b"\x03plain"
    assert PayloadCipher(KEY).open("foo", b"plain") == b"plain"


@pytest.mark.spec("O576")
@pytest.mark.parametrize("cipher", ["AES", "CHACHA"])
def test_wrong_key_and_damage_are_refused(cipher: str) -> None:
    sealed = begun(cipher).seal("foo", b"hello")
    changed = sealed[:-1] + bytes([sealed[-1] ^ 1])
    with pytest.raises(DecryptionError, match="a payload of 34 bytes in channel foo"):
        PayloadCipher("another key").open("foo", sealed)
    for channel, payload in (
        ("bar", sealed),
        ("foo", changed),
        ("foo", sealed[:-1]),
        ("foo", sealed[:13]),
        ("foo", b"\1"),
    ):
        with pytest.raises(DecryptionError):
            PayloadCipher(KEY).open(channel, payload)


@pytest.mark.spec("O572")
def test_caller_may_overwrite_the_key_afterwards() -> None:
    key = bytearray(KEY.encode())
    cipher = PayloadCipher(key)
    key[:] = bytes(len(key))
    assert cipher.open("foo", begun().seal("foo", b"hello")) == b"hello"
