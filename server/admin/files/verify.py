"""`stan-admin verify`, which checks a backup or a stopped server's data directory."""

import dataclasses
from pathlib import Path
from typing import Annotated, Final

import typer

from server.admin.files.backup_folder import backups
from server.admin.files.backup_io import STANDARD_STREAM, source_of
from server.admin.terminal.arguments import USAGE_STATUS
from server.admin.terminal.encryption_key import KeyOption, operator_key
from server.admin.terminal.output import AsJson, clean, fail
from server.admin.terminal.progress import shown_phases
from server.admin.terminal.summaries import exit_on_error, show_notes, show_summary
from server.storage.backup.verify import verify as verify_path

UNCOUNTED_TEXT: Final = (
    "warning: the journal has entries up to index {0.journal_last_index:,}, but the store only up to {0.index:,}:"
    " messages and other changes that are only in the journal were not counted. The server applies them, if they are"
    " committed, when it starts"
)


def verify(
    path: Annotated[
        Path,
        typer.Argument(help="Backup file, data directory of a stopped server, or - for standard input."),
    ],
    key: KeyOption = "",
    fail_if_empty: Annotated[
        bool, typer.Option("--fail-if-empty", help="Also exit with status 1 if there are no messages.")
    ] = False,
    lists: Annotated[
        bool,
        typer.Option("--list", help="First list the backups beside the file, and end with the line `Verified PATH`."),
    ] = False,
    as_json: AsJson = False,
) -> None:
    """Check a backup or data directory for corruption. This reads all of it, and prints a summary of its contents.

    The command also exits with status 1 if the data is intact, but may be incomplete.
    """
    if lists and as_json:
        fail("--list cannot be used with --json: run `stan-admin backups --json` instead", USAGE_STATUS)
    if lists:
        backups(path.parent)
    with exit_on_error(), shown_phases(is_logged=True) as begin:
        report = dataclasses.replace(verify_path(source_of(path), operator_key(key), begin), path=str(path))
    show_summary(report, as_json=as_json)
    show_notes("warning", report.warnings)
    if (report.journal_last_index or 0) > report.index:
        typer.echo(UNCOUNTED_TEXT.format(report), err=True)

    name = "the backup" if path == STANDARD_STREAM else f'"{path}"'
    if fail_if_empty and not report.messages:
        fail(f"{name} is intact, but has no messages: a server that has lost its data starts empty")
    if report.doubts and report.created is None:
        fail(f"{name} is intact, but may lack acknowledged messages, because {'; '.join(report.doubts.values())}")
    if report.doubts:
        # deploy/k8s/restore.sh looks for "is intact, but may be incomplete".
        fail(f"{name} is intact, but may be incomplete: prefer another backup, or restore this one by its name")
    if lists:
        typer.echo(clean(f"Verified {path}"))
