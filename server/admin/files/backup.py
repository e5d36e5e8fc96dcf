"""`stan-admin backup`, which reads the data directory of a running or stopped server."""

import dataclasses
import os
import sys
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Annotated, Final, NoReturn

import typer
from rich.console import Group

from raft.errors import RaftError
from raft.journal.identity import read_identity
from raft.journal.reader import read_last_index
from server.admin.files.backup_folder import DEFAULT_PREFIX, Series
from server.admin.files.backup_io import STANDARD_STREAM, show_warnings
from server.admin.files.process_id import with_free_process_id
from server.admin.terminal.arguments import USAGE_STATUS
from server.admin.terminal.encryption_key import KeyOption, operator_key
from server.admin.terminal.output import AsJson, DryRun, Yes, fail, finish_dry_run, show, warn
from server.admin.terminal.progress import shown_phases
from server.admin.terminal.summaries import exit_on_error, show_notes, show_summary, summary_table
from server.errors import ServerError
from server.storage.backup.output import Target
from server.storage.backup.verify import VerifiedContents
from server.storage.directory.last_backup import record_backup
from server.storage.directory.location import DataPaths, find_data_paths
from store.errors import StoreError
from store.files.directory import is_in_use
from store.files.ownership import Owner

UNCERTAIN_TEXT: Final = (
    "log entries that are not known to be committed: {0.uncertain_entries:,}, with {0.uncertain_messages:,} messages,"
    " from index {0.uncertain_from_index:,} on; they are in the backup, whether they were acknowledged or not"
)

STOPPED_TEXT: Final = (
    'warning: no server is running on "{0}", so its backup has nothing that was published after it stopped. If the'
    " server has moved, use --server local:// without --dir"
)


def backup(  # noqa: PLR0913, PLR0917  options of a command
    file: Annotated[Path | None, typer.Argument(help="Backup file to write, or - for standard output.")] = None,
    directory: Annotated[
        Path | None,
        typer.Option("--dir", help="Data directory of the server, running or stopped. Optional with --server."),
    ] = None,
    into: Annotated[
        Path | None,
        typer.Option(metavar="DIRECTORY", help="Instead of FILE, write PREFIX.TIME.backup into this directory."),
    ] = None,
    keep: Annotated[
        int | None,
        typer.Option(min=1, metavar="COUNT", help="With --into: remove older backups beyond this number."),
    ] = None,
    prefix: Annotated[
        str | None,
        typer.Option(
            metavar="NAME", help=f"With --into: the beginning of the files' names, by default {DEFAULT_PREFIX}."
        ),
    ] = None,
    monitoring: Annotated[
        list[str] | None,
        typer.Option(
            "--monitor",
            "--monitoring",
            "-m",
            metavar="URL[,URL]",
            help="Monitoring URLs of all nodes, used to find out from the leader which data is acknowledged.",
        ),
    ] = None,
    server: Annotated[
        str | None,
        typer.Option(
            metavar="local://[PID]",
            help="Back up this running server, and ask the leader through its socket instead of --monitor."
            " Without --dir, it defaults to STAN_SERVER.",
        ),
    ] = None,
    wait: Annotated[
        float,
        typer.Option(
            min=0,
            metavar="SECONDS",
            help="How long to wait for the server to write acknowledged data to its store, beyond the usual 10 s.",
        ),
    ] = 30,
    survivor: Annotated[
        bool,
        typer.Option(
            "--survivor",
            help="Back up a stopped node whose cluster has lost its other nodes."
            " Includes all readable data, whether acknowledged or not.",
        ),
    ] = False,
    log_path: Annotated[
        Path | None, typer.Option(help="With --survivor: the node's -cluster_log_path, if that directory has moved.")
    ] = None,
    key: KeyOption = "",
    yes: Yes = False,
    dry_run: DryRun = False,
    as_json: AsJson = False,
) -> None:
    """Write all acknowledged data to a backup file. The server may be running or stopped.

    --keep removes only files with the same prefix. It never removes the last backup of an earlier store, such as one
    whose data was lost, or a file that cannot be read.
    """
    from server.admin.files.backup_source import find_source  # noqa: PLC0415  slow to import
    from server.admin.files.commit_index import leader_query  # noqa: PLC0415  slow to import
    from server.storage.backup.create import make_backup  # noqa: PLC0415  slow to import

    _check_survivor_options(directory, monitoring, server, log_path, survivor=survivor)
    with exit_on_error():
        (directory, user), server = find_source(directory, server, has_urls=bool(monitoring))
    read_commit_index = leader_query(directory, monitoring, server)

    file, series = _destination(file, into, prefix, keep)
    target = _target_of(file)

    def write_here(target: Target) -> VerifiedContents:
        if survivor:
            from server.storage.backup.salvage import back_up_survivor  # noqa: PLC0415  loads Raft

            with shown_phases(is_logged=True) as begin:
                made = back_up_survivor(
                    directory, target, log_path=log_path, operator_key=operator_key(key), begin=begin
                )
            if made.uncertain_entries:
                typer.echo(UNCERTAIN_TEXT.format(made), err=True)
            show_notes("lost", made.losses)
            show_warnings(made)
            return made
        with shown_phases(is_logged=True) as begin:
            report = make_backup(
                directory, target, wait_s=wait, read_commit_index=read_commit_index, begin=begin, user=user
            )
        show_warnings(report)
        return report

    def write_backup(target: Target) -> VerifiedContents:
        return with_free_process_id(partial(write_here, target))

    with exit_on_error():
        is_stopped = series is not None and not survivor and not is_in_use(find_data_paths(directory).path)
        if is_stopped:
            warn(STOPPED_TEXT.format(directory))
        if dry_run:
            paths = dataclasses.replace(find_data_paths(directory, log_path), user=user)
            with_free_process_id(lambda: _check_room(paths, target, survivor=survivor))
            _finish_backup_dry_run(directory, paths, file, series, survivor=survivor, as_json=as_json)

        store = None if survivor else _store_in(directory)
        if series is None:
            _confirm(file, yes=yes)
            made = write_backup(target)
        else:
            made = series.extend(write_backup)
        _record(directory, user, store, made)
        _show(made, file, series, as_json=as_json)


