"""`stan-admin jetstream key`: prints the key of the embedded JetStream."""

from pathlib import Path
from typing import Annotated

import typer

from server.admin.terminal.encryption_key import KeyOption, operator_key
from server.admin.terminal.output import AsJson, fail, show_result
from server.errors import ServerError
from server.storage.streams.encryption import read_key
from store.errors import StoreError


def show_key(
    store_dir: Annotated[
        Path, typer.Argument(help="Directory of the embedded JetStream, by default `jetstream` in the server's --dir.")
    ],
    key: KeyOption = "",
    as_json: AsJson = False,
) -> None:
    """Print the key that your own NATS server needs for the streams of an encrypted server."""
    try:
        stream_key = read_key(store_dir, operator_key(key))
    except (ServerError, StoreError, OSError) as error:
        fail(str(error))
    show_result({"key": stream_key}, stream_key, as_json=as_json)
