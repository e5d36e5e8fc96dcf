"""Moves one durable, or all durables of one channel, to JetStream consumers (`stan-admin jetstream move-durable`)."""

import dataclasses
import sys
from collections.abc import Sequence
from dataclasses import asdict, dataclass
from typing import Any, Final

import typer

from server.admin.access.connection import ClusterAddress
from server.admin.access.data_requests import DataLink, run_linked
from server.admin.consumers.durables import (
    confirm_for,
    describe_durable,
    durable_pages,
    find_durable,
    wait_for_earlier_removals,
)
from server.admin.jetstream.move_requests import request_to_end
from server.admin.terminal.output import clean, counted, finish_dry_run, show_result, warn
from server.config.units import format_duration, quote
from server.errors import ServerError
from server.protocol.data_requests import ConsumerInfo, ConsumerPlan, DurableInfo, MoveDurable, PlanDurableMove

MAY_DECLARE: Final = (
    "the application can bind to it by name, or declare it with a create-or-update call and the default deliver policy,"
    " which keeps its position but replaces its settings. A create-only call, such as consumers.add() in Node, fails"
)
MUST_BIND: Final = (
    "the application must bind to it by name instead of declaring it, because JetStream refuses to change its deliver"
    " policy and start sequence"
)
BIND_CALLS: Final = "To bind, call Consumer() in Go, consumers.get() in Node or pull_subscribe_bind() in Python"
DROP_HEADERS: Final = (
    "Before it forwards a mirrored message to another stream, it must drop the Nats- headers, such as"
    " Nats-Expected-Last-Sequence: JetStream would refuse that copy, or never store it"
)

CHANNEL_PLACEHOLDER: Final = "{channel}"


@dataclass(frozen=True, slots=True, kw_only=True)
class MoveDurableOptions:
    """The arguments of `move-durable` that apply to each durable. None leaves the choice to the server."""

    channel: str
    consumer: str | None
    deliver_subject: str | None
    max_ack_pending: int | None
    accept_loss: bool
    adopt: bool
    replace: bool
    owner: str | None
    """The cluster group that had the channel before its durables were looked up, if any."""

    def for_channel(self, channel: str, owner: str | None) -> MoveDurableOptions:
        subject = self.deliver_subject and self.deliver_subject.replace(CHANNEL_PLACEHOLDER, channel)
        return dataclasses.replace(self, channel=channel, owner=owner, deliver_subject=subject)


@dataclass(slots=True)
class Move:
    """The move of one durable, with the planned consumer and the eventual result or error."""

    durable: DurableInfo
    options: MoveDurableOptions
    plan: ConsumerPlan | None = None
    result: ConsumerInfo | None = None
    error: str = ""

    @property
    def subject(self) -> str:
        return describe_durable(self.durable, self.options.channel)

    @property
    def planned(self) -> ConsumerPlan:
        """The plan of a move that has been prepared."""
        assert self.plan is not None
        return self.plan

    async def prepare(self, data: DataLink, *, dry_run: bool) -> ConsumerPlan:
        """Ask the server which consumer the durable would move to, without changing anything. Raises ServerError."""
        # The move compares the whole backlog itself. The plan does so too only if it must fail where the move would,
        # or count the messages that the operator is about to give up.
        compares_all = dry_run or self.options.accept_loss
        request = PlanDurableMove(**self._fields(), poll=compares_all)
        plan: ConsumerPlan = await request_to_end(data, request, self.options.owner)
        self.plan = plan
        return plan

    async def take_name(self, data: DataLink, taken: set[tuple[str, str]], *, dry_run: bool) -> None:
        """Add the planned stream and consumer to `taken`. If they are in it, first plan again with a unique name.

        The server does not know the names that the other moves of the command will take. Raises ServerError.
        """
        plan = self.planned
        if (plan.stream, plan.consumer) in taken:
            self.options = dataclasses.replace(self.options, consumer=plan.unique_name)
            plan = await self.prepare(data, dry_run=dry_run)
        taken.add((plan.stream, plan.consumer))

    async def run(self, data: DataLink, owner: str | None) -> ConsumerInfo:
        """Move the durable, however long that takes, unless its channel has left `owner`. Raises ServerError."""
        request = MoveDurable(**self._fields(), poll=True, progress=True)
        result: ConsumerInfo = await request_to_end(data, request, owner)
        self.result = result
        return result

    def _fields(self) -> dict[str, Any]:
        fields = asdict(self.options) | {"id": self.durable.id}
        del fields["owner"]
        return fields

    def document(self) -> dict[str, Any]:
        document = self.durable.document("refused")
        if self.error:
            return document | {"error": self.error}
        if self.result is not None:
            return document | self.result.document("declarable", "marks")
        assert self.plan is not None
        if not self.plan.existed:  # an offline durable still counts pending messages that the channel has removed
            document["unacked"] = min(self.durable.unacked, self.plan.pending)
        return document | self.plan.document("unique_name", "declarable", "compared", "marks")


