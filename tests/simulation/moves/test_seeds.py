"""Random seeds: channels in use move under faults, and no message is lost, duplicated or reordered."""

import pytest

from tests.simulation.defects import planted
from tests.simulation.moves.defects import DEFECTS
from tests.simulation.moves.seeds import replay
from tests.simulation.moves.simulation import run_moves

SEEDS = (8, 1, 408, *range(40))
"""The first ones find all defects."""


def test_no_seed_breaks_a_promise() -> None:
    """R1, R2, R3, R4, R5, R9, R10, R11, R16, O476: every move finishes.

    Exactly one cluster group then has the channel and all of its messages.
    """
    results = []
    for seed in range(10):
        result, _ = run_moves(seed)
        assert result.violation is None, f"{result.violation}\n    {replay(seed)}"
        results.append(result)
    assert sum(result.moves for result in results) > 20
    assert sum(result.leaderships for result in results) > 20


def test_equal_seeds_do_the_same() -> None:
    """Else no failure could be looked at."""
    assert run_moves(1)[0] == run_moves(1)[0]


@pytest.mark.parametrize("name", DEFECTS)
def test_seeds_find_the_defect(name: str) -> None:
    """The checks bite: without the rule one of a few seeds breaks what is named."""
    with planted(DEFECTS[name]):
        found = next(filter(None, (run_moves(seed)[0].violation for seed in SEEDS)))
    assert found.rule in DEFECTS[name].rules
