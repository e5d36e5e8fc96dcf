"""Random seeds: the server keeps every guarantee under faults, and recovers when they end.

Run tools/soak for more seeds.
"""

import os
import subprocess
import sys
from collections import Counter
from dataclasses import replace
from itertools import count, islice

import pytest

from stan_common import memory_budget
from tests.simulation import run
from tests.simulation.profile import COPY_LIMITS, draw, with_many_copies
from tests.simulation.rot import world as rot
from tests.simulation.simulation import run_seed
from tests.support.clocks import speeds
from tests.support.effort import sized


def totals(seeds: range, nodes: str, weather: str = "rough") -> Counter[str]:
    """Run `seeds` and count their events. A failure prints the command that reproduces it."""
    counts: Counter[str] = Counter()
    for seed in seeds:
        simulation, violation = run_seed(seed, draw(seed, tuple(map(int, nodes.split(","))), weather))
        options = f"--seeds {seed}:{seed + 1} --nodes {nodes} --weather {weather} --trace"
        assert violation is None, f"{violation}\n    python -m tests.simulation.run {options}"
        counts += simulation.counts
    return counts


@pytest.mark.spec("R1-R7", "R9-R17", "R19", "R20", "O428", "O540")
@pytest.mark.slow
def test_cluster_keeps_every_guarantee_under_random_faults() -> None:
    """The faults include partitions, lost disks, membership changes, and crashes while the store is being compacted."""
    counts = totals(sized(routine=range(4, 7), full=range(8)), "3")
    assert all(counts[name] for name in ("crashes", "snapshots", "compactions", "dead letters")), counts
    assert all(counts[f"{action} ok"] for action in ("in_progress", "nak", "term")), counts
    for seed in range(8, 100):
        if counts["stalled loads"]:  # few seeds have that fault
            break
        counts += totals(range(seed, seed + 1), "3")
    assert all(counts[name] for name in ("loads", "stalled loads", "paused applies")), counts


@pytest.mark.parametrize(("nodes", "seed"), [("1", 0), ("1", 1), ("3", 8), ("5", 1), ("1,1", 6)])
def test_every_cluster_size_keeps_every_guarantee(nodes: str, seed: int) -> None:
    assert totals(range(seed, seed + 1), nodes)["faults"]


@pytest.mark.full
def test_each_forced_speed_changes_the_course_of_a_seed() -> None:
    """The other two paths need journal files or requests for many messages."""
    profile = replace(draw(0, (3,), "rough"), busy_s=2.0, faults=("crash_leader",), clock_cost_s=0.0)
    for path in sorted(speeds.PATHS.keys() - {"preallocation", "requests"}):
        fast, slow = (run_seed(0, replace(profile, speeds=(f"{path}={side}",))) for side in speeds.SIDES)
        assert (fast[1], slow[1]) == (None, None), path
        assert fast[0].time.digest != slow[0].time.digest, path


@pytest.mark.spec("R1-R5", "R9-R11", "R16", "O476")
@pytest.mark.slow
def test_channels_move_between_cluster_groups_under_load() -> None:
    """Every move finishes, and exactly one cluster group then has all messages."""
    each = sized(routine=1, full=2)
    counts = totals(range(each), "3,1") + totals(range(2, 2 + each), "1,3") + totals(range(4, 4 + each), "1,1", "calm")
    assert counts["moves"]


@pytest.mark.spec(
    "B470", "B472", "B473", "B474", "B475", "B476", "B477", "B478", "B480", "B481", "B482", "B483", "B484"
)
@pytest.mark.slow
def test_work_queues_lose_no_job_and_keep_their_order() -> None:
    """Nodes fail at random, and workers start late, unsubscribe, crash and hang."""
    counts: Counter[str] = Counter()
    for seed in islice((seed for seed in count() if len(draw(seed).settings) >= 3), 8):
        counts += totals(range(seed, seed + 1), "1,1" if seed % 2 else "3")
    events = ("removals by ack", "refusals", "takeovers", "replacements", "worker crashes")
    events += ("jobs", "displacements", "dead viewers", "outdated leaders", "seeds with keep_for")
    assert all(counts[name] for name in events), counts


@pytest.mark.slow
def test_services_lose_no_job_when_they_return_as_other_clients() -> None:
    returns = 0
    for seed in islice((seed for seed in count() if "audit" in draw(seed).keep_for), 2):
        simulation, violation = run_seed(seed, replace(draw(seed, (3,)), stay_s=0.5))
        assert violation is None, seed
        returns += simulation.counts["returns as another client"]
    assert returns


@pytest.mark.spec("B500")
@pytest.mark.slow
def test_paused_services_get_nothing_until_the_resume() -> None:
    """The channels also move between cluster groups."""
    for node_counts in ((3,), (1, 1)):
        pauses = 0
        for seed in range(sized(routine=1, full=4)):
            simulation, violation = run_seed(seed, replace(draw(seed, node_counts), has_pauses=True))
            assert violation is None, (seed, node_counts)
            pauses += simulation.counts["service pauses"]
        assert pauses, node_counts


