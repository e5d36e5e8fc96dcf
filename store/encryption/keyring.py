"""The data keys of a store or journal. Values are encrypted with the newest key and can be decrypted with any.

An encrypted ("sealed") value is `u8 cipher | 8-byte key ID | 16-byte salt | u64 counter | ciphertext | 16-byte tag`.

- Nonces never repeat. Each Keyring instance derives its own key from the data key and a random salt, and uses a counter
  as the nonce. This is safe across crashes, and when other nodes use the same data key.
- A value's location (its channel and sequence, or its index and term) is authenticated as associated data.
- Data keys leave memory only when wrapped with the operator's key, or when sent to another node with a snapshot.
"""

import hmac
import os
import struct
from collections.abc import Collection, Iterable, Mapping
from itertools import count
from typing import Final

lazy from cryptography.exceptions import InvalidTag
lazy from cryptography.hazmat.primitives.ciphers.aead import AESGCM, ChaCha20Poly1305

from store.encryption.ciphers import KEY_BYTES, NONCE_BYTES, TAG_BYTES, Cipher, create_aead
from store.encryption.operator_key import SALT_BYTES, OperatorKey, WrappingKey
from store.errors import DecryptionError, EncryptionKeyError

KEY_ID_BYTES: Final = 8
HEAD: Final = struct.Struct(f"<B{KEY_ID_BYTES}s{SALT_BYTES}sQ")
OVERHEAD_BYTES: Final = HEAD.size + TAG_BYTES

CIPHER_CACHE_MAX: Final = 1024
"""The maximum number of derived keys cached for decryption. Stored data has one for each start of a node."""

KEY_REQUIRED_TEXT: Final = "store is encrypted, key required"
"""The startup error if the store is encrypted and no key was given (O577)."""
WRONG_KEY_TEXT: Final = "encryption key does not match the store"
"""The startup error if the given key is not the key that the store was encrypted with (O576)."""

_ENTRY_BYTES: Final = KEY_ID_BYTES + KEY_BYTES
_FINISHED: Final = b"\0"
_UNFINISHED: Final = b"\1"


class Keyring:
    """A set of data keys that encrypts and decrypts values.

    Only one thread at a time may call `seal`. All other methods are thread-safe.
    """

    def __init__(
        self,
        keys: Mapping[bytes, bytes],
        *,
        cipher: Cipher,
        wrapping: WrappingKey | None = None,
        is_sealing: bool = True,
        is_renewing: bool = False,
    ) -> None:
        """`keys` maps IDs to data keys, newest first. `wrapping` encrypts them, and is required to store them."""
        self.newest_id = next(iter(keys))
        self.is_sealing = is_sealing
        """True if new values are to be encrypted. Existing values can be decrypted either way."""
        self.is_renewing = is_renewing
        """True while a key rotation is re-encrypting all data with the newest key."""
        self.wrapping = wrapping
        self._keys = dict(keys)
        self._cipher = cipher
        self._ciphers: dict[bytes, AESGCM | ChaCha20Poly1305] = {}
        self._prefix = bytes((cipher,)) + self.newest_id + os.urandom(SALT_BYTES)
        self._numbers = count()
        self._sealer = self._derive(self._prefix)

    @classmethod
    def new(cls, cipher: Cipher, wrapping: WrappingKey | None = None) -> Keyring:
        return cls(_new_key(), cipher=cipher, wrapping=wrapping)

    # ---- values

    def seal(self, data: bytes | memoryview, bound_to: bytes) -> tuple[bytes, bytes]:
        """Encrypt `data`, with `bound_to` as associated data. Return the header and the ciphertext.

        They are returned separately so that the caller can join them with its other buffers in a single copy.
        """
        number = next(self._numbers)
        nonce = number.to_bytes(NONCE_BYTES, "little")
        return self._prefix + number.to_bytes(8, "little"), self._sealer.encrypt(nonce, data, bound_to)

    def open(self, sealed: bytes, bound_to: bytes) -> bytes:
        """Decrypt a value that `seal` encrypted with the same `bound_to`. Raises DecryptionError."""
        if len(sealed) >= OVERHEAD_BYTES:
            prefix, number = sealed[: HEAD.size - 8], sealed[HEAD.size - 8 : HEAD.size]
            cipher = self._ciphers.get(prefix)
            if cipher is None:
                cipher = self._derive(prefix)
            nonce = number + bytes(NONCE_BYTES - len(number))
            try:
                return cipher.decrypt(nonce, memoryview(sealed)[HEAD.size :], bound_to)
            except InvalidTag:
                pass
        raise DecryptionError(f"a value of {len(sealed)} bytes")

    def peek(self, start: bytes) -> bytes:
        """Decrypt the `start` of a sealed value WITHOUT authenticating it. Clients must never receive the result.

        Both ciphers XOR the data with a key stream, so encrypting it again decrypts it. The tag is discarded.
        """
        prefix, number = start[: HEAD.size - 8], start[HEAD.size - 8 : HEAD.size]
        cipher = self._ciphers.get(prefix) or self._derive(prefix)
        return cipher.encrypt(number.ljust(NONCE_BYTES, b"\0"), start[HEAD.size :], None)[:-TAG_BYTES]

    def _derive(self, prefix: bytes) -> AESGCM | ChaCha20Poly1305:
        """Derive and cache the AEAD object for values that start with `prefix` (cipher, key ID and salt)."""
        data_key = self._keys.get(key_id(prefix))
        if data_key is None or prefix[0] not in frozenset(Cipher):
            raise DecryptionError(f"a value of data key {key_id(prefix).hex()} and cipher {prefix[0]}")
        cipher = create_aead(Cipher(prefix[0]), hmac.digest(data_key, prefix, "sha256"))
        if len(self._ciphers) >= CIPHER_CACHE_MAX:
            self._ciphers.clear()
        self._ciphers[prefix] = cipher
        return cipher

    # ---- data keys

    def wrapped(self) -> bytes:
        """Return the keyring's stored form: the wrapped data keys, and whether a key rotation is in progress."""
        assert self.wrapping is not None
        return self.wrapping.wrap((_UNFINISHED if self.is_renewing else _FINISHED) + self.exported())

    def data_keys(self) -> dict[bytes, bytes]:
        """Return the data keys by key ID, newest first."""
        return dict(self._keys)

    def exported(self) -> bytes:
        """Return the data keys unencrypted, for a node that receives a snapshot. The result must not be stored."""
        return b"".join(number + key for number, key in self._keys.items())

    def joined(self, exported: bytes) -> Keyring:
        """Return a keyring that also has the keys `exported` by another node, to decrypt its snapshot."""
        return self._with_keys(self._keys | _decode_keys(exported), is_renewing=False)

    def renewed(self) -> Keyring:
        """Return a keyring with a new data key to start a key rotation, or this keyring if one is in progress."""
        return self if self.is_renewing else self._with_keys(_new_key() | self._keys, is_renewing=True)

    def reduced(self, used: Collection[bytes] = (), *, is_renewing: bool = False) -> Keyring:
        """Return a keyring with only the newest key and those in `used`. Key rotation ends unless `is_renewing`."""
        keys = {number: key for number, key in self._keys.items() if number == self.newest_id or number in used}
        return self._with_keys(keys, is_renewing=is_renewing)

    def _with_keys(self, keys: Mapping[bytes, bytes], *, is_renewing: bool) -> Keyring:
        return Keyring(
            keys,
            cipher=self._cipher,
            wrapping=self.wrapping,
            is_sealing=self.is_sealing,
            is_renewing=is_renewing,
        )


