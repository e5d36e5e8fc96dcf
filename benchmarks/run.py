"""Measures this server beside the original, JetStream or another checkout.

All systems run at the same time and take each load in turn, so that every round yields ratios that were measured
within seconds of each other. A table goes to standard output. The exit status is 1 if a load failed.
"""

import argparse
import json
import os
import platform
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from itertools import groupby
from pathlib import Path
from typing import Final

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from benchmarks import volume
from benchmarks.cold_rows import Build
from benchmarks.loads import MAX_AGE_S, AnyLoad, Clients, Load, Row, Steady, Target, alternating
from benchmarks.rejoin_clusters import NodeExitError
from benchmarks.results import summary
from benchmarks.systems import JetStream, Setup, Streaming, System, checkout_server, prepare_checkout
from server.version import VERSION
from tests.support.clients.load_programs import OUT, GeneratorError, build, build_applications, settle
from tests.support.disks.cloud_volume import missing_prerequisite
from tests.support.network.nats_process import nats_server_binary
from tests.support.servers.log_reader import WaitError
from tests.support.servers.server_process import REPOSITORY
from tests.support.stores.databases import program

WARM_UP_S: Final = 0.2
ONLY_HELP: Final = "suites, set-ups, loads or SET-UP/LOAD, as listed in benchmarks/README.md"

DISK: Final = "cluster/disk"
"""The case that counts disk operations. It runs on the emulated volumes of `volume.py`, one system at a time."""
DISK_WINDOW_S: Final = 30
"""Linux keeps dirty pages this long by default. A shorter window would overstate a system that does not fsync."""

README_SUITES: Final = ("light", "disk", "steady", "applications", "replicated")
"""The suites that one run must measure to update the README, which quotes some and links to the others."""

SETUPS: Final = {
    "memory": Setup("MEMORY"),
    "file": Setup("FILE"),
    "sql": Setup("SQL"),
    "cluster": Setup("FILE", 3),
    "external": Setup("FILE", is_external=True),
    "external-cluster": Setup("FILE", 3, is_external=True),
    "max-age": Setup("FILE", limits=f'max_age: "{MAX_AGE_S}s"', memory_limit_mib=256, is_monitored=True),
    "256mib": Setup("FILE", memory_limit_mib=256),
    "dead-letters": Setup("FILE", has_dead_letters=True),
    "sdv": Setup("FILE", trace_option="-SDV"),
    "dv": Setup("FILE", trace_option="-DV"),
    "checklist": Setup(
        "FILE", 3, options=("-cluster_sync",), is_secured=True, limits="max_msgs: 10000", has_dead_letters=True
    ),
}

APPLICATIONS: Final = {
    "sync": "one synchronous publisher",
    "fan-out": "the same, to 50 subscribers",
    "sessions": "connect, publish, close",
    "workers": "four workers with MaxInflight 1",
    "replay": "replay of a backlog",
    "burst": "asynchronous publisher",
}
"""The titles of the loads of `applications.go`. Those that store the most run last, so as not to slow the others."""

NEIGHBOURS: Final = {
    "alone": ("", "alone"),
    "beside-scrape": ("scrape", "beside an exporter"),
    "beside-deploy": ("deploy", "beside restarting clients"),
    "beside-large": ("large", "beside messages of 900 kB"),
    "beside-replay": ("replay", "beside a replay"),
    "beside-bulk": ("burst", "beside a bulk import"),
}
"""The load of `applications.go` and the title of each neighbour of the steady service."""


@dataclass(frozen=True, slots=True)
class Case:
    """One load in one set-up. The cases of a suite make up one section of docs/benchmarks.md."""

    suite: str
    title: str
    load: AnyLoad
    length: int = 1
    """The length of its rounds, as a multiple of `--seconds`."""


LIGHT_LENGTHS: Final = {0: 1, 20: 7, 100: 4}
"""The `length` of light traffic by rate. By default, that is enough for a median at 20/s, and also a p99 at 100/s."""

_PUBLISHERS: Final = Load(200, 2000, window=1, publishers=200, channels=20, workers=3, queue=True)

