"""Makes the messages that a member has imported from its own replica of the original match the leader's (O810).

The member keeps the ranges whose digests are equal, replaces those between them, and removes the rest. It then has an
ordinary incomplete store. An interruption at any step leaves the store unverified, and the steps are repeated.
"""

import asyncio
import logging
from concurrent.futures import Executor
from functools import partial

from server.cluster.copying.calls import Caller, ObstacleError, gradually
from server.cluster.copying.target import Target
from server.config.units import quote
from store.lmdb.completion import PreparedRecords
from store.lmdb.digest_file import DigestFile
from store.machine import copying, range_digests
from store.machine.copying import Kind, Want
from store.machine.range_digests import Digests

logger = logging.getLogger(__name__)


async def verify_import(caller: Caller, target: Target, thread: Executor) -> None:
    """Raises ObstacleError, StoreError or OSError."""
    in_thread = partial(asyncio.get_running_loop().run_in_executor, thread)
    state, own_file = target.store.state, target.store.digest_file("")
    tables, theirs = await caller.catalog_with_digests()
    catalog = (await in_thread(PreparedRecords.of, tables)).state
    equal = await in_thread(_equal_spans, own_file, theirs)
    wants: list[Want] = []
    async for own in gradually(state.channels.values()):
        if differing := copying.keep_equal(state, own, equal.get(own.channel_id, [])):
            logger.warning(
                "this node's files of the original differ from the imported ones in channel %s, between messages %d and"
                " %d: the cluster serves the imported messages",
                quote(own.name),
                differing[0].seqs[0],
                differing[-1].seqs[-1],
            )
            wants += differing
    kept_count = sum(own.count for own in state.channels.values()) - sum(len(want.seqs) for want in wants)
    while wants:
        wants[: caller.wants_max] = await _replace(caller, target, wants[: caller.wants_max])
    await in_thread(target.store.digest_file(catalog.ack_inbox_token).write, theirs)  # this node may become the leader
    copying.confirm(state, catalog)
    await target.flush()
    await in_thread(own_file.path.unlink)
    logger.info("kept %d messages that this node has imported ahead", kept_count)


def _equal_spans(own_file: DigestFile, theirs: Digests) -> dict[int, list[range]]:
    equal = range_digests.common(own_file.read(), theirs)
    own_file.write(equal)  # the other messages are about to change
    return {channel_id: range_digests.spans(ranges) for channel_id, ranges in equal.items()}


async def _replace(caller: Caller, target: Target, wants: list[Want]) -> list[Want]:
    """Make one call, and return what is left of `wants`."""
    async for parts in caller.parts(wants):
        await target.admit(sum(len(part.data) for _, part in parts))
        async for number, part in gradually(parts):
            want = wants[number]
            if part.kind is Kind.DAMAGED:
                name = target.store.state.channels_by_id[want.channel_id].name
                raise ObstacleError(f"the leader's message {want.seqs[0]} of channel {quote(name)} is damaged")
            copying.replace(target.store.state, want, part)
            wants[number] = want.after(part.length)
    return [want for want in wants if want.seqs]
