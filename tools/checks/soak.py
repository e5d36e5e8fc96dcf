"""Runs rounds of each kind of random test until the time is up. A failed round prints how to reproduce it."""

import argparse
import itertools
import math
import os
import secrets
import shlex
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from typing import Final

from steps import CORES, ORIGINAL_VARIABLE, Step, run_steps

SIMULATION_SEEDS: Final = 10
STORES: Final = ("postgres", "mysql", "FILE")
PROPERTIES: Final = (
    "tests/fuzz/test_config_grammar.py tests/fuzz/test_flags.py tests/unit/raft/snapshot/test_transfer.py "
    "tests/unit/server/config/models/test_channel_limits.py"
)

ENVIRONMENT: Final = {"TEST_EFFORT": "4", "NATS_STREAMING_MEMORY_LIMIT": "0"}
"""A seed must give the same round on every machine, so the machine's memory limit is ignored."""

CAMPAIGNS: Final = {
    "campaign": "python tools/cluster_campaign.py",
    "cold": "python benchmarks/cold.py",
    "copies": "python -m tests.support.campaigns.copies",
    "damage": "python -m tests.support.campaigns.damage",
    "endurance": "python -m tests.support.campaigns.endurance",
    "environment": "python -m tests.support.campaigns.environment",
    "jetstream": "python -m tests.support.campaigns.jetstream",
    "jetstream-moves": "python -m tests.support.campaigns.jetstream_moves",
    "kills": "python -m tests.support.campaigns.kills",
    "large": "python -m tests.support.campaigns.large",
    "memory": "python -m tests.support.campaigns.memory",
    "nfs": "python -m tests.support.campaigns.nfs",
    "original": "python -m tests.support.campaigns.original",
    "rejoin": "python benchmarks/rejoin.py",
    "upgrade": "python -u -m benchmarks.upgrade",
    "volume": "python benchmarks/volume.py",
}
"""The kinds that also run alone, with options of their own."""

DAMAGES: Final = ("one", "all", "one", "power", "removal", "power --compress", "one --compress")
"""Their number is coprime to 2 and 3, by which a seed also selects a short log and encryption."""