CASES: Final = {
    **{
        f"{setup}/light-{rate}": Case(
            "light", f"{rate} messages/s" if rate else "idle", Steady(rate), LIGHT_LENGTHS[rate]
        )
        for setup, rate in (("cluster", 0), ("cluster", 20), ("cluster", 100), ("file", 20), ("memory", 20))
    },
    DISK: Case("disk", f"{volume.LIGHT_RATE} messages/s", Steady(volume.LIGHT_RATE)),
    **{
        f"{setup}/{name}": Case("steady", title, Steady(500, neighbour))
        for setup in ("file", "cluster")
        for name, (neighbour, title) in NEIGHBOURS.items()
    },
    **{
        f"{setup}/services-{count}": Case("services", f"{count} publishers", f"services-{count}")
        for setup in ("file", "cluster")
        for count in (4, 64)
    },
    **{
        f"{name}/{load}": Case("replicated" if name == "cluster" else "applications", title, load)
        for name in ("memory", "file", "sql", "cluster")
        for load, title in APPLICATIONS.items()
    },
    "external/publishers": Case("many", "200 synchronous publishers", _PUBLISHERS),
    "external/channels": Case("many", "128 B to 1000 channels in turn", Load(channels=1000, in_turn=True)),
    "external-cluster/publishers": Case("many", "three nodes, 200 synchronous publishers", _PUBLISHERS),
    "max-age/expiring": Case("settings", "`max_age` and 256 MiB, 1,000 messages/s expire in 100 channels", "expiring"),
    "256mib/backlogs": Case("settings", "256 MiB, 50 workers with backlogs", "backlogs"),
    "dead-letters/fan-out-500": Case("settings", "dead letters, 500 subscribers", "fan-out-500"),
    "sdv/bulk": Case("settings", "`-SDV`, bulk transfer", "bulk"),
    "dv/bulk": Case("settings", "`-DV`, bulk transfer", "bulk"),
    "checklist/bulk": Case("settings", "production checklist, bulk transfer", "full-bulk"),
    "checklist/services-16": Case("settings", "production checklist, 16 publishers", "full-services"),
}
"""The cases by SET-UP/LOAD."""

SELECTORS: Final = {
    name: (case.suite, *(() if name == DISK else name.split("/")), *(["readme"] if case.suite in README_SUITES else ()))
    for name, case in CASES.items()
}
"""The words that select each case in --only, besides its name."""


def setup_of(name: str) -> str:
    """The name of a case's set-up."""
    return name.partition("/")[0]


def select(only: str, selectors: Mapping[str, Sequence[str]]) -> list[str]:
    """The names that a value of --only selects. Raises ValueError for an unknown word."""
    words, known = set(only.split(",")), sorted({word for some in selectors.values() for word in some})
    if unknown := words - {*selectors, *known}:
        raise ValueError(f"--only: {min(unknown)!r} is unknown, allowed are SET-UP/LOAD and {', '.join(known)}")
    return [name for name, some in selectors.items() if words & {name, *some}]


def prepare(names: Sequence[str]) -> None:
    """Build the load programs of the named cases. Raises ValueError or GeneratorError if a tool is missing."""
    if "sql" in map(setup_of, names) and not program("postgres"):
        raise ValueError("the set-up sql needs PostgreSQL: install it, or select other set-ups with --only")
    if DISK in names and (reason := missing_prerequisite()):
        raise ValueError(f"the suite disk cannot run, so select other suites with --only: {reason}")
    if not all(name == DISK or isinstance(CASES[name].load, Load) for name in names):
        build_applications()
    build()


def systems_of(options: argparse.Namespace, setup: str) -> dict[str, System]:
    """The systems that the options select for a set-up."""
    systems: dict[str, System] = {"ours": checkout_server(REPOSITORY)}
    if options.against:
        systems["against"] = checkout_server(options.against)
    if options.python_loop:
        systems["python-loop"] = checkout_server(REPOSITORY, is_pure_python=True)
    if options.original:
        systems["original"] = Streaming((str(options.original),), is_original=True)
        if setup == "cluster":
            systems["original-sync"] = Streaming((str(options.original), "-cluster_sync"), is_original=True)
    if options.jetstream and SETUPS[setup].is_external:
        systems |= {"jetstream-fsync": JetStream(is_syncing=True), "jetstream": JetStream(is_syncing=False)}
    return systems


@contextmanager
def _recording(errors: dict[str, str], name: str) -> Iterator[None]:
    """Record the first failure of a system instead of raising it."""
    try:
        yield
    except (GeneratorError, WaitError, NodeExitError, OSError, RuntimeError) as error:
        errors.setdefault(name, str(error))


