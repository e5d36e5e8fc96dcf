"""`stan-admin restore`, which creates a data directory from a backup."""

import dataclasses
import glob
from pathlib import Path
from typing import Annotated, Final

import typer

from server.admin.files.backup_folder import check_last_match
from server.admin.files.backup_io import show_warnings, source_of
from server.admin.terminal.encryption_key import KeyOption, operator_key
from server.admin.terminal.output import AsJson, DryRun, IgnoredYes, clean, fail, finish_dry_run
from server.admin.terminal.progress import shown_phases
from server.admin.terminal.summaries import exit_on_error, show_summary
from server.storage.backup.restore import restore as restore_file
from server.storage.new_directory import Clustered

MIRRORED_TEXT: Final = (
    "warning: the backup has channels that were mirrored to JetStream ({0.mirrored_channels:,}). Messages that were"
    " acknowledged after the backup survive only if they had reached the stream. The restored server cannot list the"
    " others, so `stan-admin jetstream status` does not report them as lost"
)


def restore(  # noqa: PLR0913, PLR0917  options of a command
    file: Annotated[Path, typer.Argument(help="Backup file, or - for standard input.")],
    directory: Annotated[Path, typer.Option("--dir", help="Data directory to create. If it exists, it must be empty.")],
    clustered: Annotated[
        bool,
        typer.Option("--clustered", help="Restore as the first node of a new cluster, which the others then join."),
    ] = False,
    node_id: Annotated[
        str, typer.Option(help="With --clustered: the node ID. Defaults to the ID of the backed-up node.")
    ] = "",
    log_path: Annotated[
        str, typer.Option(help="With --clustered: the node's -cluster_log_path, if it will not use the default.")
    ] = "",
    last_match: Annotated[
        bool,
        typer.Option("--last-match", help="FILE is a pattern such as `stan.*.backup`: restore its last match by name."),
    ] = False,
    key: KeyOption = "",
    yes: IgnoredYes = False,  # noqa: ARG001
    dry_run: DryRun = False,
    as_json: AsJson = False,
) -> None:
    """Create a new data directory from a backup. Then start the server on it, with its usual limits."""
    if not clustered and (node_id or log_path):
        fail("--node-id and --log-path require --clustered")
    if last_match:
        matches = sorted(glob.glob(str(file)))  # noqa: PTH207  the pattern may be absolute
        if matches != [str(file)]:  # the Kubernetes Jobs pass this option with a plain name too
            check_last_match(matches)
        file = Path(matches[-1]) if matches else file
        typer.echo(clean(f"Restoring {file}"), err=True)
    node = Clustered(node_id=node_id, log_path=log_path) if clustered else None
    with exit_on_error(), shown_phases(is_logged=True) as begin:
        done = restore_file(source_of(file), directory, node, operator_key(key), dry_run=dry_run, begin=begin)
    show_warnings(done)
    if done.mirrored_channels:
        typer.echo(MIRRORED_TEXT.format(done), err=True)
    if dry_run:
        effect = f'Restoring creates "{done.path}" with the data that cluster "{done.cluster_id}" had at {done.created}'
        planned = dataclasses.asdict(done) | ({} if clustered else {"node_id": None})  # a single server's ID is random
        finish_dry_run(effect, planned, as_json=as_json)
    show_summary(done, as_json=as_json)
