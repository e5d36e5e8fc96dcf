"""Copies the missing messages from one leader in rounds, and then fetches its records (O980).

1. The member durably flags its store as *incomplete*, because its messages will no longer match any one log index.
2. Each round fetches the leader's *catalog*, which is the records of its channels. The member removes what the leader
   has removed, compares the newest message that both have, and copies what is missing.
3. Once little is missing, a *final* round does the same from a single commit of the leader's store, and fetches all
   records of that commit. Meanwhile the leader holds the log entries after it (`raft.snapshot.holds`).
4. When all copied messages are durable, `MessageCopier` installs the records as a snapshot. One LMDB transaction
   replaces the records, sets the applied index and clears the flag. That transaction commits the catch-up.
5. Raft continues its journal from that index.

The only lock is that of the data directory, which the node holds while it runs. Within the process, Raft applies no
entry and the healer repairs nothing while the store is incomplete. Steps 1 to 4 create and rename no store file, and
LMDB fsyncs each transaction. After a crash or a power failure, the next start finds one of these states:

- Before step 1 is durable, the store is intact.
- From then until the commit, the store is flagged and has its old applied index. It needs no recovery, because each
  transaction writes a channel's record together with its blocks. The node votes but cannot be elected. It keeps the
  written messages, and resumes at step 2 with whichever node is the leader.
- After the commit, the store is complete. If the journal is still older, `raft.journal.alignment` resets it.

If the leader fails instead, the member resumes at step 2 with the next one, even if that has an older store.

There are two variants. A damaged store is not changed: the steps fill a `Replacement`, and a rename commits them.
A store that was imported from the original is already flagged, and goes through `verification` before step 2.
"""

import asyncio
import hashlib
import logging
import math
from collections.abc import Callable
from concurrent.futures import Executor
from contextlib import closing
from functools import partial
from typing import Final

from raft.journal.trailing import SNAPSHOT_HOLD_BYTES
from server.cluster.catch_up.calls import TOGETHER_MAX, Caller, ObstacleError, gradually
from server.cluster.catch_up.progress import CatchUpMeter
from server.cluster.catch_up.supplier import read_parts
from server.cluster.catch_up.target import CatchUpTarget
from server.cluster.catch_up.verification import verify_import
from server.config.units import quote
from store.constants import READ_AHEAD_BYTES
from store.lmdb.snapshots.supply import CatchUpSource
from store.lmdb.writing.completion import PreparedRecords
from store.machine import catch_up
from store.machine.catch_up import FetchedPart, MissingRange, PartKind
from store.machine.state import Channel, State

logger = logging.getLogger(__name__)


ROUND_S: Final = 3.0
"""The time after which a round ends, so that the member learns what the leader has added and removed.

It also limits how long the leader's read transaction prevents the reuse of freed pages.
"""

FINAL_ROUND_S: Final = 30.0
"""The time after which an unfinished final round ends. The next round reads a newer commit."""

PLANNING_SHARE: Final = 0.1
"""With many channels, a round lasts long enough that its planning takes no more than this share of it."""

SMALL_BYTES: Final = SNAPSHOT_HOLD_BYTES // 8
"""A round that begins with at most this many missing bytes is always followed by a final one."""

DAMAGE_ATTEMPTS: Final = 4
"""How often a member gives up at damaged messages before it may skip them. The leader may be repairing them."""


def is_little(missing_bytes: int, earlier_bytes: float, *, is_finished: bool) -> bool:
    """Return whether a round that began with `missing_bytes` should be followed by a final one. Pure.

    A leader holds only so much of its log. Below that limit, further rounds are useful only while they gain: quickly,
    or at all if they run out of time. Traffic on many channels can keep every round from finishing.
    """
    useful_bytes = earlier_bytes / 2 if is_finished else earlier_bytes
    return missing_bytes <= SMALL_BYTES or useful_bytes <= missing_bytes <= SNAPSHOT_HOLD_BYTES


