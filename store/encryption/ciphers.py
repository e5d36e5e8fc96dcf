"""The ciphers for encryption at rest, and the codes that identify them in encrypted data. Pure."""

from enum import IntEnum
from typing import Final

lazy from cryptography.hazmat.primitives.ciphers.aead import AESGCM, ChaCha20Poly1305

KEY_BYTES: Final = 32
NONCE_BYTES: Final = 12
TAG_BYTES: Final = 16


class Cipher(IntEnum):
    """The supported ciphers. Their values are the codes that the original uses for them (O574)."""

    AES = 1
    """AES-256-GCM."""
    CHACHA = 2
    """ChaCha20-Poly1305."""


def create_aead(cipher: Cipher, key: bytes) -> AESGCM | ChaCha20Poly1305:
    """Return the authenticated encryption (AEAD) object for `cipher` and a key of KEY_BYTES bytes (O573)."""
    return AESGCM(key) if cipher == Cipher.AES else ChaCha20Poly1305(key)
