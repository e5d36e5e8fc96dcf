"""The member's calls to the leader, one at a time, over the authenticated link that carries log entries.

A link can lose messages, but keeps their order. A late reply is therefore polled for, not requested again: if the
leader no longer knows the call and the reply has not arrived, it is lost. A slow disk or link never causes a repeat.

Like log entries, messages travel decrypted, so the nodes' encryption keys may differ.
"""

import asyncio
import secrets
from collections.abc import Sequence
from typing import Final

from raft.membership import Member
from raft.messages import CopyReply, CopyRequest
from raft.node import RaftNode
from server.cluster.copying import copying_pb2 as pb
from store.lmdb.load import Tables
from store.machine.copying import Kind, Part, Want

REPLY_BYTES: Final = 1024 * 1024
"""The size of the messages in one reply. Heartbeats and log entries queue behind it."""

POLL_S: Final = 0.5


class ObstacleError(Exception):
    """The copy cannot continue now. The text tells operators why."""


class Caller:
    """Calls `leader`. The methods raise ObstacleError if it refuses."""

    def __init__(self, raft: RaftNode, leader: Member) -> None:
        self.leader = leader
        self.is_final = False
        """Whether the calls belong to a final round, for which the leader keeps one commit and the log after it."""
        self._raft = raft
        self._replies: asyncio.Queue[CopyReply] = asyncio.Queue()

    def handle(self, member: Member, reply: CopyReply) -> None:
        if member == self.leader:
            self._replies.put_nowait(reply)

    async def catalog(self) -> Tables:
        return _tables(await self._call(pb.Call(topic=pb.Call.CATALOG)))

    async def records(self) -> Tables:
        return _tables(await self._call(pb.Call(topic=pb.Call.RECORDS)))

    async def parts(self, wants: Sequence[Want]) -> list[Part]:
        """Return the first parts of `wants`, in order."""
        call = pb.Call(topic=pb.Call.PARTS)
        for channel_id, seqs, is_backward in wants:
            call.wants.add(channel_id=channel_id, start=seqs.start, stop=seqs.stop, is_backward=is_backward)
        return [Part(Kind(part.kind), part.length, part.data) for part in (await self._call(call)).parts]

    async def _call(self, call: pb.Call) -> pb.Answer:
        call.is_final = self.is_final
        body, holds_log = call.SerializeToString(), self.is_final and call.topic == pb.Call.CATALOG
        data = b""
        while not data:
            data = await self._fetch(CopyRequest(secrets.randbits(63), 0, body, *self._raft.required_entry, holds_log))
        answer = pb.Answer.FromString(data)
        if answer.refusal:
            raise ObstacleError(f"the leader answers: {answer.refusal}")
        return answer

    async def _fetch(self, request: CopyRequest) -> bytes:
        """Return the whole reply, or b"" if it is lost."""
        chunks = []
        while True:
            self._raft.send_now(self.leader, request)
            offset = request.offset
            reply = await self._reply_to(request)
            if reply is not None:
                chunks.append(reply.data)
                offset += len(reply.data)
                if offset >= reply.size:
                    return b"".join(chunks) if reply.size else b""
            request = CopyRequest(request.number, offset)

    async def _reply_to(self, request: CopyRequest) -> CopyReply | None:
        try:
            async with asyncio.timeout(POLL_S):
                while True:
                    reply = await self._replies.get()
                    if (reply.number, reply.offset) == (request.number, request.offset):
                        return reply
        except TimeoutError:
            return None


def _tables(answer: pb.Answer) -> Tables:
    return {table.name: list(zip(table.keys, table.records, strict=True)) for table in answer.tables}
