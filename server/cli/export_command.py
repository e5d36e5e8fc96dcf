"""Implements `nats-streaming-server export`, which writes this server's data for the original."""

from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Annotated, Final

import typer

from raft.errors import RaftError
from server.admin.terminal.output import AsJson, clean, counted, show
from server.admin.terminal.progress import shown_phases
from server.cli.file_errors import explained_file_errors
from server.cli.import_command import KeyFile, new_app, read_key
from server.cli.printing import fail, print_output
from server.config.models.cluster import ClusterOptions
from server.config.syntax.pasted_text import check_path
from server.config.units import quote
from server.errors import DataError, OptionError, ServerError
from server.protocol.subjects import DEFAULT_DISCOVER_PREFIX
from server.storage.migrate.exporting import SPACE_ADVICE, ExportOptions, ExportReport, export_data
from stan_common.shell import shell_join
from store.encryption.ciphers import Cipher
from store.encryption.operator_key import OperatorKey
from store.errors import StoreError

WORK_QUEUE_NOTES: Final = (
    "if you use work queue settings, remove their options, which the original rejects. It ignores their keys:",
    "  remove_acked, min_age: it keeps acknowledged messages up to the limits, and a new durable can skip waiting jobs",
    "  refuse_when_full: it drops the oldest messages above max_msgs or max_bytes, even unacknowledged ones",
    "  keep_for: a new durable starts where it asks, and an unsubscribe always deletes it",
    "  single_active: it shares a queue group's messages among all members, in no fixed order",
)
"""Every export prints these (O893): data from before 0.8.0 does not show whether the settings were in use."""

app = new_app("export", "Export the data of this server for NATS Streaming Server (the original).")
app.callback()(lambda: None)  # otherwise Typer would omit the name of the only subcommand


@app.command("stan-file")
def stan_file(
    sources: Annotated[
        list[Path],
        typer.Argument(
            metavar="DIRECTORY",
            help="The -dir of the stopped server, which is not modified. For a cluster, list those of a quorum.",
        ),
    ],
    directory: Annotated[Path, typer.Option("--dir", help="Directory to create. It must not exist.")],
    source_log_path: Annotated[
        list[Path] | None,
        typer.Option(help="A node's -cluster_log_path, if it has moved. Repeat for each directory, in the same order."),
    ] = None,
    nodes: Annotated[
        str, typer.Option(help="Comma-separated node IDs. Writes NODE/store and NODE/log for each node of a cluster.")
    ] = "",
    discover_prefix: Annotated[
        str | None,
        typer.Option(
            help=f"The server's discover_prefix. Defaults to that of imported data, or else {DEFAULT_DISCOVER_PREFIX}."
        ),
    ] = None,
    key_file: KeyFile = None,
    drop_damaged: Annotated[
        bool, typer.Option("--drop-damaged", help="Export even if data may be missing. The report lists every loss.")
    ] = False,
    as_json: AsJson = False,
) -> None:
    """Write a file store."""
    try:
        check_path(str(directory), "--dir")
        key = read_key(key_file)
        options = ExportOptions(
            operator_key=OperatorKey(key, cipher=Cipher.AES, must_encrypt=None) if key else None,
            is_salvaging=drop_damaged,
            node_ids=_node_ids(nodes),
            discover_prefix=discover_prefix,
        )
        with explained_file_errors(directory, SPACE_ADVICE), shown_phases() as begin:
            report = export_data(_with_log_paths(sources, source_log_path), directory, options, begin)
    except (ServerError, StoreError, RaftError, OptionError, OSError) as error:
        raise typer.Exit(fail(f"nats-streaming-server export: {clean(str(error))}")) from error
    if as_json:
        show(report, as_json=True, render=str)
    else:
        print_output("".join(f"{clean(line)}\n" for line in _lines(report, directory, options.node_ids)))


def _with_log_paths(sources: list[Path], log_paths: list[Path] | None) -> list[tuple[Path, Path | None]]:
    if log_paths and len(log_paths) != len(sources):
        raise DataError("pass one --source-log-path for each directory, in the same order")
    return [(source, log_paths[index] if log_paths else None) for index, source in enumerate(sources)]


def _node_ids(text: str) -> list[str]:
    node_ids = [word.strip() for word in text.split(",")] if text else []
    for node_id in node_ids:
        if not node_id.strip(".") or Path(node_id).name != node_id or node_ids.count(node_id) > 1:
            raise DataError(f"--nodes cannot be {quote(text)}, allowed: distinct node IDs that can name directories")
        ClusterOptions(node_id=node_id)  # validates it
    return node_ids


def _lines(report: ExportReport, directory: Path, node_ids: Sequence[str]) -> Iterator[str]:
    counts = counted(report.channels, "channel"), counted(report.messages, "message"), counted(report.clients, "client")
    yield f"exported {report.source}: {', '.join(counts)}"
    yield from (f"lost: {text}" for text in report.losses)
    yield from (f"damaged, but not needed: {text}" for text in report.damaged)
    yield from (f"changed: {change.where}: {change.what}" for change in report.changes)
    yield from WORK_QUEUE_NOTES
    common = ["-cid", report.cluster_id, "-store", "FILE", *(["-encrypt"] if report.is_encrypted else [])]
    starts = [
        [
            "-dir",
            f"{directory / node_id / 'store'}",
            "-clustered",
            "-cluster_log_path",
            f"{directory / node_id / 'log'}",
        ]
        for node_id in node_ids
    ]
    for words in starts or [["-dir", str(directory)]]:
        yield f"start the original with your limits and: {shell_join(common + words)}"
    if node_ids[1:]:
        yield "replace the directories of every node: a quorum of nodes with older ones would overwrite the export"
