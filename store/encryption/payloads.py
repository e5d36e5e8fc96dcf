"""Encrypts and decrypts individual message payloads in the original's format (O573, O574, O580). Pure.

    u8 cipher (1 AES, 2 CHACHA) | 12-byte nonce | ciphertext | 16-byte tag

An empty payload stays empty (O570). A payload that starts with any other byte is treated as plaintext and returned
unchanged. A plaintext payload that starts with 1 or 2 therefore cannot be distinguished from an encrypted one (O575).
"""

from collections.abc import Callable
from hashlib import sha256
from typing import Final, cast

lazy from cryptography.exceptions import InvalidTag
lazy from cryptography.hazmat.primitives.ciphers.aead import AESGCM, ChaCha20Poly1305

from store.encryption.ciphers import NONCE_BYTES, TAG_BYTES, Cipher, create_aead
from store.errors import DecryptionError

OVERHEAD_BYTES: Final = 1 + NONCE_BYTES + TAG_BYTES

CIPHER_CACHE_MAX: Final = 4096
"""The maximum number of cached keys. There is one key for each combination of channel and cipher."""

Encrypt = Callable[[bytes, bytes, None], bytes]
"""An AEAD encryption function. Its arguments are the nonce, the payload, and None for the associated data."""

_CODES: Final = frozenset(Cipher)


def master_key(key_text: str | bytes | bytearray) -> bytes:
    """Hash the operator's passphrase into the master key, from which each channel's key is derived."""
    return sha256(key_text.encode() if isinstance(key_text, str) else key_text).digest()


def looks_encrypted(payload: bytes, seq: int) -> bool:
    """Return whether the payload of message `seq` appears to have been encrypted by the original.

    The original's nonce ends with a 64-bit counter that never exceeds the sequence, so a plaintext payload is very
    unlikely to match by accident.
    """
    return len(payload) > OVERHEAD_BYTES and payload[0] in _CODES and 0 < int.from_bytes(payload[5:13]) <= seq


class PayloadCipher:
    """Encrypts payloads with one cipher and decrypts those of either cipher, using a separate key per channel."""

    def __init__(self, key: str | bytes | bytearray, cipher: str = "AES", *, is_text: bool = True) -> None:
        """`key` is the operator's passphrase if `is_text`, or else the hash of it. `cipher` is AES or CHACHA."""
        self._cipher = Cipher[cipher]
        self._master_key = master_key(key) if is_text else bytes(cast("bytes", key))
        self._ciphers: dict[tuple[str, int], AESGCM | ChaCha20Poly1305] = {}
        self._nonces: dict[str, int] = {}

    def begin(self, channel: str, nonce: bytes) -> None:
        """Set the nonce for the next payload encrypted for `channel`. Each later payload uses the previous nonce + 1.

        The caller must choose it so that no process has ever used any of these nonces for the channel.
        """
        assert len(nonce) == NONCE_BYTES
        self._nonces[channel] = int.from_bytes(nonce)

    def seal(self, channel: str, payload: bytes) -> bytes:
        """Encrypt `payload` with the channel's next nonce. The first nonce must have been set with `begin`."""
        if not payload:
            return payload
        number = self._nonces[channel]
        self._nonces[channel] = (number + 1) % (1 << 8 * NONCE_BYTES)
        nonce = number.to_bytes(NONCE_BYTES)
        code, encrypt = self.encryptor(channel)
        return b"".join((code, nonce, encrypt(nonce, payload, None)))

    def encryptor(self, channel: str) -> tuple[bytes, Encrypt]:
        """Return the byte that identifies the cipher and the channel's encryption function, for bulk encryption.

        The caller builds each encrypted payload from that byte, a nonce and the function's result. It must skip empty
        payloads, and must not use a nonce that any process has ever used for the channel.
        """
        return self._cipher.to_bytes(), self._channel_cipher(channel, self._cipher).encrypt

    def open(self, channel: str, payload: bytes) -> bytes:
        """Decrypt `payload`, or return it unchanged if it is not encrypted.

        Raises DecryptionError if the key is wrong, the payload is damaged, or it is plaintext that starts with 1 or 2.
        """
        if not payload or payload[0] not in _CODES:
            return payload
        nonce_end = 1 + NONCE_BYTES
        if len(payload) > nonce_end:
            try:
                return self._channel_cipher(channel, payload[0]).decrypt(
                    payload[1:nonce_end], payload[nonce_end:], None
                )
            except InvalidTag:
                pass
        raise DecryptionError(f"a payload of {len(payload)} bytes in channel {channel}")

    def _channel_cipher(self, channel: str, code: int) -> AESGCM | ChaCha20Poly1305:
        aead = self._ciphers.get((channel, code))
        if aead is None:
            salted = b"".join((self._master_key, b".", channel.encode()))
            # The leading zeros reproduce a bug in the original, on which all its encrypted stores depend.
            key = sha256(bytes(len(salted)) + salted).digest()
            if len(self._ciphers) >= CIPHER_CACHE_MAX:
                self._ciphers.clear()
            aead = self._ciphers[channel, code] = create_aead(Cipher(code), key)
        return aead
