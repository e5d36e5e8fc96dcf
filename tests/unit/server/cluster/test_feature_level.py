import pytest

from raft.membership import Member
from server.cluster.feature_level import FeatureLevel
from store.entries.operations import FEATURE_LEVEL


def level_of(announced: dict[str, int], *, applied: int = 0, is_cluster_group: bool = False) -> FeatureLevel:
    """Return a view that follows later changes to `announced`."""
    return FeatureLevel(
        lambda: applied, lambda: {Member(name, ""): level for name, level in announced.items()}, is_cluster_group
    )


@pytest.mark.spec("O690", "O691", "O694")
@pytest.mark.parametrize(
    ("announced", "applied", "is_cluster_group", "in_effect", "awaited"),
    [
        ({}, 0, False, FEATURE_LEVEL, []),
        ({"b": 99, "c": 99}, 0, False, FEATURE_LEVEL, []),
        ({"b": 3, "c": 4}, 0, False, 3, []),
        ({"b": 3, "c": 0}, 0, False, 1, ["c"]),
        ({"c": 0, "b": 0}, 0, True, 2, ["b", "c"]),
        ({"b": 3, "c": 0}, 3, False, 3, []),
    ],
)
def test_lowest_level_of_all_nodes_is_in_effect_unless_a_higher_one_was_used(
    announced, applied, is_cluster_group, in_effect, awaited
):
    level = level_of(announced, applied=applied, is_cluster_group=is_cluster_group)
    assert (level.in_effect, level.awaited(3)) == (in_effect, awaited)
    assert level.claim(in_effect)


@pytest.mark.spec("O692", "O693")
def test_feature_level_drops_again_if_a_node_stops_supporting_it_before_it_is_used():
    """The feature level is the newest version of the log format that all nodes support.

    A node may be downgraded as long as no log entry has used that version.
    """
    announced = {"b": 3, "c": 3}
    level = level_of(announced, is_cluster_group=True)
    assert (level.in_effect, level.claim(2)) == (3, True)
    announced["c"] = 0
    assert not level.claim(3)
    assert level.refusal(3) == 'feature level 3 is not in effect: waiting for "c" to be upgraded and reachable'
    assert (level.in_effect, level.used, level.accepts(0)) == (2, 0, True)


@pytest.mark.spec("O694")
def test_leader_refuses_older_nodes_once_it_has_reserved_a_feature_level():
    """A feature level is a version of the log format.

    The leader reserves it before proposing an entry that needs it, so that no older node receives that entry. The
    reservation ends with the leadership.
    """
    announced = {"b": 3}
    level = level_of(announced)
    assert level.claim(3)
    announced["b"] = 0
    assert (level.claim(3), level.accepts(0), level.accepts(3)) == (True, False, True)
    level.end_leadership()
    assert (level.in_effect, level.accepts(0)) == (1, True)