def measure(load: AnyLoad, running: Mapping[str, tuple[System, Target]], *, rounds: int, seconds: float) -> Row:
    """Put one load on all systems in turn. A system that fails is listed in `errors`, and the others continue."""
    runs: dict[str, list[Row]] = {name: [] for name in running}
    errors: dict[str, str] = {}
    with ExitStack() as stack:
        clients: dict[str, Clients] = {}
        for name, (system, target) in running.items():
            stack.enter_context(_recording(errors, name))  # for an error while the clients close
            with _recording(errors, name):
                clients[name] = stack.enter_context(system.clients(target, load))
                clients[name].send(seconds=min(seconds, WARM_UP_S))
        settle(*(pid for _, target in running.values() for pid in target.pids))
        for name in alternating(list(running), rounds):
            if name not in errors:
                os.sync()  # What one system has not fsynced must not be written while another is measured.
                with _recording(errors, name):
                    runs[name].append(clients[name].measure(seconds=seconds))
    return {"runs": {name: rows for name, rows in runs.items() if name not in errors}, "errors": errors}


def measure_setup(
    systems: Mapping[str, System], seconds: Mapping[str, float], *, rounds: int
) -> Iterator[tuple[str, Row]]:
    """Start the systems with empty stores, and yield the result of each case.

    `seconds` has the length of a round by case. The cases share one set-up.
    """
    names = list(seconds)
    setup = SETUPS[setup_of(names[0])]
    if any(isinstance(CASES[name].load, Steady) for name in names):
        setup = replace(setup, is_monitored=True)
    with tempfile.TemporaryDirectory(prefix="benchmark-") as directory, ExitStack() as stack:
        running, errors = {}, dict[str, str]()
        for name, system in systems.items():
            with _recording(errors, name):
                running[name] = system, stack.enter_context(system.running(setup, Path(directory) / name))
        for name in names:
            result = measure(CASES[name].load, running, rounds=rounds, seconds=seconds[name])
            yield name, {**result, "errors": errors | result["errors"]}


def measure_disk(systems: Mapping[str, System]) -> Row:
    """Count the disk operations of each system in one window. A system that fails is listed in `errors`."""
    runs: dict[str, list[Row]] = {}
    errors: dict[str, str] = {}
    for name, system in systems.items():
        assert isinstance(system, Streaming)
        build = Build(system, () if system.is_original else (sys.executable, "-P", "-m", "server.admin"))
        with _recording(errors, name):
            runs[name] = [{"operations_per_s": volume.light_operations(build, DISK_WINDOW_S)}]
    return {"runs": runs, "errors": errors}


def measure_all(options: argparse.Namespace, names: Sequence[str]) -> Iterator[tuple[str, Row]]:
    """Yield the result of each named case. Each suite has its own servers, so it does not depend on the others."""
    for (suite, setup), cases in groupby(names, lambda name: (CASES[name].suite, setup_of(name))):
        systems = systems_of(options, setup)
        if suite == "disk":
            yield DISK, measure_disk(systems)
        else:
            seconds = {name: options.seconds * CASES[name].length for name in cases}
            yield from measure_setup(systems, seconds, rounds=options.rounds)


