"""Handles the data API's requests that move a durable to a JetStream consumer, or preview that (O740 to O744).

A *move* compares the durable's backlog with the stream, provides the consumer, checks the stream again, and then marks
the durable, which keeps its position. The move of a durable that is already marked recreates its consumer if that is
missing. Moves run one at a time, and only under the leader's lease, so a consumer that is still unfinished when a move
begins has been abandoned.

The channel's `Counterpart` provides the offset between its sequences and the stream's.
"""

import logging
import shlex
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from typing import Final

from server.broker.ingest.batches import Done
from server.broker.requests.administration import Durable
from server.config.units import quote
from server.errors import Cause, RequestError, ServerError
from server.extensions.durable_position import DurablePosition, offline_since_ns
from server.extensions.jetstream.client.api import JetStreamError, stream_info, time_ns
from server.extensions.jetstream.client.reading import ConsumerLostError
from server.extensions.jetstream.client.streams import Info
from server.extensions.jetstream.consumers.creation import list_other_consumers, read_consumer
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
from server.extensions.jetstream.consumers.setup import ConsumerSetup, Target
from server.extensions.jetstream.copying.guarantees import require_accepted
from server.extensions.jetstream.copying.stream_view import state_of
from server.extensions.jetstream.directions.displacement import displacement_refusal
from server.extensions.jetstream.durables.backlog_comparison import BacklogComparison, Differences, Report
from server.extensions.jetstream.durables.counterpart import counterpart_of
from server.extensions.jetstream.durables.names_in_use import names_in_use
from server.extensions.jetstream.durables.recreation import first_reused, recreated_position
from server.extensions.jetstream.durables.source_match import SourceMatch
from server.extensions.jetstream.leadership.bridge import Bridge
from server.extensions.jetstream.records.crossed_positions import crossing_with
from server.extensions.jetstream.retention.missing_jobs import surplus_behind_source
from server.extensions.jetstream.retention.purging import TRIMMED_KEY
from server.extensions.port import Committed
from server.protocol.data_api import InvalidValueError
from server.protocol.data_requests import ConsumerInfo, ConsumerPlan, MoveDurable, PlanDurableMove
from server.protocol.error_codes import LOST, protocol_code
from server.protocol.names import JETSTREAM_NAME_ALLOWED, is_jetstream_name
from server.protocol.namesakes import same_name_error
from store.entries.operations import MoveMark
from store.errors import CorruptionError
from store.machine.moved_durables import CHANNEL_IS_MOVING
from store.machine.state import Refusal, Result

logger = logging.getLogger(__name__)

PREVIEW_COMPARISON_NS: Final = 2_000_000_000
"""How long a preview that is not polled compares the backlog. `stan-admin` resends the request after 10 s."""

_PARTIAL_NOTE: Final = (
    "only the start of the backlog was compared with the stream. The move compares all of it, and may still refuse"
)
_GAPS_NOTE: Final = (
    "other subjects lie between the backlog's messages, so the consumer repeats those that the durable has"
    " acknowledged out of order"
)
_VANISHED: Final = "the durable was removed or reset in the meantime: run the command again"


