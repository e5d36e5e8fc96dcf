"""Random seeds: a cluster keeps every guarantee under faults, and recovers when they end.

Run tools/check_random for more seeds.
"""

import pytest

from tests.simulation.simulation import Result, Simulation, run_seed
from tests.simulation.store_layer import StoreSimulation

GROUPS = [
    # nodes, first seed, behind the last one
    (5, 0, 1),
    (1, 0, 10),
    # found defects: a log that outgrew its bounds over a restart, frames that were taken for repeated ones
    (3, 1305, 1306),
    (3, 12055, 12056),
]


def run(seeds: range, node_count: int, kind: type[Simulation] = Simulation, *, is_calm: bool = False) -> list[Result]:
    """Run `seeds`; a failure names the command that shows it."""
    results = []
    layer = "B" if kind is StoreSimulation else "A"
    calm = " --calm" * is_calm
    for seed in seeds:
        result, _ = run_seed(seed, node_count, kind=kind, is_calm=is_calm)
        assert result.violation is None, (
            f"{result.violation}\n    python -m tests.simulation.run --seeds {seed}:{seed + 1} --nodes {node_count}"
            f" --layer {layer}{calm} --trace"
        )
        assert result.applied > 0
        results.append(result)
    return results


@pytest.mark.parametrize(("node_count", "first", "behind"), GROUPS)
def test_no_seed_breaks_an_invariant(node_count: int, first: int, behind: int) -> None:
    """R1, R2, R5 to R8, R19 and R20 hold under crashes, partitions, slow disks, lost disks and membership changes."""
    run(range(first, behind), node_count)


def test_the_store_is_the_same_on_all_nodes() -> None:
    """R6, O428: store digests are equal at equal indexes, across restarts, snapshots and removals.

    O540: the files are compacted continuously, and a crash leaves them intact.
    """
    assert all(result.compactions for result in run(range(2), 3, StoreSimulation))


def test_slow_processors_and_disks_change_no_leader() -> None:
    """F16: stalls of up to 300 ms, one after the other, on any node, cost no leader its role."""
    run(range(2), 3, is_calm=True)


def test_seeds_explore() -> None:
    """The invariants hold for three nodes, with seeds that cause elections, crashes and snapshot transfers."""
    results = run(range(6, 13), 3)
    assert sum(result.elections for result in results) > 30
    assert sum(result.crashes for result in results) > 30
    assert sum(result.snapshots for result in results) > 4
    assert all(result.failover_s is not None for result in results)