KINDS: Final[dict[str, Callable[[int], str]]] = {
    "simulation": lambda n: (
        f"python -m tests.simulation.run --seeds {n * SIMULATION_SEEDS}:{(n + 1) * SIMULATION_SEEDS}"
    ),
    "small-memory": lambda n: "env TEST_MEMORY_LIMIT=1MB " + KINDS["simulation"](n),
    "bridge": lambda n: KINDS["simulation"](n) + " --bridge",
    "reverts": lambda n: KINDS["simulation"](n) + " --reverts",
    "steady": lambda n: KINDS["simulation"](n) + " --steady",
    "rot": lambda n: KINDS["simulation"](n) + " --rot",
    "pauses": lambda n: KINDS["simulation"](n) + " --pauses",
    "model": lambda n: f"python -m tests.model.long --seed {n} --rounds 1" + " --pauses" * (n % 2),
    "fuzz": lambda n: f"python -m tests.fuzz.long --seed {n} --rounds 1",
    "properties": lambda n: f"python -m pytest -q --hypothesis-profile seeded --hypothesis-seed {n} {PROPERTIES}",
    "mutation": lambda n: f"python tools/checks/mutants.py --seed {n}",
    "sanitizers": lambda n: f"python -m nox -s sanitizers -- --seed {n * 2000} --rounds 2000",
    "kills": lambda n: f"{CAMPAIGNS['kills']} --store {STORES[n % len(STORES)]} --rounds 10 --seed {n}",
    "mysql": lambda _: "python -m nox -s mysql",
    "jetstream": lambda n: f"{CAMPAIGNS['jetstream']} --rounds 1 --episodes 5 --seed {n}",
    "jetstream-moves": lambda n: f"{CAMPAIGNS['jetstream-moves']} --rounds 1 --seed {n}",
    "original": lambda n: f"{CAMPAIGNS['original']} --rounds 4 --jobs 2 --seed {n * 4}",
    "damage": lambda n: f"{CAMPAIGNS['damage']} --kind {DAMAGES[n % len(DAMAGES)]} --seed {n}",
    "copies": lambda n: f"{CAMPAIGNS['copies']} --rounds 5 --seed {n}",
    "nfs": lambda n: f"{CAMPAIGNS['nfs']} --rounds 1 --seed {n}",
    "environment": lambda n: f"{CAMPAIGNS['environment']} --seed {n}",
    "campaign": lambda n: (
        f"{CAMPAIGNS['campaign']} --rounds 1 --classes F{(*range(1, 17), 18)[n % 17]} --seed {n}"
        + " --groups" * (n // 17 % 2)
    ),
    "docker": lambda _: "tools/checks/docker -k node_faults",
    "podman": lambda _: "tools/checks/containers -k rolling_upgrade_of_the_manual",
    "kubernetes": lambda _: "tools/checks/containers -k life_cycle_of_a_helm_release",
    "obstacles": lambda _: "tools/checks/containers -k obstacles",
    "arm64": lambda _: "tools/checks/arm64",
    "cold": lambda _: CAMPAIGNS["cold"],
    "large": lambda _: CAMPAIGNS["large"],
    "memory": lambda _: CAMPAIGNS["memory"],
    "rejoin": lambda _: CAMPAIGNS["rejoin"],
    "upgrade": lambda _: CAMPAIGNS["upgrade"],
    "volume": lambda _: CAMPAIGNS["volume"],
}
"""The command for a round's seed. The first ten kinds need nothing but Python."""

ON_REQUEST: Final = (
    "docker",
    "podman",
    "kubernetes",
    "obstacles",
    "arm64",
    "cold",
    "large",
    "memory",
    "rejoin",
    "upgrade",
    "volume",
)
"""The kinds that run only if --only names them. They use no seed, so they have a single round."""

ENDURANCE: Final = "endurance"
"""The kind that has no rounds: one cluster runs for the whole time, so it cannot be combined with other kinds."""


def split(command: str) -> list[str]:
    return [sys.executable if word == "python" else word for word in command.split()]


def rounds(kinds: Sequence[str], first_seed: int, end_s: float, more: Sequence[str]) -> Iterator[Step]:
    """Yield one round of each kind with the first seed, and then rounds with the following seeds until `end_s`.

    `more` is appended to every command.
    """
    for seed in itertools.count(first_seed):
        for kind in kinds:
            if seed > first_seed and time.monotonic() >= end_s:
                return
            words = [*split(KINDS[kind](seed)), *more]
            slots = CORES if kind == "environment" else 1  # it has its own CPU limits, and tests with short timeouts
            yield Step(f"{kind} {seed}", words, ENVIRONMENT, slots, is_verbose=kind in ("mutation", *ON_REQUEST))
        if not (kinds := [kind for kind in kinds if kind not in ON_REQUEST]):
            return


def main() -> int:
    """Return the exit status, which is 1 if a round failed."""
    parser = argparse.ArgumentParser(prog="tools/soak", description=__doc__)
    parser.epilog = f"`tools/soak CAMPAIGN [OPTIONS]` runs one campaign with its own options: {', '.join(CAMPAIGNS)}."
    match sys.argv[1:]:
        case [name, *words] if name in CAMPAIGNS:
            os.execv(sys.executable, [*split(CAMPAIGNS[name]), *words])
        case [name, *_] if not name.startswith("-"):
            parser.error(f"unknown campaign {name!r}, allowed: {', '.join(CAMPAIGNS)}")
    parser.add_argument("--minutes", type=float, default=10.0, help="start no round after this time (default: 10)")
    parser.add_argument("--seed", type=int, default=secrets.randbelow(10**8), help="the first seed (default: random)")
    parser.add_argument("--only", metavar="KINDS", help=f"some of: {', '.join(KINDS)}; or {ENDURANCE} alone")
    parser.add_argument(
        "--commit", help=f"with --only {ENDURANCE} or --only environment: run this commit instead of the checkout"
    )
    options = parser.parse_args()
    default = [kind for kind in KINDS if kind not in ON_REQUEST]
    kinds = list(default if options.only is None else dict.fromkeys(options.only.split(",")))
    if unknown := [kind for kind in kinds if kind not in (*KINDS, ENDURANCE)]:
        parser.error(f"--only: unknown kind {unknown[0]!r}, allowed: {', '.join(KINDS)}, {ENDURANCE}")
    for name in ("minutes", "seed"):
        if not 0 <= getattr(options, name) < math.inf:
            parser.error(f"--{name}: must be at least 0, got {getattr(options, name):g}")
    if kinds == [ENDURANCE]:
        words = [f"--{name}={value}" for name, value in vars(options).items() if name != "only" and value is not None]
        os.execve(sys.executable, [*split(CAMPAIGNS[ENDURANCE]), *words], os.environ | ENVIRONMENT)
    if ENDURANCE in kinds:
        parser.error(f"--only: the kind {ENDURANCE!r} must be the only one, got {options.only}")
    if options.commit is not None and kinds != ["environment"]:
        parser.error(f"--commit {options.commit}: this option requires --only {ENDURANCE} or --only environment")
    more = [] if options.commit is None else [f"--commit={options.commit}"]
    if "original" in kinds and not os.environ.get(ORIGINAL_VARIABLE):
        if options.only is not None:
            parser.error(f"--only: the kind 'original' needs the original's binary in {ORIGINAL_VARIABLE}")
        print(f"NOT RUN original: {ORIGINAL_VARIABLE} is not set")
        kinds.remove("original")
    if "mutation" in kinds and subprocess.call(["tools/setup", "mutation"]):
        return 1
    steps = rounds(kinds, options.seed, time.monotonic() + options.minutes * 60, more)
    verdicts = run_steps(steps, CORES)
    failed = [name.split() for name, verdict in verdicts.items() if verdict != "passed"]
    for kind, seed in failed:
        print(f"To repeat a failed round: tools/soak --minutes 0 --only {kind} --seed {seed}", *map(shlex.quote, more))
    print(f"{len(verdicts) - len(failed)} passed, {len(failed)} failed")
    return int(bool(failed))


if __name__ == "__main__":
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit(130)
