"""Injects faults into three-node clusters, checks every invariant after each round, and prints one line per round.

    python tools/cluster_campaign.py --rounds 18 --seed 1
    python tools/cluster_campaign.py --rounds 10 --seed 7 --classes F4,F1+F11 --ledger campaigns.md

With `--seed S`, round k uses the seed S + k - 1. The rounds cycle through the fault classes, and `F3+F9` injects two
classes at once. The first failed round leaves a directory (seed, timeline, history, deliveries, logs and stores) and
prints the command that reproduces it. The remaining rounds still run. A class that this machine does not support is
reported with the reason and counted as not run. The exit status is 1 if any invariant was violated.

Run the script as root. internals/design/simulation.md explains how to do without root, and which faults are skipped.

    python tools/cluster_campaign.py --against 8335c7d --rounds 100

With `--against`, a round performs an operator's actions instead, on each of these releases and on the checkout, and
reports what works only on a release. This needs no root.
"""

import argparse
import subprocess
import sys
import tempfile
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from tests.support.cluster import artefacts, capabilities
from tests.support.cluster.faults import FAULTS
from tests.support.cluster.node import REPOSITORY
from tests.support.cluster.rounds import GROUPS, RoundResult, RoundSettings, run_round
from tests.support.comparison.campaign import compare_builds
from tests.support.servers.installations import InstallationError

LEDGER_HEAD: Final = """\
| date | commit | rounds | classes | not run | acked publishes | kills and power cuts | violations |
|---|---|---|---|---|---|---|---|
"""


@dataclass(slots=True)
class Campaign:
    """The results of all rounds so far."""

    results: list[RoundResult] = field(default_factory=list)

    @property
    def run(self) -> list[RoundResult]:
        """The rounds that were run."""
        return [result for result in self.results if not result.unavailable]

    @property
    def violations(self) -> Counter[str]:
        """The number of violations of each invariant."""
        return Counter(violation.invariant for result in self.run for violation in result.violations)

    @property
    def acked(self) -> int:
        """The number of publishes that were acknowledged and verified."""
        return sum(result.acked for result in self.run)

    @property
    def kills(self) -> int:
        """The number of times that a server was killed."""
        return sum(result.kills for result in self.run)

    def classes(self, *, run: bool) -> str:
        """Return the classes that were run (or, if `run` is false, were skipped) in the order of the fault table."""
        labels = {result.settings.label for result in self.results if (not result.unavailable) is run}
        order = list(FAULTS)
        return " ".join(sorted(labels, key=lambda label: [order.index(name) for name in label.split("+")]))


def line_of(result: RoundResult) -> str:
    """Format the summary line of one round."""
    settings = result.settings
    if result.unavailable:
        return f"seed {settings.seed} {settings.label}: not run: {result.unavailable}"
    takeovers = "".join(f"first PubAck after {seconds:.2f} s, " for seconds in result.takeovers_s)
    return (
        f"seed {settings.seed} {settings.label}: {result.faults} faults, {result.acked} acked, {result.unknown} not, "
        f"{result.kills} kills, {result.terms} terms, {takeovers}"
        f"{result.compactions} compactions and {result.interrupted_compactions} interrupted, "
        f"{f'{result.moves} moves, ' if settings.groups else ''}"
        f"{result.seconds:.0f} s, {len(result.violations)} violations"
    )


def row_of(campaign: Campaign, commit: str, moment: datetime) -> str:
    """Format the totals of a campaign as a row of the ledger."""
    broken = " ".join(f"{invariant}:{times}" for invariant, times in sorted(campaign.violations.items()))
    cells = (
        f"{moment:%Y-%m-%d}",
        commit,
        str(len(campaign.run)),
        campaign.classes(run=True) or "-",
        campaign.classes(run=False) or "-",
        str(campaign.acked),
        str(campaign.kills),
        broken or "none",
    )
    return f"| {' | '.join(cells)} |\n"


def write_row(ledger: Path, row: str) -> None:
    """Append a row to the ledger. A new file gets the table header first."""
    with ledger.open("a", encoding="utf-8") as file:
        file.write(row if file.tell() else LEDGER_HEAD + row)


def commit_of(repository: Path) -> str:
    """Return the tested commit, with `+` if there are uncommitted changes, or `unknown` outside a checkout."""
    command = ["git", "describe", "--always", "--dirty=+", "--exclude=*"]
    try:
        return subprocess.run(command, cwd=repository, capture_output=True, text=True, check=True).stdout.strip()
    except OSError, subprocess.CalledProcessError:
        return "unknown"


