"""Measures this server on realistic traffic, beside its Python fallback, JetStream and other servers.

All systems run at the same time and take each load in turn, so that every round yields ratios that were measured
within seconds of each other. A table goes to standard output. The exit status is 1 if a reply was wrong or missing.
"""

import argparse
import json
import os
import platform
import shlex
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from benchmarks.loads import Load, Row, Target, Traffic, alternating
from benchmarks.processes import GeneratorError, build, settle
from benchmarks.results import summary
from benchmarks.systems import CHANNEL_BYTES, JetStream, Streaming, System, checkout_server, prepare_checkout
from tests.support.nats_process import nats_server_binary
from tests.support.server_process import REPOSITORY

WARM_UP_S: Final = 0.3


@dataclass(frozen=True, slots=True)
class Case:
    """One row of the benchmark."""

    title: str
    load: Load
    nodes: int = 1


_VARIED: Final = Load(200, 1848)
_SYNC: Final = Load(200, 2000, window=1)
_SERVICES: Final = replace(_SYNC, publishers=200, channels=20, workers=3, queue=True)

CASES: Final = {
    "equal-128": Case("128 B, all equal", Load(128, 128)),
    "varied-128": Case("64 to 192 B", Load(64, 192)),
    "equal-1k": Case("1 KiB, all equal", Load(1024, 1024)),
    "varied-1k": Case("200 to 1848 B", _VARIED),
    "delivered": Case("200 to 1848 B, delivered and acked", replace(_VARIED, workers=1)),
    "equal-8k": Case("8 KiB, all equal", Load(8192, 8192)),
    "channels": Case("128 B, 1000 channels in turn", Load(channels=1000, in_turn=True)),
    "sync-200": Case("200 sync publishers, 20 channels", _SERVICES),
    "sync-200-one": Case("200 sync publishers, one channel", replace(_SERVICES, channels=1)),
    "sync-1": Case("one sync publisher", _SYNC),
    "paced": Case("2,000 messages/s at random times", replace(_SERVICES, publishers=100, rate=2000)),
    "three-varied-1k": Case("three nodes, 200 to 1848 B", _VARIED, 3),
    "three-sync-200": Case("three nodes, 200 sync publishers", _SERVICES, 3),
    "three-sync-1": Case("three nodes, one sync publisher", _SYNC, 3),
}

SYSTEMS: Final = ("against", "compiled", "python", "original", "jetstream", "jetstream-fsync")
"""The names of the systems, in the order in which they take a load."""


def systems_of(options: argparse.Namespace) -> dict[str, System]:
    """The systems that the options select."""
    limit = CHANNEL_BYTES // 4 if options.quick else CHANNEL_BYTES
    known: dict[str, System] = {
        "compiled": checkout_server(REPOSITORY, channel_bytes=limit),
        "python": checkout_server(REPOSITORY, is_pure_python=True, channel_bytes=limit),
        "jetstream": JetStream(is_syncing=False),
        "jetstream-fsync": JetStream(is_syncing=True),
    }
    if options.against:
        known["against"] = checkout_server(options.against, channel_bytes=limit)
    if options.original:
        known["original"] = Streaming((str(options.original),))
    selected = {*options.systems, "against", "original"}
    return {name: known[name] for name in SYSTEMS if name in known and name in selected}


def measure(load: Load, running: Mapping[str, tuple[System, Target]], *, rounds: int, seconds: float) -> Row:
    """Put one load on all systems in turn. A system that fails is listed in `errors`, and the others continue."""
    runs: dict[str, list[Row]] = {name: [] for name in running}
    errors: dict[str, str] = {}

    @contextmanager
    def recording_errors(name: str) -> Iterator[None]:
        try:
            yield
        except GeneratorError as error:
            errors.setdefault(name, str(error))

    with ExitStack() as stack:
        clients: dict[str, Traffic] = {}
        for name, (system, target) in running.items():
            stack.enter_context(recording_errors(name))  # for an error while the clients close
            with recording_errors(name):
                clients[name] = stack.enter_context(system.clients(target, load))
                clients[name].send(seconds=min(seconds, WARM_UP_S))
                system.clean_up(target)
        settle(*(pid for _, target in running.values() for pid in target.pids))
        for name in alternating(list(running), rounds):
            system, target = running[name]
            if name not in errors:
                with recording_errors(name):
                    runs[name].append(clients[name].measure(seconds=seconds))
                    system.clean_up(target)
    return {"runs": {name: rows for name, rows in runs.items() if name not in errors}, "errors": errors}


def measure_all(options: argparse.Namespace) -> Iterator[tuple[str, Row]]:
    """Yield the result of each selected case. Each system is started once with one node, and once with three."""
    for nodes in sorted({CASES[name].nodes for name in options.only}):
        with tempfile.TemporaryDirectory(prefix="benchmark-", dir=options.dir) as directory, ExitStack() as stack:
            running = {
                name: (system, stack.enter_context(system.running(nodes, Path(directory).resolve() / name)))
                for name, system in systems_of(options).items()
            }
            for name in options.only:
                if (case := CASES[name]).nodes == nodes:
                    result = measure(case.load, running, rounds=options.rounds, seconds=options.seconds)
                    yield name, {"title": case.title, **result}


