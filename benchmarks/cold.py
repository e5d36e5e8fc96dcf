"""Measures stores that are larger than memory: what work on old messages reads, and how it delays other clients.

The exit status is 1 if a row has failed, for example because an expired message was delivered. It needs root.
"""

import argparse
import itertools
import json
import math
import os
import signal
import subprocess
import sys
import tempfile
import time
import traceback
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from benchmarks import cold_rows
from benchmarks.cold_rows import Build, HostedServer, Trial
from benchmarks.loads import Load, Target, Traffic
from benchmarks.results import significant
from benchmarks.systems import NATS_CONFIGURATION, Streaming, checkout_server, prepare_checkout
from tests.support.clients import load_programs
from tests.support.disks.hosts import Host, create_image, missing_prerequisite, running_host
from tests.support.network.nats_process import NatsProcess
from tests.support.servers.installations import REPOSITORY, InstallationError, install
from tests.support.stores.cold_stores import PAYLOAD, PREFIX, Contents, Period, fill

GIB: Final = 2**30
WIDE: Final = Contents(channels=100, count=3750)
DEEP: Final = Contents(channels=10, count=120_000)

ROWS: Final = {
    "replay": (cold_rows.replay, WIDE),
    "positions": (cold_rows.positions, WIDE),
    "search": (cold_rows.search, DEEP),
    "order": (cold_rows.order, Contents(channels=1, count=100)),
    "purge": (cold_rows.purge, DEEP),
    "expiry": (cold_rows.expiry, DEEP),
    "backup": (cold_rows.backup, WIDE),
    "compaction": (cold_rows.compaction, WIDE),
    "scrub": (cold_rows.scrub, WIDE),
    "limits": (cold_rows.limits, WIDE),
}
ORIGINAL_ROWS: Final = ("replay", "positions")
STORES: Final = ("plain", "encrypted", "small", "small-encrypted")
COLUMNS: Final = ("s", "s to idle", "MB read", "reads", "p50 before", "p50 ms", "p99 ms", "max ms")
PERIOD_FILE: Final = "period.json"


def prepare_build(name: str, scratch: Path) -> Build:
    """Compile the checkout in place, or install a commit. Raises ValueError or InstallationError."""
    if name == "checkout":
        prepare_checkout(REPOSITORY)
        return Build(checkout_server(REPOSITORY), (sys.executable, "-P", "-m", "server.admin"))
    commands = install(Path(tempfile.mkdtemp(dir=scratch)), name)
    server = Streaming((str(commands / "nats-streaming-server"),), {"PYTHONPATH": ""})
    return Build(server, (str(commands / "stan-admin"),))


def fill_original(build: Build, host: Host, contents: Contents) -> Period:
    load = Load(len(PAYLOAD), len(PAYLOAD), window=1000, channels=contents.channels, in_turn=True)
    with (
        NatsProcess(configuration=NATS_CONFIGURATION) as nats,
        HostedServer(build, host, nats, [*contents.options, "-file_sync=false"]) as server,
        Traffic(Target(nats.port, server.cluster_id), load, PREFIX) as traffic,
    ):
        begin_ns = time.time_ns()
        traffic.send(count=contents.channels * (contents.count - 1))
        period = Period(begin_ns, time.time_ns())
        time.sleep(10)  # A start position is relative, so a delayed request could pass the end of this short period.
        traffic.send(count=contents.channels)
        os.sync()  # Otherwise the shutdown could time out.
    return period


def fill_image(image: Path, build: Build, contents: Contents) -> None:
    create_image(image, 3 * contents.payload_bytes + 4 * GIB)
    with running_host(image, memory_bytes=8 * GIB) as host:
        period = fill_original(build, host, contents) if build.is_original else fill(host.directory / "data", contents)
        (host.directory / PERIOD_FILE).write_text(json.dumps(period))


