"""`stan-admin record-backup` and `store-id`, for jobs that pipe a backup to another program (O1222)."""

from pathlib import Path
from typing import Annotated

import typer

from raft.journal.identity import read_identity
from server.admin.files.backup_source import SourceDirectory, find_directory
from server.admin.terminal.output import AsJson, DryRun, IgnoredYes, fail, finish_dry_run, show_result
from server.admin.terminal.summaries import exit_on_error
from server.config.units import quote
from server.errors import DataError
from server.storage.directory.last_backup import confirm_piped, read_piped
from server.storage.directory.location import DataPaths, find_data_paths

Directory = Annotated[
    Path | None, typer.Option("--dir", help="Data directory of the server, running or stopped. Optional with --server.")
]
Server = Annotated[
    str | None,
    typer.Option(metavar="local://[PID]", help="Without --dir: use this running server. It defaults to STAN_SERVER."),
]


def record_backup(
    directory: Directory = None,
    server: Server = None,
    yes: IgnoredYes = False,  # noqa: ARG001
    dry_run: DryRun = False,
    as_json: AsJson = False,
) -> None:
    """Record for monitoring that the last backup to a pipe has been stored.

    Run this when the upload has succeeded. It fails unless the node's last backup to a pipe has succeeded too.
    """
    with exit_on_error():
        source = find_directory(directory, server)
        paths, store = _find_store(source)
        created = read_piped(paths.path, store)
        if created is None:
            fail(
                f"{quote(str(paths.path))} has no backup to record: the last `stan-admin backup -` has failed, could"
                " not write to that directory, or is recorded already. A backup to a file records itself"
            )

        document = {"store": store, "created": created}
        if dry_run:
            finish_dry_run(f"This records the backup of {created}", document, as_json=as_json)
        confirm_piped(paths.path, store, created, paths.owner, source.user)
    show_result(document, f"Recorded the backup of {created}", as_json=as_json)


def store_id(directory: Directory = None, server: Server = None, as_json: AsJson = False) -> None:
    """Print the ID of a node's store, which changes when its data is lost or restored.

    Put it into the names of uploaded backups, so that those of an empty server never replace the earlier ones.
    """
    with exit_on_error():
        _, store = _find_store(find_directory(directory, server))
    show_result({"store": store}, store, as_json=as_json)


def _find_store(source: SourceDirectory) -> tuple[DataPaths, str]:
    paths = find_data_paths(source.path)
    identity = read_identity(paths.journal)
    if identity is None:
        raise DataError(f"{quote(str(paths.path))} has no journal in {quote(str(paths.journal))}")
    return paths, identity.incarnation
