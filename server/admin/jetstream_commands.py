"""The `stan-admin jetstream` commands, which inspect mirrors and sources and move durables to JetStream."""

from typing import TYPE_CHECKING, Annotated

import typer

from server.admin.application import command_group
from server.admin.confirmation import DryRun, Yes, confirm, finish_dry_run
from server.admin.connection_options import ClusterAddress, with_connection_options
from server.admin.durable_commands import Channel, Client, Durable, Group, describe_durable, find_durable
from server.admin.output import AsJson, clean, fail, show, show_result

if TYPE_CHECKING:
    from server.admin.columns import Columns

jetstream_app = command_group("jetstream", "Monitor and complete a migration to JetStream.")


@jetstream_app.command()
@with_connection_options
def status(address: ClusterAddress, as_json: AsJson = False) -> None:
    """List the channels that have a mirror or a source.

    A mirror copies a channel to a stream, and a source copies a stream to a channel. LAG is the number of messages that
    have not reached the stream yet. The exit status is 1 if any row has an error.
    """
    from server.admin.columns import Column, Columns  # noqa: PLC0415  only when a command runs
    from server.admin.data_requests import send_request  # noqa: PLC0415
    from server.admin.numbers import short  # noqa: PLC0415
    from server.protocol.data_requests import ReadJetStream  # noqa: PLC0415

    mirrors = send_request(address, ReadJetStream())

    def render() -> "Columns":
        lags = ["-" if one.lag is None else short(one.lag) for one in mirrors]
        rows = [
            (one.channel, f"{one.direction} {one.stream}", lag, one.trouble)
            for one, lag in zip(mirrors, lags, strict=True)
        ]
        return Columns((Column("CHANNEL"), Column("STREAM"), Column("LAG", is_number=True), Column("ERROR")), rows)

    show([one.document() for one in mirrors], as_json=as_json, render=render)
    if any(one.trouble for one in mirrors):
        raise typer.Exit(1)


@jetstream_app.command()
@with_connection_options
def verify(address: ClusterAddress, channel: Channel, as_json: AsJson = False) -> None:
    """Compare a channel with its stream, message by message. The exit status is 1 if they differ."""
    from rich.text import Text  # noqa: PLC0415  only when a command runs

    from server.admin.stream_comparison import compare  # noqa: PLC0415

    found = compare(address, channel)
    text = f"{found['equal']} messages are equal" + "".join(f"\n{one}" for one in found["differences"])
    show(found, as_json=as_json, render=lambda: Text(clean(text) if not found["differences"] else text))
    if found["differences"]:
        raise typer.Exit(1)


@jetstream_app.command("move-durable")
@with_connection_options
def move_durable(  # noqa: PLR0913, PLR0917  options of a command
    address: ClusterAddress,
    channel: Channel,
    durable: Durable,
    client: Client = "",
    group: Group = "",
    keep: Annotated[bool, typer.Option("--keep", help="Keep the durable instead of removing it.")] = False,
    yes: Yes = False,
    dry_run: DryRun = False,
    as_json: AsJson = False,
) -> None:
    """Replace a durable with a JetStream consumer.

    The consumer resumes at the durable's position, and the durable is removed unless you pass --keep. Stop the
    application that uses the durable first.
    """
    from server.admin.data_requests import run_requests, send_request  # noqa: PLC0415  only when a command runs
    from server.protocol.data_requests import MoveDurable, ReadJetStream  # noqa: PLC0415

    found = run_requests(address, lambda data: find_durable(data, channel, durable, client, group))
    if dry_run or not (yes or keep):
        streams = [
            one.stream
            for one in send_request(address, ReadJetStream())
            if one.channel == channel and one.direction == "to"
        ]
        if not streams:
            fail(f'channel "{channel}" is not mirrored to a stream: see stan-admin jetstream status')
        effect = (
            f'Moving {describe_durable(found, channel)} creates a consumer of stream "{streams[0]}",'
            f" and {'keeps' if keep else 'removes'} the durable"
        )
        if dry_run:
            finish_dry_run(effect, found.document("refused") | {"stream": streams[0], "keep": keep}, as_json=as_json)
        confirm(f"{effect}. Continue?", yes=yes)
    moved = send_request(address, MoveDurable(channel=channel, id=found.id, keep=keep))
    text = f'consumer "{moved.consumer}" of stream "{moved.stream}" resumes at message {moved.next}'
    show_result(moved.document(), text, as_json=as_json)
