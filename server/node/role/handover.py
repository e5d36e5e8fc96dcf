"""Hands the clients' requests over to a successor, so that a planned leader change fails none of them (B467).

1. `announce`: the leader starts to record the requests that it serves, and sends the successor its NATS subscriptions.
   The successor makes the same ones, and holds what they receive. Both nodes now receive each new request.
2. The leader unsubscribes, and serves everything that it has received.
3. `complete`: it sends the IDs of the recorded requests, and then transfers the Raft leadership.
4. The successor keeps the subscriptions, and serves the requests that the leader has not (`HeldRequests`).

The successor receives only publishes and subscription requests that were sent after step 1 (B457), so the leader's
record covers those that both nodes have, whatever the delays. The successor serves the held requests only if it has the
whole record, and is elected for the very next term, so that no third leader can have served one. Otherwise it discards
them, and they time out as in an unplanned change.

A follower that shuts down uses the same subjects to have the leader commit its deferred acks first (`leave`).
"""

import asyncio
import json
import logging
import struct
from collections.abc import Sequence
from enum import IntEnum
from typing import Final

from raft.node import RaftNode
from server.broker.ingest.served import ServedRecord
from server.cluster.connection import RaftConnection
from server.cluster.subjects import signed, verified
from server.nats.lines import frame, pub_head_or_log
from server.node.leader.held_requests import HELD_MAX_BYTES, HeldRequests, Subscription
from server.node.role.routing import ClientRouter

logger = logging.getLogger(__name__)

REPLY_TIMEOUT_S: Final = 2.0

ANNOUNCE_TIMEOUT_S: Final = 0.5
"""The wait for the first reply, in addition to two round trips. It is short because all nodes may be stopping."""

OVERLAP_S: Final = 0.6
"""How long the leader stays subscribed after the successor's reply. Meanwhile the requests arrive that clients sent
before their NATS server knew of the successor. This covers a round trip of 0.5 s. A later request times out."""

OVERLAP_MAX_BYTES: Final = HELD_MAX_BYTES // 8
"""The traffic that ends the overlap early. Holding more could overflow the buffer, or make the successor's log lag."""

OVERLAP_MIN_S: Final = 0.05
"""The shortest overlap, in addition to the round trip to the successor."""

OVERLAP_POLL_S: Final = 0.01

HOLD_MAX_S: Final = 10.0
"""The time after which a successor that has not been elected discards the requests."""

_PART: Final = struct.Struct("<QBII")
"""The head of each NATS message: the leader's term, the step, and the number and count of the JSON body's parts."""

_SIGNATURE_BYTES: Final = 32

_ACCEPTED: Final = b"record"
"""The positive reply. Only an empty reply is negative."""


class _Step(IntEnum):
    """The kinds of message that the leader sends to its successor, and one that it receives."""

    ANNOUNCE = 1
    """The subscriptions on which the successor must hold requests."""
    # 2 is retired.
    WAIT = 3
    """A request to reply once the held requests have been answered."""
    RECORD = 4
    """The IDs of the publishes and of the other requests that the leader has served."""
    LEAVE = 5
    """A follower's request to reply once the deferred acks are committed."""


