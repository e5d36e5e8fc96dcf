"""When a damaged node may replace its store."""

import pytest

from server.monitoring.node_status import SnapshotSpace
from server.monitoring.status.facts import NodeFacts
from server.node.repair.healing import ClusterFacts, obstacle


@pytest.mark.spec("O912")
@pytest.mark.parametrize(
    ("leader", "up", "of_b", "reason"),
    [
        ("b", "bc", {"snapshot_space": SnapshotSpace(5, 5)}, ""),
        ("b", "bc", {"snapshot_space": SnapshotSpace(5, 0), "copies_messages": True}, ""),
        ("b", "bx", {}, "the other nodes have no quorum without it"),
        ("a", "bc", {}, "no other node is the leader"),
        ("", "bc", {}, "no other node is the leader"),
        ("c", "bc", {}, 'the leader "c" is not known to be intact'),
        ("b", "bc", {"damage": "a page"}, 'the leader "b" is not known to be intact'),
        ("b", "bc", {"snapshot_space": SnapshotSpace(5, 4)}, 'the leader "b" has no disk space for a snapshot'),
        (
            "b",
            "bc",
            {"snapshot_space": SnapshotSpace(10, 10)},
            "it has no disk space for a copy of the store beside its damaged files",
        ),
    ],
)
def test_replacement_needs_a_quorum_an_intact_leader_and_space(leader, up, of_b, reason):
    cluster = ClusterFacts(leader, "abc", up, {"b": NodeFacts(id="b", version="1", **of_b)})
    assert obstacle("a", cluster, 9).partition(":")[0] == reason


def test_damaged_leader_can_rebuild_a_node_from_its_log():
    leader = NodeFacts(id="b", version="1", damage="a page", snapshot_space=SnapshotSpace(5, 0))
    cluster = ClusterFacts("b", "abc", "bc", {"b": leader}, needs_snapshot=False)
    assert obstacle("a", cluster, 5) == ""
    assert "enlarge its volume" in obstacle("a", cluster, 4)


@pytest.mark.spec("O1012")
@pytest.mark.parametrize(
    ("leader_bytes", "copies_messages", "compressed_bytes", "needed_bytes"),
    [(104, True, 25, 25), (25, True, None, 100), (25, True, 104, 25), (104, False, 25, 104)],
)
def test_room_for_a_new_store_depends_on_who_compresses(leader_bytes, copies_messages, compressed_bytes, needed_bytes):
    space = SnapshotSpace(leader_bytes, room_bytes=999, plain_bytes=100)
    leader = NodeFacts(id="b", version="1", snapshot_space=space, copies_messages=copies_messages)
    cluster = ClusterFacts("b", "abc", "bc", {"b": leader})
    assert obstacle("a", cluster, needed_bytes, compressed_bytes) == ""
    assert "enlarge its volume" in obstacle("a", cluster, needed_bytes - 1, compressed_bytes)
