"""Builds the JSON reply that lists the cluster members for operators, from the leader's point of view. Pure."""

import json

from raft.node.statistics import NodeStatistics


def peers_reply(leader_id: str, statistics: NodeStatistics, *, allows_changes: bool = True) -> bytes:
    """Return the JSON reply that lists the members in order of node ID, followed by the nodes that are joining.

    `state` is `leader`, `follower`, `unreachable` or `joining`. `lag` is the number of log entries that the node is
    missing, or null if that is unknown. `refuses_changes` is present if the leader does not subscribe to membership
    changes, since NATS may not report that (O624).
    """
    peers = {peer.node_id: peer for peer in statistics.peers}
    members = [*statistics.members, *(node_id for node_id in peers if node_id not in statistics.members)]
    found: list[dict[str, object]] = []
    for node_id in members:
        peer = peers.get(node_id)
        lag = max(statistics.last_index - peer.match_index, 0) if peer is not None and peer.match_index else None
        if node_id == leader_id:
            state, lag = "leader", 0
        elif peer is None or not peer.is_up:
            state = "unreachable"
        else:
            state = "follower" if node_id in statistics.members else "joining"
        found.append({"node_id": node_id, "state": state, "lag": lag})
    refusal = {} if allows_changes else {"refuses_changes": True}
    return json.dumps({"leader": leader_id, "term": statistics.term, "members": found, **refusal}).encode()
