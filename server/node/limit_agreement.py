"""Tells the broker whether this node's limits are known to be those that the operator wants (O984, B478)."""

from typing import TYPE_CHECKING

from raft.node import RaftNode

if TYPE_CHECKING:
    from server.cluster.node import ClusterNode


class LimitAgreement:
    """Implements `Agreement` from the limits that the cluster members announce, and from the operator's reloads."""

    def __init__(self, raft: RaftNode, cluster: "ClusterNode | None", *, is_ft: bool) -> None:
        self._raft = raft
        self._cluster = cluster
        self._is_ft = is_ft
        self._reloaded_in_term: int | None = None

    def note_reload(self) -> None:
        self._reloaded_in_term = self._raft.term

    def is_disputed(self) -> bool:
        return self._cluster is not None and self._cluster.are_limits_disputed()

    def may_tighten(self) -> bool:
        return self._cluster is None or self._was_reloaded_in_this_term() or self._cluster.have_limits_quorum()

    def is_confirmed(self) -> bool:
        if self._cluster is not None:
            return self._cluster.are_limits_confirmed(was_reloaded=self._was_reloaded_in_this_term())
        if self._is_ft:  # it does not know the limits of the other servers
            return self._reloaded_in_term is not None
        return True

    def _was_reloaded_in_this_term(self) -> bool:
        return self._reloaded_in_term == self._raft.term
