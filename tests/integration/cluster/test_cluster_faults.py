"""A cluster of three real processes keeps its guarantees under injected faults.

tools/cluster_campaign.py runs more rounds, with other seeds and all fault classes.
"""

from pathlib import Path

import pytest

from tests.support.cluster.rounds import GROUPS, RoundSettings, run_round, unavailable

pytestmark = pytest.mark.slow


@pytest.mark.spec("F1", "F4", "F9", "R1-R7", "R9-R20", "O476")
@pytest.mark.timeout(300)
@pytest.mark.parametrize(("name", "groups"), [("F4", {}), ("F9", {}), ("F1", GROUPS)])
def test_guarantees_hold_under_kills_partitions_and_power_cuts(
    name: str, groups: dict[str, tuple[str, ...]], tmp_path: Path
) -> None:
    """A real cluster under load violates no delivery guarantee during these faults.

    O476: in some cases, channels also move between cluster groups during the faults.
    """
    reason = unavailable([name])
    if reason:
        pytest.skip(reason)
    settings = RoundSettings(seed=1, classes=(name,), groups=groups, quiet_s=1.0, faults_s=3.0, hold_s=(0.3, 2.0))
    result = run_round(settings, tmp_path)
    assert result.violations == [], f"kept {result.folder}"
    assert result.faults >= 1
    assert result.acked > 0
    assert bool(result.moves) is bool(groups)
