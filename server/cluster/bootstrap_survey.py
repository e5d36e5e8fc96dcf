"""Finds out whether a cluster has running members when none of them answers a join request (O620).

Only a leader answers, but every member subscribes to the join subject. A NATS "no responders" status (503) therefore
proves that no member is connected. A missing 503 proves nothing by itself, because a wildcard subscriber suppresses it
and NATS before 2.2 never sends one. The survey has two steps:

1. A request goes to a subject that no node uses. A 503 there rules out both causes, so the join subject must have a
   real subscriber: a member, possibly a stalled one.
2. Otherwise the node listens for the hellos (status frames) that every member sends, with or without a leader.
"""

import asyncio
import secrets
from contextlib import suppress
from typing import Final

from raft.errors import WireError
from raft.membership import Member
from raft.peers.frame import MAC_BYTES, FrameKind, Header, NodeInfo, decode_frame, decode_info
from raft.peers.links import HELLO_S, SILENCE_S
from server.cluster.connection import RaftConnection
from server.config.models.cluster import is_node_id
from server.errors import NatsUnavailableError

OWN_HELLOS: Final = round(SILENCE_S / HELLO_S) + 1
"""A new node concludes that no cluster exists once it has received this many of its own hellos, and no member's.

Unlike a timeout, this count does not advance while the node is disconnected, stalled or denied the subscription.
"""


class BootstrapSurvey:
    """Decides from the hellos that a new node overhears whether its cluster already has members. Pure.

    The node listens on a wildcard subject, which also matches other cluster groups and longer cluster IDs, and a frame
    does not name its cluster. A hello therefore counts only when it also arrives on its destination node's exact
    subject in this cluster.
    """

    def __init__(self, me: Member) -> None:
        self.has_members = False
        self._me = me
        self._destinations: set[str] = set()
        self._session = 0
        self._own_hellos = 0

    @property
    def is_complete(self) -> bool:
        """Whether the search for cluster members is over: one was found, or this node has listened long enough."""
        return self.has_members or self._own_hellos >= OWN_HELLOS

    def overhear(self, payload: bytes) -> str | None:
        """Examine a frame from the wildcard subscription, which may belong to another cluster.

        If this returns a node ID, the caller must subscribe to that node's exact subject in this cluster, and pass the
        frames from there to `confirm`.
        """
        hello = _hello(payload)
        if hello is None:
            return None
        header, info = hello
        if header.source == self._me and header.destination == self._me.node_id:
            if header.source_session != self._session:  # after a reconnect the members may still be reconnecting
                self._session = header.source_session
                self._own_hellos = 0
            self._own_hellos += 1
        elif info.genesis and header.destination not in self._destinations and is_node_id(header.destination):
            self._destinations.add(header.destination)
            self._own_hellos = 0
            return header.destination
        return None

    def confirm(self, payload: bytes) -> None:
        """Record that the cluster has members if `payload`, which was sent to one of its nodes, is a member's hello."""
        hello = _hello(payload)
        if hello is not None and hello[1].genesis:
            self.has_members = True


async def may_have_members(connection: RaftConnection, me: Member) -> bool:
    """Return whether the cluster may already have members, after a join request had no conclusive result.

    The result is inconclusive if no leader accepted this node and NATS did not report "no responders" (503).
    """
    subjects = connection.subjects
    try:
        if await connection.has_no_subscribers(subjects.node(secrets.token_hex(11))):
            return True
    except NatsUnavailableError:
        return True
    survey, complete = BootstrapSurvey(me), asyncio.Event()

    def overhear(payload: bytes, _reply: bytes) -> None:
        node_id = survey.overhear(payload)
        if node_id is not None:
            sids.append(connection.listen(subjects.node(node_id), confirm))
        if survey.is_complete:
            complete.set()

    def confirm(payload: bytes, _reply: bytes) -> None:
        survey.confirm(payload)
        if survey.is_complete:
            complete.set()

    sids = [connection.listen(subjects.node(">"), overhear)]
    try:
        await complete.wait()
    finally:
        for sid in sids:
            connection.unsubscribe(sid)
    return survey.has_members


def _hello(payload: bytes) -> tuple[Header, NodeInfo] | None:
    """Decode a hello, or return None for any other payload.

    The signature is not checked, so that even a node with the wrong cluster secret notices an existing cluster.
    """
    for content in (payload, payload[:-MAC_BYTES]):
        with suppress(WireError):
            frame = decode_frame(content)
            return (frame.header, decode_info(frame.body)) if frame.header.kind is FrameKind.HELLO else None
    return None
