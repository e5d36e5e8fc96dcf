"""The `stan-admin dead-letters` commands, which list dead letters and replay them to their original channels."""

from typing import TYPE_CHECKING, Annotated

import typer

from server.admin.application import command_group
from server.admin.confirmation import DryRun, IgnoredYes, counted_range, finish_dry_run
from server.admin.connection_options import ClusterAddress, with_connection_options
from server.admin.message_commands import AsHex, Begin, Count, Last, MessageRange, print_list
from server.admin.output import AsJson, clean, fail, show_result

if TYPE_CHECKING:
    from server.protocol.stan_pb2 import MsgProto

Channel = Annotated[
    str,
    typer.Argument(metavar="CHANNEL", help="Dead-letter channel, as configured in dead_letters, such as dead.orders."),
]

dead_letters_app = command_group("dead-letters", "List and replay messages that reached max_deliveries.")


@dead_letters_app.command("ls")
@with_connection_options
def list_dead_letters(
    address: ClusterAddress,
    channel: Channel,
    begin: Begin = "",
    count: Count = None,
    last: Last = None,
    as_hex: AsHex = False,
    as_json: AsJson = False,
) -> None:
    """List dead letters. Each row shows the original channel, and the subscription that did not acknowledge it."""
    import dataclasses  # noqa: PLC0415  only when it runs

    from server.admin.stored_messages import document, line_text  # noqa: PLC0415
    from server.protocol.dead_letter import DeadLetter  # noqa: PLC0415

    def as_document(message: "MsgProto") -> object:
        letter = DeadLetter.decode(message.reply)
        return document(message) | {"source": None if letter is None else dataclasses.asdict(letter)}

    def line(message: "MsgProto") -> str:
        letter = DeadLetter.decode(message.reply)
        source, receiver, deliveries = "-", "-", "-"
        if letter is not None:
            source, deliveries = f"{letter.channel}:{letter.sequence}", str(letter.deliveries)
            receiver = " ".join(filter(None, (letter.durable, letter.group))) or "-"
        data = line_text(message.data, as_hex=as_hex)
        return f"{clean(source):<20}  {clean(receiver):<16}  {deliveries:>5}  {data}"

    heading = f"{'FROM':<20}  {'NOT ACKED BY':<16}  TIMES  DATA"
    print_list(address, MessageRange(channel, begin, count, last), as_document if as_json else None, heading, line)


@dead_letters_app.command("replay")
@with_connection_options
def replay(
    address: ClusterAddress,
    channel: Channel,
    last: Annotated[
        int | None,
        typer.Option("--to", min=1, metavar="SEQ", help="Last dead letter to replay. Defaults to the current newest."),
    ] = None,
    yes: IgnoredYes = False,  # noqa: ARG001
    dry_run: DryRun = False,
    as_json: AsJson = False,
) -> None:
    """Republish dead letters to their original channels.

    They are replayed oldest first, and removed from the dead-letter channel.
    """
    from server.admin.republishing import republish, stored_range  # noqa: PLC0415  only when it runs
    from server.protocol.data_requests import ReplayDeadLetters  # noqa: PLC0415

    def describe_progress(count: int, _next_sequence: int, *, is_certain: bool) -> str:
        return f"{count} sent back{'' if is_certain else ', possibly more'}, the rest remain in the dead-letter channel"

    first, last = stored_range(address, channel, None, last)
    effect = f'Replaying channel "{channel}" republishes and removes {counted_range(first, last, "dead letter")}'
    if dry_run:
        _check_replayable(address, channel, first, last)
        finish_dry_run(effect, {"sent_back": last + 1 - first, "first": first, "last": last}, as_json=as_json)
    count = 0
    if first <= last:
        count, _ = republish(address, ReplayDeadLetters(channel=channel, last=last), describe_progress)
    show_result({"sent_back": count}, f"{count} sent back", as_json=as_json)


def _check_replayable(address: ClusterAddress, channel: str, first: int, last: int) -> None:
    """Exit with an error if dead letters `first` to `last` cannot all be republished to their original channels.

    A corrupted message, a message that is not a dead letter, or an unreachable channel would stop the replay part way.
    """
    from server.admin.republishing import require_reachable  # noqa: PLC0415  only when it runs
    from server.admin.stored_messages import Gap, fetch  # noqa: PLC0415
    from server.protocol.dead_letter import DeadLetter  # noqa: PLC0415

    targets: dict[str, int] = {}
    for found in fetch(address, channel, count=last + 1 - first, first=first) if first <= last else ():
        if isinstance(found, Gap):
            if found.damage:
                fail(f"the replay would stop early, at a message that cannot be read: {found}")
        elif found.sequence <= last:
            if (letter := DeadLetter.decode(found.reply)) is None:
                fail(f"the replay would stop at message {found.sequence}, which is not a dead letter")
            targets.setdefault(letter.channel, found.sequence)
    require_reachable(address, channel, targets)
