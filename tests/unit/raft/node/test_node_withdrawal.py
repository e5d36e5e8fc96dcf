"""Covers raft/node/node.py: members whose files were deleted."""

from itertools import product

import pytest

from tests.unit.raft.nodes import Nodes


@pytest.mark.spec("O921")
@pytest.mark.parametrize("states", list(product(["intact", "withdrawn", "down"], repeat=2)))
def test_only_intact_followers_count_towards_a_commit(loop, states):
    nodes = Nodes(loop, "abc")
    leader = nodes.leader()
    nodes.move(1)
    for follower, state in zip(nodes.followers(leader), states, strict=True):
        follower.node.set_withdrawn(state == "withdrawn", may_fetch=False)
        if state == "down":
            nodes.cuts |= {(leader.me.node_id, follower.me.node_id)}
    leader.propose("one")
    nodes.move(0.5)
    assert (leader.data == ["one"]) == ("intact" in states)


@pytest.mark.spec("O921")
def test_withdrawn_members_are_not_elected_until_they_return(loop):
    nodes = Nodes(loop, "abc")
    leader = nodes.leader()
    nodes.move(1)
    followers, term = nodes.followers(leader), leader.node.term
    for follower in followers:
        follower.node.set_withdrawn(True, may_fetch=True)
        nodes.cuts |= {(leader.me.node_id, follower.me.node_id), (follower.me.node_id, leader.me.node_id)}
    nodes.move(20)
    assert [follower.node.term for follower in followers] == [term, term]
    for follower in followers:
        follower.node.set_withdrawn(False, may_fetch=True)
    nodes.move(20)
    assert any(follower.node.is_serving for follower in followers)


@pytest.mark.spec("O921")
@pytest.mark.parametrize("may_fetch", [False, True])
def test_withdrawn_member_replaces_its_store_only_if_it_may(loop, may_fetch):
    nodes = Nodes(loop, "abc")
    leader = nodes.leader()
    damaged = nodes.followers(leader)[0]
    nodes.move(1)
    damaged.node.set_withdrawn(True, may_fetch=may_fetch)
    damaged.node.replace_store()
    leader.propose("one")
    nodes.move(5)
    assert (damaged.data == ["one"]) == may_fetch


def test_a_leader_keeps_its_newest_entries_when_asked_to_discard_all(loop):
    nodes = Nodes(loop, "abc")
    leader = nodes.leader()
    leader.propose("one")
    nodes.move(1)
    assert not leader.node.discard_entries(leader.node.last_applied)
    leader.propose("two")
    nodes.move(1)
    assert [follower.data for follower in nodes.followers(leader)] == [["one", "two"]] * 2
