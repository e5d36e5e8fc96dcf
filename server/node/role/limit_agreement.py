"""Tells the broker whether this node's limits are known to be those that the operator wants (O984, B478)."""

import logging
from collections.abc import Iterable

from raft.node import RaftNode
from server.cluster.limits import are_confirmed, are_disputed, have_quorum
from server.config.table.unknown_keys import UnknownLimit
from server.config.units import quote
from store.store import Store
lazy from raft.peers.frame import NodeInfo
lazy from server.cluster.node import ClusterNode

logger = logging.getLogger(__name__)


class LimitAgreement:
    """Implements `Agreement` from the limits that the cluster members announce, and from the operator's reloads.

    A node with an outdated configuration can become the leader, and its limits could then remove messages. Limits
    therefore count as intended only if other members have them too, or if the operator has reloaded the leader.
    """

    def __init__(self, raft: RaftNode, store: Store, cluster: ClusterNode | None, *, is_ft: bool) -> None:
        self._raft = raft
        self._store = store
        self._cluster = cluster
        self._is_ft = is_ft
        self._reloaded_in_term: int | None = None
        self._has_mistyped_limit = False

    def note_unknown_limits(self, keys: Iterable[UnknownLimit]) -> None:
        """Take note of the unknown keys in the configuration that this node has started with or reloaded (O681)."""
        mistyped = [quote(key.name) for key in keys if key.is_near_miss]
        self._has_mistyped_limit = bool(mistyped)
        if mistyped:
            logger.warning(
                "a limit seems to be mistyped, so existing channels keep their earlier limits where those are higher:"
                " correct or remove %s, and reload",
                ", ".join(mistyped),
            )

    def has_mistyped_limit(self) -> bool:
        return self._has_mistyped_limit

    def note_reload(self) -> None:
        self._reloaded_in_term = self._raft.term

    def is_disputed(self) -> bool:
        """Return whether a running member has other limits that may include a work queue, or no quorum is reachable."""
        return self._cluster is not None and are_disputed(self._cluster.limits_digest, self._other_members())

    def may_tighten(self) -> bool:
        """Return whether the leader may lower the limits that the log has recorded for a channel."""
        if self._cluster is None or self._was_reloaded_in_this_term():
            return True
        if self._is_alone_after_restore(self._cluster):
            return False
        return have_quorum(self._cluster.limits_digest, self._other_digests())

    def is_confirmed(self) -> bool:
        """Return whether this node's settings may replace, rather than be combined with, those of a work queue.

        In a cluster, `are_confirmed` decides from the members' limits and a reload in this term. A fault-tolerant
        server needs a reload. A standalone server has no peer that could disagree.
        """
        if self._cluster is not None:
            was_reloaded = self._was_reloaded_in_this_term()
            if self._is_alone_after_restore(self._cluster):
                return was_reloaded
            return are_confirmed(self._cluster.limits_digest, self._other_digests(), was_reloaded=was_reloaded)

        if self._is_ft:  # a fault-tolerant server does not know the limits of its standbys
            return self._reloaded_in_term is not None
        return True

    def _was_reloaded_in_this_term(self) -> bool:
        return self._reloaded_in_term == self._raft.term

    def _is_alone_after_restore(self, cluster: ClusterNode) -> bool:
        """Return whether the node is the only member until its peers join, so that nobody has agreed to its limits."""
        has_peers = any(peer != self._raft.member.node_id for peer in cluster.options.peers)
        return has_peers and bool(self._store.state.restored_ns) and not self._other_members()

    def _other_digests(self) -> list[int | None]:
        return [None if info is None else info.settings_digest for info in self._other_members()]

    def _other_members(self) -> list[NodeInfo | None]:
        """Return what each other member announces, or None if it is unreachable."""
        infos = {member.node_id: info for member, info in self._raft.peer_infos().items()}
        return [infos.get(one) for one in self._raft.statistics().members if one != self._raft.member.node_id]
