"""Covers raft/node/node.py: members that run out of disk space or memory."""

import logging

import pytest

from raft.journal.trailing import TrailingBounds
from raft.snapshot.exchange import MEMBER_IS_FULL
from raft.space import SpaceLevel
from tests.unit.raft.nodes import Nodes, begun, result


@pytest.mark.spec("O603")
def test_follower_without_disk_space_pauses_and_catches_up_later(loop):
    nodes = Nodes(loop, "abc")
    leader = nodes.leader()
    full = nodes.followers(leader)[0]
    nodes.move(1)
    term, last_index = leader.node.term, full.log[-1][1]
    full.has_space = False
    full.node.set_space(SpaceLevel.FULL, 1)
    leader.propose("one", "two")
    nodes.move(10)
    assert leader.node.peer_infos()[full.me].space is SpaceLevel.FULL
    assert (leader.data, full.log[-1][1]) == (["one", "two"], last_index)
    assert (full.node.leader, full.node.term) == (leader.me, term)
    full.has_space = True
    full.node.set_space(SpaceLevel.OK, 48)
    nodes.move(2)
    assert full.data == leader.data
    info = leader.node.peer_infos()[full.me]
    assert (info.space, info.headroom_mib) == (SpaceLevel.OK, 48)


@pytest.mark.spec("B486")
def test_leader_learns_each_followers_memory_usage(loop):
    nodes = Nodes(loop, "abc")
    leader = nodes.leader()
    limited, unlimited = nodes.followers(leader)
    limited.node.set_memory(256, 200)
    nodes.move(1)
    reports = {member: (one.memory_limit_mib, one.memory_used_mib) for member, one in leader.node.peer_infos().items()}
    assert reports == {limited.me: (256, 200), unlimited.me: (0, 0)}


@pytest.mark.spec("O603")
def test_follower_with_a_full_disk_applies_its_entries_but_accepts_no_more(loop):
    """The follower must still apply the entries that it has, because one of them may free disk space."""
    nodes = Nodes(loop, "abc")
    leader = nodes.leader()
    full = nodes.followers(leader)[0]
    nodes.move(1)
    nodes.cuts = {(follower.me.node_id, leader.me.node_id) for follower in nodes.followers(leader)}  # delays the commit
    leader.propose("one")
    loop.run()
    assert (full.log[-1], full.data) == (leader.log[-1], [])
    full.has_space = False
    full.node.set_space(SpaceLevel.FULL, 1)
    leader.propose("two")
    nodes.heal()
    nodes.move(10)
    assert (leader.data, full.data) == (["one", "two"], ["one"])


@pytest.mark.spec("O608")
def test_no_snapshot_is_made_for_a_follower_until_it_has_disk_space(loop, caplog):
    caplog.set_level(logging.INFO, "raft.snapshot")
    nodes = Nodes(loop, "abc", trailing=TrailingBounds(5, 10**9, 10**9))
    leader = nodes.leader()
    full = nodes.followers(leader)[0]
    full.has_space = False
    full.node.set_space(SpaceLevel.FULL, 1)
    for number in range(40):
        leader.propose(str(number))
        nodes.move(0.02)
    leader.node.trim(leader.node.last_applied)
    nodes.move(10)
    assert (leader.snapshots.made, caplog.text.count(MEMBER_IS_FULL)) == (0, 1)
    full.has_space = True
    full.node.set_space(SpaceLevel.OK, 0)
    nodes.move(5)
    assert (leader.snapshots.made, full.data) == (1, leader.data)
    for level, removals in ((SpaceLevel.OK, 0), (SpaceLevel.LOW, 1)):
        leader.has_space = True
        leader.node.set_space(level, 1)
        assert caplog.text.count("removing an unused snapshot") == removals


@pytest.mark.spec("O609")
def test_leadership_transfer_skips_a_follower_without_disk_space(loop):
    nodes = Nodes(loop, "abc")
    leader = nodes.leader()
    full, other = nodes.followers(leader)
    full.has_space = False
    full.node.set_space(SpaceLevel.FULL, 1)
    nodes.move(1)
    task = begun(loop, leader.node.transfer(1000.0))
    nodes.move(1)
    assert result(task)
    assert nodes.leader() is other
