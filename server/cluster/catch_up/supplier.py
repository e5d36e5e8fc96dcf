"""Answers the calls of members that copy messages from this leader. `calls` describes the protocol.

The supplier writes nothing, and the member decides what to fetch, so a session can be dropped at any time.

A call reads one commit of the store through a `CatchUpSource`, which holds an LMDB read transaction. Normally each call
gets the newest commit. The calls of a final round share one, so that its catalog, messages and records match.

Sessions belong to the event loop. Sources are read and closed on a single thread, which keeps the replies in order.
"""

import asyncio
import logging
from collections.abc import Callable, Generator, Iterator
from concurrent.futures import Executor, Future
from dataclasses import dataclass
from functools import partial
from itertools import groupby
from operator import itemgetter
from typing import Final

from google.protobuf.message import DecodeError

from raft.engine import Role
from raft.membership import Member
from raft.messages import CatchUpReply, CatchUpRequest
from raft.node import RaftNode
from server.cluster.catch_up import calls
from server.cluster.catch_up import copying_pb2 as pb
from server.cluster.catch_up.calls import WINDOW, ObstacleError
from server.config.units import quote
from store.errors import CorruptionError, StoreError
from store.lmdb.digest_file import DigestFile
from store.lmdb.reading.load import Tables
from store.lmdb.snapshots.supply import CatchUpSource, NumberedPart, batches
from store.machine.catch_up import MissingRange
from store.store import Store

logger = logging.getLogger(__name__)

REPLY_BYTES: Final = 1024 * 1024
"""The size at which a reply is full. Its last block or record can take it past this size."""

RANGES_MAX: Final = 4096
"""The most ranges in a call. That many small ones fill a reply, so the number of round trips depends on the bytes."""

IDLE_S: Final = 5.0
"""The time without a request after which a member's commit is released, so that the store can reuse its free pages."""

FINAL_IDLE_S: Final = 60.0
"""The limit on that time in the final round of a connected member, which may be planning for very many channels."""


@dataclass(slots=True)
class _Call:
    """A call that is being answered. Invariant: `sent <= wanted <= sent + WINDOW`."""

    number: int
    """The random number that the member has chosen for the call."""
    supply: CatchUpSource
    answers: Generator[bytes]
    """The serialized replies. The generator reads the disk, so only the thread may advance or close it."""
    wanted: int = 0
    """The number of replies whose reading has been submitted to the thread. The call may have fewer."""
    sent: int = 0
    """The number of replies that have been sent, which is also the position of the next one."""


@dataclass(slots=True)
class _Session:
    """What the leader keeps between a member's requests."""

    heard_s: float = 0.0
    """The event loop's time at the member's latest request."""
    call: _Call | None = None
    final: CatchUpSource | None = None
    """The commit of the member's final round, from its call for the catalog until its call for the records.

    Invariant: this is None or `call.supply`, and is not closed. A closed source would reopen at a newer commit.
    """


class Supplier:
    """Supplies the messages and records of `store`. `on_damage` is called if a record is unreadable.

    `thread` must have exactly one worker.
    """

    def __init__(self, store: Store, raft: RaftNode, thread: Executor, on_damage: Callable[[], None]) -> None:
        self._store = store
        self._raft = raft
        self._thread = thread
        self._on_damage = on_damage
        self._sessions: dict[Member, _Session] = {}
        """The members that have called recently. Each session has one pending timer for `_expire`."""
        self._loop = asyncio.get_running_loop()

    def close(self) -> None:
        self._sessions.clear()

    def handle(self, member: Member, request: CatchUpRequest) -> None:
        """Handle a request that begins a call, permits more of its replies, or polls for a late one."""
        if member not in self._sessions:
            self._loop.call_later(IDLE_S, self._expire, member)
        session = self._sessions.setdefault(member, _Session())
        session.heard_s = self._loop.time()
        self._store.end_postponement()  # the member can copy only what is written

        if request.body:
            try:
                self._begin(session, request)
            except (ObstacleError, DecodeError) as error:
                self._raft.send_now(member, CatchUpReply(request.number, 0, _refusal(error)))
                return

        call = session.call
        if call is None or call.number != request.number:
            # The first request was lost, or the session has expired. Reporting all replies as sent makes the member
            # treat them as lost, and call again.
            self._raft.send_now(member, CatchUpReply(request.number, request.wanted))
        elif request.wanted <= call.wanted:
            # This is a poll. The count shows the member whether its reply is lost or is still being read.
            self._raft.send_now(member, CatchUpReply(call.number, call.sent))
        else:
            while call.wanted < min(request.wanted, call.sent + WINDOW):
                call.wanted += 1
                reading = self._thread.submit(partial(next, call.answers, b""))
                reading.add_done_callback(lambda done: self._loop.call_soon_threadsafe(self._send, member, call, done))

    def _begin(self, session: _Session, request: CatchUpRequest) -> None:
        """Replace the session's call with a new one. If this raises, the session is unchanged."""
        body = pb.Call.FromString(request.body)
        supply = self._supply_for(session, body, request.index)
        self._end_call(session, kept=supply)

        digests = None
        if body.wants_digests:
            digests = self._store.require_maintenance().digest_file(self._store.state.ack_inbox_token)
        session.call = _Call(request.number, supply, _answers(supply, body, digests))

    def _supply_for(self, session: _Session, call: pb.Call, required_index: int) -> CatchUpSource:
        """Return the commit that `call` reads, and update `session.final`. Raises ObstacleError to refuse the call."""
        if self._raft.role is not Role.LEADER:
            raise ObstacleError("it has lost its leadership")
        if self._store.durable_index() < required_index:
            # A copy of an older store would make the member forget committed entries.
            self._store.resume_work()
            raise ObstacleError(f"its store has not reached entry {required_index} yet")

        continues_final_round = call.is_final and call.topic != pb.Call.CATALOG
        supply = session.final if continues_final_round else self._store.require_maintenance().supply()
        if supply is None:
            raise ObstacleError("its snapshot has expired")

        is_needed_again = call.is_final and call.topic != pb.Call.RECORDS
        session.final = supply if is_needed_again else None
        return supply

    def _send(self, member: Member, call: _Call, reading: Future[bytes]) -> None:
        """Send the reply that the thread has read, or a refusal with its error, unless the call has been dropped."""
        if member not in self._sessions or self._sessions[member].call is not call:
            return

        # The member may be waiting for this node to repair the damage that the read has found.
        while call.supply.damaged:
            self._store.reads.note_if_stored(*call.supply.damaged.popitem())
        error = reading.exception()
        if isinstance(error, CorruptionError):
            self._on_damage()
        elif error is not None and not isinstance(error, StoreError | OSError | ObstacleError):
            logger.error("failed to read messages for node %s", quote(member.node_id), exc_info=error)

        # The result is empty if the member has permitted more replies than the call has.
        data = reading.result() if error is None else _refusal(error)
        if data:
            self._raft.send_now(member, CatchUpReply(call.number, call.sent, data))
            call.sent += 1

    def _expire(self, member: Member) -> None:
        """Drop the member's session if it is idle, and otherwise check again later."""
        session = self._sessions.get(member)
        if session is None:
            return
        idle_s = FINAL_IDLE_S if session.final is not None and self._raft.is_up(member) else IDLE_S
        if self._loop.time() < session.heard_s + idle_s:
            self._loop.call_later(IDLE_S, self._expire, member)
        else:
            self._end_call(self._sessions.pop(member))

    def _end_call(self, session: _Session, kept: CatchUpSource | None = None) -> None:
        """Close the call after its queued reads. Its source stays open only if it is `kept` for the next call."""
        if session.call is not None:
            self._thread.submit(session.call.answers.close)
            if session.call.supply is not kept:
                self._thread.submit(session.call.supply.close)