class Rounds:
    """The rounds of one leadership. The methods raise ObstacleError, StoreError or OSError, and can be repeated."""

    def __init__(self, caller: Caller, target: CatchUpTarget, meter: CatchUpMeter, thread: Executor) -> None:
        self.accepts_damage = False
        """Whether to continue without the messages that the leader cannot read (O961).

        A member that merely lags does so, because a quorum may need it. Its healer repairs the gap afterwards.
        """
        self._caller = caller
        self._target = target
        self._state = target.store.state
        self._meter = meter
        self._thread = thread
        self._clock = asyncio.get_running_loop().time
        self._damage_count = 0
        self._compared: set[int] = set()
        """The IDs of the channels whose messages are known to be this leader's.

        It is not persisted or passed on, because the next leader may have another history.
        """

    async def run(self) -> PreparedRecords:
        """Return the leader's records, once the store has written exactly the messages that belong to them."""
        caller = self._caller
        caller.is_final = False
        if self._state.is_unverified:
            await verify_import(caller, self._target, self._thread)
            self._compared.update(self._state.channels_by_id)

        earlier_bytes = math.inf
        while True:
            missing_bytes, is_finished = await self._round()
            if caller.is_final and is_finished:
                break
            caller.is_final = is_little(missing_bytes, earlier_bytes, is_finished=is_finished)
            earlier_bytes = missing_bytes

        # The records describe the copied messages, so those must be durable before the records are installed.
        tables = await caller.records()
        await self._target.flush()
        await self._target.admit(sum(len(record) for items in tables.values() for _, record in items))
        return await self._in_thread(partial(PreparedRecords.of, tables))

    async def _round(self) -> tuple[int, bool]:
        """Return how many bytes were missing at the start, and whether they have all been copied."""
        # `_make_room` and `_compare` need all earlier changes on disk. For an intact store, `_flag` flushes them.
        if self._state.is_incomplete:
            await self._target.flush()
        began_s = self._clock()
        catalog = (await self._in_thread(partial(PreparedRecords.of, await self._caller.catalog()))).state
        if not self._state.is_incomplete:
            await self._flag(catalog)
        await self._compare(await self._make_room(catalog))
        ranges = await self._plan(catalog)

        missing_bytes = self._meter.missing_bytes
        now_s = self._clock()
        has_many_small_ranges = missing_bytes <= SMALL_BYTES and len(ranges) > TOGETHER_MAX
        if has_many_small_ranges and not self._caller.is_final:
            return missing_bytes, False  # the cost is per channel, and traffic would make the final round pay it again

        round_s = FINAL_ROUND_S if self._caller.is_final else ROUND_S
        planning_s = now_s - began_s
        end_s = now_s + max(round_s, planning_s / PLANNING_SHARE)
        while ranges and self._clock() < end_s:
            ranges[: self._caller.ranges_max] = await self._copy(ranges[: self._caller.ranges_max], catalog, end_s)
        return missing_bytes, not ranges

    async def _flag(self, catalog: State) -> None:
        """Flag the store, unless the copy cannot fit whatever it removes. The store then remains usable as it is."""
        missing_bytes = total_bytes = 0
        async for theirs in gradually(catalog.channels.values()):
            own = self._state.channels_by_id.get(theirs.channel_id)
            count = theirs.count if own is None else min(max(theirs.last_seq - own.last_seq, 0), theirs.count)
            missing_bytes += theirs.total_bytes * count // max(theirs.count, 1)
            total_bytes += theirs.total_bytes

        if missing_bytes:
            try:
                self._target.check_fits(total_bytes)
            except ObstacleError:
                # The status shows operators how much is missing, although the copy cannot begin.
                self._meter.begin_round(missing_bytes, self._clock())
                raise

        catch_up.flag(self._state)
        await self._target.flush()

    async def _make_room(self, catalog: State) -> list[Channel]:
        """Remove what the leader has removed, and return the channels that must be compared."""
        doubtful = []
        async for own in gradually(self._state.channels.values()):
            if catch_up.is_ahead(own, catalog) and not self._caller.is_final:
                continue  # a new leader usually reaches these messages before the final round
            catch_up.make_room(self._state, own, catalog)
            is_unknown = own.channel_id in self._state.channels_by_id and own.channel_id not in self._compared
            if is_unknown and catch_up.must_compare(own, catalog.channels_by_id[own.channel_id]):
                doubtful.append(own)
        return doubtful

    async def _compare(self, channels: list[Channel]) -> None:
        """Delete each of `channels` whose newest message differs from the leader's, so that it is copied whole.

        Raft has already compared the nodes' histories, but a fork can be too old for that check.
        """
        while channels:
            some = dict(enumerate(channels[: self._caller.ranges_max]))
            ranges = [MissingRange(own.channel_id, range(own.last_seq, own.last_seq + 1)) for own in some.values()]
            reading = self._thread.submit(partial(_digests, self._target.store.require_maintenance().supply(), ranges))
            async for parts in self._caller.parts(ranges):  # both nodes read at the same time
                ours = await asyncio.wrap_future(reading)
                for number, part in parts:
                    own = some.pop(number)
                    if catch_up.compare(self._state, own, ours[number], _digested(part)):
                        logger.warning("channel %s differs from the leader's, and is copied whole", quote(own.name))

            # A lost reply ends the call early. The channels that it has not covered go into the next call.
            channels[: self._caller.ranges_max] = some.values()

    async def _plan(self, catalog: State) -> list[MissingRange]:
        """Create the missing channels, and return what to fetch, largest first: limits soon replace a small channel."""
        # A channel's deletion must be written before `create` uses its ID again.
        await self._target.flush()

        state = self._state
        ranges = []
        async for theirs in gradually(catalog.channels.values()):
            if theirs.name not in state.channels and theirs.channel_id not in state.channels_by_id:
                catch_up.create(state, theirs, catalog)
            own = state.channels_by_id.get(theirs.channel_id)
            if own is not None and not catch_up.is_ahead(own, catalog):
                self._compared.add(own.channel_id)
                ranges += catch_up.missing_ranges(own, theirs)

        sizes = {missing: catch_up.estimated_bytes(missing, catalog) for missing in ranges}
        self._meter.begin_round(sum(sizes.values()), self._clock())
        if ranges:
            self._target.check_fits(sum(theirs.total_bytes for theirs in catalog.channels.values()))
        return sorted(ranges, key=sizes.__getitem__, reverse=True)

    async def _copy(self, ranges: list[MissingRange], catalog: State, end_s: float) -> list[MissingRange]:
        """Make one call, and return what is left of `ranges`."""
        async for parts in self._caller.parts(ranges, end_s):
            await self._target.admit(sum(len(part.data) for _, part in parts))
            async for number, part in gradually(parts):
                ranges[number] = self._add(ranges[number], part, catalog)
            self._target.store.resume_work()
            self._meter.obstacle = ""
        return [missing for missing in ranges if missing.seqs]

    def _add(self, missing: MissingRange, part: FetchedPart, catalog: State) -> MissingRange:
        """Add `part` to the store, and return the rest of `missing`."""
        if part.kind is PartKind.DAMAGED:
            seqs, name = missing.nearest(part.length), catalog.channels_by_id[missing.channel_id].name
            text = f"the leader's messages {seqs[0]} to {seqs[-1]} of channel {quote(name)} are damaged"
            self._damage_count += 1
            if not self.accepts_damage or self._damage_count <= DAMAGE_ATTEMPTS:
                raise ObstacleError(text)
            if not missing.is_backward:  # backwards, each damaged message is a part, and would get its own line
                logger.warning("%s: continuing without them", text)

        catch_up.add(self._state, missing, part)
        rest = missing.after(part.length)
        self._meter.copied_bytes += len(part.data)
        gained_bytes = catch_up.estimated_bytes(missing, catalog) - catch_up.estimated_bytes(rest, catalog)
        self._meter.missing_bytes -= gained_bytes
        return rest

    async def _in_thread[T](self, work: Callable[[], T]) -> T:
        return await asyncio.wrap_future(self._thread.submit(work))


def _digests(supply: CatchUpSource, ranges: list[MissingRange]) -> dict[int, FetchedPart]:
    """Return the hashed message of each of `ranges`, which have one message each, by position. Blocks."""
    with closing(supply):
        return {number: _digested(part) for number, part in read_parts(supply, ranges, READ_AHEAD_BYTES)}


def _digested(part: FetchedPart) -> FetchedPart:
    return part._replace(data=hashlib.sha256(part.data).digest())
