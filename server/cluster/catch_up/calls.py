"""The member's calls to the leader, one at a time, over the authenticated link that carries log entries.

A call has a series of replies, which the member requests a few at a time. A link can lose messages, but keeps their
order. The member therefore polls for a late reply, and repeats the call only if the leader reports that it has sent
one that has not arrived. A slow disk or link never causes a repeat.

Like log entries, messages travel decrypted, so the nodes' encryption keys may differ.
"""

import asyncio
import math
import secrets
from collections import defaultdict, deque
from collections.abc import AsyncIterator, Iterable, Sequence
from dataclasses import replace
from typing import Final

from raft.membership import Member
from raft.messages import CatchUpReply, CatchUpRequest
from raft.node import RaftNode
from server.cluster.catch_up import copying_pb2 as pb
from store.lmdb.reading.load import Tables
from store.lmdb.snapshots.supply import NumberedPart
from store.machine.catch_up import FetchedPart, MissingRange, PartKind
from store.machine.range_digests import Digests

WINDOW: Final = 3
"""The most replies of a call that may be outstanding."""

QUEUE_S: Final = 0.2
"""Fewer than `WINDOW` replies are requested unless they arrive within this time, as heartbeats queue behind them."""

POLL_S: Final = 0.5
"""The time without a reply after which the member queries how many the leader has sent."""

TOGETHER_MAX: Final = 256
"""The number of channels that are read together. Each costs memory, and adds a page to the member's transactions.

The small blocks of different channels alternate in the file, and would otherwise cost one disk operation each.
"""

CHANNELS_PER_ITERATION: Final = 500

DIGESTS_TABLE: Final = b"digests"
"""Each row has a big-endian channel ID, and the next piece of that channel's digests."""


async def gradually[T](items: Iterable[T]) -> AsyncIterator[T]:
    """Yield a snapshot of `items`, and let the event loop run in between."""
    for count, item in enumerate(list(items), 1):
        yield item
        if not count % CHANNELS_PER_ITERATION:
            await asyncio.sleep(0)


class ObstacleError(Exception):
    """The copy cannot continue now. The text tells operators why."""


class Caller:
    """Calls `leader`. The methods raise ObstacleError if it refuses."""

    def __init__(self, raft: RaftNode, leader: Member) -> None:
        self.leader = leader
        self.leadership = raft.leadership
        self.is_final = False
        """Whether the calls belong to a final round, for which the leader keeps one commit and the log after it."""
        self.ranges_max = TOGETHER_MAX
        """The most ranges that a call may have. The leader can raise it with its catalog."""
        self._raft = raft
        self._replies: asyncio.Queue[CatchUpReply] = asyncio.Queue()
        self._arrivals_s: deque[float] = deque(maxlen=WINDOW)
        self._clock = asyncio.get_running_loop().time

    def handle(self, member: Member, reply: CatchUpReply) -> None:
        if member == self.leader:
            self._replies.put_nowait(reply)

    async def catalog(self) -> Tables:
        return await self._tables(pb.Call(topic=pb.Call.CATALOG))

    async def catalog_with_digests(self) -> tuple[Tables, Digests]:
        tables = await self._tables(pb.Call(topic=pb.Call.CATALOG, wants_digests=True))
        digests: Digests = {}
        async for key, piece in gradually(tables.pop(DIGESTS_TABLE, ())):
            digests.setdefault(int.from_bytes(key), bytearray()).extend(piece)
        return tables, digests

    async def records(self) -> Tables:
        return await self._tables(pb.Call(topic=pb.Call.RECORDS))

    async def parts(self, ranges: Sequence[MissingRange], end_s: float = math.inf) -> AsyncIterator[list[NumberedPart]]:
        """Yield the parts of `ranges`, each range's in order. It ends early after a lost reply, or after `end_s`."""
        call = pb.Call(topic=pb.Call.PARTS)
        for channel_id, seqs, is_backward in ranges:
            call.wants.add(channel_id=channel_id, start=seqs.start, stop=seqs.stop, is_backward=is_backward)
        async for answer in self._answers(call, end_s):
            yield [(part.want, FetchedPart(PartKind(part.kind), part.length, part.data)) for part in answer.parts]

    async def _tables(self, call: pb.Call) -> Tables:
        """Return the tables of one complete call. A repeat starts over, because it may read a newer commit."""
        is_complete = False
        while not is_complete:
            tables: Tables = defaultdict(list)
            async for answer in self._answers(call, math.inf):
                for table in answer.tables:
                    tables[table.name] += zip(table.keys, table.records, strict=True)
                is_complete = answer.is_last
                self.ranges_max = answer.wants_max or TOGETHER_MAX
        return tables

    async def _answers(self, call: pb.Call, end_s: float) -> AsyncIterator[pb.Answer]:
        """Yield the answers in order and without a gap. The call is complete only if one has `is_last`.

        After `end_s`, no further replies are requested.
        """
        call.is_final = self.is_final
        # The leader refuses until its store has this entry. The entry is committed, so even a leader that has no
        # quorum without this member can apply its log up to it.
        index, term = self._raft.required_entry
        holds_log = self.is_final and call.topic == pb.Call.CATALOG
        request = CatchUpRequest(secrets.randbits(63), self._window(), self.leadership)
        first = replace(request, body=call.SerializeToString(), index=index, term=term, holds_log=holds_log)
        self._raft.send_now(self.leader, first)

        received = 0
        while received < request.wanted and (data := await self._reply(request, received)):
            answer = pb.Answer.FromString(data)
            if answer.refusal:
                raise ObstacleError(f"the leader answers: {answer.refusal}")
            received += 1

            # Request more before yielding, so that the leader reads while this node stores the answer.
            if not answer.is_last:
                self._arrivals_s.append(self._clock())
                if self._clock() < end_s and received + self._window() > request.wanted:
                    request = replace(request, wanted=received + self._window())
                    self._raft.send_now(self.leader, request)
            yield answer
            if answer.is_last:
                return

    def _window(self) -> int:
        return max(sum(arrival_s > self._clock() - QUEUE_S for arrival_s in self._arrivals_s), 1)

    async def _reply(self, request: CatchUpRequest, position: int) -> bytes:
        """Return the reply at `position`, or b"" if it is lost."""
        while True:
            try:
                async with asyncio.timeout(POLL_S):
                    reply = await self._replies.get()
            except TimeoutError:
                self._raft.send_now(self.leader, request)
                continue

            # The link keeps the order, so a later position proves a loss. Replies to earlier calls are ignored.
            if reply.number == request.number and (reply.data or reply.position > position):
                return reply.data if reply.position == position else b""
