"""The `stan-admin jetstream` commands, which inspect mirrors and sources."""

from typing import TYPE_CHECKING

import typer

from server.admin.application import command_group
from server.admin.connection_options import ClusterAddress, with_connection_options
from server.admin.durable_commands import Channel
from server.admin.output import AsJson, clean, show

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
