"""Makes the messages that a member has imported from its own replica of the original match the leader's (O810).

The original's replicas can differ anywhere, so comparing the newest message proves nothing. Each import therefore
records digests of sequence ranges (`store.machine.range_digests`). The member takes these steps:

1. It fetches the leader's digests, and durably reduces its own digest file to the equal ones.
2. It cuts each channel to its first and last equal range, and overwrites the unequal ranges between them.
3. It stores the leader's digests, and then the cluster's identity. That transaction commits the verification.

After a crash before the commit, a store that still has channels is unverified, and the steps are repeated. Step 2 may
be half done, but the remaining digests describe only messages that it does not overwrite. After the commit, the member
has an ordinary incomplete store, which `rounds` completes.
"""

import asyncio
import logging
from collections.abc import AsyncIterator, Callable
from concurrent.futures import Executor

from server.cluster.catch_up.calls import Caller, ObstacleError, gradually
from server.cluster.catch_up.target import CatchUpTarget
from server.config.units import quote
from store.entries import block
from store.lmdb.digest_file import DigestFile
from store.lmdb.writing.completion import PreparedRecords
from store.machine import catch_up, range_digests
from store.machine.catch_up import FetchedPart, MissingRange, PartKind
from store.machine.range_digests import Digests

logger = logging.getLogger(__name__)


async def verify_import(caller: Caller, target: CatchUpTarget, thread: Executor) -> None:
    """Return once the store durably has only the leader's messages. Raises ObstacleError, StoreError or OSError."""

    def in_thread[T](work: Callable[..., T], *arguments: object) -> asyncio.Future[T]:
        return asyncio.wrap_future(thread.submit(work, *arguments))

    state = target.store.state
    own_file = target.store.require_maintenance().digest_file("")
    tables, theirs = await caller.catalog_with_digests()
    catalog = (await in_thread(PreparedRecords.of, tables)).state
    ours = await in_thread(own_file.read)
    await _finish_last_ranges(caller, ours, await in_thread(range_digests.unfinished, ours, theirs))
    equal = await in_thread(_equal_spans, own_file, ours, theirs)

    ranges: list[MissingRange] = []
    async for own in gradually(state.channels.values()):
        if differing := catch_up.keep_equal(state, own, equal.get(own.channel_id, [])):
            logger.warning(
                "this node's replica differs from the imported one in channel %s, between messages %d and"
                " %d: the cluster serves the imported messages",
                quote(own.name),
                differing[0].seqs[0],
                differing[-1].seqs[-1],
            )
            ranges += differing
    kept_count = sum(own.count for own in state.channels.values()) - sum(len(missing.seqs) for missing in ranges)
    await _replace(caller, target, ranges)

    # This node may become the leader, and must then supply the digests. No start repeats this write after the commit.
    cluster_file = target.store.require_maintenance().digest_file(catalog.ack_inbox_token)
    await in_thread(cluster_file.write, theirs)
    catch_up.confirm(state, catalog)
    await target.flush()

    # Only now is the file unneeded: an unverified store without digests would have to fetch everything again.
    await in_thread(own_file.path.unlink)
    logger.info("kept %d messages that this node has imported ahead", kept_count)


async def _finish_last_ranges(caller: Caller, ours: Digests, rests: dict[int, range]) -> None:
    """Add the leader's newer messages to each channel's last digest, so that its range need not be fetched whole."""
    async for parts in _all_parts(caller, [MissingRange(*rest) for rest in rests.items()]):
        async for missing, part in gradually(parts):
            if part.kind is PartKind.BLOCK:
                range_digests.extend(ours[missing.channel_id], missing.seqs.start, block.split(part.data))


def _equal_spans(own_file: DigestFile, ours: Digests, theirs: Digests) -> dict[int, list[range]]:
    equal = range_digests.common(ours, theirs)
    own_file.write(equal)  # the other messages are about to change
    return {channel_id: range_digests.spans(ranges) for channel_id, ranges in equal.items()}


async def _replace(caller: Caller, target: CatchUpTarget, ranges: list[MissingRange]) -> None:
    async for parts in _all_parts(caller, ranges):
        await target.admit(sum(len(part.data) for _, part in parts))
        async for missing, part in gradually(parts):
            if part.kind is PartKind.DAMAGED:  # like any new member, this one waits for a repair
                name = target.store.state.channels_by_id[missing.channel_id].name
                raise ObstacleError(f"the leader's message {missing.seqs[0]} of channel {quote(name)} is damaged")
            catch_up.replace(target.store.state, missing, part)


async def _all_parts(
    caller: Caller, ranges: list[MissingRange]
) -> AsyncIterator[list[tuple[MissingRange, FetchedPart]]]:
    """Yield the parts of each reply, each with what was left of its range before it."""
    while ranges := [missing for missing in ranges if missing.seqs]:
        async for parts in caller.parts(ranges[: caller.ranges_max]):
            pairs = []
            for number, part in parts:
                pairs.append((ranges[number], part))
                ranges[number] = ranges[number].after(part.length)
            yield pairs
