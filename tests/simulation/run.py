"""Runs seeds from the command line: `python -m tests.simulation.run --seeds A:B`.

Prints each failing seed with the command that reproduces it, and then the totals.
"""

import argparse
import sys
import time
import traceback
from collections import Counter
from collections.abc import Sequence
from dataclasses import replace

from tests.support import pinned_budget

from . import (  # noqa: F401  they register defects
    copy_defects,
    distance_scenarios,
    handover_scenarios,
    pause_scenarios,
    read_scenarios,
    restart_scenarios,
    revert_scenarios,
    reverts,
    steady,
    steady_scenarios,
    work_queue_defects,
)
from .bridge import defects  # noqa: F401  it registers its defects
from .bridge import seeds as bridge
from .defects import DEFECTS, planted
from .profile import WEATHERS, draw, with_many_copies
from .rot import scenarios  # noqa: F401  it registers its defects
from .rot import world as rot
from .simulation import Simulation, run_seed


def main(arguments: Sequence[str]) -> int:
    """Return the exit status, which is 1 if a seed failed."""
    parser = argparse.ArgumentParser(prog="python -m tests.simulation.run", description=__doc__)
    parser.add_argument("--seeds", default="0:20", help="the first seed and the one after the last, as in 0:20")
    parser.add_argument("--nodes", default="", help="the size of the cluster, or of two cluster groups as in 3,1")
    parser.add_argument("--weather", choices=WEATHERS, default="", help="any faults, harmless ones, or none")
    parser.add_argument("--defect", choices=sorted(DEFECTS), default="")
    parser.add_argument("--bridge", action="store_true", help="run the seeds of the JetStream bridge")
    parser.add_argument("--reverts", action="store_true", help="run the seeds in which any disks revert")
    parser.add_argument("--rot", action="store_true", help="run the seeds in which bits flip in the stores")
    parser.add_argument("--steady", action="store_true", help="run the seeds in which the load never pauses")
    parser.add_argument("--copies", action="store_true", help="make nodes copy messages from the leader more often")
    parser.add_argument("--pauses", action="store_true", help="add an operator who pauses and resumes services")
    parser.add_argument("--trace", action="store_true", help="print what happens")
    options = parser.parse_args(arguments)
    seeds = range(*map(int, options.seeds.split(":")))
    node_counts = tuple(int(one) for one in options.nodes.split(",") if one)
    chosen = "".join(f" --{name} {value}" for name in ("nodes", "weather", "defect") if (value := vars(options)[name]))
    flags = ("bridge", "reverts", "rot", "steady", "copies", "pauses")
    chosen += "".join(f" --{name}" for name in flags if vars(options)[name])
    command = f"TEST_MEMORY_LIMIT={pinned_budget.LIMIT} {parser.prog}" if pinned_budget.LIMIT else parser.prog
    kind, profile_of = (bridge.Seed, bridge.draw) if options.bridge else (Simulation, draw)
    if options.reverts:
        kind, profile_of = reverts.Forks, reverts.draw
    if options.steady:
        kind, profile_of = steady.Steady, steady.draw
    if options.rot:
        kind = rot.Rot
        profile_of = rot.draw
    counts, failed, begin = Counter[str](), 0, time.process_time()
    for seed in seeds:
        profile = profile_of(seed, node_counts, options.weather)
        if options.copies:
            profile = with_many_copies(profile_of(seed, node_counts, "rough"), seed)
        if options.pauses:
            profile = replace(profile, has_pauses=True)
        with planted(options.defect):
            simulation, violation = run_seed(seed, profile, is_traced=options.trace, kind=kind)
        counts += simulation.counts
        if options.trace:
            print(*simulation.trace, sep="\n")
            if violation is not None:
                traceback.print_exception(violation, file=sys.stdout)
        if violation is not None:
            failed += 1
            print(f"seed {seed}: {violation}\n    {command} --seeds {seed}:{seed + 1}{chosen} --trace", flush=True)
    totals = ", ".join(f"{number} {name}" for name, number in sorted(counts.items()))
    print(f"{len(seeds)} seeds, {failed} failed, {time.process_time() - begin:.0f} s of CPU; {totals}")
    return int(failed > 0)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
