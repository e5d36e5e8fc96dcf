import pytest

from raft.membership import Member
from server.cluster.feature_level import MINIMUM_LEVEL, FeatureLevel

NEXT = MINIMUM_LEVEL + 1
HIGHEST = MINIMUM_LEVEL + 2


@pytest.fixture(autouse=True)
def later_release(monkeypatch: pytest.MonkeyPatch) -> None:
    """Give this node two levels above the minimum, because only those can be out of effect."""
    monkeypatch.setattr("server.cluster.feature_level.FEATURE_LEVEL", HIGHEST)


def level_of(announced: dict[str, int], *, applied: int = 0) -> FeatureLevel:
    """Return a view that follows later changes to `announced`."""
    return FeatureLevel(lambda: applied, lambda: {Member(name, ""): level for name, level in announced.items()})


@pytest.mark.spec("O691")
def test_minimum_level_is_in_effect_while_a_member_is_down_and_older_nodes_are_refused():
    level = level_of({"b": MINIMUM_LEVEL, "c": 0})
    assert (level.accepts(0), level.accepts(MINIMUM_LEVEL - 1), level.accepts(MINIMUM_LEVEL)) == (False, False, True)
    assert (level.in_effect, level.used) == (MINIMUM_LEVEL, 0)
    assert level.claim(MINIMUM_LEVEL)
    assert level.used == MINIMUM_LEVEL


@pytest.mark.spec("O690", "O694")
@pytest.mark.parametrize(
    ("announced", "applied", "in_effect", "awaited"),
    [
        ({}, 0, HIGHEST, []),
        ({"b": 99, "c": 99}, 0, HIGHEST, []),
        ({"b": NEXT, "c": HIGHEST}, 0, NEXT, []),
        ({"b": NEXT, "c": 0}, 0, MINIMUM_LEVEL, ["c"]),
        ({"c": 0, "b": MINIMUM_LEVEL}, 0, MINIMUM_LEVEL, ["b", "c"]),
        ({"b": NEXT, "c": 0}, NEXT, NEXT, []),
    ],
)
def test_lowest_level_of_all_nodes_is_in_effect_unless_a_higher_one_was_used(announced, applied, in_effect, awaited):
    level = level_of(announced, applied=applied)
    assert (level.in_effect, level.awaited(NEXT)) == (in_effect, awaited)
    assert level.claim(in_effect)


@pytest.mark.spec("O692", "O693")
def test_feature_level_drops_again_if_a_node_stops_supporting_it_before_it_is_used():
    """A node may be downgraded as long as no log entry has used the level. Asking for the refusal does not use it."""
    announced = {"b": NEXT, "c": NEXT}
    level = level_of(announced)
    assert (level.in_effect, level.refusal(NEXT)) == (NEXT, "")
    announced["c"] = MINIMUM_LEVEL
    assert not level.claim(NEXT)
    assert level.refusal(NEXT) == f'feature level {NEXT} is not in effect: waiting for "c" to be upgraded and reachable'
    assert (level.in_effect, level.used, level.accepts(MINIMUM_LEVEL)) == (MINIMUM_LEVEL, 0, True)


@pytest.mark.spec("O692")
def test_single_node_does_not_claim_a_level_that_its_release_lacks():
    level = level_of({})
    assert (level.claim(HIGHEST + 1), level.used) == (False, 0)
    assert f"this release has level {HIGHEST}" in level.refusal(HIGHEST + 1)


@pytest.mark.spec("O694")
def test_leader_refuses_older_nodes_once_it_has_reserved_a_feature_level():
    """The leader reserves a level before it proposes an entry that needs it, so that no older node receives that entry.

    The reservation ends with the leadership.
    """
    announced = {"b": NEXT}
    level = level_of(announced)
    assert level.claim(NEXT)
    announced["b"] = 0
    assert (level.claim(NEXT), level.accepts(MINIMUM_LEVEL), level.accepts(NEXT)) == (True, False, True)
    level.end_leadership()
    assert (level.in_effect, level.accepts(MINIMUM_LEVEL)) == (MINIMUM_LEVEL, True)
