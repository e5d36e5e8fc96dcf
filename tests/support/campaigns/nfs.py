"""Injects faults into an FT group on NFS, and checks that no acknowledged message is lost.

    tools/soak nfs --rounds 20 --seed 1 [--version 3] [--episodes 3]

With `--seed S`, round k uses the seed S + k - 1. The NFS server and the two servers each have their own Linux kernel,
which needs root and `tools/setup all`. At the end of a round, a freshly booted kernel reads every message back, from
its channel or from the archive.

The script prints one line per round. A failed round leaves a directory with the logs and disks, and prints the command
that repeats its faults. The exit status is 1 if any round failed.
"""

import argparse
import shutil
import sys
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path

from tests.support.cluster.churn import FINISHED_TEXT
from tests.support.machines.nfs_faults import VERSIONS, Plan, run_episode
from tests.support.machines.nfs_group import NfsGroup
from tests.support.machines.site import Site, missing_prerequisite
from tests.support.servers.server_process import READY_TEXT


def run_round(plan: Plan, directory: Path) -> tuple[str, list[str]]:
    """Return the round's totals and its failures."""
    group: NfsGroup | None = None
    with Site(directory) as site, (directory / "timeline.log").open("w") as timeline:
        try:
            group = NfsGroup(site, plan.version, compact_interval_s=plan.compact_interval_s)
            for episode in plan.episodes:
                print(f"{time.monotonic():.3f} {episode}", file=timeline)
                run_episode(group, episode)
            print(f"{time.monotonic():.3f} reading back", file=timeline)
            failures = list(map(str, group.check_from_fresh_kernel()))
        except Exception as error:  # noqa: BLE001  a damaged store fails in many ways, and later rounds must still run
            failures = [f"{type(error).__name__}: {str(error).partition(chr(10))[0]}"]
        if group is None:
            return "not started", failures
        if failures:
            lines = (line for machine in group.machines for one in machine.processes for line in one.lines)
            failures += [line for line in lines if "[ERR]" in line or "[FTL]" in line][-3:]
        starts, compactions = group.count_logged(READY_TEXT), group.count_logged(FINISHED_TEXT)
        return f"{group.traffic.acknowledged} acked, {starts} activations, {compactions} compactions", failures


def has_passed(options: argparse.Namespace, seed: int) -> bool:
    """Run a round, and print its result."""
    plan, started_s = Plan.draw(seed, options.episodes, options.version), time.monotonic()
    directory = Path(tempfile.mkdtemp(prefix=f"nfs-{seed}-"))
    totals, failures = run_round(plan, directory)
    print(
        f"seed {seed}, NFS {plan.version}: {', '.join(map(str, plan.episodes))}: {totals}, "
        f"{time.monotonic() - started_s:.0f} s, {'failed' if failures else 'passed'}"
    )
    if failures:
        words = f"--rounds 1 --seed {seed} --version {plan.version} --episodes {options.episodes}"
        print(*(f"  {failure}" for failure in failures), sep="\n")
        print(f"  kept {directory}; to reproduce: tools/soak nfs {words}")
    else:
        shutil.rmtree(directory)
    sys.stdout.flush()
    return not failures


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the rounds and return the exit status."""
    parser = argparse.ArgumentParser(prog="tools/soak nfs", description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--rounds", type=int, default=4)
    parser.add_argument("--seed", type=int, default=1, help="seed of the first round, incremented for each round")
    parser.add_argument("--episodes", type=int, default=3, help="number of faults in each round")
    parser.add_argument("--version", choices=VERSIONS, default="", help="use this NFS version in every round")
    options = parser.parse_args(arguments)
    for name in ("rounds", "episodes"):
        if getattr(options, name) < 1:
            parser.error(f"--{name}: at least 1 is required, got {getattr(options, name)}")
    if reason := missing_prerequisite():
        parser.error(reason)
    results = [has_passed(options, options.seed + number) for number in range(options.rounds)]
    return int(not all(results))


if __name__ == "__main__":
    sys.exit(main())
