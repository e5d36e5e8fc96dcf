"""Moves a durable that is not marked yet to a JetStream consumer, or previews that (O740 to O744).

The move compares the durable's backlog with the stream, provides the consumer, checks the stream again, and then marks
the durable, which keeps its position.
"""

from typing import Final

from server.config.units import quote
from server.errors import Cause, ServerError
from server.extensions.durable_position import DurablePosition
from server.extensions.jetstream.client.api import stream_info, time_ns
from server.extensions.jetstream.client.streams import Info, channel_of
from server.extensions.jetstream.consumers.creation import list_other_consumers
from server.extensions.jetstream.consumers.descriptions import (
    Consumers,
    adoption_counts,
    is_continued,
    is_finished,
    is_unused,
    next_of,
)
from server.extensions.jetstream.consumers.naming import (
    Action,
    ConsumerChoice,
    DurableIdentity,
    choose,
    furthest_behind,
)
from server.extensions.jetstream.copying.stream_view import state_of
from server.extensions.jetstream.directions.displacement import displacement_refusal
from server.extensions.jetstream.durables.backlog_comparison import Differences
from server.extensions.jetstream.durables.move import DurableMove
from server.extensions.jetstream.durables.names_in_use import names_in_use
from server.protocol.data_requests import ConsumerPlan
from server.protocol.namesakes import same_name_error
from stan_common.shell import shell_quote
from store.entries.operations import MoveMark

_PARTIAL_NOTE: Final = (
    "only the start of the backlog was compared with the stream. The move compares all of it, and may still refuse"
)
_GAPS_NOTE: Final = (
    "other subjects lie between the backlog's messages, so the consumer repeats those that the durable has"
    " acknowledged out of order"
)


async def move_unmarked(move: DurableMove) -> ConsumerPlan:
    """Carry out or preview `move`. Raises ServerError, CorruptionError or OutcomeUnknownError."""
    request, counterpart = move.request, move.counterpart
    last = await move.align()
    before = await stream_info(move.jetstream, counterpart.stream)
    whole = DurablePosition.of(move.durable(), counterpart.offset)
    origin = DurableIdentity.of(move.port.options.cluster_id, request.channel, move.durable())
    taken, namesakes = await names_in_use(move.bridge, move.channel, before, origin.default_name())
    if request.consumer is None and len(namesakes) > 1:
        raise ServerError(same_name_error(origin.default_name(), sorted(namesakes, key=str)), Cause.ARGUMENT)
    consumers = await list_other_consumers(move.jetstream, counterpart.stream, taken)
    choice = choose(origin, whole, consumers, taken, wanted=request.consumer, on_conflict=_on_conflict(move))
    adopted = consumers[choice.name] if choice.action == "adopt" else None
    displaced = await displacement_refusal(move.jetstream, move.channel) if counterpart.is_offset_recorded else ""
    move.require_guarantees(before, adopted, displaced)

    differences = await move.compare(last)
    position = await _start(move, differences, last, before)
    former = _superseded(choice, origin, consumers)
    skipped = _check_replacement(move, former, choice, position, before) if former else 0
    setup = move.setup(choice, before, position, counterpart.offset)
    plan = await setup.plan(move.jetstream, consumers)
    plan.notes += counterpart.notes if differences.is_complete else [*counterpart.notes, _PARTIAL_NOTE]
    if adopted and request.adopt:
        plan.repeats, plan.skips = adoption_counts(adopted, position, state_of(before).removed_to + 1)
    plan.has_headers = counterpart.is_offset_recorded or bool(channel_of(before["config"]))
    plan.compared = differences.total
    plan.given_up = differences.missing + skipped
    if move.is_dry_run:
        return plan

    async with move.providing(setup, plan):
        after = await move.unchanged_stream(before, position)
        differences = await _compare_again(move, after, last, differences.start) or differences
        plan.given_up = differences.missing + skipped
        # The start of a consumer that is not newer than the mark counts as the operator's choice.
        adopted_ns = time_ns(adopted["created"]) if adopted else 0
        mark = MoveMark(
            stream=plan.stream,
            consumer=plan.consumer,
            stream_seq=min(position.first, plan.next),
            offset=counterpart.offset,
            stream_time_ns=max(time_ns(before["state"]["last_ts"]), adopted_ns),
            accepted_to=max(differences.last, move.accepted_to()),
            keeps_jobs=True,
        )
        counterpart.check_unchanged()
        await move.mark(mark)
    return plan


