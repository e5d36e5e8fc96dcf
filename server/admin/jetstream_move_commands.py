"""The `stan-admin jetstream move-durable` command, which replaces durables with JetStream consumers."""

from typing import Annotated

import typer

from server.admin.confirmation import DryRun, Yes
from server.admin.connection_options import ClusterAddress, with_connection_options
from server.admin.durable_commands import Channel, Client, Group
from server.admin.jetstream_commands import jetstream_app
from server.admin.output import AsJson, fail


@jetstream_app.command("move-durable")
@with_connection_options
def move_durable(  # noqa: PLR0913, PLR0917  options of a command
    address: ClusterAddress,
    channel: Channel,
    durable: Annotated[
        str | None, typer.Argument(metavar="[DURABLE]", help="Name of the durable. Omit it with --all.")
    ] = None,
    client: Client = "",
    group: Group = "",
    is_all: Annotated[bool, typer.Option("--all", help="Move every offline durable of the channel.")] = False,
    consumer: Annotated[
        str | None, typer.Option(metavar="NAME", help="Name of the consumer, instead of the durable's name.")
    ] = None,
    deliver_subject: Annotated[
        str | None,
        typer.Option(
            metavar="SUBJECT",
            help="Create a push consumer that delivers to this subject, instead of a pull consumer."
            " {consumer} stands for the consumer's name.",
        ),
    ] = None,
    max_ack_pending: Annotated[
        int | None,
        typer.Option(
            metavar="COUNT",
            help="Limit for the consumer's unacknowledged messages, instead of the durable's MaxInflight"
            " or the sum over its queue members.",
        ),
    ] = None,
    keep: Annotated[bool, typer.Option("--keep", help="Keep the durable instead of removing it.")] = False,
    yes: Yes = False,
    dry_run: DryRun = False,
    as_json: AsJson = False,
) -> None:
    """Replace a durable with a JetStream consumer.

    The consumer resumes at the durable's position, and the durable is removed unless you pass --keep or the stream
    lacks messages that it still needs. Stop the application that uses the durable first. If the command is interrupted,
    run it again. With --all, the exit status is 1 if any durable was not moved.
    """
    from server.admin import durable_moves  # noqa: PLC0415  only when a command runs

    if is_all and (durable is not None or client or group or consumer is not None):
        fail("--all moves every durable of the channel: omit DURABLE, --client, --group and --consumer")
    if not is_all and durable is None:
        fail("name the durable to move, or pass --all", status=2)
    if is_all and deliver_subject is not None and "{consumer}" not in deliver_subject:
        fail(f"--deliver-subject cannot be {deliver_subject!r} with --all, allowed: a subject with {{consumer}} in it")
    options = durable_moves.Options(channel, consumer, deliver_subject, max_ack_pending, keep)
    if durable is None:
        durable_moves.move_all(address, options, yes=yes, dry_run=dry_run, as_json=as_json)
    else:
        durable_moves.move_one(address, options, (durable, client, group), yes=yes, dry_run=dry_run, as_json=as_json)
