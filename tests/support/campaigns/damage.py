"""Damages the files of three-node clusters, and checks that they heal with nothing but restarts.

    tools/soak damage --kind one --clusters 20 --rounds 10 --seed 1

Each cluster has its own seed. It repeats the choice of faults, but not the contents of the files. A failed cluster
leaves its logs. The kind `power` needs root.
"""

import argparse
import sys
import tempfile
from collections import Counter
from contextlib import ExitStack
from pathlib import Path

from tests.support.cluster.damage_rounds import KINDS, Rounds
from tests.support.cluster.removal_rounds import RemovalRounds


def run_cluster(kind: str, seed: int, count: int, *, is_compressing: bool) -> Counter[str]:
    totals = Counter[str]()
    with ExitStack() as stack:
        rounds: RemovalRounds | Rounds
        if kind == "removal":
            rounds = RemovalRounds(kind, seed, stack)
        else:
            rounds = Rounds(kind, seed, stack, is_compressing=is_compressing)
        try:
            for _ in range(count):
                outcomes = rounds.run()
                print(f"seed {seed}: {rounds.fault}; {', '.join(outcomes) or 'no repair'}", flush=True)
                totals += outcomes + Counter(passed=1)
            rounds.finish(Path(stack.enter_context(tempfile.TemporaryDirectory())))
        except Exception as error:  # noqa: BLE001  the other clusters still run
            kept = Path(tempfile.mkdtemp(prefix=f"damage-{kind}-{seed}-"))
            for name, node in rounds.nodes.nodes.items():
                (kept / f"{name}.log").write_text(node.log)
            print(f"seed {seed}: {rounds.fault}; FAILED: {error!r:.300}; the logs are in {kept}", flush=True)
            totals["failed"] += 1
    return totals


def main() -> int:
    parser = argparse.ArgumentParser(prog="tools/soak damage", description=(__doc__ or "").splitlines()[0])
    parser.add_argument(
        "--kind",
        choices=(*KINDS, "removal"),
        default="one",
        help="damage one node or all nodes, cut the power, or damage two nodes while limits remove messages",
    )
    parser.add_argument("--clusters", type=int, default=1)
    parser.add_argument("--rounds", type=int, default=10, help="rounds on each cluster")
    parser.add_argument("--seed", type=int, default=1, help="seed of the first cluster")
    parser.add_argument("--compress", action="store_true", help="use --file_compress, and payloads that compress")
    options = parser.parse_args()
    if options.compress and options.kind == "removal":
        parser.error("--compress cannot be combined with --kind removal, which damages the fields of plain blocks")
    if min(options.clusters, options.rounds) < 1:
        parser.error(f"--clusters and --rounds: at least 1 is required, got {min(options.clusters, options.rounds)}")
    seeds = range(options.seed, options.seed + options.clusters)
    totals = Counter[str]()
    for seed in seeds:
        totals += run_cluster(options.kind, seed, options.rounds, is_compressing=options.compress)
    print(", ".join(f"{number} {name}" for name, number in sorted(totals.items())))
    return int(bool(totals["failed"]))


if __name__ == "__main__":
    sys.exit(main())
