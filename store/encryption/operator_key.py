"""The operator's key: the passphrase that unwraps the data keys, and older passphrases that are still accepted.

This server's own format does not encrypt messages with the passphrase, so changing it only requires rewrapping the data
keys. The passphrase may be weak, so keys are derived from it with scrypt, which makes guessing slow.
"""

import os
from collections.abc import Sequence
from dataclasses import dataclass
from hashlib import scrypt
from typing import Final

lazy from cryptography.exceptions import InvalidTag
lazy from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from store.encryption.ciphers import KEY_BYTES, NONCE_BYTES, Cipher
from store.encryption.payloads import master_key

SALT_BYTES: Final = 16
SCRYPT_COST: Final = 2**14
SCRYPT_BLOCK: Final = 8
"""The scrypt block size. With SCRYPT_COST, each passphrase tried takes 16 MiB and 50 ms (measured)."""


@dataclass(frozen=True, slots=True)
class WrappingKey:
    """A key derived from a passphrase and a salt. It encrypts the data keys."""

    salt: bytes
    key: bytes

    @classmethod
    def derive(cls, text: bytes | bytearray, salt: bytes) -> WrappingKey:
        return cls(salt, scrypt(text, salt=salt, n=SCRYPT_COST, r=SCRYPT_BLOCK, p=1, dklen=KEY_BYTES))

    def wrap(self, content: bytes) -> bytes:
        """Encrypt `content`, and return the salt, the nonce and the ciphertext concatenated."""
        nonce = os.urandom(NONCE_BYTES)
        return self.salt + nonce + AESGCM(self.key).encrypt(nonce, content, None)


class OperatorKey:
    """The operator's encryption settings: passphrases and a cipher. A passphrase may have any length (O573)."""

    def __init__(
        self,
        text: bytes | bytearray,
        *,
        cipher: Cipher,
        older: Sequence[bytes | bytearray] = (),
        must_encrypt: bool | None = True,
    ) -> None:
        """Store the current passphrase `text`, and the `older` passphrases that may still decrypt existing data.

        `must_encrypt` sets whether new data is encrypted. With None, it is encrypted if existing data is.
        """
        self.cipher = cipher
        self.must_encrypt = must_encrypt
        self._texts = [bytearray(passphrase) for passphrase in (text, *older)]
        self._derived: dict[tuple[int, bytes], WrappingKey] = {}

    def new_wrapping(self) -> WrappingKey:
        return WrappingKey.derive(self._texts[0], os.urandom(SALT_BYTES))

    def unwrap(self, wrapped: bytes) -> tuple[bytes, WrappingKey | None] | None:
        """Decrypt `wrapped`, trying each passphrase. Return the content and the wrapping key, or None if none works.

        The returned wrapping key is None if an older passphrase matched, because the content then has to be rewrapped.
        """
        salt, nonce = wrapped[:SALT_BYTES], wrapped[SALT_BYTES : SALT_BYTES + NONCE_BYTES]
        for number in range(len(self._texts)):
            key = self._derived.get((number, salt))
            if key is None:
                key = self._derived[number, salt] = WrappingKey.derive(self._texts[number], salt)
            try:
                content = AESGCM(key.key).decrypt(nonce, wrapped[SALT_BYTES + NONCE_BYTES :], None)
            except InvalidTag:
                continue
            return content, None if number else key
        return None

    def payload_keys(self) -> list[bytes]:
        """Return one key per passphrase, for message payloads in the original's encryption format."""
        return [master_key(text) for text in self._texts]

    def forget(self) -> None:
        """Overwrite the passphrases in memory (O572). This object cannot decrypt anything afterwards."""
        for text in self._texts:
            text[:] = bytes(len(text))
        self._derived.clear()
