"""The `stan-admin jetstream move-durable` command, which replaces durables with JetStream consumers."""

from typing import Annotated

import typer

from server.admin.confirmation import DryRun, Yes, confirm, finish_dry_run
from server.admin.connection_options import ClusterAddress, with_connection_options
from server.admin.durable_commands import Channel, Client, Durable, Group, describe_durable, find_durable
from server.admin.jetstream_commands import jetstream_app
from server.admin.output import AsJson, fail, show_result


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
