"""The checkers of the rounds against the real original accept only what they must, and every plan can be run."""

import pytest

from tests.support.original.rounds import checker
from tests.support.original.rounds.comparison import differences
from tests.support.original.rounds.plan import STEPS, Setup, check_steps, choose_setup, choose_steps
from tests.support.original.rounds.steps import Round

RECEIVES = "orders durable ann d: receives without acks"


@pytest.mark.parametrize(
    ("served", "count"),
    [
        ({"orders": {1: "a", 2: "b"}}, 0),
        ({"orders": {1: "a"}}, 1),
        ({"orders": {1: "a", 2: "x"}}, 1),
        ({"orders": {1: "a", 2: "b", 3: "x"}}, 1),
        ({"orders": {1: "a", 2: "b"}, "other": {1: "x"}}, 1),
        ({}, 1),
    ],
)
def test_the_checker_requires_exactly_the_acknowledged_messages(served, count):
    assert len(checker.violations({"orders": ["a", "b"]}, served, has_limits=True)) == count


@pytest.mark.parametrize(("first", "has_limits", "count"), [(3, True, 0), (4, True, 1), (3, False, 1)])
def test_only_a_limit_may_remove_messages(first, has_limits, count):
    served = {"few": {seq: str(seq) for seq in range(first, 10)}}
    assert len(checker.violations({"few": list("123456789")}, served, has_limits=has_limits)) == count


@pytest.mark.parametrize(
    ("ours", "is_allowed"),
    [(["1r", "2r"], True), (["1", "2"], False), (["1r"], False), (["1r", "3r"], False), (["1r", "2", "3r"], False)],
)
def test_only_additional_marks_are_allowed(ours, is_allowed):
    original, view = {RECEIVES: ["1r", "2"]}, {RECEIVES: ours}
    assert (differences(original, view, marking=view) == []) == is_allowed
    assert (differences(view, original, marking=view) == []) == is_allowed
    assert len(differences(original, view)) == 1


def test_a_missing_observation_is_a_difference():
    view = {}
    assert differences({RECEIVES: []}, view, marking=view) == [f"{RECEIVES}: expected [], found nothing"]


def test_the_seeds_reach_every_step():
    reached = set()
    for seed in range(1, 201):
        steps = choose_steps(seed, setup := choose_setup(seed))
        check_steps(setup, steps)
        reached.update(steps)
    assert reached == {step for steps in STEPS.values() for step in steps}
    assert [step for step in reached if not hasattr(Round, f"step_{step.replace('-', '_')}")] == []


def test_an_impossible_step_is_refused():
    with pytest.raises(ValueError, match="'undo' is not possible"):
        check_steps(Setup("standalone"), ["switch", "finish", "undo"])
