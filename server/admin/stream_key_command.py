"""The `stan-admin jetstream key` command, which prints the key of the embedded JetStream."""

from pathlib import Path
from typing import Annotated

import typer

from server.admin.encryption_key import KeyOption, operator_key
from server.admin.jetstream_commands import jetstream_app
from server.admin.output import AsJson, fail, show_result
from server.errors import ServerError
from store.errors import StoreError


@jetstream_app.command("key")
def show_key(
    store_dir: Annotated[
        Path, typer.Argument(help="Directory of the embedded JetStream, by default `jetstream` in the server's --dir.")
    ],
    key: KeyOption = "",
    as_json: AsJson = False,
) -> None:
    """Print the key that your own NATS server needs for the streams of an encrypted server."""
    from server.storage.streams.encryption import read_key  # noqa: PLC0415  keeps other commands' startup fast

    try:
        found = read_key(store_dir, operator_key(key))
    except (ServerError, StoreError, OSError) as error:
        fail(str(error))
    show_result({"key": found}, found, as_json=as_json)
