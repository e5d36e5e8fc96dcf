"""The encryption key option of the commands that read or write encrypted data."""

import os
from typing import Annotated

import typer

from server.config.models.encryption import KEY_VARIABLE, EncryptionOptions
from store.encryption.operator_key import OperatorKey

KeyOption = Annotated[
    str,
    typer.Option(
        "--encryption_key",
        metavar="TEXT",
        help=f"Encryption key. Other users can see options with ps, so prefer the environment variable {KEY_VARIABLE},"
        " which takes precedence.",
    ),
]

CipherOption = Annotated[
    str, typer.Option(metavar="NAME", help="AES or CHACHA. The default depends on the CPU architecture.")
]


def operator_key(key: str, *, encrypt: bool | None = None, cipher: str = "") -> OperatorKey | None:
    """Return the encryption key from `key` or the environment, or None if there is none. Raises OptionError."""
    fields = {"key": key, "encrypt": encrypt, "cipher": cipher}
    options = EncryptionOptions.from_fields(fields, os.environ)
    options.check()
    return options.operator_key()
