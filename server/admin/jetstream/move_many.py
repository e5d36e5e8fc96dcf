"""Moves the durables of all matching channels to JetStream, or back (`move-durable` with a pattern or --all, O1361)."""

from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Final

from server.admin.access.connection import ClusterAddress
from server.admin.access.data_requests import DataLink, run_linked
from server.admin.channels.matching import ChannelDirectory, Match
from server.admin.consumers.durables import durable_pages, wait_for_earlier_removals
from server.admin.jetstream.batches import REFUSED, SKIPPED, ItemBatch, Outcome, Subject
from server.admin.jetstream.move_back import RESET_CONDITION, MoveBack, MoveBackOptions, describe_position, reset_hint
from server.admin.jetstream.move_forward import (
    Move,
    MoveDurableOptions,
    describe_adoption,
    describe_consumer,
    usage_notes,
)
from server.admin.terminal.output import confirm, counted
from server.config.units import quote
from server.errors import ServerError
from server.protocol.data_requests import ConsumerInfo, ConsumerPlan, ConsumerPosition, DurableInfo, ReadDurables
from server.protocol.error_codes import RefusedError
from server.protocol.namesakes import Namesake, same_name_error

CONCURRENT_MOVES_MAX: Final = 8
"""Maximum number of moves in flight. A leader queues them, and finishes its queue even if the command is stopped."""


@dataclass(frozen=True, slots=True)
class Selection:
    """The arguments that select durables. Without a `durable`, all match. An empty `client` or `group` matches any."""

    channel: str
    """A name or pattern."""
    durable: str | None
    client: str
    group: str
    cluster_groups: Sequence[str]


@dataclass(frozen=True, slots=True)
class _Found:
    """A selected durable."""

    channel: str
    durable: DurableInfo
    owner: str | None
    """The cluster group in which the durable's ID is valid, if any."""

    def subject(self) -> Subject:
        durable = self.durable
        holder = f"queue group {durable.group}" if durable.group else f"client {durable.client}"
        fields = {"channel": self.channel} | durable.document("refused", "moved_stream", "moved_consumer")
        return Subject(f"{self.channel} {durable.durable} ({holder})", fields)

    def namesake(self) -> Namesake:
        durable = self.durable
        return Namesake(self.channel, durable.durable, durable.client, durable.group, durable.offline_since_ns or 0)

    async def require_unchanged(self, data: DataLink) -> None:
        """Raise ServerError unless the ID still belongs to this durable, however long a prompt has waited (O1176)."""
        shown = self.durable
        named = await data.request(ReadDurables(channel=self.channel, durable=shown.durable), owner=self.owner)
        if not any((one.id, one.client, one.group) == (shown.id, shown.client, shown.group) for one in named):
            raise ServerError("the durable was removed, reset or moved in the meantime: run the command again")


# ---- selecting


async def _select(data: DataLink, batch: ItemBatch, selection: Selection, *, dry_run: bool) -> list[_Found]:
    """Return the selected durables, ordered by channel and ID. Report each channel that cannot be read."""
    matches = await ChannelDirectory(data, selection.cluster_groups).match([selection.channel])
    owners: dict[str | None, str] = {}

    async def read(match: Match) -> list[_Found]:
        owner = await data.owner_of(match.name)
        owners[owner] = match.name
        return [_Found(match.name, durable, owner) for durable in await _read_durables(data, match.name, selection)]

    async def read_all(channels: Sequence[Match]) -> list[_Found]:
        lists = await batch.run(channels, lambda match: Subject.channel(match.name), read)
        return [found for one in lists for found in one]

    selected = await read_all(matches)
    if selected or batch.results:
        return selected
    if selection.durable is not None:
        raise ServerError(f"no durable on {quote(selection.channel)} matches {quote(selection.durable)}")
    if dry_run:
        return []
    for channel in tuple(owners.values()):
        await wait_for_earlier_removals(data, channel)
    return await read_all(matches)


