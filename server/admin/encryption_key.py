"""The option `--encryption_key`, and `stan-admin jetstream key`, which uses it to read the embedded JetStream's key."""

import os
from pathlib import Path
from typing import Annotated

import typer

from server.admin.output import AsJson, fail, show_result
from server.config.encryption import KEY_VARIABLE, EncryptionOptions
from server.errors import ServerError
from server.storage.streams.encryption import read_key
from store.encryption.operator_key import OperatorKey
from store.errors import StoreError

KeyOption = Annotated[
    str,
    typer.Option(
        "--encryption_key",
        metavar="TEXT",
        help=f"Encryption key. Other users can see options with ps, so prefer the environment variable {KEY_VARIABLE},"
        " which takes precedence.",
    ),
]


def operator_key(key: str, *, encrypt: bool | None = None, cipher: str = "") -> OperatorKey | None:
    """Return the key from the options and the environment, or None if there is none. Raises OptionError."""
    fields = {"key": key, "encrypt": encrypt, "cipher": cipher}
    options = EncryptionOptions.from_fields(fields, os.environ)
    options.check()
    return options.operator_key()


def show_key(
    store_dir: Annotated[
        Path, typer.Argument(help="Directory of the embedded JetStream, by default `jetstream` in the server's --dir.")
    ],
    key: KeyOption = "",
    as_json: AsJson = False,
) -> None:
    """Print the key that your own NATS server needs for the streams of an encrypted server."""
    try:
        found = read_key(store_dir, operator_key(key))
    except (ServerError, StoreError, OSError) as error:
        fail(str(error))
    show_result({"key": found}, found, as_json=as_json)
