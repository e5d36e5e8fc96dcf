"""Covers server/cluster/peers.py."""

import json

from server.cluster.peers import peers_reply
from tests.support.moved_loop import MovedLoop
from tests.unit.raft.nodes import Nodes


def test_members_as_their_leader_sees_them() -> None:
    """The reply gives each cluster member's state and lag, as the leader sees them."""
    nodes = Nodes(MovedLoop(), "abc")
    leader = nodes.leader()
    nodes.move(1)
    away, near = (machine.me.node_id for machine in nodes.followers(leader))
    nodes.cut(away)
    nodes.move(3)
    leader.propose("x")
    nodes.move(1)
    answer = json.loads(peers_reply(leader.me.node_id, leader.node.statistics()))
    assert (answer["leader"], answer["term"]) == (leader.me.node_id, leader.node.term)
    members = {member["node_id"]: (member["state"], member["lag"]) for member in answer["members"]}
    assert list(members) == ["a", "b", "c"]
    assert members == {leader.me.node_id: ("leader", 0), near: ("follower", 0), away: ("unreachable", 1)}


def test_node_that_is_about_to_join() -> None:
    """It gets the log before it counts."""
    nodes = Nodes(MovedLoop(), "ab", of="a")
    leader = nodes.leader()
    nodes["b"].node.set_hello_targets(["a"])
    nodes.move(1)
    leader.node._replica.set_learners([nodes["b"].me])
    answer = json.loads(peers_reply("a", leader.node.statistics()))
    assert answer["members"][1] == {"node_id": "b", "state": "joining", "lag": None}