@pytest.mark.spec("B467", "F2")
@pytest.mark.slow
def test_planned_leader_changes_fail_no_request() -> None:
    """Every request succeeds, and no message is redelivered early or after its ack."""
    counts = totals(range(sized(routine=2, full=6)), "3", "planned")
    counts += totals(range(sized(routine=1, full=2)), "3,3", "planned")
    assert counts["planned changes"]


@pytest.mark.spec("F16")
@pytest.mark.slow
def test_slow_processors_and_disks_cause_no_election() -> None:
    """The simulated nodes repeatedly stall for up to 300 ms."""
    assert totals(range(2), "3", "harmless")["faults"]


@pytest.mark.slow
def test_a_seed_is_deterministic_across_processes() -> None:
    """A process with another `PYTHONHASHSEED` must compute the same digest of all callbacks that ran."""
    program = "from tests.simulation.run import *; print(run_seed(1, draw(1, (3, 1), 'rough'))[0].time.digest)"
    environment = {**os.environ, "PYTHONHASHSEED": "1"}
    done = subprocess.run([sys.executable, "-c", program], env=environment, check=True, capture_output=True)
    assert int(done.stdout) == run_seed(1, draw(1, (3, 1), "rough"))[0].time.digest


@pytest.mark.slow
@pytest.mark.parametrize(
    ("variable", "budget"),
    [("NATS_STREAMING_MEMORY_LIMIT", "BUDGET_MAX_BYTES"), ("TEST_MEMORY_LIMIT", "BUDGET_MIN_BYTES")],
)
def test_only_the_test_variable_changes_the_memory_budget(variable: str, budget: str) -> None:
    program = f"import tests.simulation.run; from {memory_budget.__name__} import *; assert BUDGET_BYTES == {budget}"
    subprocess.run([sys.executable, "-c", program], env={variable: "1MB"}, check=True)


@pytest.mark.parametrize("seeds", ["0:2", pytest.param(sized(routine="2:8", full="2:24"), marks=pytest.mark.slow)])
def test_the_bridge_copies_or_reports_every_message(seeds: str) -> None:
    assert run.main(["--bridge", "--seeds", seeds]) == 0


@pytest.mark.slow
def test_reversal_repeats_nothing_after_restoring_a_backup_from_before_the_first_mirrored_message() -> None:
    assert run.main(["--bridge", "--seeds", "2024:2025"]) == 0


@pytest.mark.slow
def test_channel_may_move_away_while_its_stream_is_visited() -> None:
    assert run.main(["--bridge", "--seeds", "267:268"]) == 0


@pytest.mark.slow
def test_queue_that_never_refuses_keeps_unfinished_jobs_during_a_crossing() -> None:
    assert run.main(["--bridge", "--seeds", "370:371"]) == 0


@pytest.mark.spec("O656")
@pytest.mark.parametrize("seeds", ["0:1", pytest.param(sized(routine="1:5", full="1:16"), marks=pytest.mark.slow)])
def test_divergence_after_reverted_disks_is_always_detected(seeds: str) -> None:
    assert run.main(["--reverts", "--seeds", seeds]) == 0


@pytest.mark.spec("R21", "B328")
@pytest.mark.slow
def test_service_returns_while_traffic_and_expiry_continue() -> None:
    """Seed 0 has a slow network, and seed 2 has slow disks."""
    for seeds in sized(routine=["0:1", "2:3"], full=["0:4"]):
        assert run.main(["--steady", "--seeds", seeds]) == 0


@pytest.mark.slow
def test_bit_rot_costs_only_the_messages_without_an_intact_copy() -> None:
    assert run.main(["--rot", "--seeds", "2:5"]) == 0


@pytest.mark.slow
def test_a_seed_with_bit_rot_is_deterministic() -> None:
    runs = [run_seed(8, rot.draw(8), kind=rot.Rot)[0] for _ in range(2)]
    assert runs[0].time.digest == runs[1].time.digest


@pytest.mark.spec("O980")
@pytest.mark.slow
def test_a_seed_with_interrupted_copies_is_deterministic() -> None:
    limits = {name: min(values) for name, values in COPY_LIMITS.items()}
    profile = replace(draw(0, (3,), "rough"), faults=(), snapshot_nodes=(), copy_limits=limits, padding_max_bytes=200)
    profile = with_many_copies(replace(profile, compaction_interval_s=3.0, write_s=0.05), 0)
    (first, violation), (second, _) = run_seed(0, profile), run_seed(0, profile)
    assert violation is None
    assert first.counts["copies"]
    assert first.time.digest == second.time.digest


def test_a_failed_seed_prints_the_broken_rule_and_the_command_that_reproduces_it(
    capsys: pytest.CaptureFixture[str],
) -> None:
    assert run.main(["--seeds", "0:1", "--nodes", "3", "--defect", "ungated"]) == 1
    output = capsys.readouterr().out
    assert output.startswith("seed 0: R8: ")
    assert "--seeds 0:1 --nodes 3 --defect ungated --trace\n1 seeds, 1 failed," in output
