"""Detects that so many members have returned without their data that no leader can be elected (O654). Pure.

An empty node has a new incarnation, and cannot vote until a leader admits it. The remaining members do not continue
alone, because they may lack acknowledged messages, and the missing volumes may still exist.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from raft.membership import Configuration, Member
from raft.peers.frame import NodeInfo
from server.config.units import quote


@dataclass(frozen=True)
class QuorumLoss:
    """The IDs of the members that are running without their data, and of those that are running with it."""

    empty: Sequence[str]
    survivors: Sequence[str]

    @property
    def text(self) -> str:
        return (
            f"the quorum is lost, because {_nodes(self.empty)} restarted with empty directories and cannot vote."
            f" The data is on {_nodes(self.survivors)}"
        )

    @property
    def advice(self) -> str:
        return (
            f"Keep {_nodes(self.survivors)} running. Reattach the missing volumes, or back up the data and restore it"
            " on an empty node: `stan-admin manual repair pods-without-persistent-volumes`"
        )


def find_quorum_loss(
    me: Member, configuration: Configuration | None, peer_infos: Mapping[Member, NodeInfo]
) -> QuorumLoss | None:
    """Return None unless this node is a member, and even starting the members that are down would give no quorum."""
    if configuration is None or me not in configuration.members:
        return None
    members = configuration.members
    fresh = {peer.node_id for peer, info in peer_infos.items() if info.is_fresh and peer not in members}
    empty = [member.node_id for member in members if member.incarnation and member.node_id in fresh]
    if len(members) - len(empty) >= configuration.majority:
        return None
    return QuorumLoss(empty, [member.node_id for member in members if member == me or member in peer_infos])


def _nodes(node_ids: Sequence[str]) -> str:
    return f"{'node' if len(node_ids) == 1 else 'nodes'} {', '.join(map(quote, node_ids))}"