def _refusal(error: BaseException) -> bytes:
    return pb.Answer(refusal=(str(error) or repr(error)).encode(errors="replace").decode()).SerializeToString()


def _answers(supply: CatchUpSource, call: pb.Call, digests: DigestFile | None) -> Generator[bytes]:
    if call.topic == pb.Call.PARTS:
        yield from _parts(supply, call)
    elif call.topic in (pb.Call.CATALOG, pb.Call.RECORDS):
        tables = supply.catalog() if call.topic == pb.Call.CATALOG else supply.records()
        if call.topic == pb.Call.RECORDS or not call.is_final:
            # No later call needs this commit, and an open read transaction prevents the reuse of freed pages.
            supply.close()
        if digests is not None:
            tables[calls.DIGESTS_TABLE] = [
                (channel_id.to_bytes(8), bytes(ranges[start : start + REPLY_BYTES]))
                for channel_id, ranges in digests.read().items()
                for start in range(0, len(ranges), REPLY_BYTES)
            ]
        yield from _tables(tables)
    else:
        raise ObstacleError(f"it does not know calls of topic {call.topic}")


def read_parts(supply: CatchUpSource, ranges: list[MissingRange], batch_bytes: int) -> Iterator[NumberedPart]:
    """Yield all parts of `ranges`, of which a limited number are read together."""
    for start in range(0, len(ranges), calls.TOGETHER_MAX):
        for batch in supply.parts(ranges[start : start + calls.TOGETHER_MAX], batch_bytes):
            yield from ((start + number, part) for number, part in batch)


def _parts(supply: CatchUpSource, call: pb.Call) -> Iterator[bytes]:
    """Yield the replies to a call for messages. Removed and damaged messages count towards its end too."""
    ranges = [
        MissingRange(missing.channel_id, range(missing.start, missing.stop), missing.is_backward)
        for missing in call.wants
    ]
    left = sum(len(missing.seqs) for missing in ranges)
    for batch in batches(read_parts(supply, ranges, REPLY_BYTES), lambda numbered: len(numbered[1].data), REPLY_BYTES):
        left -= sum(part.length for _, part in batch)
        answer = pb.Answer(is_last=not left)
        for number, (kind, length, data) in batch:
            answer.parts.add(want=number, kind=kind, length=length, data=data)
        yield answer.SerializeToString()


def _tables(tables: Tables) -> Iterator[bytes]:
    """Yield the replies that carry `tables`. A table can continue in the next reply."""
    rows = ((name, *item) for name, items in tables.items() for item in items)
    left = sum(map(len, tables.values()))
    for batch in batches(rows, lambda row: len(row[2]), REPLY_BYTES):
        left -= len(batch)
        answer = pb.Answer(is_last=not left, wants_max=RANGES_MAX)
        for name, group in groupby(batch, itemgetter(0)):
            _, keys, records = zip(*group, strict=True)
            answer.tables.add(name=name, keys=keys, records=records)
        yield answer.SerializeToString()
