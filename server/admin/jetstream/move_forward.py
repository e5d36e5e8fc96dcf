"""Moves one durable to a JetStream consumer (`stan-admin jetstream move-durable`)."""

import dataclasses
from dataclasses import asdict, dataclass
from typing import Any, Final

from server.admin.access.connection import ClusterAddress
from server.admin.access.data_requests import DataLink, run_linked
from server.admin.consumers.durables import (
    confirm_for,
    describe_durable,
    look_up_durable,
)
from server.admin.jetstream.move_requests import request_to_end
from server.admin.terminal.output import counted, finish_dry_run, show_result, warn
from server.config.units import format_duration, quote
from server.protocol.data_requests import ConsumerInfo, ConsumerPlan, DurableInfo, MoveDurable, PlanDurableMove
from server.protocol.names import default_consumer_name, with_hyphens

MUST_BIND: Final = (
    "the application must bind to the consumer by name, and cannot declare it:"
    " see `stan-admin manual jetstream/applications bind-to-the-consumer-or-declare-it`"
)
DROP_HEADERS: Final = (
    "drop the Nats- headers before you forward a message to another stream:"
    " see `stan-admin manual reference/jetstream headers`"
)


@dataclass(frozen=True, slots=True, kw_only=True)
class MoveDurableOptions:
    """The arguments of `move-durable` that apply to each durable. None leaves the choice to the server."""

    channel: str
    consumer: str | None
    deliver_subject: str | None
    deliver_group: str | None
    max_ack_pending: int | None
    accept_loss: bool
    adopt: bool
    replace: bool
    owner: str | None
    """The cluster group that had the channel before its durables were looked up, if any."""

    def for_durable(self, durable: DurableInfo) -> MoveDurableOptions:
        """Return these options with their placeholders filled in. The server fills in the consumer's final name."""

        def filled(template: str | None, channel: str = self.channel) -> str | None:
            underscored = self.channel.replace(".", "_")
            return template and template.replace("{channel}", channel).replace("{channel_}", underscored)

        default = default_consumer_name(durable.durable, durable.group)
        name = filled(self.consumer, with_hyphens(self.channel))
        return dataclasses.replace(
            self,
            consumer=name and name.replace("{consumer}", default),
            deliver_subject=filled(self.deliver_subject),
            deliver_group=filled(self.deliver_group),
        )


@dataclass(slots=True)
class Move:
    """The move of one durable, with the consumer that is planned for it."""

    durable: DurableInfo
    options: MoveDurableOptions
    plan: ConsumerPlan | None = None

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

    async def run(self, data: DataLink, owner: str | None) -> ConsumerInfo:
        """Move the durable, however long that takes, unless its channel has left `owner`. Raises ServerError."""
        request = MoveDurable(**self._fields(), poll=True)
        result: ConsumerInfo = await request_to_end(data, request, owner)
        return result

    def _fields(self) -> dict[str, Any]:
        fields = asdict(self.options.for_durable(self.durable)) | {"id": self.durable.id}
        del fields["owner"]
        return fields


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
        move = Move(await look_up_durable(data, options.channel, *names), options)
        return move, await move.prepare(data, dry_run=dry_run)

    move, plan = run_linked(address, prepare)
    for note in plan.notes:
        warn(f"consumer {quote(plan.consumer)}: {note}")
    if dry_run:
        _print_usage(plan, plan)
        document = move.durable.document("refused") | plan.document(
            "unique_name", "declarable", "compared", "has_headers"
        )
        if not plan.existed:  # an offline durable still counts pending messages that the channel has removed
            document["unacked"] = min(move.durable.unacked, plan.pending)
        finish_dry_run(_effect(move, plan), document, as_json=as_json)

    question = f"{_effect(move, plan)}. Continue?"
    owner = confirm_for(address, [(options.channel, move.durable)], options.owner, question, yes=yes)
    result = run_linked(address, lambda data: move.run(data, owner))
    _print_usage(result, plan)
    show_result(result.document("declarable"), describe_consumer(result, plan), as_json=as_json)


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
    subject = describe_durable(move.durable, move.options.channel)
    return (
        f"Moving {subject} {_action(move.options, plan)} {'push' if plan.deliver_subject else 'pull'} consumer"
        f" {quote(plan.consumer)} of stream {quote(plan.stream)} at message {plan.next}{_destination(plan)} ({listed}),"
        f" and {marking}{_adopted(plan)}{_given_up(plan)}"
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
    return text + _adopted(result) + _given_up(result)


def _adopted(result: ConsumerInfo) -> str:
    if not (result.repeats or result.skips):
        return ""
    return f". Adopting it {describe_adoption(result.repeats, result.skips)}"


def describe_adoption(repeats: int, skips: int) -> str:
    return (
        f"repeats at most {counted(repeats, 'message')} that the old application has passed, and skips at most"
        f" {skips:,} that it has not acknowledged"
    )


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


def usage_notes(result: ConsumerInfo, plan: ConsumerPlan) -> list[str]:
    """Return the restrictions on how the new application attaches to its consumer, and treats its messages."""
    notes = [] if result.declarable else [MUST_BIND]
    if plan.has_headers and not plan.was_moved:
        notes.append(DROP_HEADERS)
    return notes


def _print_usage(result: ConsumerInfo, plan: ConsumerPlan) -> None:
    for note in usage_notes(result, plan):
        warn(note)
