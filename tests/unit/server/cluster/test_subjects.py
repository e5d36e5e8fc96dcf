import pytest

from server.cluster.subjects import RaftSubjects
from server.config.models.cluster import RESERVED_NODE_IDS


@pytest.mark.spec("O403", "O408", "O430", "O441")
def test_subjects_are_under_the_prefix_of_the_cluster() -> None:
    subjects = RaftSubjects("cid")
    assert subjects.node("a") == "_STAN.raft.cid.a"
    assert subjects.join == "_STAN.raft.cid.join"
    assert subjects.bootstrap == "_STAN.raft.cid.bootstrap"
    assert subjects.add == "_STAN.raft.cid.node.add"
    assert subjects.remove == "_STAN.raft.cid.node.remove"
    assert subjects.peers == "_STAN.raft.cid.node.peers"
    assert subjects.transfer == "_STAN.raft.cid.node.transfer"


def test_node_ids_that_would_collide_with_request_subjects_are_reserved() -> None:
    subjects = RaftSubjects("cid")
    named = {subjects.node(node_id) for node_id in RESERVED_NODE_IDS}
    requests = {subjects.add, subjects.remove, subjects.peers, subjects.transfer}
    assert named == {subjects.join, subjects.bootstrap, *requests}