class DurableMove:
    """The move of one durable, or its preview. The constructor and the methods raise ServerError or CorruptionError.

    While it compares the backlog with the stream, it calls `report` with the done and total counts.
    """

    def __init__(self, bridge: Bridge, request: MoveDurable | PlanDurableMove, report: Report) -> None:
        if request.consumer is not None and not is_jetstream_name(request.consumer):
            raise InvalidValueError("consumer", request.consumer, JETSTREAM_NAME_ALLOWED)
        if request.adopt and request.replace:
            raise InvalidValueError("replace", request.replace, "false, because adopt is set")
        if request.deliver_group is not None and request.deliver_subject is None:
            raise InvalidValueError("deliver_group", request.deliver_group, "none without a deliver subject")
        self._bridge = bridge
        self._port = port = bridge.port
        self._jetstream = bridge.jetstream
        self._request = request
        self._report = report
        self._is_dry_run = isinstance(request, PlanDurableMove)
        self._is_brief = self._is_dry_run and not request.poll
        """Whether the reply must be sent within seconds, however long the backlog is."""
        self._channel = port.admin.channel(request.channel)
        self._usage = _usage(self._offline_durable())
        self._counterpart = counterpart_of(bridge, self._channel)
        self._is_committed = False
        """Whether this move has committed a log entry."""

    async def preview(self) -> ConsumerPlan:
        return await self._move_or_repeat()

    async def run(self) -> ConsumerInfo | Committed[ConsumerInfo] | Refusal:
        try:
            plan = await self._move_or_repeat()
        except _OutcomeUnknownError as error:
            return error.refusal
        self._bridge.moved_consumers.found(self._request.id)
        info = ConsumerInfo(**plan.model_dump(include=set(ConsumerInfo.model_fields)))
        if info.given_up:
            logger.warning(
                'Consumer "%s" of stream "%s" may never receive %d messages of channel "%s": the operator has '
                "accepted their loss",
                info.consumer, info.stream, info.given_up, self._channel.name,
            )  # fmt: skip
        return Committed(info) if self._is_committed else info

    async def _move_or_repeat(self) -> ConsumerPlan:
        mark = self._durable().moved
        try:
            return await (self._move() if mark is None else self._repeat(mark))
        except ConsumerLostError as error:
            raise ServerError(
                f"cannot read the stream through a temporary consumer ({error}): run the command again", Cause.TRANSIENT
            ) from error

    # ---- the move of an unmarked durable

    async def _move(self) -> ConsumerPlan:
        request, counterpart = self._request, self._counterpart
        last = await self._align()
        before = await stream_info(self._jetstream, counterpart.stream)
        whole = DurablePosition.of(self._durable(), counterpart.offset)
        origin = DurableIdentity.of(self._port.options.cluster_id, request.channel, self._durable())
        taken, namesakes = await names_in_use(self._bridge, self._channel, before, origin.default_name())
        if request.consumer is None and len(namesakes) > 1:
            raise ServerError(same_name_error(origin.default_name(), sorted(namesakes, key=str)), Cause.ARGUMENT)
        consumers = await list_other_consumers(self._jetstream, counterpart.stream, taken)
        choice = choose(origin, whole, consumers, taken, wanted=request.consumer, on_conflict=self._on_conflict())
        adopted = consumers[choice.name] if choice.action == "adopt" else None
        displaced = await displacement_refusal(self._jetstream, self._channel) if counterpart.is_offset_recorded else ""
        self._require_guarantees(before, adopted, displaced)

        differences = await self._compare(last)
        position = await self._start(differences, last, before)
        former = _superseded(choice, origin, consumers)
        skipped = self._check_replacement(former, choice, position, before) if former else 0
        setup = self._setup(choice, before, position, counterpart.offset)
        plan = await setup.plan(self._jetstream, consumers)
        plan.notes += counterpart.notes if differences.is_complete else [*counterpart.notes, _PARTIAL_NOTE]
        if adopted and request.adopt:
            plan.repeats, plan.skips = adoption_counts(adopted, position, state_of(before).removed_to + 1)
        plan.compared = differences.total
        plan.given_up = differences.missing + skipped
        if self._is_dry_run:
            return plan

        async with self._providing(setup, plan):
            after = await self._unchanged_stream(before, position)
            differences = await self._compare_again(after, last, differences.start) or differences
            plan.given_up = differences.missing + skipped
            # The start of a consumer that is not newer than the mark counts as the operator's choice.
            adopted_ns = time_ns(adopted["created"]) if adopted else 0
            mark = MoveMark(
                stream=plan.stream,
                consumer=plan.consumer,
                stream_seq=min(position.first, plan.next),
                offset=counterpart.offset,
                stream_time_ns=max(time_ns(before["state"]["last_ts"]), adopted_ns),
                accepted_to=max(differences.last, self._accepted_to()),
                keeps_jobs=True,  # a leader of 0.16.0 would release jobs that are not finished
            )
            counterpart.check_unchanged()
            await self._mark(mark)
        return plan

    async def _start(self, differences: Differences, last: int, stream: Info) -> DurablePosition:
        """Return the position of a new consumer, in stream sequences."""
        counterpart, position = self._counterpart, self._position()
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
        self, existing: Info, choice: ConsumerChoice, position: DurablePosition, stream: Info
    ) -> int:
        """Return how many messages are lost if a consumer at `position` replaces `existing`, or refuse that."""
        if not is_finished(existing):
            return 0

        name, stream_first = existing["name"], state_of(stream).removed_to + 1
        first = max(next_of(existing), stream_first)
        skipped = self._only_in_stream(existing, first, position)
        is_unasked = choice.action == "replace" and not self._request.replace
        if skipped and (is_unasked or not self._request.accept_loss):
            repeats, skips = adoption_counts(existing, position, stream_first)
            raise ServerError(
                f"a new consumer would skip up to {skipped} {'message' if skipped == 1 else 'messages'}, from stream"
                f" sequence {first} on, that consumer {quote(name)} has not acknowledged and the durable may never"
                f" have received: pass --consumer {shlex.quote(name)} --adopt instead, which repeats at most {repeats}"
                f" and skips at most {skips} of the durable's messages. If they are processed or not needed, add"
                f" {'--replace ' * is_unasked}--accept-loss",
                Cause.POSSIBLE_LOSS,
            )
        subject = self._counterpart.subject
        if is_unasked and not is_unused(existing, [subject] if subject else ["", self._channel.name]):
            raise ServerError(
                f"consumer {quote(name)} exists, but does not match the durable's position: stop its application and"
                " pass --replace to continue from the durable's position, or pass --consumer with a new name",
                Cause.ARGUMENT,
            )
        return skipped

    def _only_in_stream(self, existing: Info, first: int, position: DurablePosition) -> int:
        """Count the messages from `first` to `position` that the channel lacks, and the durable may have missed."""
        counterpart, durable = self._counterpart, self._durable()
        channel_first = max(self._port.first_unexpired(self._channel), counterpart.start)
        needed = DurablePosition(first)
        # A restore leaves messages only in the stream, before the counterpart's start.
        if is_continued(existing, durable) and first >= counterpart.in_stream(counterpart.start):
            needed = DurablePosition.of(durable, counterpart.offset).starting_at(first)
        return needed.unacked_before(min(position.first, counterpart.in_stream(channel_first)))

    def _on_conflict(self) -> Action | None:
        if self._request.adopt:
            return "adopt"
        return "replace" if self._request.replace else None

    async def _compare(self, last: int, first: int = 1) -> Differences:
        """Compare the backlog from `first` to `last` with the stream, and refuse a loss that is not accepted."""
        counterpart, position = self._counterpart, self._position().starting_at(first)
        comparison = BacklogComparison(self._port, self._channel, counterpart, position, last)
        time_max_ns = PREVIEW_COMPARISON_NS if self._is_brief else 0
        differences = await comparison.run(comparison.read(self._jetstream), self._report, time_max_ns=time_max_ns)
        if differences.missing and isinstance(counterpart, SourceMatch) and counterpart.may_have_gaps(position):
            start = await counterpart.counted_back(position, last)
            comparison = BacklogComparison(self._port, self._channel, counterpart, position, last)
            batches = counterpart.read_without_gaps(start, position.first, last)
            second = await comparison.run(batches, self._report, time_max_ns=time_max_ns)
            differences = differences if second.missing else replace(second, start=start)
        if differences.missing and not self._request.accept_loss:
            loss = self._counterpart.describe_loss(differences.missing, differences.first)
            pronoun = "it" if differences.missing == 1 and self._counterpart.is_offset_recorded else "them"
            raise ServerError(f"{loss}, or pass --accept-loss to give {pronoun} up", Cause.POSSIBLE_LOSS)
        return differences

    async def _compare_again(self, stream: Info, last: int, start: int) -> Differences | None:
        """Repeat the comparison, or return None if `stream` still spans the whole backlog without a hole.

        JetStream silently starts a consumer after the messages that it has removed since the first comparison.
        `start` is as that comparison has returned it.
        """
        state = state_of(stream)
        is_cut = (start or self._counterpart.in_stream(self._position().first)) <= state.removed_to
        if not is_cut and not state.holes:
            return None

        differences = await self._compare(await self._extended(last))
        # The channel may not have received the removed messages yet.
        if (is_cut and not self._request.accept_loss) or differences.start != start:
            raise ServerError("the stream has removed messages during the move: run the command again", Cause.TRANSIENT)
        return differences

    async def _extended(self, last: int) -> int:
        """Return the end of a second comparison, which includes the messages that have arrived since `last`."""
        counterpart = self._counterpart
        counterpart.check_unchanged()
        if not counterpart.is_offset_recorded:
            # The offset applies to later messages only if the source has skipped none.
            return self._channel.last_seq if counterpart.present_offset() == counterpart.offset else last

        offset = counterpart.offset
        last = await counterpart.align()
        if counterpart.offset != offset:
            raise ServerError("the stream's sequences changed in the meantime: run the command again", Cause.TRANSIENT)
        return last

    # ---- the move of a marked durable

    async def _repeat(self, mark: MoveMark) -> ConsumerPlan:
        request, counterpart = self._request, self._counterpart
        moved = f"the durable has already moved to consumer {quote(mark.consumer)} of stream {quote(mark.stream)}"
        if request.replace or request.consumer not in (None, mark.consumer):
            raise ServerError(f"{moved}: to move it to another, run `move-durable --back` first", Cause.PREREQUISITE)
        await counterpart.locate()
        if counterpart.stream != mark.stream:
            text = f"{moved}, but the channel's stream is now {quote(counterpart.stream)}"
            raise ServerError(f"{text}: run `move-durable --back` first", Cause.PREREQUISITE)

        existing = await read_consumer(self._jetstream, mark.stream, mark.consumer)
        consumers = {mark.consumer: existing} if existing else {}
        removed = self._bridge.visits.progress(self._channel, mark).removed if request.accept_loss else range(0)
        accepted_to = max(mark.accepted_to, self._accepted_to(), removed.stop - 1)
        updated = replace(mark, keeps_jobs=True, accepted_to=accepted_to)
        if mark.consumer in consumers and is_finished(consumers[mark.consumer]):
            stream = await stream_info(self._jetstream, mark.stream)
            self._check_settings(mark, consumers[mark.consumer], stream)
            self._require_guarantees(stream, consumers[mark.consumer])
            setup = self._setup(ConsumerChoice(mark.consumer, "adopt", []), stream, DurablePosition(mark.stream_seq), 0)
            plan = await setup.plan(self._jetstream, consumers)
            plan.given_up = self._losses_after(mark.accepted_to) + len(removed) if request.accept_loss else 0
            if not self._is_dry_run and updated != mark:
                await self._mark(updated)
        else:
            plan = await self._recreate(mark, updated, consumers)
        plan.was_moved = True
        return plan

    def _check_settings(self, mark: MoveMark, consumer: Info, stream: Info) -> None:
        if setting := self._bridge.moved_consumers.skipping_setting(self._channel, mark, consumer, stream):
            raise ServerError(
                f"consumer {quote(mark.consumer)} of stream {quote(mark.stream)} may skip messages, because it has"
                f" {setting}: stop its application and make it bind to the consumer by name, then delete the consumer,"
                " and repeat the move to recreate it at the durable's position",
                Cause.SETTING,
            )

    async def _recreate(self, mark: MoveMark, updated: MoveMark, consumers: Consumers) -> ConsumerPlan:
        counterpart = self._counterpart
        last = await self._align()  # a mirror first writes again what JetStream has lost
        before = await self._suitable_stream()
        durable = DurablePosition.of(self._durable(), 0)
        if not counterpart.is_offset_recorded:
            durable = DurablePosition(durable.first)  # the mark's offset may not apply to its acks
        reused = await first_reused(self._jetstream, mark, state_of(before))
        wanted = recreated_position(mark, durable, reused, crossing_with(self._channel, mark.stream))
        trimmed = int(self._channel.extension_state.get(TRIMMED_KEY, 0))
        wanted = wanted.starting_at(min(trimmed, state_of(before).removed_to) + 1)
        given_up = self._check_reach(mark, wanted, before)
        if counterpart.is_offset_recorded:
            # This leaves out the losses that were accepted earlier or just counted, and messages with another offset.
            stream_first = counterpart.in_channel(state_of(before).removed_to + 1)
            differences = await self._compare(last, max(mark.accepted_to + 1, stream_first, counterpart.start))
            updated = replace(updated, accepted_to=max(updated.accepted_to, differences.last))
            missing = differences.missing
        else:
            missing = self._check_surplus(mark)

        position = wanted.starting_at(state_of(before).removed_to + 1)
        leftovers = [mark.consumer] if mark.consumer in consumers else []
        setup = self._setup(ConsumerChoice(mark.consumer, "create", leftovers), before, position, mark.offset)
        plan = await setup.plan(self._jetstream, consumers)
        plan.recreated = True
        plan.given_up = given_up + missing
        plan.notes.append(
            "the consumer was missing, so its settings come from the durable again. If the first move had"
            " --deliver-subject or --max-ack-pending, this one needs them too"
        )
        if self._is_dry_run:
            return plan

        async with self._providing(setup, plan):
            after = await self._unchanged_stream(before, position)
            plan.given_up = self._check_reach(mark, wanted, after) + missing
            counterpart.check_unchanged()
            if updated != mark:
                await self._mark(updated)
        return plan

    def _check_surplus(self, mark: MoveMark) -> int:
        """Return how many of the durable's messages a source's stream may lack. Refuse if the operator accepts none."""
        unacked = DurablePosition.of(self._durable(), 0).unacked_before(self._channel.last_seq + 1)
        surplus = min(surplus_behind_source(self._channel, mark), unacked)
        if surplus and not self._request.accept_loss:
            raise ServerError(
                f"consumer {quote(mark.consumer)} is missing, and stream {quote(mark.stream)} lacks messages that the"
                " channel has received: it was recreated or has lost its end, or a client has published to the channel."
                " Run `move-durable --back` and let the old application process them, or pass --accept-loss to give"
                f" them up",
                Cause.POSSIBLE_LOSS,
            )
        return surplus

    def _check_reach(self, mark: MoveMark, position: DurablePosition, stream: Info) -> int:
        """Return how many messages from `position` on the stream has removed. Refuse if the operator accepts none."""
        first = state_of(stream).removed_to + 1
        removed = position.unacked_before(first)
        if removed and not self._request.accept_loss:
            raise ServerError(
                f"consumer {quote(mark.consumer)} is missing, and stream {quote(mark.stream)} now begins at {first},"
                f" after its start at {position.first}. It may have processed those messages: pass --accept-loss to"
                f" recreate it at {first}",
                Cause.POSSIBLE_LOSS,
            )
        return removed

    def _accepted_to(self) -> int:
        """Return the last of the mirror's recorded losses if the operator accepts them, or 0."""
        losses = self._counterpart.recorded_losses() if self._request.accept_loss else ()
        return max((0, *(last for _first, last in losses)))

    def _losses_after(self, seq: int) -> int:
        """Return the number of the mirror's recorded losses after `seq` that the channel still has."""
        start = max(seq + 1, self._channel.first_seq)
        return sum(last + 1 - max(first, start) for first, last in self._counterpart.recorded_losses() if last >= start)

    # ---- the steps that both have in common

    async def _align(self) -> int:
        last = await (self._counterpart.locate() if self._is_brief else self._counterpart.align())
        self._counterpart.check_exchanged()
        return last

    async def _suitable_stream(self) -> Info:
        """Return the stream's description, unless it guarantees less than the channel and that is not accepted."""
        info = await stream_info(self._jetstream, self._counterpart.stream)
        self._require_guarantees(info, None)
        return info

    def _require_guarantees(self, stream: Info, consumer: Info | None, *refusals: str) -> None:
        found = self._bridge.differences(self._channel.name, stream["config"], consumer and consumer["config"])
        require_accepted(found, *refusals, accept_loss=self._request.accept_loss)

    async def _unchanged_stream(self, before: Info, position: DurablePosition) -> Info:
        """Read the stream again once it has the consumer at `position`, and refuse if it is not the same any more."""
        after = await self._suitable_stream()
        if after["created"] != before["created"]:
            raise ServerError("the stream was recreated in the meantime: run the command again", Cause.TRANSIENT)
        if after["state"]["last_seq"] < max(before["state"]["last_seq"], position.last_acked):
            raise ServerError(
                "the stream has lost its newest messages in the meantime: run the command again", Cause.TRANSIENT
            )
        return after

    def _setup(self, choice: ConsumerChoice, stream: Info, position: DurablePosition, offset: int) -> ConsumerSetup:
        target = Target(choice, stream["config"], self._counterpart.subject, position, offset)
        return ConsumerSetup(self._port, self._request, self._durable(), target)

    @asynccontextmanager
    async def _providing(self, setup: ConsumerSetup, plan: ConsumerPlan) -> AsyncIterator[None]:
        """Provide the planned consumer. If this creates it and the block is then refused, delete it again."""
        await setup.provide(self._jetstream, plan)
        try:
            yield
        except ServerError, CorruptionError:
            if not plan.existed:
                try:
                    await self._jetstream.request(f"CONSUMER.DELETE.{plan.stream}.{plan.consumer}")
                except JetStreamError as error:
                    logger.warning(
                        'Cannot delete consumer "%s" of stream "%s" after a failed move: %s',
                        plan.consumer, plan.stream, error,
                    )  # fmt: skip
            raise

    async def _mark(self, mark: MoveMark) -> None:
        def propose(done: Done) -> None:  # nothing can resume the durable between this check and the proposal
            self._port.admin.mark_durable(self._durable(), mark, self._request.requester, done)

        result: Result = await self._port.shell.wait(propose)
        if isinstance(result, Refusal):
            raise _OutcomeUnknownError(result) if protocol_code(result.text) in LOST else ServerError(result.text)
        self._is_committed = True

    def _position(self) -> DurablePosition:
        """Return the durable's position among the messages that the channel still has."""
        return DurablePosition.of(self._durable(), 0).starting_at(self._port.first_unexpired(self._channel))

    def _durable(self) -> Durable:
        """Return the durable, provided that it has been offline and unchanged since the move began."""
        durable = self._offline_durable()
        if _usage(durable) != self._usage:
            text = "the durable was used in the meantime: run the command again"
            raise RequestError(text, Cause.TRANSIENT, field="id", value=self._request.id)
        return durable

    def _offline_durable(self) -> Durable:
        port, name = self._port, self._request.channel
        port.admin.channel_to_change(name, self._channel.channel_id)  # raises if the channel is frozen
        if name in port.state.offered:
            raise ServerError(CHANNEL_IS_MOVING.text, Cause.TRANSIENT)
        durable = port.admin.offline_durable(name, self._request.id)
        if durable is None:
            raise RequestError(_VANISHED, Cause.TRANSIENT, field="id", value=self._request.id)
        return durable


class _OutcomeUnknownError(Exception):
    """The leadership has ended while the mark was proposed. The consumer stays, because the mark may yet commit."""

    def __init__(self, refusal: Refusal) -> None:
        super().__init__(refusal.text)
        self.refusal = refusal


def _superseded(choice: ConsumerChoice, origin: DurableIdentity, consumers: Consumers) -> Info | None:
    """Return the existing consumer whose place a new one takes, under the same name or another."""
    if choice.action == "create":
        return furthest_behind(consumers, origin)
    return consumers[choice.name] if choice.action == "replace" else None


def _usage(durable: Durable) -> tuple[DurablePosition, int, MoveMark | None]:
    """Return a durable's position in its channel, the time at which it went offline, and its mark."""
    return DurablePosition.of(durable, 0), offline_since_ns(durable), durable.moved
