"""Repeats the move of a marked durable: recreates its consumer if that is missing, and records accepted losses."""

from dataclasses import replace

from server.config.units import quote
from server.errors import Cause, ServerError
from server.extensions.durable_position import DurablePosition
from server.extensions.jetstream.client.api import stream_info
from server.extensions.jetstream.client.streams import Info
from server.extensions.jetstream.consumers.creation import read_consumer
from server.extensions.jetstream.consumers.descriptions import is_finished
from server.extensions.jetstream.consumers.naming import ConsumerChoice
from server.extensions.jetstream.copying.stream_view import state_of
from server.extensions.jetstream.durables.move import DurableMove
from server.extensions.jetstream.durables.recreation import first_reused, recreated_position
from server.extensions.jetstream.records.crossed_positions import crossing_with
from server.extensions.jetstream.retention.missing_jobs import surplus_behind_source
from server.extensions.jetstream.retention.purging import TRIMMED_KEY
from server.protocol.data_requests import ConsumerPlan
from store.entries.operations import MoveMark


async def repeat_move(move: DurableMove, mark: MoveMark) -> ConsumerPlan:
    """Carry out or preview `move`. Raises ServerError, CorruptionError or OutcomeUnknownError."""
    request, counterpart = move.request, move.counterpart
    moved = f"the durable has already moved to consumer {quote(mark.consumer)} of stream {quote(mark.stream)}"
    if request.replace or request.consumer not in (None, mark.consumer):
        raise ServerError(f"{moved}: to move it to another, run `move-durable --back` first", Cause.PREREQUISITE)
    await counterpart.locate()
    if counterpart.stream != mark.stream:
        text = f"{moved}, but the channel's stream is now {quote(counterpart.stream)}"
        raise ServerError(f"{text}: run `move-durable --back` first", Cause.PREREQUISITE)

    existing = await read_consumer(move.jetstream, mark.stream, mark.consumer)
    removed = move.bridge.visits.progress(move.channel, mark).removed if request.accept_loss else range(0)
    accepted_to = max(mark.accepted_to, move.accepted_to(), removed.stop - 1)
    updated = replace(mark, keeps_jobs=True, accepted_to=accepted_to)
    if existing and is_finished(existing):
        stream = await stream_info(move.jetstream, mark.stream)
        _check_settings(move, mark, existing, stream)
        move.require_guarantees(stream, existing)
        setup = move.setup(ConsumerChoice(mark.consumer, "adopt", []), stream, DurablePosition(mark.stream_seq), 0)
        plan = await setup.plan(move.jetstream, {mark.consumer: existing})
        plan.given_up = _losses_after(move, mark.accepted_to) + len(removed) if request.accept_loss else 0
        if not move.is_dry_run and updated != mark:
            await move.mark(updated)
    else:
        plan = await _recreate(move, mark, updated, [mark.consumer] if existing else [])
    plan.was_moved = True
    return plan


def _check_settings(move: DurableMove, mark: MoveMark, consumer: Info, stream: Info) -> None:
    if setting := move.bridge.moved_consumers.skipping_setting(move.channel, mark, consumer, stream):
        raise ServerError(
            f"consumer {quote(mark.consumer)} of stream {quote(mark.stream)} may skip messages, because it has"
            f" {setting}: stop its application and make it bind to the consumer by name, then delete the consumer,"
            " and repeat the move to recreate it at the durable's position",
            Cause.SETTING,
        )


async def _recreate(move: DurableMove, mark: MoveMark, updated: MoveMark, leftovers: list[str]) -> ConsumerPlan:
    counterpart = move.counterpart
    last = await move.align()  # a mirror first writes again what JetStream has lost
    before = await move.suitable_stream()
    durable = DurablePosition.of(move.durable(), 0)
    if not counterpart.is_offset_recorded:
        durable = DurablePosition(durable.first)  # the mark's offset may not apply to its acks
    reused = await first_reused(move.jetstream, mark, state_of(before))
    wanted = recreated_position(mark, durable, reused, crossing_with(move.channel, mark.stream))
    trimmed = int(move.channel.extension_state.get(TRIMMED_KEY, 0))
    wanted = wanted.starting_at(min(trimmed, state_of(before).removed_to) + 1)
    given_up = _check_reach(move, mark, wanted, before)
    if counterpart.is_offset_recorded:
        # This leaves out the losses that were accepted earlier or just counted, and messages with another offset.
        stream_first = counterpart.in_channel(state_of(before).removed_to + 1)
        differences = await move.compare(last, max(mark.accepted_to + 1, stream_first, counterpart.start))
        updated = replace(updated, accepted_to=max(updated.accepted_to, differences.last))
        missing = differences.missing
    else:
        missing = _check_surplus(move, mark)

    position = wanted.starting_at(state_of(before).removed_to + 1)
    setup = move.setup(ConsumerChoice(mark.consumer, "create", leftovers), before, position, mark.offset)
    plan = await setup.plan(move.jetstream, {})
    plan.recreated = True
    plan.given_up = given_up + missing
    plan.notes.append(
        "the consumer was missing, so its settings come from the durable again. If the first move had"
        " --deliver-subject or --max-ack-pending, this one needs them too"
    )
    if move.is_dry_run:
        return plan

    async with move.providing(setup, plan):
        after = await move.unchanged_stream(before, position)
        plan.given_up = _check_reach(move, mark, wanted, after) + missing
        counterpart.check_unchanged()
        if updated != mark:
            await move.mark(updated)
    return plan


def _check_surplus(move: DurableMove, mark: MoveMark) -> int:
    """Return how many of the durable's messages a source's stream may lack. Refuse if the operator accepts none."""
    unacked = sum(move.durable().unacked_in(range(1, move.channel.last_seq + 1)))
    surplus = min(surplus_behind_source(move.channel, mark), unacked)
    if surplus and not move.request.accept_loss:
        raise ServerError(
            f"consumer {quote(mark.consumer)} is missing, and stream {quote(mark.stream)} lacks messages that the"
            " channel has received: it was recreated or has lost its end, or a client has published to the channel."
            " Run `move-durable --back` and let the old application process them, or pass --accept-loss to give"
            f" them up",
            Cause.POSSIBLE_LOSS,
        )
    return surplus


def _check_reach(move: DurableMove, mark: MoveMark, position: DurablePosition, stream: Info) -> int:
    """Return how many messages from `position` on the stream has removed. Refuse if the operator accepts none."""
    first = state_of(stream).removed_to + 1
    removed = position.unacked_before(first)
    if removed and not move.request.accept_loss:
        raise ServerError(
            f"consumer {quote(mark.consumer)} is missing, and stream {quote(mark.stream)} now begins at {first},"
            f" after its start at {position.first}. It may have processed those messages: pass --accept-loss to"
            f" recreate it at {first}",
            Cause.POSSIBLE_LOSS,
        )
    return removed


def _losses_after(move: DurableMove, seq: int) -> int:
    """Return the number of the mirror's recorded losses after `seq` that the channel still has."""
    start = max(seq + 1, move.channel.first_seq)
    return sum(last + 1 - max(first, start) for first, last in move.counterpart.recorded_losses() if last >= start)
