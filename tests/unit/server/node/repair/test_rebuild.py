"""When a node with damaged files may let the other nodes rebuild it."""

import pytest

from server.cluster.introductions import Introduction
from server.node.repair.rebuild import rebuild_obstacle


def node(node_id, *, members="abc", genesis="one"):
    """Describe a node, which is the leader if its ID is in upper case."""
    return Introduction(
        node_id=node_id.lower(), genesis=genesis, members=tuple(members), elected_ns=int(node_id.isupper()),
        newest_at_election_ns=0, newest_ns=0, is_imported=False, origin=None,
    )  # fmt: skip


@pytest.mark.spec("O930")
@pytest.mark.parametrize(
    ("others", "expected"),
    [
        pytest.param([node("B"), node("c")], True, id="quorum"),
        pytest.param([node("b"), node("c")], False, id="no leader"),
        pytest.param([node("B")], False, id="a leader that needed this node"),
        pytest.param([node("B"), node("d")], False, id="a learner"),
        pytest.param([node("B"), node("c", genesis="two")], False, id="another cluster"),
        pytest.param([node("B", members="bc"), node("c", members="bc")], False, id="this node was removed"),
        pytest.param([node("a"), node("B"), node("c")], False, id="another node has this ID"),
    ],
)
def test_rebuild_needs_a_leader_and_a_quorum_without_this_node(others, expected):
    assert (rebuild_obstacle("a", others, {}, 1) == "") is expected
