"""Keeps two clusters with the same ID, but different histories, from both serving clients (O809).

Every node that has data answers a poll with an `Introduction`. Two kinds of node send polls:
- A node that has only the original's files must not import them beside a cluster (`server.cluster.takeover_vote`).
- A leader looks for the leader of another cluster. Of the two, the one that started later exits.
"""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from pydantic import TypeAdapter, ValidationError

from raft.node import RaftNode
from server.clock import now_ns
from server.cluster.connection import RaftConnection
from server.cluster.subjects import signed, verified
from server.errors import AnotherServerError
from server.nats.link import new_inbox
from server.protocol.subjects import ORIGINAL_PING
from server.runtime.timer import RepeatingTimer
from store.machine.state import State

POLL_ALL: Final = b"all"
POLL_LEADERS: Final = b"leaders"

TAKEN_OVER: Final = b"taken over"
"""The answer between this release and 0.6.0, whose polls are empty: the cluster has imported the original's data."""

POLL_INTERVAL_S: Final = 1.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Introduction:
    """What a node reports about itself and its cluster."""

    node_id: str
    started_ns: int
    genesis: str
    members: tuple[str, ...]
    is_leader: bool
    is_imported: bool
    """Whether the cluster's data descends from an import of the original's."""
    origin: tuple[int, int] | None
    """The term and index up to which that import covered the original's Raft log, or None if that is unknown."""

    def yields_to(self, other: "Introduction") -> bool:
        """Return whether this node must exit. Of two leaders, exactly one does, whatever their clocks show."""
        are_rivals = self.is_leader and other.is_leader and self.genesis != other.genesis
        return are_rivals and (self.started_ns, self.genesis) > (other.started_ns, other.genesis)


_INTRODUCTION: Final = TypeAdapter(Introduction)


def parse_introduction(content: bytes) -> Introduction | None:
    try:
        return _INTRODUCTION.validate_json(content)
    except ValidationError:
        return None


class Introductions:
    """Answers the polls of other nodes, and looks for rivals while this node is the leader.

    `ping_subject` is where the original would answer pings. It is empty if the original may answer there legitimately.
    """

    def __init__(
        self,
        link: RaftConnection,
        node: RaftNode,
        state: Callable[[], State],
        *,
        secret: bytes,
        ping_subject: str,
        on_fatal: Callable[[BaseException], None],
    ) -> None:
        self._link = link
        self._node = node
        self._state = state
        self._secret = secret
        self._ping_subject = ping_subject
        self._on_fatal = on_fatal
        self._started_ns = now_ns()
        self._timer: RepeatingTimer | None = None
        """The timer of the polls, which exists while this node is the leader."""
        self._inbox, self._ping_inbox = new_inbox(), new_inbox()
        link.listen(link.subjects.takeover, self._on_poll)
        link.listen(self._inbox, self._on_answer)
        link.listen(self._ping_inbox, self._on_original)

    def begin_leadership(self) -> None:
        self.end_leadership()
        self._timer = RepeatingTimer(asyncio.get_running_loop(), POLL_INTERVAL_S, self._poll)
        self._timer.run_now()
        if self._ping_subject:  # only once, so that an original that starts later cannot stop this leader
            self._link.publish(self._ping_subject, ORIGINAL_PING, self._ping_inbox)

    def end_leadership(self) -> None:
        if self._timer is not None:
            self._timer.stop()
            self._timer = None

    def _poll(self) -> None:
        self._link.publish(self._link.subjects.takeover, POLL_LEADERS, self._inbox)

    def _me(self) -> Introduction | None:
        configuration, state = self._node.configuration, self._state()
        if configuration is None or not state.cluster_id:
            return None
        return Introduction(
            node_id=self._node.member.node_id,
            started_ns=self._started_ns,
            genesis=configuration.genesis.hex(),
            members=tuple(configuration.node_ids),
            is_leader=self._timer is not None,
            is_imported=state.former_subjects is not None,
            origin=None if state.origin is None else (state.origin.term, state.origin.index),
        )

    def _on_poll(self, payload: bytes, reply: bytes) -> None:
        if payload == POLL_LEADERS and (self._timer is None or reply == self._inbox.encode()):
            return
        me = self._me()
        if me is not None and (payload or me.is_imported):
            answer = _INTRODUCTION.dump_json(me) if payload else TAKEN_OVER
            self._link.publish(reply, signed(self._secret, reply, answer))

    def _on_answer(self, payload: bytes, _reply: bytes) -> None:
        me, other = self._me(), parse_introduction(verified(self._secret, self._inbox.encode(), payload))
        if me is not None and other is not None and me.yields_to(other):
            self._exit(f'node "{other.node_id}" leads a cluster with other data')

    def _on_original(self, _payload: bytes, _reply: bytes) -> None:
        self._exit("the original server is running")

    def _exit(self, detail: str) -> None:
        self._on_fatal(AnotherServerError(cluster_id=self._link.subjects.cluster_id, detail=detail))