def conditions(options: argparse.Namespace, arguments: Sequence[str]) -> Row:
    """The command, the commit, the machine and the versions."""
    models = [line for line in Path("/proc/cpuinfo").read_text().splitlines() if line.startswith("model name")]
    placeholders = {"--against": "CHECKOUT", "--original": "BINARY", "--dir": "DIRECTORY", "--json": "FILE"}
    words = [part for word in arguments for part in word.split("=", 1)]
    words = [placeholders.get(before, word) for before, word in zip(["", *words], words, strict=False)]
    return {
        "command": shlex.join(["python", "benchmarks/run.py", *words]),
        "date": time.strftime("%Y-%m-%d"),
        "commit": _commit(REPOSITORY),
        "rounds": options.rounds,
        "seconds": options.seconds,
        "processor": models[0].partition(":")[2].strip() if models else platform.machine(),
        "cores": len(os.sched_getaffinity(0)),
        "load_average": round(os.getloadavg()[0], 1),
        "file_system": _output("findmnt", "-fno", "FSTYPE", "-T", options.dir or tempfile.gettempdir()),
        "python": platform.python_version(),
        "nats_server": _version(nats_server_binary(), "--version"),
        "against": options.against and _commit(options.against),
        "original": options.original and _version(options.original, "--version"),
    }


def _commit(checkout: Path) -> str:
    """The commit of a checkout, marked if files have changed. An exported tree goes by its directory's name."""
    if not (checkout / ".git").exists():
        return checkout.name
    return _output("git", "-C", checkout, "describe", "--always", "--dirty", "--exclude=*", "--abbrev=8")


def _output(*command: str | Path) -> str:
    """What a command prints, or an empty string if it is not installed."""
    if not shutil.which(command[0]):
        return ""
    return subprocess.run(command, capture_output=True, text=True, check=False).stdout.strip()


def _version(*command: str | Path) -> str:
    """The first version number that a command prints."""
    words = (word.strip("v,") for word in _output(*command).split())
    return next((word for word in words if word[:1].isdigit()), "unknown")


def parse(arguments: Sequence[str]) -> argparse.Namespace:
    """Parse and check the command line."""
    parser = argparse.ArgumentParser(description=__doc__, allow_abbrev=False)
    selectable = [name for name in SYSTEMS if name not in ("against", "original")]

    def names(option: str, text: str, allowed: Collection[str]) -> list[str]:
        if unknown := [name for name in text.split(",") if name not in allowed]:
            parser.error(f"{option}: {unknown[0]!r} is unknown, allowed are {','.join(allowed)}")
        return [name for name in allowed if name in text.split(",")]

    parser.add_argument("--only", metavar="LOAD,…", default=",".join(CASES), help=f"out of {', '.join(CASES)}")
    parser.add_argument("--systems", metavar="NAME,…", help=f"out of {', '.join(selectable)}")
    parser.add_argument("--against", type=Path, metavar="CHECKOUT", help="also measure another checkout")
    parser.add_argument("--original", type=Path, metavar="BINARY", help="also measure the original server")
    parser.add_argument("--rounds", type=int, help="measurements of each load on each system; default: 5")
    parser.add_argument("--seconds", type=float, help="length of one measurement; default: 1")
    parser.add_argument("--quick", action="store_true", help="default to --systems compiled --rounds 2 --seconds 0.5")
    parser.add_argument("--dir", type=Path, help="where the servers store data; default: the temporary directory")
    parser.add_argument("--json", type=Path, metavar="FILE", help="write all measurements to this file")
    options = parser.parse_args(arguments)
    defaults = ("compiled", 2, 0.5) if options.quick else (",".join(selectable), 5, 1.0)
    for name, value in zip(("systems", "rounds", "seconds"), defaults, strict=True):
        if getattr(options, name) is None:
            setattr(options, name, value)
    options.only = names("--only", options.only, CASES)
    options.systems = names("--systems", options.systems, selectable)
    if options.rounds < 1:
        parser.error(f"--rounds: must be at least 1, not {options.rounds}")
    if not 0.01 <= options.seconds <= 60:
        parser.error(f"--seconds: must be from 0.01 to 60, not {options.seconds}")
    for name, directory in (("--dir", options.dir), ("--json", options.json and options.json.parent)):
        if directory and not directory.is_dir():
            parser.error(f"{name}: {directory} is not a directory")
    options.original = options.original and options.original.resolve()
    if options.original and not shutil.which(options.original):
        parser.error(f"--original: {options.original} is not an executable file")
    options.against = options.against and options.against.resolve()
    try:
        for checkout in filter(None, (options.against, "compiled" in options.systems and REPOSITORY)):
            prepare_checkout(checkout)
    except ValueError as error:
        parser.error(str(error))
    return options


def main(arguments: Sequence[str]) -> int:
    """Run the benchmark and return the exit status."""
    options = parse(arguments)
    build()
    results: Row = {**conditions(options, arguments), "loads": {}}
    begin_s = time.monotonic()
    for name, result in measure_all(options):
        results["loads"][name] = result
        print(f"{name}, after {time.monotonic() - begin_s:.0f} s\n{summary(result)}\n", flush=True)
        if options.json:  # after every load, so that an interrupted run keeps its results
            options.json.write_text(json.dumps(results) + "\n")
    return int(any(result["errors"] for result in results["loads"].values()))


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