def move_one(
    address: ClusterAddress,
    options: MoveDurableOptions,
    names: tuple[str, str, str],
    *,
    yes: bool,
    dry_run: bool,
    as_json: bool,
) -> None:
    """Move the durable that `names` identifies by its name, client and queue group."""

    async def prepare(data: DataLink) -> tuple[Move, ConsumerPlan]:
        move = Move(await find_durable(data, options.channel, *names), options)
        return move, await move.prepare(data, dry_run=dry_run)

    move, plan = run_linked(address, prepare)
    _print_notes(plan)
    if dry_run:
        _print_usage(plan, plan)
        finish_dry_run(_effect(move, plan), move.document(), as_json=as_json)

    owner = _confirm(address, options, [(move, plan)], _effect(move, plan), yes=yes)
    result = run_linked(address, lambda data: move.run(data, owner))
    _print_usage(result, plan)
    show_result(result.document("declarable", "marks"), describe_consumer(result, plan), as_json=as_json)


def move_all(address: ClusterAddress, options: MoveDurableOptions, *, yes: bool, dry_run: bool, as_json: bool) -> None:
    """Move every offline durable of a channel. Exit with status 1 if any durable is, or would be, left out."""
    moves = run_linked(address, lambda data: _prepare_all(data, options, dry_run=dry_run))
    if not moves and not dry_run:
        run_linked(address, lambda data: wait_for_earlier_removals(data, options.channel))
        moves = run_linked(address, lambda data: _prepare_all(data, options, dry_run=dry_run))
    planned = [(move, move.plan) for move in moves if move.plan is not None]
    prompts = not dry_run and not yes
    for move in moves:
        if move.plan is None:
            _print_error(move)
            continue
        _print_notes(move.plan)
        if dry_run:
            _print_usage(move.plan, move.plan)
        if prompts or (dry_run and not as_json):
            print(clean(_effect(move, move.plan)), file=sys.stdout if dry_run else sys.stderr)

    if planned and not dry_run:
        owner = _confirm(address, options, planned, f"This moves {counted(len(planned), 'durable')}", yes=yes)
        run_linked(address, lambda data: _run_all(data, planned, owner, is_quiet=as_json))

    failed = sum(bool(move.error) for move in moves)
    total = f"{len(moves) - failed:,} of {counted(len(moves), 'durable')}"
    text = f"moved {total}"
    if dry_run:
        text = f"This moves {total}. Dry run: nothing was changed."
    show_result([move.document() | ({"dry_run": True} if dry_run else {}) for move in moves], text, as_json=as_json)
    if failed:
        raise typer.Exit(1)


async def _prepare_all(data: DataLink, options: MoveDurableOptions, *, dry_run: bool) -> list[Move]:
    """Plan the moves of all durables of the channel, in the order of their IDs. Raises ServerError."""
    moves: list[Move] = []
    async for page in durable_pages(data, options.channel):
        moves += [Move(durable, options, error=durable.refused) for durable in page.durables]
    taken: set[tuple[str, str]] = set()
    for move in (move for move in moves if not move.error):
        try:
            await move.prepare(data, dry_run=dry_run)
            await move.take_name(data, taken, dry_run=dry_run)
        except ServerError as error:
            move.plan = None
            move.error = str(error)
    return moves


