"""The `stan-admin jetstream` commands, which inspect mirrors and sources."""

from typing import Annotated

import typer

from server.admin.application import command_group
from server.admin.connection_options import ClusterAddress, with_connection_options
from server.admin.durable_commands import Channel
from server.admin.group_commands import Groups
from server.admin.output import AsJson, clean, progress, show, warn

jetstream_app = command_group("jetstream", "Monitor and complete a migration to JetStream.")


@jetstream_app.command()
@with_connection_options
def status(
    address: ClusterAddress,
    groups: Groups = "",
    as_json: AsJson = False,
) -> None:
    """Check each mirror and source against JetStream.

    A mirror copies a channel to a stream, and a source copies a stream to a channel. LAG is the number of messages that
    have not been copied yet. The exit status is 1 if a row has an error or a cluster group does not respond. Messages
    that were lost in the past are listed on stderr, but do not change the exit status. A configured mirror or source
    that no server runs is a row with an error.
    """
    from server.admin.data_requests import run_requests  # noqa: PLC0415  only when a command runs
    from server.admin.jetstream_status import collect, table  # noqa: PLC0415

    report = run_requests(address, lambda data: collect(data, groups.replace(",", " ").split()))
    show([row.document() for row in report.rows], as_json=as_json, render=lambda: table(report.rows))
    for line in (*(f"warning: {one}" for one in report.warnings), *report.errors):
        warn(line)
    if not report.is_clean:
        raise typer.Exit(1)


@jetstream_app.command()
@with_connection_options
def verify(
    address: ClusterAddress,
    channel: Channel,
    first: Annotated[
        int | None,
        typer.Option("--from", min=1, metavar="SEQ", help="First message to compare. Defaults to the oldest."),
    ] = None,
    as_json: AsJson = False,
) -> None:
    """Compare a channel with its stream, message by message.

    The comparison ends at the message that is the channel's last when the command starts. The exit status is 0 if both
    sides are equal up to that sequence, apart from older messages that are listed as not compared: those that the
    limits of either side have removed, and those from before the offset last changed. It is 1 if the mirror has an
    error, for example because it has refused the stream.
    """
    from rich.text import Text  # noqa: PLC0415  only when a command runs

    from server.admin.data_requests import run_requests  # noqa: PLC0415
    from server.admin.stream_comparison import compare  # noqa: PLC0415

    with progress() as report:
        summary = run_requests(address, lambda data: compare(data, channel, first, report))
    show(summary.document(), as_json=as_json, render=lambda: Text("\n".join(map(clean, summary.lines()))))
    for line in summary.warnings():
        warn(f"warning: {line}")
    if summary.differences or summary.trouble:
        raise typer.Exit(1)
