"""Handles membership requests while this node is the leader (O403, O430-O434).

Nodes send join requests. Operators list, add and remove members, and request leadership transfers.
"""

import json
import logging
from collections.abc import Callable
from functools import partial
from typing import Final

from google.protobuf.message import DecodeError

from raft.consensus.admission import INVALID_ID, MembershipCallback
from raft.errors import WireError
from raft.journal.identity import is_incarnation
from raft.membership import Member, check_member
from raft.node import RaftNode
from raft.node.statistics import NodeStatistics
from server.cluster.cluster_pb2 import JoinRequest, JoinResponse
from server.cluster.connection import RaftConnection
from server.cluster.feature_level import FeatureLevel
from server.cluster.step_down import StepDown
from server.config.models.cluster import is_node_id
from server.config.units import quote
from server.protocol.local_socket import NO_LEADER, encode_reply

logger = logging.getLogger(__name__)


JOIN_VERSION: Final = 1

Change = Callable[[str, MembershipCallback], None]
"""Carries out an operator's request for the given node ID, and reports the result to the callback."""


class MemberRequests:
    """The subscriptions and handlers for membership requests. They are open only while this node is the leader."""

    def __init__(
        self,
        connection: RaftConnection,
        node: RaftNode,
        level: FeatureLevel,
        step_down: StepDown,
        *,
        allows_changes: bool,
    ) -> None:
        self._connection = connection
        self._node = node
        self._level = level
        self._allows_changes = allows_changes
        self._changes: dict[str, tuple[str, Change]] = {
            "add": ("adding", node.add_node),
            "remove": ("removing", node.remove_node),
            "transfer": ("transferring leadership to", step_down.request),
        }
        """For each kind of change, the words for it in an error, and the function that carries it out."""
        self._sids: list[int] = []

    def open(self) -> None:
        """Subscribe to join and list requests, and to add, remove and transfer requests if the options allow those."""
        connection, subjects = self._connection, self._connection.subjects
        self._sids.append(connection.listen(subjects.join, self._join))
        self._sids.append(connection.listen(subjects.peers, self._peers))
        if self._allows_changes:
            for kind in self._changes:
                self._sids.append(connection.listen(getattr(subjects, kind), partial(self._change_from_nats, kind)))

    def handle_local(self, kind: str, payload: bytes, respond: Callable[[bytes], object]) -> None:
        """Handle a request from a node's local socket, which needs no option (O1186)."""

        def send(answer: bytes) -> None:
            respond(encode_reply(result=answer.decode()))

        try:
            node_id = json.loads(payload)["node_id"].encode(errors="surrogatepass")
        except ValueError, LookupError, TypeError, AttributeError, RecursionError:
            respond(encode_reply(error="the request must be a JSON object with the string node_id"))
            return

        if kind in self._changes:
            self._change(kind, node_id, send)
        elif kind != "peers":
            respond(encode_reply(error=f"unknown request {quote(kind)}, allowed: peers, {', '.join(self._changes)}"))
        elif self._node.is_confirmed:
            send(peers_reply(self._node.member.node_id, self._node.statistics()))
        else:
            respond(NO_LEADER)

    def close(self) -> None:
        for sid in self._sids:
            self._connection.unsubscribe(sid)
        self._sids.clear()

    def _join(self, payload: bytes, reply: bytes) -> None:
        try:
            request = JoinRequest.FromString(payload)
            member = Member(request.node_id, request.incarnation)
            check_member(member)
            if (
                request.version != JOIN_VERSION
                or not is_incarnation(member.incarnation)
                or not is_node_id(member.node_id)
            ):
                raise WireError(f"version {request.version}, node ID {request.node_id!r}")  # noqa: TRY301
        except (DecodeError, WireError) as error:
            # The sender may be a node of the original, which cannot be in a cluster with this server (O441).
            logger.warning("refused a malformed or incompatible join request: %s", error)
            return

        def done(error: str | None) -> None:
            answer = JoinResponse(error=error or "", leader_id=self._node.member.node_id)
            self._connection.publish(reply, answer.SerializeToString())

        if self._level.accepts(request.feature_level):
            self._node.admit(member, done)
        else:
            done(f"the cluster needs feature level {self._level.required}, which this node's release lacks: upgrade it")

    def _peers(self, _payload: bytes, reply: bytes) -> None:
        if self._node.is_confirmed:  # otherwise there may be a newer leader
            answer = peers_reply(
                self._node.member.node_id, self._node.statistics(), allows_changes=self._allows_changes
            )
            self._connection.publish(reply, answer)

    def _change_from_nats(self, kind: str, payload: bytes, reply: bytes) -> None:
        self._change(kind, payload, partial(self._connection.publish, reply))

    def _change(self, kind: str, payload: bytes, send: Callable[[bytes], object]) -> None:
        verb, change = self._changes[kind]
        node_id = payload.decode(errors="replace")

        def done(error: str | None) -> None:
            if error is None:
                send(b"+OK")
                return
            logger.error("Error %s node %s: %s", verb, quote(node_id), error)
            send(f"-ERR {verb} node {quote(node_id)}: {error}".encode())

        if kind == "add" and not (is_node_id(node_id) and node_id.encode() == payload):
            done(INVALID_ID)
        else:
            change(node_id, done)


def peers_reply(leader_id: str, statistics: NodeStatistics, *, allows_changes: bool = True) -> bytes:
    """Return the JSON reply that lists the members in order of node ID, followed by the nodes that are joining.

    `state` is `leader`, `follower`, `unreachable` or `joining`. `lag` is the number of log entries that the node is
    missing, or null if that is unknown. Without `allows_changes`, the reply has `refuses_changes`, which tells the
    operator's tool why a request for a change gets no answer (O624).
    """
    peers = {peer.node_id: peer for peer in statistics.peers}
    members = [*statistics.members, *(node_id for node_id in peers if node_id not in statistics.members)]
    rows: list[dict[str, object]] = []
    for node_id in members:
        peer = peers.get(node_id)
        lag = max(statistics.last_index - peer.match_index, 0) if peer is not None and peer.match_index else None
        if node_id == leader_id:
            state, lag = "leader", 0
        elif peer is None or not peer.is_up:
            state = "unreachable"
        else:
            state = "follower" if node_id in statistics.members else "joining"
        rows.append({"node_id": node_id, "state": state, "lag": lag})
    refusal = {} if allows_changes else {"refuses_changes": True}
    return json.dumps({"leader": leader_id, "term": statistics.term, "members": rows, **refusal}).encode()