async def _start(move: DurableMove, differences: Differences, last: int, stream: Info) -> DurablePosition:
    """Return the position of a new consumer, in stream sequences."""
    counterpart, position = move.counterpart, move.position()
    if differences.start:
        counterpart.notes += [_GAPS_NOTE] if position.acked else []
        return DurablePosition(differences.start)
    if not differences.missing:
        return position.shifted(counterpart.offset)

    # Before the counterpart's start, only a copy shows that the offset applies.
    position = position.starting_at(min(counterpart.start, differences.first_copy or counterpart.start))
    position = await counterpart.position_after_loss(position, last)
    return position.starting_at(state_of(stream).removed_to + 1)


def _check_replacement(
    move: DurableMove, existing: Info, choice: ConsumerChoice, position: DurablePosition, stream: Info
) -> int:
    """Return how many messages are lost if a consumer at `position` replaces `existing`, or refuse that."""
    if not is_finished(existing):
        return 0

    name, stream_first = existing["name"], state_of(stream).removed_to + 1
    first = max(next_of(existing), stream_first)
    skipped = _only_in_stream(move, existing, first, position)
    is_unasked = choice.action == "replace" and not move.request.replace
    if skipped and (is_unasked or not move.request.accept_loss):
        repeats, skips = adoption_counts(existing, position, stream_first)
        raise ServerError(
            f"a new consumer would skip up to {skipped} {'message' if skipped == 1 else 'messages'}, from stream"
            f" sequence {first} on, that consumer {quote(name)} has not acknowledged and the durable may never"
            f" have received: pass --consumer {shell_quote(name)} --adopt instead, which repeats at most {repeats}"
            f" and skips at most {skips} of the durable's messages. If they are processed or not needed, add"
            f" {'--replace ' * is_unasked}--accept-loss",
            Cause.POSSIBLE_LOSS,
        )
    subject = move.counterpart.subject
    if is_unasked and not is_unused(existing, [subject] if subject else ["", move.channel.name]):
        raise ServerError(
            f"consumer {quote(name)} exists, but does not match the durable's position: stop its application and"
            " pass --replace to continue from the durable's position, or pass --consumer with a new name",
            Cause.ARGUMENT,
        )
    return skipped


def _only_in_stream(move: DurableMove, existing: Info, first: int, position: DurablePosition) -> int:
    """Count the messages from `first` to `position` that the channel lacks, and the durable may have missed."""
    counterpart, durable = move.counterpart, move.durable()
    channel_first = max(move.port.first_unexpired(move.channel), counterpart.start)
    needed = DurablePosition(first)
    # A restore leaves messages only in the stream, before the counterpart's start.
    if is_continued(existing, durable) and first >= counterpart.in_stream(counterpart.start):
        needed = DurablePosition.of(durable, counterpart.offset).starting_at(first)
    return needed.unacked_before(min(position.first, counterpart.in_stream(channel_first)))


def _on_conflict(move: DurableMove) -> Action | None:
    if move.request.adopt:
        return "adopt"
    return "replace" if move.request.replace else None


async def _compare_again(move: DurableMove, stream: Info, last: int, start: int) -> Differences | None:
    """Repeat the comparison, or return None if `stream` still spans the whole backlog without a hole.

    JetStream silently starts a consumer after the messages that it has removed since the first comparison.
    `start` is as that comparison has returned it.
    """
    state = state_of(stream)
    is_cut = (start or move.counterpart.in_stream(move.position().first)) <= state.removed_to
    if not is_cut and not state.holes:
        return None

    differences = await move.compare(await _extended(move, last))
    # The channel may not have received the removed messages yet.
    if (is_cut and not move.request.accept_loss) or differences.start != start:
        raise ServerError("the stream has removed messages during the move: run the command again", Cause.TRANSIENT)
    return differences


async def _extended(move: DurableMove, last: int) -> int:
    """Return the end of a second comparison, which includes the messages that have arrived since `last`."""
    counterpart = move.counterpart
    counterpart.check_unchanged()
    if not counterpart.is_offset_recorded:
        # The offset applies to later messages only if the source has skipped none.
        return move.channel.last_seq if counterpart.present_offset() == counterpart.offset else last

    offset = counterpart.offset
    last = await counterpart.align()
    if counterpart.offset != offset:
        raise ServerError("the stream's sequences changed in the meantime: run the command again", Cause.TRANSIENT)
    return last


def _superseded(choice: ConsumerChoice, origin: DurableIdentity, consumers: Consumers) -> Info | None:
    """Return the existing consumer whose place a new one takes, under the same name or another."""
    if choice.action == "create":
        return furthest_behind(consumers, origin)
    return consumers[choice.name] if choice.action == "replace" else None