def parse_classes(text: str) -> list[tuple[str, ...]]:
    """Parse `F1,F3+F9` into [(F1,), (F3, F9)]. Raises ValueError for an unknown class."""
    found = [tuple(label.split("+")) for label in text.split(",")]
    unknown = [name for label in found for name in label if name not in FAULTS]
    if unknown:
        raise ValueError(f"fault class {unknown[0]!r}; allowed: {', '.join(FAULTS)}, joined by + or ,")
    return found


def run_rounds(options: argparse.Namespace, classes: Sequence[tuple[str, ...]]) -> Campaign:
    """Run all rounds, and print the result of each one when it finishes."""
    campaign = Campaign()
    has_kept = False
    for number in range(options.rounds):
        settings = RoundSettings(
            seed=options.seed + number,
            classes=classes[number % len(classes)],
            faults_s=options.seconds,
            groups=GROUPS if options.groups else {},
        )
        result = run_round(settings, keep=None if has_kept else options.keep_on_failure)
        campaign.results.append(result)
        print(line_of(result), flush=True)
        for violation in result.violations:
            print(f"  {str(violation).splitlines()[0]}", flush=True)  # the full text is in the kept directory
        if result.folder is not None:
            has_kept = True
            print(f"  kept {result.folder}; to reproduce: {artefacts.repeat_command(settings)}", flush=True)
    return campaign


def run_comparison(parser: argparse.ArgumentParser, options: argparse.Namespace) -> int:
    """Compare the candidate with the releases, and return the exit status."""
    if options.jobs < 1:
        parser.error(f"--jobs: at least 1 is required, got {options.jobs}")
    for name in ("classes", "seconds", "groups", "ledger"):
        if getattr(options, name) != parser.get_default(name):
            parser.error(f"--{name} applies only to faults, and cannot be combined with --against")
    seeds = range(options.seed, options.seed + options.rounds)
    try:
        failed = compare_builds(
            options.against, options.candidate, seeds, jobs=options.jobs, keep=options.keep_on_failure
        )
    except InstallationError as error:
        parser.error(str(error))
    return int(failed > 0)


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the campaign and return the exit status."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--rounds", type=int, default=len(FAULTS))
    parser.add_argument("--seed", type=int, default=1, help="seed of the first round, incremented for each round")
    parser.add_argument(
        "--classes", default=",".join(FAULTS), help="fault classes to cycle through, such as F1,F4,F3+F9 (default: all)"
    )
    parser.add_argument("--seconds", type=float, default=20.0, help="duration of fault injection in each round")
    parser.add_argument(
        "--groups",
        action="store_true",
        help="run two cluster groups on the same machines, and move channels between them",
    )
    parser.add_argument("--keep-on-failure", type=Path, default=Path(tempfile.gettempdir()), metavar="DIR")
    parser.add_argument("--ledger", type=Path, help="Markdown file to which a row with the totals is appended")
    comparison = parser.add_argument_group("comparison of releases")
    comparison.add_argument("--against", action="append", metavar="COMMIT", help="release to compare with; repeatable")
    comparison.add_argument("--candidate", metavar="COMMIT", help="build to test (default: the checkout)")
    comparison.add_argument("--jobs", type=int, default=2, help="number of seeds that run side by side (default: 2)")
    options = parser.parse_args(arguments)
    if options.rounds < 1:
        parser.error(f"--rounds: at least 1 is required, got {options.rounds}")
    if options.against:
        return run_comparison(parser, options)
    if options.candidate:
        parser.error(f"--candidate {options.candidate}: --against is required too")
    try:
        classes = parse_classes(options.classes)
    except ValueError as error:
        parser.error(f"--classes: {error}")
    for capability, reason in capabilities.missing().items():
        print(f"{capability} not available: {reason}", flush=True)
    campaign = run_rounds(options, classes)
    broken = sum(campaign.violations.values())
    print(f"{len(campaign.run)} rounds, {campaign.acked} acked, {campaign.kills} kills, {broken} violations")
    if options.ledger is not None:
        write_row(options.ledger, row_of(campaign, commit_of(REPOSITORY), datetime.now(UTC)))
    return int(broken > 0)


if __name__ == "__main__":
    sys.exit(main())