def _check_survivor_options(
    directory: Path | None, monitoring: list[str] | None, server: str | None, log_path: Path | None, *, survivor: bool
) -> None:
    if survivor and directory is None:
        fail("--survivor requires --dir: it backs up a stopped node", USAGE_STATUS)
    if survivor and (monitoring or server is not None):
        option = "--monitoring" if monitoring else "--server"
        fail(f"{option} cannot be used with --survivor: a surviving node has no leader to query")
    if log_path is not None and not survivor:
        fail("--log-path requires --survivor: otherwise the location of the log is read from the data directory")


def _confirm(file: Path, *, yes: bool) -> None:
    if file == STANDARD_STREAM:
        if sys.stdout.isatty():
            fail("cannot write a backup to a terminal: redirect standard output, or pass a file name")
    elif file.exists() and not yes:
        typer.confirm(f"Replace {file}?", abort=True, err=True)


def _store_in(directory: Path) -> str | None:
    with suppress(ServerError, StoreError, RaftError, OSError):  # the backup explains the error
        if (identity := read_identity(find_data_paths(directory).journal)) is not None:
            return identity.incarnation
    return None


def _record(directory: Path, user: Owner | None, store: str | None, made: VerifiedContents) -> None:
    """Record the backup of `store` for the server's monitoring. A failure does not fail the backup."""
    if store is not None and made.created is not None:
        with suppress(ServerError, StoreError, OSError):
            paths = find_data_paths(directory)
            record_backup(paths.path, store, made.created, paths.owner, user)


def _destination(
    file: Path | None, into: Path | None, prefix: str | None, keep: int | None
) -> tuple[Path, Series | None]:
    """Return the file to write, and the series that it joins, if any."""
    from server.storage.backup.create import current_timestamp  # noqa: PLC0415  slow to import

    if into is not None and file is None:
        series = Series(into, DEFAULT_PREFIX if prefix is None else prefix, keep, current_timestamp())
        return series.new, series
    if into is not None or file is None:
        fail("pass either FILE or --into DIRECTORY", USAGE_STATUS)
    if keep is not None or prefix is not None:
        fail("--keep and --prefix require --into", USAGE_STATUS)
    return file, None


def _finish_backup_dry_run(
    directory: Path, paths: DataPaths, file: Path, series: Series | None, *, survivor: bool, as_json: bool
) -> NoReturn:
    replaces = file != STANDARD_STREAM and file.exists()
    name = "standard output" if file == STANDARD_STREAM else f'"{file}"'
    effect = f'Backing up "{directory}" {"replaces" if replaces else "writes to"} {name}'
    document: dict[str, object] = {"path": str(file), "replaces": replaces}
    if series is not None:
        identity = read_identity(paths.journal)
        index = None
        with suppress(RaftError, OSError):  # the journal of a survivor may be damaged
            index = read_last_index(paths.journal)
        surplus = series.plan(None if identity is None else identity.incarnation, index, may_have_losses=survivor)
        effect += f", and removes {', '.join(surplus) or 'no other file'}"
        document["removes"] = surplus
    finish_dry_run(effect, document, as_json=as_json)


def _show(made: VerifiedContents, file: Path, series: Series | None, *, as_json: bool) -> None:
    if series is None:
        if file != STANDARD_STREAM:
            show_summary(made, as_json=as_json)
        return

    document = dataclasses.asdict(made) | series.document()
    show(document, as_json=as_json, render=lambda: Group(summary_table(made), "", series.table()))
    if series.errors:
        reasons = "; ".join(f"{name}: {reason}" for name, reason in series.errors.items())
        fail(f"the backup is complete, but older ones cannot be removed: {reasons}")


def _target_of(file: Path) -> Target:
    if file == STANDARD_STREAM:
        return getattr(sys.stdout.buffer, "raw", sys.stdout.buffer)
    if os.path.exists(file) and not os.path.isfile(file):  # noqa: PTH110, PTH113  these raise no PermissionError
        fail(f'"{file}" is not a regular file: to write to a pipe or a device, pass - and redirect standard output')
    return file


def _check_room(paths: DataPaths, target: Target, *, survivor: bool) -> None:
    from server.storage.backup.create import check_backup_room  # noqa: PLC0415  slow to import
    from server.storage.backup.salvage import check_survivor_room  # noqa: PLC0415  as above

    (check_survivor_room if survivor else check_backup_room)(paths, target)
