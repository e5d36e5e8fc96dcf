"""The options for encryption at rest (O36-O38, O169). The key is erased from memory after the store is opened."""

import platform
from collections.abc import Mapping, MutableMapping
from hashlib import sha256
from typing import Final, Self

from pydantic import ConfigDict

from server.config.models.checks import Frozen
from server.config.table.option_table import default
from server.errors import OptionError
from store.encryption.ciphers import Cipher
from store.encryption.operator_key import OperatorKey
from store.encryption.payloads import PayloadCipher

KEY_VARIABLE: Final = "NATS_STREAMING_ENCRYPTION_KEY"
"""The environment variable that holds the encryption key. It takes precedence over the option (O38)."""

OLD_KEYS_VARIABLE: Final = "NATS_STREAMING_ENCRYPTION_OLD_KEYS"
"""The environment variable that holds previous encryption keys, one per line, for key rotation.

Data that one of these keys unlocks is switched to the current key.
"""

_CIPHERS: Final = ("", *Cipher.__members__)
_INTEL: Final = ("x86_64", "amd64", "i386", "i686", "x86")


def take_keys(environ: MutableMapping[str, str]) -> dict[str, str]:
    """Remove the encryption keys from `environ`, so that child processes do not inherit them (O572).

    Return the removed variables with dummy values, so that a configuration reload still sees that they were set.
    """
    return {name: "forgotten" for name in (KEY_VARIABLE, OLD_KEYS_VARIABLE) if environ.pop(name, "")}


class KeyText:
    """Encryption keys, newest first, in buffers that `forget` can overwrite.

    All instances compare equal, so that a configuration reload does not mistake an erased key for a changed one.
    """

    __slots__ = ("texts",)

    def __init__(self, *texts: str) -> None:
        self.texts = [bytearray(text, "utf-8", "surrogateescape") for text in texts if text]

    def __eq__(self, other: object) -> bool:
        return isinstance(other, KeyText)

    def __hash__(self) -> int:
        return 0

    def __bool__(self) -> bool:
        return bool(self.texts)

    def __repr__(self) -> str:
        return "[REDACTED]"

    def forget(self) -> None:
        """Overwrite the keys with zeros and discard them (O572)."""
        for text in self.texts:
            text[:] = bytes(len(text))
        self.texts.clear()


class EncryptionOptions(Frozen):
    """The options for encryption at rest, including the keys."""

    model_config = ConfigDict(arbitrary_types_allowed=True)

    encrypt: bool | None = None
    """The value of `--encrypt`, or None if it was not given.

    If None, a key in a flag or configuration file enables encryption (O38). False disables it even with a key (O578).
    """
    cipher: str = default("encryption.cipher")
    key: KeyText = KeyText()
    """The current key, from the environment or else from the options (O571), followed by any previous keys."""
    given_digest: str = ""
    """Hash of the key given as a flag or in a configuration file, which lets a reload detect a change.

    Empty if no such key was given. A key in the environment alone does not enable encryption.
    """

    @classmethod
    def from_fields(cls, fields: Mapping[str, object], environ: Mapping[str, str]) -> Self:
        given = str(fields.get("key", ""))
        current = environ.get(KEY_VARIABLE) or given
        older = environ.get(OLD_KEYS_VARIABLE, "").splitlines() if current else []
        digest = sha256(given.encode("utf-8", "surrogateescape")).hexdigest() if given else ""
        if digest and environ.get(KEY_VARIABLE):
            digest = "not used"
        return cls.model_validate({**fields, "key": KeyText(current, *older), "given_digest": digest})

    @property
    def is_on(self) -> bool:
        return bool(self.given_digest) if self.encrypt is None else self.encrypt

    def check(self) -> None:
        """Raise OptionError for an unknown cipher or a missing key, in the original's wording (O37, O571)."""
        if not self.is_on:
            return
        if self.cipher.upper() not in _CIPHERS:
            raise OptionError("encryption cipher not supported", option="--encryption_cipher")
        if not self.key:
            raise OptionError("encryption key required", option="--encryption_key")

    def warnings(self) -> tuple[str, ...]:
        if self.given_digest and self.encrypt is False:
            return ("Encryption is disabled by --encrypt=false: the key only decrypts existing encrypted data",)
        return ()

    def operator_key(self) -> OperatorKey | None:
        """Return the operator's key, which wraps the data keys, or None if no key is configured.

        After use, the caller must erase the key from memory by calling `forget` on both the result and `self.key`.
        """
        if not self.key:
            return None
        current, *older = self.key.texts
        must_encrypt = True if self.is_on else self.encrypt
        return OperatorKey(current, cipher=self._cipher(), older=older, must_encrypt=must_encrypt)

    def payload_cipher(self) -> PayloadCipher:
        """Return the cipher that encrypts individual payloads in the original's format. Requires a key."""
        return PayloadCipher(self.key.texts[0], self._cipher().name)

    def _cipher(self) -> Cipher:
        """Return the configured cipher. The default is AES on x86 processors and CHACHA on others (O37)."""
        name = self.cipher.upper()
        if name in Cipher.__members__:
            return Cipher[name]
        return Cipher.AES if platform.machine().lower() in _INTEL else Cipher.CHACHA