class Handover:
    """Both sides of the handover for one node. `router` owns its NATS connection for client traffic."""

    def __init__(self, link: RaftConnection, raft: RaftNode, router: ClientRouter, secret: bytes) -> None:
        self._link = link
        self._raft = raft
        self._router = router
        self._secret = secret
        self._loop = asyncio.get_running_loop()
        self._subject = link.subjects.handover(raft.member.node_id)

        # The state of this node as a successor.
        self._parts: dict[bytes, bytes] = {}
        """The parts that have arrived for the current term, by head."""
        self._announced_term = 0
        """The term of the last leader that has announced a handover to this node."""
        self._held: HeldRequests | None = None
        self._expiry: asyncio.TimerHandle | None = None
        self._waiting_replies: list[bytes] | None = None
        """The reply subjects of a former leader that is waiting, or None once the held requests have been answered."""

        # The state of this node as a leader.
        self._completed: tuple[str, int] | None = None
        """The successor to which this node last handed over, and the term that it then ended."""

        self._is_stopped = False
        link.listen(self._subject, self._receive)

    # ---- the leader

    async def announce(
        self, candidates: Sequence[str], subscriptions: Sequence[Subscription], record: ServedRecord
    ) -> str:
        """Ask the `candidates` in turn to hold the requests on `subscriptions`.

        Return the first that does so for a whole *overlap*, the time in which both nodes are subscribed, or "".
        """
        term = self._raft.term
        timeout_s = ANNOUNCE_TIMEOUT_S + 2 * self._raft.round_trip_s
        for node_id in candidates:
            began_s = self._loop.time()
            full_bytes = record.held_bytes + OVERLAP_MAX_BYTES
            reply = await self._send(node_id, term, _Step.ANNOUNCE, subscriptions, timeout_s)
            if not reply:
                continue

            # Stay subscribed for more than the round trip that the reply took, and then until the overlap ends.
            end_s = self._loop.time() + OVERLAP_S
            await asyncio.sleep(OVERLAP_MIN_S + self._loop.time() - began_s)
            while self._loop.time() < end_s and record.held_bytes < full_bytes:  # noqa: ASYNC110  the parser is pure
                await asyncio.sleep(OVERLAP_POLL_S)

            # Repeating the announcement shows whether the node has stopped meanwhile. That is skipped if no other
            # candidate is left, or if the node already holds as much as it should.
            is_chosen = node_id == candidates[-1] or record.held_bytes >= full_bytes
            if is_chosen or await self._send(node_id, term, _Step.ANNOUNCE, subscriptions):
                return node_id
        return ""

    async def complete(self, successor: str, term: int, record: ServedRecord) -> bool:
        """Send the record of the ended leadership of `term`. Return whether it arrived."""
        lists = [[one.decode("latin-1") for one in part] for part in (record.publishes, record.requests)]
        is_complete = bool(await self._send(successor, term, _Step.RECORD, lists))
        self._completed = (successor, term) if is_complete else None
        return is_complete

    async def wait(self) -> None:
        """Wait until the last successor has answered the held requests, whose clients may be connected to this node."""
        if self._completed is None:
            return
        successor, term = self._completed
        if self._raft.term == term + 1:
            await self._send(successor, term, _Step.WAIT, ())

    async def _send(
        self, node_id: str, term: int, step: _Step, items: Sequence[object], timeout_s: float = REPLY_TIMEOUT_S
    ) -> bytes | None:
        """Send `items` as JSON, in as many signed parts as NATS requires. Return the reply to the last one, if any."""
        subject = self._link.subjects.handover(node_id)
        body = json.dumps(items).encode()
        part_bytes = self._link.max_bytes - _PART.size - _SIGNATURE_BYTES
        starts = range(0, len(body), part_bytes)

        parts = []
        for number, start in enumerate(starts):
            head = _PART.pack(term, step, number, len(starts))
            parts.append(signed(self._secret, subject.encode(), head + body[start : start + part_bytes]))

        *earlier, last = parts
        for part in earlier:
            self._link.publish(subject, part)
        return await self._link.request(subject, last, timeout_s)

    # ---- a follower that shuts down

    async def leave(self, *, expects_deferred_acks: bool) -> None:
        """Wait until the leader has committed its deferred acks, because it may have no quorum afterwards (B495).

        The leader's `ack_flush_interval` can differ from this node's, so every follower sends the request. If it
        expects no deferred acks, it waits only briefly for a leader that does not respond.
        """
        leader_id = self._raft.statistics().leader_id
        if leader_id and leader_id != self._raft.member.node_id:
            timeout_s = REPLY_TIMEOUT_S if expects_deferred_acks else ANNOUNCE_TIMEOUT_S
            await self._send(leader_id, self._raft.term, _Step.LEAVE, (), timeout_s + 2 * self._raft.round_trip_s)

    # ---- the successor

    def take(self, term: int) -> HeldRequests | None:
        """Return the requests that this node may serve as the leader of `term`, if any. Call `answered` afterwards."""
        held = self._held
        # Without the whole record, or after a term with a third leader, a request could be served twice.
        if held is None or held.served is None or term != self._announced_term + 1:
            self._discard()
            return None
        self._forget()
        return held

    def answered(self) -> None:
        """Report that the requests from `take` have been answered, or never will be."""
        waiting = self._waiting_replies or ()
        self._waiting_replies = None
        for reply in waiting:
            self._reply(reply, is_accepted=True)

    def stop(self) -> None:
        """Accept no further handover, because this node is shutting down."""
        self._is_stopped = True
        self._discard()

    def _receive(self, payload: bytes, reply: bytes) -> None:
        part = verified(self._secret, self._subject.encode(), payload)
        if len(part) < _PART.size:
            return
        term, step, _, count = _PART.unpack_from(part)

        if step == _Step.LEAVE and self._router.leadership is not None:
            self._router.leadership.commit_deferred_acks(lambda: self._reply(reply, is_accepted=True))
            return
        if step == _Step.WAIT:
            if term == self._announced_term and self._waiting_replies is not None:
                self._waiting_replies.append(reply)
            else:
                self._reply(reply, is_accepted=False)
            return
        if term != self._raft.term or self._is_stopped:
            self._reply(reply, is_accepted=False)
            return

        self._parts[part[: _PART.size]] = part[_PART.size :]
        if not reply:  # only the last part has a reply subject
            return

        parts = self._parts
        self._parts = {}
        body = [parts.get(_PART.pack(term, step, number, count)) for number in range(min(count, len(parts)))]
        is_whole = len(body) == count and None not in body
        is_accepted = is_whole and self._accept(term, step, b"".join(filter(None, body)))
        self._reply(reply, is_accepted=is_accepted)

    def _accept(self, term: int, step: int, body: bytes) -> bool:
        """Act on a complete message. Return whether it is valid and this node holds the requests of `term`."""
        try:
            items = json.loads(body)
            if step == _Step.ANNOUNCE and term != self._announced_term:
                subscriptions = [(str(subject), bool(only_new)) for subject, only_new in items]
                self._discard()
                self._announced_term = term
                self._waiting_replies = []
                self._held = HeldRequests(self._router.connection, self._router.parser, subscriptions)
                self._expiry = self._loop.call_later(HOLD_MAX_S, self._discard)
            elif step == _Step.RECORD and term == self._announced_term and self._held is not None:
                publishes, requests = items
                self._held.note_served(publishes, requests)
        except (ValueError, TypeError, AttributeError) as error:
            logger.warning("ignoring an invalid handover message: %s", error)
            return False
        return term == self._announced_term and self._held is not None

    def _reply(self, reply: bytes, *, is_accepted: bool) -> None:
        """Reply on the connection for clients, so that the reply follows its subscriptions and responses."""
        if head := pub_head_or_log(reply):
            self._router.connection.write((frame(head, _ACCEPTED if is_accepted else b""),))

    def _discard(self) -> None:
        """Drop the held requests, and reply to a former leader that waits for them to be answered."""
        if self._held is not None:
            self._held.close()
        self._forget()
        self.answered()

    def _forget(self) -> None:
        """Give up the ownership of the held requests, without closing their subscriptions."""
        if self._expiry is not None:
            self._expiry.cancel()
        self._held = None
        self._expiry = None
