"""Copies the missing messages from one leader in rounds, and then fetches its records (O980).

Each round takes the leader's catalog, makes room, compares, and copies. The leader keeps nothing for it. Once little is
missing, a *final* round does the same from a single commit, whose records then match the member's messages exactly.
"""

import asyncio
import logging
import math
from collections import deque
from collections.abc import AsyncIterator, Callable, Iterable
from concurrent.futures import Executor
from functools import partial
from itertools import islice
from typing import Final, TypeVar

from raft.journal.trailing import SNAPSHOT_HOLD_BYTES
from server.cluster.copying.calls import REPLY_BYTES, Caller, ObstacleError
from server.cluster.copying.progress import Meter
from server.cluster.copying.target import Target
from server.config.units import quote
from store.lmdb.completion import PreparedRecords
from store.machine import copying
from store.machine.copying import Kind, Part, Want
from store.machine.state import Channel, State

logger = logging.getLogger(__name__)

T = TypeVar("T")

ROUND_S: Final = 5.0
"""The time after which a round ends, so that the member learns what the leader has added and removed."""

FINAL_ROUND_S: Final = 30.0

PLANNING_SHARE: Final = 0.1
"""With many channels, a round lasts long enough that its planning takes no more than this share of it."""

SMALL_BYTES: Final = SNAPSHOT_HOLD_BYTES // 8
WANTS_MAX: Final = 1024
CHANNELS_PER_ITERATION: Final = 500


def is_little(missing_bytes: int, earlier_bytes: float) -> bool:
    """Return whether a round that began with `missing_bytes` should be followed by a final one. Pure.

    A leader holds only so much of its log. Below that limit, further rounds are useful only while they gain quickly.
    """
    return missing_bytes <= SMALL_BYTES or earlier_bytes / 2 < missing_bytes <= SNAPSHOT_HOLD_BYTES


class Rounds:
    """The rounds of one leadership. The methods raise ObstacleError, StoreError or OSError, and can be repeated."""

    def __init__(self, caller: Caller, target: Target, meter: Meter, thread: Executor) -> None:
        self.accepts_damage = False
        """Whether to continue without the messages that the leader cannot read (O961)."""
        self._caller = caller
        self._target = target
        self._state = target.store.state
        self._meter = meter
        self._thread = thread
        self._clock = asyncio.get_running_loop().time
        self._compared: set[int] = set()
        """The IDs of the channels whose messages are known to be this leader's."""

    async def run(self) -> PreparedRecords:
        """Return the leader's records, once the store has written exactly the messages that belong to them."""
        caller, earlier_bytes = self._caller, math.inf
        caller.is_final = False
        while True:
            await self._target.flush()
            began_s = self._clock()
            catalog = (await self._in_thread(partial(PreparedRecords.of, await caller.catalog()))).state
            await self._compare(await self._make_room(catalog))
            wants = await self._plan(catalog)
            missing_bytes = self._meter.missing_bytes
            seconds = max(FINAL_ROUND_S if caller.is_final else ROUND_S, (self._clock() - began_s) / PLANNING_SHARE)
            await self._copy(wants, catalog, self._clock() + seconds)
            if caller.is_final and not wants:
                tables = await caller.records()
                await self._target.flush()
                await self._target.admit(sum(len(record) for items in tables.values() for _, record in items))
                return await self._in_thread(partial(PreparedRecords.of, tables))
            caller.is_final = not wants and is_little(missing_bytes, earlier_bytes)
            earlier_bytes = missing_bytes

    async def _make_room(self, catalog: State) -> list[Channel]:
        """Remove what the leader has removed, and return the channels that must be compared."""
        doubtful = []
        async for own in _gradually(self._state.channels.values()):
            if copying.is_ahead(own, catalog) and not self._caller.is_final:
                continue  # a new leader usually reaches these messages before the final round
            copying.make_room(self._state, own, catalog)
            is_unknown = own.channel_id in self._state.channels_by_id and own.channel_id not in self._compared
            if is_unknown and copying.must_compare(own, catalog.channels_by_id[own.channel_id]):
                doubtful.append(own)
        return doubtful

    async def _compare(self, channels: list[Channel]) -> None:
        while channels:
            wants = [Want(own.channel_id, range(own.last_seq, own.last_seq + 1)) for own in channels[:WANTS_MAX]]
            theirs = await self._caller.parts(wants)
            ours = await self._in_thread(partial(self._target.store.supply().parts, wants[: len(theirs)], REPLY_BYTES))
            for own, own_newest, their_copy in zip(channels, ours, theirs, strict=False):
                if copying.compare(self._state, own, own_newest, their_copy):
                    logger.warning("channel %s differs from the leader's, and is copied whole", quote(own.name))
            del channels[: len(ours)]

    async def _plan(self, catalog: State) -> deque[Want]:
        """Create the missing channels, and return what to fetch, largest first: limits soon replace a small channel."""
        await self._target.flush()
        state, wants = self._state, []
        async for theirs in _gradually(catalog.channels.values()):
            if theirs.name not in state.channels and theirs.channel_id not in state.channels_by_id:
                copying.create(state, theirs, catalog)
            own = state.channels_by_id.get(theirs.channel_id)
            if own is not None and not copying.is_ahead(own, catalog):
                self._compared.add(own.channel_id)
                wants += copying.wants(own, theirs)
        sizes = {want: copying.estimated_bytes(want, catalog) for want in wants}
        self._meter.begin_round(sum(sizes.values()), self._clock())
        if wants:
            self._target.check_fits(sum(theirs.total_bytes for theirs in catalog.channels.values()))
        return deque(sorted(wants, key=sizes.__getitem__, reverse=True))

    async def _copy(self, wants: deque[Want], catalog: State, end_s: float) -> None:
        while wants and self._clock() < end_s:
            parts = await self._caller.parts(_leading(wants, catalog))
            await self._target.admit(sum(len(part.data) for part in parts))
            for part in parts:
                rest = self._add(wants.popleft(), part, catalog)
                if rest.seqs:
                    wants.appendleft(rest)
            self._target.store.resume_work()
            self._meter.obstacle = ""

    def _add(self, want: Want, part: Part, catalog: State) -> Want:
        """Add `part` to the store, and return the rest of `want`."""
        if part.kind is Kind.DAMAGED:
            seqs, name = want.nearest(part.length), catalog.channels_by_id[want.channel_id].name
            text = f"the leader's messages {seqs[0]} to {seqs[-1]} of channel {quote(name)} are damaged"
            if not self.accepts_damage:
                raise ObstacleError(text)
            logger.warning("%s: continuing without them", text)
        copying.add(self._state, want, part)
        rest = want.after(part.length)
        self._meter.copied_bytes += len(part.data)
        self._meter.missing_bytes -= copying.estimated_bytes(want, catalog) - copying.estimated_bytes(rest, catalog)
        return rest

    async def _in_thread(self, work: Callable[[], T]) -> T:
        return await asyncio.wrap_future(self._thread.submit(work))


def _leading(wants: deque[Want], catalog: State) -> list[Want]:
    """Return enough of `wants` for one reply, and for the leader to prefetch the next."""
    leading, size = [], 0
    for want in islice(wants, WANTS_MAX):
        leading.append(want)
        size += copying.estimated_bytes(want, catalog)
        if size >= 2 * REPLY_BYTES:
            break
    return leading


async def _gradually(channels: Iterable[Channel]) -> AsyncIterator[Channel]:
    for count, channel in enumerate(list(channels), 1):
        yield channel
        if not count % CHANNELS_PER_ITERATION:
            await asyncio.sleep(0)
