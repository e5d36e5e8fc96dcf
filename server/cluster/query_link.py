"""Carries a follower's monitoring queries to the leader, and the answers back (O360).

A payload is `HMAC | header | body`, signed as in `repair_link`. Answers go to the member's own subject, not to an
inbox, which clients may be allowed to read.

The two nodes take turns, and number the steps: `ASK`, any number of `MORE` and `NEXT`, and then `LAST` or `REFUSED`.
Each query therefore has at most one part of its answer in flight, ahead of the Raft frames on the same connection.
Nothing is resent. A node that waits in vain for the next step abandons the query.
"""

import asyncio
import logging
import secrets
import struct
from collections.abc import Awaitable, Callable, Iterator
from contextlib import suppress
from typing import Final, NamedTuple

from raft.node import RaftNode
from server.clock import monotonic_ns
from server.cluster.connection import RaftConnection
from server.cluster.subjects import signed, verified
from server.errors import ServerError

logger = logging.getLogger(__name__)

HEADER: Final = struct.Struct("<c8sI")
"""The kind of a step, the nonce of its query, and its number."""

ASK, MORE, NEXT, LAST, REFUSED = b"?", b"+", b">", b".", b"-"

OVERHEAD_BYTES: Final = 32 + HEADER.size
PART_MAX_BYTES: Final = 64 * 1024
ANSWER_MAX_BYTES: Final = 2 * 1024 * 1024

QUERIES_MAX: Final = 16
"""The most queries that a node handles concurrently."""

STEP_TIMEOUT_S: Final = 3.0
QUERY_TIMEOUT_S: Final = 10.0

SLICE_NS: Final = 2_000_000
"""The time per loop iteration in which all answers together may be generated."""


class NoAnswerError(ServerError):
    """The leader's answer is unavailable. The message is the reason, which operators see."""


class Step(NamedTuple):
    """One message of a query. The body of `ASK` is the sender's node ID, a space, and the query."""

    kind: bytes
    nonce: bytes
    number: int
    body: bytes = b""

    def reply(self, kind: bytes, body: bytes = b"") -> Step:
        return Step(kind, self.nonce, self.number + 1, body)


class QueryLink:
    """Sends this node's queries, and answers those of the other members while `is_serving` returns True.

    `answer` returns a generator of the answer to a query, in short pieces. Both may raise NoAnswerError.
    """

    def __init__(
        self,
        link: RaftConnection,
        raft: RaftNode,
        secret: bytes,
        answer: Callable[[bytes], Awaitable[Iterator[bytes]]],
        is_serving: Callable[[], bool],
    ) -> None:
        self._link = link
        self._raft = raft
        self._secret = secret
        self._answer = answer
        self._is_serving = is_serving
        self._subject = link.subjects.query(raft.member.node_id)
        self._awaited: dict[tuple[bytes, int], asyncio.Future[Step]] = {}
        """The steps that this node is waiting for, by nonce and number."""
        self._answering: dict[bytes, asyncio.Task[None]] = {}
        """The tasks that answer other nodes, by nonce."""
        self._generating = asyncio.Lock()
        self._is_closed = False
        link.listen(self._subject, self._received)

    def close(self) -> None:
        self._is_closed = True
        for task in self._answering.values():
            task.cancel()

    async def ask(self, leader_id: str, query: bytes) -> bytes:
        """Return the leader's complete answer. Raises NoAnswerError."""
        request = Step(ASK, secrets.token_bytes(8), 0, self._raft.member.node_id.encode() + b" " + query)
        if len(request.body) > self._body_max_bytes():
            raise NoAnswerError("the request is too large for NATS max_payload")

        answer = bytearray()
        try:
            async with asyncio.timeout(QUERY_TIMEOUT_S):
                while True:
                    part = await self._exchange(leader_id, request)
                    if part.kind not in (MORE, LAST):
                        raise NoAnswerError("the leader is busy, or has just changed")
                    answer += part.body
                    if len(answer) > ANSWER_MAX_BYTES:
                        raise NoAnswerError("the leader's answer is too large to forward")
                    if part.kind == LAST:
                        return bytes(answer)
                    request = part.reply(NEXT)
        except TimeoutError:
            raise NoAnswerError("the leader did not answer in time") from None

    def _received(self, payload: bytes, _inbox: bytes) -> None:
        key = self._key()
        content = verified(key, self._subject.encode(), payload)
        if not key or len(content) < HEADER.size or self._is_closed:
            return

        kind, nonce, number = HEADER.unpack_from(content)
        step = Step(kind, nonce, number, content[HEADER.size :])
        if kind == ASK and number == 0:
            self._accept(step)
        elif (awaited := self._awaited.get((nonce, number))) is not None and not awaited.done():
            awaited.set_result(step)

    def _accept(self, request: Step) -> None:
        name, _, query = request.body.partition(b" ")
        sender = name.decode(errors="replace")
        if sender not in self._raft.statistics().members or request.nonce in self._answering:
            return
        if len(self._answering) >= QUERIES_MAX:
            self._send(sender, request.reply(REFUSED))
            return
        self._answering[request.nonce] = asyncio.create_task(self._serve(sender, request, query), name="query")

    async def _serve(self, sender: str, request: Step, query: bytes) -> None:
        try:
            pieces = await self._answer(query)
            unsent = bytearray()
            with suppress(TimeoutError):  # the follower has abandoned the query
                while True:
                    await self._fill(unsent, pieces)
                    part = bytes(unsent[: self._body_max_bytes()])
                    del unsent[: len(part)]
                    if not unsent:
                        self._send(sender, request.reply(LAST, part))
                        return
                    request = await self._exchange(sender, request.reply(MORE, part))
        except NoAnswerError:
            self._send(sender, request.reply(REFUSED))
        except Exception:  # top level of the task; the follower answers for itself
            logger.exception("failed to answer a monitoring query: node=%s", sender)
        finally:
            del self._answering[request.nonce]

    async def _fill(self, unsent: bytearray, pieces: Iterator[bytes]) -> None:
        """Generate `pieces` in time slices, until `unsent` has more than one part or the answer is complete."""
        while len(unsent) <= PART_MAX_BYTES:
            async with self._generating:
                await asyncio.sleep(0)
                if not self._is_serving():  # the rest of the answer would lack the leader's statistics
                    raise NoAnswerError("this node is not the leader")

                until_ns = monotonic_ns() + SLICE_NS
                for piece in pieces:
                    unsent += piece
                    if len(unsent) > PART_MAX_BYTES or monotonic_ns() >= until_ns:
                        break
                else:
                    return

    async def _exchange(self, node_id: str, step: Step) -> Step:
        """Send `step`, and return the one that follows it. Raises TimeoutError."""
        key = step.nonce, step.number + 1
        self._awaited[key] = asyncio.get_running_loop().create_future()
        try:
            self._send(node_id, step)
            async with asyncio.timeout(STEP_TIMEOUT_S):
                return await self._awaited[key]
        finally:
            del self._awaited[key]

    def _send(self, node_id: str, step: Step) -> None:
        subject = self._link.subjects.query(node_id)
        content = HEADER.pack(step.kind, step.nonce, step.number) + step.body
        self._link.publish(subject, signed(self._key(), subject.encode(), content))

    def _body_max_bytes(self) -> int:
        return min(PART_MAX_BYTES, self._link.connection.max_payload - OVERHEAD_BYTES)

    def _key(self) -> bytes:
        """Return the signing key, or nothing while this node belongs to no cluster."""
        configuration = self._raft.configuration
        return b"" if configuration is None else configuration.genesis + self._secret