async def _read_durables(data: DataLink, channel: str, selection: Selection) -> list[DurableInfo]:
    if selection.durable is None:
        return [durable async for page in durable_pages(data, channel) for durable in page.durables]
    client = selection.client or None
    group = selection.group or None
    return await data.request(ReadDurables(channel=channel, durable=selection.durable, client=client, group=group))


def _run_planned[Planned](
    address: ClusterAddress,
    batch: ItemBatch,
    planned: Sequence[tuple[_Found, Planned]],
    change: Callable[[DataLink, Planned], Awaitable[Outcome]],
    *,
    has_prompted: bool,
) -> None:
    async def run_all(data: DataLink) -> None:
        async def run_one(entry: tuple[_Found, Planned]) -> Outcome:
            found, plan = entry
            if has_prompted:
                await found.require_unchanged(data)
            return await change(data, plan)

        data.expect_leader()
        await batch.run(planned, lambda entry: entry[0].subject(), run_one, CONCURRENT_MOVES_MAX)

    run_linked(address, run_all)


def _count(found: Sequence[_Found]) -> str:
    return f"{counted(len(found), 'durable')} of {counted(len({one.channel for one in found}), 'channel')}"


# ---- to JetStream


def move_many(
    address: ClusterAddress,
    selection: Selection,
    options: MoveDurableOptions,
    *,
    yes: bool,
    dry_run: bool,
    as_json: bool,
) -> None:
    """Move every selected durable that is not in use. Exit with status 1 if any is, or would be, left out."""
    batch = ItemBatch(as_json=as_json, dry_run=dry_run)
    planned = run_linked(address, lambda data: _plan_moves(data, batch, selection, options, dry_run=dry_run))
    for _, move in planned:
        for note in move.planned.notes:  # the operator reads them before the prompt
            batch.note(note)

    if planned:
        confirm(f"{_effect(planned, options)}. Continue?", yes=yes or dry_run)

    async def change(data: DataLink, move: Move) -> Outcome:
        return _outcome(move.planned, await move.run(data, move.options.owner), ("moved", "already moved"))

    if dry_run:
        for found, move in planned:
            batch.report(found.subject(), _outcome(move.planned, move.planned, ("would move", "already moved")))
    elif planned:
        _run_planned(address, batch, planned, change, has_prompted=not yes)
    batch.finish()


def _effect(planned: Sequence[tuple[_Found, Move]], options: MoveDurableOptions) -> str:
    plans = [move.planned for _, move in planned]
    effect = f"This moves {_count([found for found, _ in planned])} to JetStream consumers"
    if adopted := sum(plan.existed and not plan.was_moved for plan in plans):
        effect += f", keeps the position of {counted(adopted, 'existing consumer')}"
    if options.replace:
        effect += ", replaces any consumers that have their names"
    if any(plan.repeats or plan.skips for plan in plans):
        effect += f", {describe_adoption(sum(plan.repeats for plan in plans), sum(plan.skips for plan in plans))}"
    if given_up := sum(plan.given_up for plan in plans):
        effect += f", and gives up at most {counted(given_up, 'message')} that they may never receive"
    return effect


