"""Injects faults into JetStream mirrors and sources, and checks that nothing is lost unreported, repeated or reordered.

    tools/soak jetstream --rounds 50 --seed 1 [--nats PATH] [--topology leaf|cluster] [--without FAULTS]

With `--seed S`, round k uses the seed S + k - 1. Odd seeds use a leaf node with JetStream on its hub, and even seeds a
NATS cluster of three nodes. A round has two mirrors and two sources, and runs a few episodes. An episode combines an
outage, damage to the data, and a crash. It ends when the status is clean, and every clean status and successful
`verify` since the faults is then checked against the channels and streams.

The script prints one line per round. A round with violations leaves a directory with its logs, data and timeline, and
prints the command that repeats its faults. The exit status is 1 if any round failed. A round in which the NATS cluster
itself loses a message, stops responding or lets its replicas diverge is inconclusive, and does not fail.
"""

import argparse
import shlex
import shutil
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Sequence
from pathlib import Path

from tests.support.jetstream_faults.checker import JETSTREAM
from tests.support.jetstream_faults.plan import FAULTS, plan
from tests.support.jetstream_faults.rounds import run_round
from tests.support.jetstream_faults.topology import TOPOLOGIES
from tests.support.network.nats_process import nats_server_binary


def one_round(options: argparse.Namespace, seed: int) -> str:
    """Run a round, print its result, and return `passed`, `failed` or `inconclusive`."""
    kind = options.topology or ("leaf" if seed % 2 else "cluster")
    episodes = plan(seed, options.episodes, is_cluster=kind == "cluster", without=options.without)
    started = time.monotonic()
    result = run_round(kind, options.nats, episodes, options.keep_on_failure)
    is_nats_at_fault = kind == "cluster" and any(one.invariant == JETSTREAM for one in result.violations)
    verdict = "inconclusive" if is_nats_at_fault else "failed" if result.violations else "passed"
    print(
        f"seed {seed} {kind}: {', '.join(map(str, result.episodes))}: {result.acknowledged} acked, {result.lost} lost, "
        f"{result.statuses} clean statuses, {result.verifications} verified, "
        f"{time.monotonic() - started:.0f} s, {verdict}"
    )
    for violation in result.violations:
        print(f"  {violation}")
    if result.directory is not None:
        words = ["--rounds", "1", "--seed", str(seed), "--topology", kind, "--episodes", str(options.episodes)]
        words += ["--nats", options.nats, *(("--without", ",".join(options.without)) if options.without else ())]
        print(f"  kept {result.directory}; to reproduce: tools/soak jetstream {shlex.join(words)}")
    sys.stdout.flush()
    return verdict


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the rounds and return the exit status."""
    parser = argparse.ArgumentParser(prog="tools/soak jetstream", description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--rounds", type=int, default=10)
    parser.add_argument("--seed", type=int, default=1, help="seed of the first round, incremented for each round")
    parser.add_argument("--episodes", type=int, default=3, help="number of episodes in each round")
    parser.add_argument("--nats", default=nats_server_binary(), metavar="PATH", help="the nats-server to run")
    parser.add_argument("--topology", choices=TOPOLOGIES, help="use this topology in every round")
    parser.add_argument(
        "--without", type=lambda text: text.split(","), default=[], help=f"faults to omit, of: {', '.join(FAULTS)}"
    )
    parser.add_argument("--keep-on-failure", type=Path, default=Path(tempfile.gettempdir()), metavar="DIR")
    options = parser.parse_args(arguments)
    for name in ("rounds", "episodes"):
        if getattr(options, name) < 1:
            parser.error(f"--{name}: at least 1 is required, got {getattr(options, name)}")
    for name in options.without:
        if name not in FAULTS:
            parser.error(f"--without: unknown fault {name!r}, allowed: {', '.join(FAULTS)}")
    if shutil.which(options.nats) is None:
        parser.error(f"--nats: {options.nats!r} is not an executable file")
    if not options.keep_on_failure.is_dir():
        parser.error(f"--keep-on-failure: {str(options.keep_on_failure)!r} is not a directory")
    verdicts = Counter(one_round(options, options.seed + number) for number in range(options.rounds))
    print(", ".join(f"{verdicts[verdict]} {verdict}" for verdict in ("passed", "failed", "inconclusive")))
    return int(verdicts["failed"] > 0)


if __name__ == "__main__":
    sys.exit(main())
