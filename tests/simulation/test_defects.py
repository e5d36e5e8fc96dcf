"""The checks detect every injected defect, except those with a stated reason for being harmless."""

import pytest

from tests.simulation.defects import DEFECTS, planted
from tests.simulation.scenarios import SCENARIOS
from tests.simulation.simulation import quiet_logs, run_seed
from tests.simulation.violation import ViolationError

SEEDS = (9, *range(40))
"""Enough for what random faults find at all. The first one finds all of it; `test_seeds.py` has it, too."""

SCENARIO_SEEDS = range(2, 8)
"""A scenario fixes the faults but not the random election timeouts, which decide whether some defects do harm."""


def violation(scenario: str, seed: int = SCENARIO_SEEDS[0]) -> ViolationError | None:
    """What a scenario breaks."""
    with quiet_logs():
        try:
            SCENARIOS[scenario](seed)
        except ViolationError as found:
            return found
    return None


@pytest.mark.parametrize("name", SCENARIOS)
def test_scenario_ends_well(name: str) -> None:
    """A situation made for one rule is survived with it."""
    assert violation(name) is None


@pytest.mark.parametrize("name", [name for name, defect in DEFECTS.items() if defect.scenario])
def test_scenario_finds_the_defect(name: str) -> None:
    """With the defect planted, its scenario violates one of the invariants that the defect names."""
    defect = DEFECTS[name]
    with planted(DEFECTS[name]):
        found = next(filter(None, (violation(defect.scenario, seed) for seed in SCENARIO_SEEDS)), None)
    assert found is not None
    assert found.rule in defect.rules


@pytest.mark.parametrize(
    "name", [name for name, defect in DEFECTS.items() if not defect.scenario and not defect.harmless]
)
def test_random_seeds_find_the_defect(name: str) -> None:
    """One of a few seeds breaks the invariant that is named."""
    with planted(DEFECTS[name]):
        violations = (run_seed(seed, 3)[0].violation for seed in SEEDS)
        found = next(violation for violation in violations if violation is not None)
    assert found.rule in DEFECTS[name].rules


def test_every_defect_is_found_or_excused() -> None:
    """A defect names what finds it, or why nothing has to; every scenario is of use."""
    for name, defect in DEFECTS.items():
        assert bool(defect.rules) is not bool(defect.harmless), name
        assert not defect.scenario or defect.scenario in SCENARIOS, name
    assert {defect.scenario for defect in DEFECTS.values() if defect.scenario} == set(SCENARIOS)


@pytest.mark.parametrize("name", [name for name, defect in DEFECTS.items() if defect.harmless])
def test_excused_defects_break_nothing(name: str) -> None:
    """What is said to be harmless is, for a few seeds."""
    with planted(DEFECTS[name]):
        for seed in range(4):
            assert run_seed(seed, 3)[0].violation is None, seed