def measure(
    build: Build, row: str, store: str, read_ahead_kib: int, scale: float, kept: Path, scratch: Path
) -> dict[str, dict[str, float]]:
    """Run a row on a copy of its store, which is filled first unless it is in `kept`."""
    work, contents = ROWS[row]
    count = round(contents.count * scale)
    contents = replace(contents, count=count, is_encrypted="encrypted" in store, has_small_blocks="small" in store)
    image = kept / f"{'original' if build.is_original else store}-{contents.channels}x{count}.img"
    copy = scratch / "volume.img"
    copy.unlink(missing_ok=True)
    if not image.exists():
        begin_s = time.monotonic()
        fill_image(copy, build, contents)
        copy.rename(image)
        print(f"filled {image.name} in {time.monotonic() - begin_s:.0f} s", file=sys.stderr)
    subprocess.run(["cp", "--reflink=auto", image, copy], check=True)
    subprocess.run(["sync", copy], check=True)
    memory_bytes = round(GIB * max(scale, 0.25)) * (3 if build.is_original else 1)
    with (
        NatsProcess(configuration=NATS_CONFIGURATION) as nats,
        running_host(copy, memory_bytes=memory_bytes, read_ahead_kib=read_ahead_kib) as host,
    ):
        trial = Trial(build, host, nats, contents, Period(*json.loads((host.directory / PERIOD_FILE).read_text())))
        work(trial)
    return trial.results


def print_line(row: str, store: str, read_ahead: str, build: str, cells: Mapping[str, str]) -> None:
    columns = "".join(f"{cells.get(title, ''):>{max(9, len(title) + 2)}}" for title in COLUMNS)
    others = "".join(f"  {title}: {text}" for title, text in cells.items() if title not in COLUMNS)
    print(f"{row:14}{store:15}{read_ahead:>9}  {build:9}{columns}{others}".rstrip(), flush=True)


def some_of(allowed: Collection[str]) -> Callable[[str], list[str]]:
    """Return an argument type for a comma-separated list."""

    def split(text: str) -> list[str]:
        if unknown := [name for name in text.split(",") if name not in allowed]:
            raise argparse.ArgumentTypeError(f"unknown value {unknown[0]!r}, allowed: {', '.join(allowed)}")
        return text.split(",")

    return split


def parse(arguments: Sequence[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, allow_abbrev=False)
    parser.add_argument("--builds", default="checkout", help="commits or `checkout`, with commas; default: checkout")
    parser.add_argument("--original", metavar="BINARY", type=Path, help=f"adds it to {' and '.join(ORIGINAL_ROWS)}")
    for option, allowed, default in (
        ("--only", ROWS, ",".join(ROWS)),
        ("--stores", STORES, "plain"),
        ("--read-ahead-kib", ("128", "4096"), "128,4096"),
    ):
        text = f"some of: {', '.join(allowed)}; default: {default}"
        parser.add_argument(option, metavar="A,B", type=some_of(allowed), default=default, help=text)
    parser.add_argument("--scale", type=float, default=1.0, help="factor for the stores and the memory; default: 1")
    parser.add_argument("--keep", metavar="DIR", type=Path, help="keep the filled stores there, and reuse them")
    options = parser.parse_args(arguments)
    if not 0.01 <= options.scale < math.inf:
        parser.error(f"--scale: must be at least 0.01, not {options.scale}")
    if options.original and not os.access(options.original, os.X_OK):
        parser.error(f"--original: {options.original} is not an executable file")
    if reason := missing_prerequisite():
        parser.error(reason)
    return options


def main(arguments: Sequence[str]) -> int:
    """Print each row when it has been measured, and return the exit status."""
    options, status = parse(arguments), 0
    load_programs.build()
    if options.keep:
        options.keep.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(prefix="benchmark-", dir=options.keep) as directory:
        scratch = Path(directory)
        try:
            builds = {name: prepare_build(name, scratch) for name in options.builds.split(",") if name}
        except (ValueError, InstallationError) as error:
            sys.exit(f"--builds: {error}")
        if options.original:
            builds["original"] = Build(Streaming((str(options.original.resolve()),)))
        print_line("row", "store", "ahead KiB", "build", {title: title for title in COLUMNS})
        for store, row, kib, name in itertools.product(options.stores, options.only, options.read_ahead_kib, builds):
            if builds[name].is_original and (row not in ORIGINAL_ROWS or store != "plain"):
                continue
            try:
                results = measure(builds[name], row, store, int(kib), options.scale, options.keep or scratch, scratch)
            except Exception as error:  # noqa: BLE001  the other rows are independent of this one
                traceback.print_exc()
                print_line(row, store, kib, name, {"FAILED": type(error).__name__})
                status = 1
                continue
            for phase, figures in results.items():
                print_line(phase, store, kib, name, {title: significant(value, 3) for title, value in figures.items()})
    return status


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # Mounts and cgroups would outlive the process.
    sys.exit(main(sys.argv[1:]))
