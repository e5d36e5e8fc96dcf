"""`stan-admin migrate finish` and `undo`: remove one server's data from a directory that has been taken over."""

import dataclasses
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Annotated

import typer

from server.admin.terminal.output import AsJson, DryRun, Yes, confirm, counted, finish_dry_run, show_result
from server.admin.terminal.summaries import exit_on_error
from server.config.syntax.pasted_text import check_path
from server.storage.migrate import separation
from server.storage.migrate.separation import Separated
from stan_common.shell import shell_join

Directory = Annotated[Path, typer.Option("--dir", help="The server's -dir.")]
LogPath = Annotated[
    Path | None, typer.Option(help="A cluster node's -cluster_log_path, if it has moved since the last start.")
]


def finish(
    directory: Directory,
    to: Annotated[
        Path | None, typer.Option(help="Move the files into this new directory, instead of deleting them.")
    ] = None,
    log_path: LogPath = None,
    yes: Yes = False,
    dry_run: DryRun = False,
    as_json: AsJson = False,
) -> None:
    """Delete the original's files and Raft log after a takeover. The server may be running."""
    run = partial(separation.finish, directory, log_path, to)
    _separate(run, "the original", directory, to, yes=yes, dry_run=dry_run, as_json=as_json)


def undo(
    directory: Directory,
    to: Annotated[Path, typer.Option(help="New directory for this server's data, outside --dir.")],
    log_path: LogPath = None,
    yes: Yes = False,
    dry_run: DryRun = False,
    as_json: AsJson = False,
) -> None:
    """Move this server's data away, so that the original starts on its files as they were at the takeover.

    The server must be stopped. The original then lacks all later messages: to keep them, export the data instead.
    """
    run = partial(separation.undo, directory, log_path, to)
    _separate(run, "this server", directory, to, yes=yes, dry_run=dry_run, as_json=as_json)


def _separate(
    run: Callable[..., Separated],
    owner: str,
    directory: Path,
    to: Path | None,
    *,
    yes: bool,
    dry_run: bool,
    as_json: bool,
) -> None:
    with exit_on_error():
        check_path(str(to or ""), "--to")
        planned = run(dry_run=True)
        what = f"{counted(planned.files, 'file')} of {owner} ({planned.bytes:,} bytes)"
        log = "" if planned.log_directory is None else f' and "{planned.log_directory}"'
        effect = f'{what} from "{directory}"{log}' + ("" if to is None else f' to "{to}"')
        if dry_run:
            finish_dry_run(f"{'Moves' if to else 'Deletes'} {effect}", dataclasses.asdict(planned), as_json=as_json)
        if planned.files:
            confirm(f"{'Move' if to else 'Delete'} {effect}?", yes=yes)
        done = run()
    verb = "Moved" if to else "Deleted"
    text = f"{verb} {effect}" if done.files else f'"{directory}" has no files of {owner}'
    if done.moved_dir is not None:
        option = () if done.moved_log_path is None else ("-cluster_log_path", done.moved_log_path)
        text += f". To use that data, start {owner} with: {shell_join(('-dir', done.moved_dir, *option))}"
    show_result(done, text, as_json=as_json)