async def _plan_moves(
    data: DataLink, batch: ItemBatch, selection: Selection, options: MoveDurableOptions, *, dry_run: bool
) -> list[tuple[_Found, Move]]:
    """Plan the moves so that no two consumers get the same name or deliver subject."""

    async def prepare(found: _Found) -> tuple[_Found, Move]:
        replaces = options.replace and not found.durable.moved_consumer  # so that the command can be repeated
        move = Move(found.durable, replace(options, channel=found.channel, owner=found.owner, replace=replaces))
        await move.prepare(data, dry_run=dry_run)
        return found, move

    selected = await _select(data, batch, selection, dry_run=dry_run)
    planned = await batch.run(selected, _Found.subject, prepare, CONCURRENT_MOVES_MAX)

    # Sources can fill several channels from one stream, so the names must be unique across channels.
    namesakes = defaultdict[tuple[str, str], list[Namesake]](list)
    for found, move in planned:
        namesakes[move.planned.stream, move.planned.consumer].append(found.namesake())
    subjects = Counter(move.planned.deliver_subject for _, move in planned)

    async def check(entry: tuple[_Found, Move]) -> tuple[_Found, Move] | Outcome:
        plan = entry[1].planned
        if len(rivals := namesakes[plan.stream, plan.consumer]) > 1:
            return Outcome(REFUSED, same_name_error(plan.consumer, rivals), is_failure=True)
        if plan.deliver_subject and subjects[plan.deliver_subject] > 1 and not plan.existed:
            shared = f"several consumers would deliver to {quote(plan.deliver_subject)}"
            return Outcome(REFUSED, f"{shared}: put {{channel}} and {{consumer}} in --deliver-subject", is_failure=True)
        return entry

    return await batch.run(planned, lambda entry: entry[0].subject(), check)


def _outcome(plan: ConsumerPlan, result: ConsumerInfo, words: tuple[str, str]) -> Outcome:
    """Describe a move or its preview. `words` are the results for a durable that moves, and for one that had moved."""
    is_unchanged = plan.was_moved and result.existed and not plan.recreated
    fields = result.document("unique_name", "compared", "has_headers") | {"notes": plan.notes}
    notes = (*plan.notes, *usage_notes(result, plan))
    word = words[1] if is_unchanged else words[0]
    return Outcome(word, describe_consumer(result, plan), fields, notes, is_quiet=is_unchanged and not result.given_up)


# ---- back


def move_many_back(
    address: ClusterAddress, selection: Selection, *, force: bool, yes: bool, dry_run: bool, as_json: bool
) -> None:
    """Clear the mark of every selected durable that has one. Exit with status 1 if any keeps, or would keep, it."""
    batch = ItemBatch(as_json=as_json, dry_run=dry_run)

    async def plan_all(data: DataLink) -> list[tuple[_Found, MoveBack]]:
        async def prepare(found: _Found) -> tuple[_Found, MoveBack] | Outcome:
            options = MoveBackOptions(found.channel, None, force, found.owner)
            if found.durable.moved_consumer:
                return found, await MoveBack.prepare(data, found.durable, options)
            with suppress(RefusedError):  # an earlier run may have cleared the mark, and left the consumer
                rollback = await MoveBack.prepare(data, found.durable, options)
                if rollback.position.deletes and rollback.position.consumer:
                    return found, rollback
            return Outcome(SKIPPED, "it is not marked as moved")

        return await batch.run(await _select(data, batch, selection, dry_run=dry_run), _Found.subject, prepare)

    async def change(data: DataLink, rollback: MoveBack) -> Outcome:
        return _back_outcome(address, "moved back", rollback, await rollback.run(data, rollback.options.owner))

    planned = run_linked(address, plan_all)
    if dry_run:
        for found, rollback in planned:
            batch.report(found.subject(), _back_outcome(address, "would move back", rollback, rollback.position))
    elif planned:
        deleted = counted(sum(rollback.position.deletes for _, rollback in planned), "consumer")
        effect = f"This moves back {_count([found for found, _ in planned])}, and deletes {deleted}"
        effect += ". The durables receive again what the consumers have processed"
        if may_lose := sum(rollback.position.may_lose for _, rollback in planned):
            effect += f", and {counted(may_lose, 'message')} may be lost"
        confirm(f"{effect}. Continue?", yes=yes)
        _run_planned(address, batch, planned, change, has_prompted=not yes)
    batch.finish()


def _back_outcome(address: ClusterAddress, result: str, rollback: MoveBack, position: ConsumerPosition) -> Outcome:
    detail = describe_position(position)
    if hint := reset_hint(address, rollback.options.channel, rollback.durable, position):
        return Outcome(result, f"{detail}; {hint}", position.document(), (RESET_CONDITION,))
    return Outcome(result, detail, position.document())