async def _run_all(
    data: DataLink, planned: list[tuple[Move, ConsumerPlan]], owner: str | None, *, is_quiet: bool
) -> None:
    """Run the moves in order, and report each as it ends. A failure does not stop the others."""
    for move, plan in planned:
        try:
            result = await move.run(data, owner)
        except ServerError as error:
            move.error = str(error)
            _print_error(move)
        else:
            _print_usage(result, plan)
            if not is_quiet:
                print(clean(f"{move.subject}: {describe_consumer(result, plan)}"), flush=True)


def _confirm(
    address: ClusterAddress,
    options: MoveDurableOptions,
    planned: Sequence[tuple[Move, ConsumerPlan]],
    effect: str,
    *,
    yes: bool,
) -> str | None:
    """Prompt as `confirm_for` does, and return the cluster group in which the IDs are valid."""
    shown = [(options.channel, move.durable) for move, _ in planned]
    return confirm_for(address, shown, options.owner, f"{effect}. Continue?", yes=yes)


def _effect(move: Move, plan: ConsumerPlan) -> str:
    settings = {
        "pending": plan.pending,
        "ack_wait": format_duration(plan.ack_wait_ns),
        "max_ack_pending": plan.max_ack_pending,
        "max_deliver": plan.max_deliver if plan.max_deliver > 0 else "unlimited",
        "backoff": " ".join(map(format_duration, plan.backoff_ns)) or "none",
    }
    listed = ", ".join(f"{key}: {value}" for key, value in settings.items())
    marking = "leaves the durable marked as moved" if plan.was_moved else "marks the durable as moved"
    return (
        f"Moving {move.subject} {_action(move.options, plan)} {'push' if plan.deliver_subject else 'pull'} consumer"
        f" {quote(plan.consumer)} of stream {quote(plan.stream)} at message {plan.next}{_destination(plan)} ({listed}),"
        f" and {marking}{_given_up(plan)}"
    )


def _action(options: MoveDurableOptions, plan: ConsumerPlan) -> str:
    if plan.existed:
        return "uses the existing"
    if plan.recreated:
        return "recreates the missing"
    return "deletes any consumer of the same name, creates the" if options.replace else "creates the"


def describe_consumer(result: ConsumerInfo, plan: ConsumerPlan) -> str:
    text = f"consumer {quote(result.consumer)} of stream {quote(result.stream)} resumes at message {result.next}"
    if result.consumer == plan.consumer:
        text += _destination(plan)
    if result.existed:
        text += " (it already existed, and was not changed)"
    if result.recreated:
        text += " (it was missing and has been recreated, so it repeats what it had processed)"
    return text + _given_up(result)


def _given_up(result: ConsumerInfo) -> str:
    if not result.given_up:
        return ""
    text = f". This gives up at most {counted(result.given_up, 'message')}"
    if result.existed:
        return f"{text}, which is an upper bound: it includes any that the consumer has already received"
    return f"{text} that the consumer may never receive"


def _destination(plan: ConsumerPlan) -> str:
    queue = f" and its queue group {quote(plan.deliver_group)}" if plan.deliver_group else ""
    return f", delivering to {quote(plan.deliver_subject)}{queue}" if plan.deliver_subject else ""


def _print_notes(plan: ConsumerPlan) -> None:
    for note in plan.notes:
        warn(f"consumer {quote(plan.consumer)}: {note}")


def usage_note(result: ConsumerInfo, plan: ConsumerPlan) -> str:
    """Return how the new application must attach to its consumer, and treat its messages."""
    calls = "" if plan.deliver_subject else f". {BIND_CALLS}"
    return f"{MAY_DECLARE if result.declarable else MUST_BIND}{calls}. {DROP_HEADERS}"


def _print_usage(result: ConsumerInfo, plan: ConsumerPlan) -> None:
    warn(f"consumer {quote(result.consumer)}: {usage_note(result, plan)}")


def _print_error(move: Move) -> None:
    warn(f"cannot move {move.subject}: {move.error}")