def key_id(sealed: bytes | memoryview) -> bytes:
    """Return the ID of the key that encrypted the value `sealed`. Only the value's header is needed."""
    return bytes(sealed[1 : 1 + KEY_ID_BYTES])


def open_keyring(wrapped: bytes | None, given: OperatorKey | None) -> Keyring | None:
    """Unwrap the stored data keys with the operator's key, `given`. Return None if nothing is or will be encrypted.

    If no keys are stored and encryption is enabled, a new keyring is created. The caller must store the keyring if it
    is new or was rewrapped, which `must_store` checks. Raises EncryptionKeyError if the operator's key is missing or
    wrong.
    """
    if wrapped is None:
        return Keyring.new(given.cipher, given.new_wrapping()) if given is not None and given.must_encrypt else None
    if given is None:
        raise EncryptionKeyError(KEY_REQUIRED_TEXT)
    unwrapped = given.unwrap(wrapped)
    if unwrapped is None:
        raise EncryptionKeyError(WRONG_KEY_TEXT)
    content, wrapping = unwrapped
    return Keyring(
        _decode_keys(content[1:]),
        cipher=given.cipher,
        wrapping=given.new_wrapping() if wrapping is None else wrapping,
        is_sealing=given.must_encrypt is not False,
        is_renewing=content[:1] == _UNFINISHED,
    )


def stored_keyring(wrapped: bytes | None, given: OperatorKey | None) -> Keyring | None:
    """Decrypt the stored data keys `wrapped` with the operator's key `given`. Return None if none are stored."""
    return None if wrapped is None else open_keyring(wrapped, given)


def must_store(wrapped: bytes | None, keyring: Keyring | None) -> bool:
    """Return whether `keyring` must replace the stored keys, because it is new or the operator's key has changed."""
    if keyring is None or keyring.wrapping is None:
        return False
    return wrapped is None or not wrapped.startswith(keyring.wrapping.salt)


def received_keyring(exported: bytes) -> Keyring | None:
    """Return a keyring of the data keys that came with a snapshot, for a node without encryption. None if none came.

    The keyring is not used to encrypt new values, and its keys cannot be stored.
    """
    return Keyring(_decode_keys(exported), cipher=Cipher.AES, is_sealing=False) if exported else None


def _new_key() -> dict[bytes, bytes]:
    return {os.urandom(KEY_ID_BYTES): os.urandom(KEY_BYTES)}


def _decode_keys(exported: bytes) -> dict[bytes, bytes]:
    if len(exported) % _ENTRY_BYTES:
        raise DecryptionError(f"a list of data keys of {len(exported)} bytes")
    entries: Iterable[bytes] = (exported[at : at + _ENTRY_BYTES] for at in range(0, len(exported), _ENTRY_BYTES))
    return {entry[:KEY_ID_BYTES]: entry[KEY_ID_BYTES:] for entry in entries}