def conditions(options: argparse.Namespace, arguments: Sequence[str]) -> Row:
    """The command, the commit, the machine and the versions."""
    models = [line for line in Path("/proc/cpuinfo").read_text().splitlines() if line.startswith("model name")]
    placeholders = {"--against": "CHECKOUT", "--original": "BINARY", "--json": "FILE"}
    words = [part for word in arguments for part in word.split("=", 1)]
    words = [placeholders.get(before, word) for before, word in zip(["", *words], words, strict=False)]
    return {
        "command": shlex.join(["python", "benchmarks/run.py", *words]),
        "date": time.strftime("%Y-%m-%d"),
        "version": VERSION,
        "commit": _commit(REPOSITORY),
        "rounds": options.rounds,
        "seconds": options.seconds,
        "processor": models[0].partition(":")[2].strip() if models else platform.machine(),
        "cores": len(os.sched_getaffinity(0)),
        "load_average": round(os.getloadavg()[0], 1),
        "file_system": _output("findmnt", "-fno", "FSTYPE", "-T", tempfile.gettempdir()),
        "python": platform.python_version(),
        "nats_server": _version(nats_server_binary(), "--version"),
        "stan_go": _version(OUT / "applications"),
        "postgres": _version(program("postgres") or "postgres", "--version"),
        "against": options.against and _commit(options.against),
        "original": options.original and _version(options.original, "--version"),
        "original_nats": options.original and _version(options.original, "--version", after="nats-server:"),
        "original_go": options.original and _version("go", "version", options.original, after=": go"),
        "jetstream": options.jetstream,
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


def _version(*command: str | Path, after: str = "") -> str:
    """The first version number that a command prints after the given text."""
    output = _output(*command)
    words = (word.strip("v,") for word in (output.partition(after)[2] if after else output).split())
    return next((word for word in words if word[:1].isdigit()), "unknown")


def parse(arguments: Sequence[str]) -> argparse.Namespace:
    """Parse and check the command line."""
    parser = argparse.ArgumentParser(description=__doc__, allow_abbrev=False)
    parser.add_argument("--only", metavar="NAME,…", default=",".join(CASES), help=ONLY_HELP)
    parser.add_argument("--original", type=Path, metavar="BINARY", help="also measure the original server")
    parser.add_argument("--jetstream", action="store_true", help="also measure JetStream, in the external set-ups")
    parser.add_argument("--against", type=Path, metavar="CHECKOUT", help="also measure another checkout")
    parser.add_argument("--python-loop", action="store_true", help="also measure this checkout without its C modules")
    parser.add_argument("--rounds", type=int, default=3, help="measurements of each load on each system; default: 3")
    parser.add_argument("--seconds", type=float, default=3.0, help="length of most rounds; default: 3")
    parser.add_argument("--json", type=Path, metavar="FILE", help="write all measurements to this file")
    parser.add_argument("--resume", action="store_true", help="measure only the loads that failed or are not in FILE")
    options = parser.parse_args(arguments)
    if options.rounds < 1:
        parser.error(f"--rounds: must be at least 1, not {options.rounds}")
    if not 0.01 <= options.seconds <= 60:
        parser.error(f"--seconds: must be from 0.01 to 60, not {options.seconds}")
    if options.json and not options.json.parent.is_dir():
        parser.error(f"--json: {options.json.parent} is not a directory")
    if options.resume and not (options.json and options.json.is_file()):
        parser.error("--resume: --json must name the file of an earlier run")
    options.original = options.original and options.original.resolve()
    if options.original and not shutil.which(options.original):
        parser.error(f"--original: {options.original} is not an executable file")
    options.against = options.against and options.against.resolve()
    try:
        options.only = select(options.only, SELECTORS)
        for checkout in filter(None, (options.against, REPOSITORY)):
            prepare_checkout(checkout)
        prepare(options.only)
    except (ValueError, GeneratorError) as error:
        parser.error(str(error))
    return options


def resumed(earlier: Row, current: Row) -> Row:
    """The earlier results without their failed loads. Raises ValueError if the conditions have changed."""
    for key in ("commit", "rounds", "seconds", "python", "against", "original", "jetstream"):
        if earlier.get(key) != current[key]:
            raise ValueError(f"{key} was {earlier.get(key)}, and is now {current[key]}")
    return {**earlier, "loads": {name: load for name, load in earlier["loads"].items() if not load["errors"]}}


def main(arguments: Sequence[str]) -> int:
    """Run the benchmark and return the exit status."""
    options = parse(arguments)
    results: Row = {**conditions(options, arguments), "loads": {}}
    if options.resume:
        try:
            results = resumed(json.loads(options.json.read_text()), results)
        except ValueError as error:
            sys.exit(f"cannot resume {options.json}: {error}")
    begin_s = time.monotonic()
    for name, result in measure_all(options, [name for name in options.only if name not in results["loads"]]):
        results["loads"][name] = result
        if options.json:  # after every load, so that an interrupted run keeps its results
            options.json.write_text(json.dumps(results) + "\n")
        table = summary(result, is_steady=isinstance(CASES[name].load, Steady))
        print(f"{name}, after {time.monotonic() - begin_s:.0f} s\n{table}\n", flush=True)
    if failed := [name for name, result in results["loads"].items() if result["errors"]]:
        print(f"failed: {', '.join(failed)}", file=sys.stderr)
    return int(bool(failed))


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # Mounts and cgroups would outlive the process.
    sys.exit(main(sys.argv[1:]))
