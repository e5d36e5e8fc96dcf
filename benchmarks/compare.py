"""Builds a commit and the checkout, measures both in alternating pairs, and lists what is worse in the checkout.

The exit status is 1 if a figure is worse, and otherwise 2 if a build or a load failed, 3 if a figure was too noisy to
judge, and 0 if all figures are fine.
"""

import argparse
import asyncio
import os
import statistics
import sys
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Final

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from benchmarks import run
from benchmarks.cluster import ThreeNodes
from benchmarks.failover import outages
from benchmarks.loads import Steady
from benchmarks.results import SAMPLES_MIN, Row, aligned, is_publishable, significant
from benchmarks.systems import Streaming
from benchmarks.verdicts import PAIRS_MIN, Figure, judge
from tests.support.clients.load_programs import GeneratorError, tree_written_bytes
from tests.support.network.nats_process import NatsProcess
from tests.support.servers.installations import InstallationError, install

FIGURES: Final = {
    "messages_per_s": Figure("messages/s", 1.15, is_rate=True),
    "neighbour_per_s": Figure("neighbour/s", 1.15, is_rate=True),
    "delivery_p50_us": Figure("p50 µs", 1.25),
    "delivery_p99_us": Figure("p99 µs", 1.5),
    "total_us": Figure("CPU µs/message", 1.15),
    "cpu_percent": Figure("CPU %", 1.15),
    "memory_mib": Figure("memory MiB", 1.15),
    "written_bytes": Figure("disk B/message", 1.25, offset=10),
    "start_s": Figure("s until ready", 1.15),
    "failover_s": Figure("s without PubAck", 1.25),
}

DEFAULT: Final = (
    "file/sync,file/sessions,file/workers,file/replay,file/burst,cluster/light-100,cluster/services-64,"
    "checklist/bulk,start,failover"
)
KILLS: Final = 2
"""The number of failovers in one measurement. Election timeouts are random, so a single failover says little."""

Results = Mapping[str, Sequence[Row]]
"""For each case, the result of each pair, in the format of `run.measure`. The systems are "old" and "new"."""


def _start(system: Streaming) -> Row:
    with tempfile.TemporaryDirectory(prefix="benchmark-") as directory:
        begin_s = time.monotonic()
        with system.running(run.SETUPS["file"], Path(directory)):
            return {"start_s": time.monotonic() - begin_s}


def _failover(system: Streaming) -> Row:
    with (
        tempfile.TemporaryDirectory(prefix="benchmark-") as directory,
        NatsProcess() as nats,
        ThreeNodes(nats, Path(directory), command=system.command) as nodes,
    ):
        return {"failover_s": statistics.fmean(asyncio.run(outages(nodes, KILLS)))}


EVENTS: Final = {"start": (_start, 1), "failover": (_failover, 2)}
"""The cases that are not loads, and how many systems are measured at a time. A failover mostly waits for timers."""


def measure_pair(systems: Mapping[str, Streaming], names: Sequence[str], seconds: float) -> Iterator[tuple[str, Row]]:
    """Measure each case once on each system.

    Every pair has new processes. A process keeps its memory layout and its hash seed, and repeated measurements of the
    same two processes would take the effect of those for a difference between the builds.
    """
    for setup in run.SETUPS:
        if cases := [name for name in names if run.setup_of(name) == setup]:
            yield from run.measure_setup(systems, dict.fromkeys(cases, seconds), rounds=1)
    for name, (measure, at_a_time) in EVENTS.items():
        if name in names:
            with ThreadPoolExecutor(at_a_time) as pool:
                done = {side: pool.submit(measure, system) for side, system in systems.items()}
            errors = {side: repr(one.exception()) for side, one in done.items() if one.exception()}
            runs = {side: [one.result()] for side, one in done.items() if side not in errors}
            yield name, {"runs": runs, "errors": errors}


def _ignored(name: str) -> tuple[str, ...]:
    """The figures of a case that are fixed, or that rise when the server becomes faster."""
    load = run.CASES[name].load if name in run.CASES else None
    if not isinstance(load, Steady):
        return ("cpu_percent", "memory_mib") if run.setup_of(name) == "memory" else ("cpu_percent",)
    is_saturated = load.neighbour in {"deploy", "replay", "burst"}
    return ("messages_per_s", "total_us", *(("cpu_percent", "written_bytes") if is_saturated else ()))


