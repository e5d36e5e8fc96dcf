"""Reboots, replaces and kills the nodes of a cluster whose volumes are 80 % full, also while they copy messages.

    tools/soak copies --rounds 50 --seed 1

The seed repeats the choice of faults, but not their timing. A failure leaves the nodes' logs. The campaign needs root.
"""

import argparse
import signal
import sys
import tempfile
import traceback
from collections import Counter
from contextlib import ExitStack
from pathlib import Path

from tests.support.cluster import capabilities
from tests.support.cluster.copy_rounds import CopyRounds


def run_cluster(seed: int, count: int) -> Counter[str]:
    totals = Counter[str]()
    with ExitStack() as stack:
        rounds = CopyRounds(seed, stack)
        try:
            for number in range(1, count + 1):
                outcomes = rounds.run()
                print(f"round {number}: {rounds.fault}; copies finished: {outcomes['copies finished']}", flush=True)
                totals += outcomes + Counter({"passed rounds": 1})
            assert totals["copies finished"], "no node has copied messages"
            rounds.verify_stores()
        except Exception:  # noqa: BLE001  any failure needs the logs
            traceback.print_exc()
            kept = Path(tempfile.mkdtemp(prefix=f"copies-{seed}-"))
            for name, node in rounds.nodes.nodes.items():
                (kept / f"{name}.log").write_text(node.log)
            print(f"FAILED: {rounds.fault}; the logs are in {kept}", flush=True)
            totals["failed"] += 1
    return totals


def main() -> int:
    parser = argparse.ArgumentParser(prog="tools/soak copies", description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--rounds", type=int, default=50)
    parser.add_argument("--seed", type=int, default=1, help="the seeds 2, 5, 8 and so on use encryption")
    options = parser.parse_args()
    if options.rounds < 1:
        parser.error(f"--rounds: at least 1 is required, got {options.rounds}")
    if reason := capabilities.missing().get(capabilities.Capability.IMAGE_DISKS):
        parser.error(f"cannot mount small volumes: {reason}")
    totals = run_cluster(options.seed, options.rounds)
    print(", ".join(f"{number} {name}" for name, number in sorted(totals.items())))
    return int(bool(totals["failed"]))


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # Mounts would outlive the process.
    sys.exit(main())
