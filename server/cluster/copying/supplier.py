"""Answers the calls of members that copy messages from this leader. It reads on a thread, and writes nothing."""

import asyncio
from collections.abc import Callable
from concurrent.futures import Executor
from dataclasses import dataclass
from functools import partial
from typing import Final

from google.protobuf.message import DecodeError

from raft.engine import Role
from raft.membership import Member
from raft.messages import CopyReply, CopyRequest
from raft.node import RaftNode
from server.cluster.copying import copying_pb2 as pb
from server.cluster.copying.calls import REPLY_BYTES, ObstacleError
from store.errors import CorruptionError, StoreError
from store.lmdb.supply import Supply
from store.machine.copying import Want
from store.store import Store

CHUNK_BYTES: Final = REPLY_BYTES * 9 // 8
"""A larger reply, such as many records or one very large message, is sent in chunks."""

IDLE_S: Final = 10.0
"""The time without a call after which a member's commit is released, so that the store can reuse its free pages."""


@dataclass(slots=True)
class _Session:
    """What the leader keeps between a member's requests."""

    number: int = -1
    """The member's latest call."""
    unsent: memoryview | None = None
    """The rest of that call's reply, or None while it is being read."""
    sent_bytes: int = 0
    final: Supply | None = None
    """The commit of the member's final round."""
    expiry: asyncio.TimerHandle | None = None


class Supplier:
    """Supplies the messages and records of `store`. `on_damage` is called if a record is unreadable."""

    def __init__(self, store: Store, raft: RaftNode, thread: Executor, on_damage: Callable[[], None]) -> None:
        self._store = store
        self._raft = raft
        self._thread = thread
        self._on_damage = on_damage
        self._sessions: dict[Member, _Session] = {}

    def close(self) -> None:
        self._sessions.clear()

    def handle(self, member: Member, request: CopyRequest) -> None:
        session = self._sessions.setdefault(member, _Session())
        if session.expiry is not None:
            session.expiry.cancel()
        session.expiry = asyncio.get_running_loop().call_later(IDLE_S, self._sessions.pop, member, None)
        if request.body:
            self._begin(member, session, request)
        elif (request.number, request.offset) != (session.number, session.sent_bytes):
            self._raft.send_now(member, CopyReply(request.number, request.offset))
        elif session.unsent is not None:
            self._send(member, session, session.unsent)

    def _begin(self, member: Member, session: _Session, request: CopyRequest) -> None:
        session.number, session.unsent, session.sent_bytes = request.number, None, 0
        try:
            call = pb.Call.FromString(request.body)
            supply = self._supply_for(session, call, request.index)
        except (ObstacleError, DecodeError) as error:
            self._send(member, session, _refusal(error))
            return
        reading = asyncio.wrap_future(self._thread.submit(partial(_read, supply, call)))
        reading.add_done_callback(partial(self._finish, member, request.number, supply.damaged))

    def _supply_for(self, session: _Session, call: pb.Call, required_index: int) -> Supply:
        if self._raft.role is not Role.LEADER:
            raise ObstacleError("it has lost its leadership")
        if self._store.durable_index() < required_index:
            self._store.resume_work()
            raise ObstacleError(f"its store has not reached entry {required_index} yet")
        supply = session.final if call.is_final and call.topic != pb.Call.CATALOG else self._store.supply()
        if supply is None:
            raise ObstacleError("its snapshot has expired")
        session.final = supply if call.is_final and call.topic != pb.Call.RECORDS else None
        return supply

    def _finish(self, member: Member, number: int, damaged: dict[int, int], reading: "asyncio.Future[bytes]") -> None:
        error, session = reading.exception(), self._sessions.get(member)
        if session is None or session.number != number:
            return
        for channel_id, seq in damaged.items():
            self._store.note_unreadable(self._store.state, channel_id, seq)
        if isinstance(error, CorruptionError):
            self._on_damage()
        is_refused = isinstance(error, StoreError | OSError | ObstacleError)
        self._send(member, session, _refusal(error) if is_refused else memoryview(reading.result()))

    def _send(self, member: Member, session: _Session, unsent: memoryview) -> None:
        offset, chunk = session.sent_bytes, bytes(unsent[:CHUNK_BYTES])
        session.unsent, session.sent_bytes = unsent[CHUNK_BYTES:] or None, offset + len(chunk)
        self._raft.send_now(member, CopyReply(session.number, offset, offset + len(unsent), chunk))


def _refusal(error: object) -> memoryview:
    return memoryview(pb.Answer(refusal=str(error).encode(errors="replace").decode()).SerializeToString())


def _read(supply: Supply, call: pb.Call) -> bytes:
    answer = pb.Answer()
    if call.topic == pb.Call.PARTS:
        wants = [Want(want.channel_id, range(want.start, want.stop), want.is_backward) for want in call.wants]
        for kind, length, data in supply.parts(wants, REPLY_BYTES):
            answer.parts.add(kind=kind, length=length, data=data)
    elif call.topic in (pb.Call.CATALOG, pb.Call.RECORDS):
        for name, items in (supply.catalog() if call.topic == pb.Call.CATALOG else supply.records()).items():
            # With generators, the event loop can take the GIL between two records.
            answer.tables.add(name=name, keys=(key for key, _ in items), records=(record for _, record in items))
    else:
        raise ObstacleError(f"it does not know calls of topic {call.topic}")
    return answer.SerializeToString()
