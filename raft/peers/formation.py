"""Decides whether a new node that was started with a list of peers forms a cluster, joins one, or waits. Pure.

Rules:

- If any peer knows of an existing cluster, the node joins it. A cluster is never formed twice.
- A new cluster is formed only when all peers are reachable and none of them has ever belonged to a cluster. A quorum is
  not enough: a node that lost its disk and a node that was never started could form a second cluster, while the third
  node holds acknowledged data.
- The node with the lowest ID forms the cluster. The configuration lists the incarnations that it has
  seen, so a node with any other journal does not count as a member.
- Nodes that were started with different peer lists do not form a cluster.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from raft.membership import Member, digest_of_peers

from .frame import NodeInfo


@dataclass(frozen=True, slots=True)
class Wait:
    """The decision to wait for the `missing` peers or, if none is missing, for another node to form the cluster."""

    missing: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Form:
    """The decision to form a new cluster with these members."""

    members: tuple[Member, ...]


@dataclass(frozen=True, slots=True)
class Join:
    """The decision to ask the leader of an existing cluster to add this node.

    `witness` is the ID of the node whose status showed that the cluster exists.
    """

    witness: str


@dataclass(frozen=True, slots=True)
class PeerListMismatch:
    """The decision not to form a cluster, because node `node_id` was started with a different peer list."""

    node_id: str


type Decision = Wait | Form | Join | PeerListMismatch


def peers_digest(me: str, peers: Sequence[str]) -> int:
    """Return a digest of a node's peer list that is the same whether or not the list includes the node itself."""
    return digest_of_peers([me, *peers])


def decide(me: Member, peers: Sequence[str], peer_infos: Mapping[Member, NodeInfo]) -> Decision:
    """Decide whether a new node forms a cluster, joins one or waits, from the status that reachable nodes announce.

    `peers` may include this node.
    """
    members = {member.node_id: member for member in peer_infos}
    infos = {member.node_id: info for member, info in peer_infos.items()}
    for node_id, info in sorted(infos.items()):
        if info.genesis or not info.is_fresh:
            return Join(node_id)

    others = sorted(set(peers) - {me.node_id})
    digest = peers_digest(me.node_id, others)
    for node_id in others:
        if node_id in infos and infos[node_id].peers_digest != digest:
            return PeerListMismatch(node_id)

    missing = tuple(node_id for node_id in others if node_id not in infos)
    has_lowest_id = all(me.node_id < node_id for node_id in others)
    if missing or not has_lowest_id:
        return Wait(missing)
    return Form((me, *(members[node_id] for node_id in others)))
