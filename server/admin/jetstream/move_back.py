"""`stan-admin jetstream move-durable --back`, which returns from a JetStream consumer to its durable (O1295).

The durable's position never changes here. A consumer's ack floor also passes messages that nobody has processed, so
only the operator can decide to follow it, with `durables reset`.
"""

from dataclasses import dataclass
from typing import Final

from server.admin.access.connection import ClusterAddress
from server.admin.access.data_requests import DataLink, run_linked
from server.admin.consumers.durables import command_for, confirm_for, find_durable, full_name
from server.admin.terminal.output import counted, finish_dry_run, show_result, warn
from server.config.units import quote
from server.protocol.data_requests import ConsumerPosition, DurableInfo, FindConsumerPosition, MoveDurableBack

RESET_CONDITION: Final = (
    "Reset a durable only if its consumer has really processed everything before that message: it was never reset,"
    " recreated or filtered, it gave up on no message, and the stream removed none before its delivery"
)


@dataclass(frozen=True, slots=True)
class MoveBackOptions:
    """The arguments of `move-durable --back`."""

    channel: str
    consumer: str | None
    force: bool
    owner: str | None
    """The cluster group that had the channel before the durable was looked up, if any."""


@dataclass(frozen=True, slots=True)
class MoveBack:
    """The return to one durable, with the `position` that its preview has found. Its methods raise ServerError."""

    durable: DurableInfo
    options: MoveBackOptions
    position: ConsumerPosition

    @classmethod
    async def prepare(cls, data: DataLink, durable: DurableInfo, options: MoveBackOptions) -> MoveBack:
        request = FindConsumerPosition(
            channel=options.channel, id=durable.id, consumer=options.consumer, force=options.force
        )
        return cls(durable, options, await data.request(request, owner=options.owner))

    async def run(self, data: DataLink, owner: str | None) -> ConsumerPosition:
        """Clear the durable's mark and delete its consumer as previewed, unless its channel has left `owner`."""
        durable, options = self.durable, self.options
        request = MoveDurableBack(
            channel=options.channel,
            id=durable.id,
            offline_since_ns=durable.offline_since_ns,
            force=options.force,
            delete=self.position.deletes,
            consumer=options.consumer,
        )
        result = await data.request(request, owner=owner)
        if result.was_moved:
            return result
        # Without a mark, the server knows the consumer only from the preview: --consumer may have named it, or a
        # retry after a leader change has found the mark cleared already.
        return self.position.model_copy(update={"next": result.next, "deletes": result.deletes, "kept": result.kept})


def move_back(
    address: ClusterAddress,
    options: MoveBackOptions,
    names: tuple[str, str, str],
    *,
    yes: bool,
    dry_run: bool,
    as_json: bool,
) -> None:
    """Clear the mark of the durable that `names` identifies. Its position is not changed."""
    channel = options.channel

    async def preview(data: DataLink) -> MoveBack:
        return await MoveBack.prepare(data, await find_durable(data, channel, *names), options)

    rollback = run_linked(address, preview)
    durable, position = rollback.durable, rollback.position
    effect = _effect(durable, channel, position)
    if dry_run:
        _print_reset_hint(address, channel, durable, position)
        finish_dry_run(effect, durable.document("refused") | position.document(), as_json=as_json)
    owner = confirm_for(address, [(channel, durable)], options.owner, f"{effect}. Continue?", yes=yes)

    result = run_linked(address, lambda data: rollback.run(data, owner))
    document = durable.document("refused", "moved_stream", "moved_consumer") | result.document()
    unmarked = "" if result.was_moved else "is not marked as moved. It "
    show_result(document, f"durable {quote(durable.durable)} {unmarked}{describe_position(result)}", as_json=as_json)
    _print_reset_hint(address, channel, durable, result)


def _effect(durable: DurableInfo, channel: str, position: ConsumerPosition) -> str:
    name = full_name(durable, channel)
    if not position.was_moved:
        return f"The {name} is not marked as moved. It {describe_position(position)}"
    return (
        f"After moving back from consumer {quote(position.consumer)} of stream {quote(position.stream)}, {name}"
        f" {describe_position(position)}"
    )


def describe_position(position: ConsumerPosition) -> str:
    """Return the predicate of a sentence about the durable: where it resumes, and what is repeated or may be lost."""
    text = f"resumes at message {position.next}"
    if position.repeated is not None:
        text += f": this repeats {counted(position.repeated, 'message')} that the consumer may have processed"
    elif position.consumer:
        reason = f" ({position.problem})" if position.problem else ""
        text += (
            f": the consumer's position is unknown{reason}, so everything that it has processed from there on is"
            " repeated"
        )

    if position.may_lose:
        text += (
            f". The channel has removed {counted(position.may_lose, 'earlier message')} that the consumer is not known"
            " to have acknowledged, and that may therefore be lost"
        )
    consumer = f"Consumer {quote(position.consumer)}" if position.consumer else "Any consumer that its move has left"
    if position.deletes:
        text += f". {consumer} is deleted"
    elif position.kept:
        text += f". {consumer} is kept, because {position.kept}"
    if position.is_paused:
        text += ". Its name is paused, so it receives nothing until `stan-admin durables resume`"
    return text


def reset_hint(address: ClusterAddress, channel: str, durable: DurableInfo, position: ConsumerPosition) -> str:
    """Offer the command that advances the durable to its consumer's position, or return "" if that is not ahead."""
    if position.reset_to <= position.next:
        return ""
    command = command_for(address, "durables reset", channel, durable, "--to", str(position.reset_to))
    return f"to repeat less, run `{command}` after moving back"


def _print_reset_hint(address: ClusterAddress, channel: str, durable: DurableInfo, position: ConsumerPosition) -> None:
    if hint := reset_hint(address, channel, durable, position):
        warn(f"{hint}. {RESET_CONDITION}")