def report(results: Results) -> tuple[str, int]:
    """The text of the report and the exit status. A case that has failed in any pair is not judged."""
    series, failures, omissions = {}, list[str](), list[str]()
    for name, pairs in results.items():
        if errors := [f"FAILED: {name}, {side} build: {text}" for one in pairs for side, text in one["errors"].items()]:
            failures += errors
            continue
        old_rows = [one["runs"]["old"][0] for one in pairs]
        new_rows = [one["runs"]["new"][0] for one in pairs]
        for key, figure in FIGURES.items():
            if key not in old_rows[0] or key in _ignored(name):
                continue
            if is_publishable(old_rows, key) and is_publishable(new_rows, key):
                series[name, figure] = [(old[key], new[key]) for old, new in zip(old_rows, new_rows, strict=True)]
            else:
                omissions.append(f"not judged: {name}, {figure.title}: fewer than {SAMPLES_MIN:,} messages")
    lines = [["", "old", "new", "worse by", "at least", "at most", "margin", "verdict"]]
    found: dict[str, list[str]] = {"worse": [], "too noisy": [], "fine": []}
    for (name, figure), values in series.items():
        one = judge(figure, values, len(series))
        found[one.verdict].append(name)
        medians = (significant(statistics.median(side), 3) for side in zip(*values, strict=True))
        factors = (f"{factor - 1:+.0%}" for factor in (one.factor, one.at_least, one.at_most, figure.margin))
        lines.append([f"{name}, {figure.title}", *medians, *factors, one.verdict])
    lines[1:] = sorted(lines[1:], key=lambda line: list(found).index(line[-1]))
    counts = ", ".join(f"{len(names)} {verdict}" for verdict, names in found.items())
    text = [aligned(lines), "", *omissions, *failures, counts]
    if noisy := ",".join(dict.fromkeys(found["too noisy"])):
        text.append(f"To judge the noisy figures, use a quiet machine or more --pairs, with --only {noisy}")
    return "\n".join(text), 1 if found["worse"] else 2 if failures else 3 if noisy else 0


def _check_disk(directory: Path) -> None:
    """Raise ValueError unless the kernel counts writes to this directory. Zeros on both sides would look fine."""
    before = tree_written_bytes(os.getpid())
    (directory / "probe").write_text("x")
    if tree_written_bytes(os.getpid()) == before:
        raise ValueError(f"writes to {directory.parent} cannot be measured: set TMPDIR to a directory on a local disk")


def main(arguments: Sequence[str]) -> int:
    """Run the comparison and return the exit status."""
    parser = argparse.ArgumentParser(description=__doc__, allow_abbrev=False)
    parser.add_argument("commit", metavar="COMMIT", help="the old build, usually the previous release")
    parser.add_argument("--only", metavar="NAME,…", default=DEFAULT, help=f"{run.ONLY_HELP}; default: {DEFAULT}")
    parser.add_argument("--pairs", type=int, default=10, help="measurements of each case on each build; default: 10")
    parser.add_argument("--seconds", type=float, default=1.0, help="length of a load; default: 1")
    options = parser.parse_args(arguments)
    if options.pairs < PAIRS_MIN or options.pairs % 2:
        parser.error(f"--pairs: must be even and at least {PAIRS_MIN}, not {options.pairs}")
    if not 0.01 <= options.seconds <= 60:
        parser.error(f"--seconds: must be from 0.01 to 60, not {options.seconds}")
    begin_s = time.monotonic()
    with tempfile.TemporaryDirectory(prefix="builds-") as directory:
        try:
            selectors = {name: words for name, words in run.SELECTORS.items() if name != run.DISK}
            names = run.select(options.only, selectors | {name: (name,) for name in EVENTS})
            _check_disk(Path(directory))
            run.prepare([name for name in names if name in run.CASES])
            print(f"building {options.commit} (old) and the checkout (new)", file=sys.stderr)
            builds = {"old": install(Path(directory, "old"), options.commit), "new": install(Path(directory, "new"))}
        except (ValueError, GeneratorError, InstallationError) as error:
            parser.error(str(error))
        os.environ.pop("PYTHONPATH", None)  # It could make both builds import the same code.
        systems = [(side, Streaming((str(path / "nats-streaming-server"),))) for side, path in builds.items()]
        results: dict[str, list[Row]] = {name: [] for name in names}
        for number in range(options.pairs):
            print(f"pair {number + 1} of {options.pairs}, after {time.monotonic() - begin_s:.0f} s", file=sys.stderr)
            for name, result in measure_pair(dict(systems), names, options.seconds):
                results[name].append(result)
            systems.reverse()
    text, status = report(results)
    print(text)
    return status


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
