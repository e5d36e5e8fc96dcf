"""Defines the NATS subjects on which the nodes of a cluster communicate (O403, O408, O430, O441). Pure."""

from dataclasses import dataclass
from typing import Final

PREFIX: Final = "_STAN.raft"

JOIN: Final = "join"
BOOTSTRAP: Final = "bootstrap"
ADD: Final = "node.add"
REMOVE: Final = "node.remove"
PEERS: Final = "node.peers"
TRANSFER: Final = "node.transfer"


@dataclass(frozen=True, slots=True)
class RaftSubjects:
    """The NATS subjects of one Raft cluster.

    `group` names this cluster if channels are partitioned across several that share a cluster ID (O474).
    """

    cluster_id: str
    group: str = ""

    def node(self, node_id: str) -> str:
        """Return the subject on which a node receives Raft frames. Option validation rejects IDs that would collide."""
        return self._subject(node_id)

    @property
    def join(self) -> str:
        """The subject for join requests, which the leader answers."""
        return self._subject(JOIN)

    @property
    def bootstrap(self) -> str:
        """The subject on which nodes that were started with --cluster_bootstrap announce themselves."""
        return self._subject(BOOTSTRAP)

    @property
    def add(self) -> str:
        """The subject for operators' requests to add a node."""
        return self._subject(ADD)

    @property
    def remove(self) -> str:
        """The subject for operators' requests to remove a node."""
        return self._subject(REMOVE)

    @property
    def peers(self) -> str:
        """The subject for operators' requests to list the members."""
        return self._subject(PEERS)

    @property
    def transfer(self) -> str:
        """The subject for operators' requests to transfer leadership."""
        return self._subject(TRANSFER)

    def _subject(self, name: str) -> str:
        group = f".group.{self.group}" if self.group else ""
        return f"{PREFIX}.{self.cluster_id}{group}.{name}"


def move_subject(cluster_id: str, group: str, verb: str) -> str:
    """Return the subject on which the leader of Raft cluster `group` receives requests to move a channel (O476)."""
    return f"{PREFIX}.{cluster_id}.move.{group}.{verb}"
