"""Moves durables and publishers to JetStream and back under kills, and checks that every message is processed.

    tools/soak jetstream-moves --rounds 50 --seed 1 [--topology NAME] [--without VICTIMS]

With `--seed S`, round k uses the seed S + k - 1. Consecutive seeds use a leaf node with JetStream on its hub, an
external NATS cluster, embedded NATS servers, and those with a work queue. Three nodes mirror one channel, which has a
publisher, a durable and a durable queue group. These use nats-py and the Python client.

A round runs `move-durable`, `move-publishers` and their `--back` in the order that its seed draws, and replaces each
application as the manual says. Sometimes the old publisher stops too late, or the new one starts too early. As a
command starts, sends its request or exits, the round kills the leader, a follower, a NATS server, the command, or the
command and a server. It repeats a command until that succeeds, and follows its advice, but never accepts a loss.
`tests/support/jetstream_moves/checker.py` lists the rules. The seed does not repeat the timing.

The script prints one line per round. A round with violations leaves a directory with its logs, data and timeline, and
prints the command that repeats its moves. The exit status is 1 if any round failed.
"""

import argparse
import sys
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path

from tests.support.jetstream_moves.checker import DURABLES
from tests.support.jetstream_moves.plan import VICTIMS, plan
from tests.support.jetstream_moves.rounds import run_round
from tests.support.jetstream_moves.servers import TOPOLOGIES


def one_round(options: argparse.Namespace, seed: int) -> bool:
    """Run a round, print its result, and return whether it has passed."""
    kind = options.topology or TOPOLOGIES[seed % len(TOPOLOGIES)]
    started = time.monotonic()
    result = run_round(kind, seed, plan(seed, options.moves, options.without), options.keep_on_failure)
    history = result.history
    repeats = len(history.processings) - sum(len(history.processed(durable)) for durable in DURABLES)
    print(
        f"seed {seed} {kind}: {', '.join(map(str, result.moves))}: {len(history.acked())} acked, {repeats} repeats, "
        f"{result.failed_commands} commands repeated, {time.monotonic() - started:.0f} s, "
        f"{'failed' if result.violations else 'passed'}"
    )
    for violation in result.violations:
        print(f"  {violation}")
    if result.directory is not None:
        words = f"--rounds 1 --seed {seed} --topology {kind} --moves {options.moves}"
        words += f" --without {','.join(options.without)}" if options.without else ""
        print(f"  kept {result.directory}; to reproduce: tools/soak jetstream-moves {words}")
    sys.stdout.flush()
    return not result.violations


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the rounds and return the exit status."""
    parser = argparse.ArgumentParser(prog="tools/soak jetstream-moves", description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--rounds", type=int, default=10)
    parser.add_argument("--seed", type=int, default=1, help="seed of the first round, incremented for each round")
    parser.add_argument("--moves", type=int, default=10, help="number of moves in each round")
    parser.add_argument("--topology", choices=TOPOLOGIES, help="use this topology in every round")
    parser.add_argument(
        "--without", type=lambda text: text.split(","), default=[], help=f"victims to spare, of: {', '.join(VICTIMS)}"
    )
    parser.add_argument("--keep-on-failure", type=Path, default=Path(tempfile.gettempdir()), metavar="DIR")
    options = parser.parse_args(arguments)
    for name in ("rounds", "moves"):
        if getattr(options, name) < 1:
            parser.error(f"--{name}: at least 1 is required, got {getattr(options, name)}")
    for name in options.without:
        if name not in VICTIMS:
            parser.error(f"--without: unknown victim {name!r}, allowed: {', '.join(VICTIMS)}")
    if not options.keep_on_failure.is_dir():
        parser.error(f"--keep-on-failure: {str(options.keep_on_failure)!r} is not a directory")

    passed = sum(one_round(options, options.seed + number) for number in range(options.rounds))
    print(f"{passed} passed, {options.rounds - passed} failed")
    return int(passed < options.rounds)


if __name__ == "__main__":
    sys.exit(main())
