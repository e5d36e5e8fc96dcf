"""Measures how many disk operations a node needs, and how it behaves on a cloud volume that allows few of them.

The exit status is 1 if a row has failed. It needs root and libfuse3-dev.
"""

import argparse
import asyncio
import math
import os
import signal
import subprocess
import sys
import tempfile
import time
import traceback
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from benchmarks import volume_clients as clients
from benchmarks.cold import GIB, prepare_build, some_of
from benchmarks.cold_rows import Build
from benchmarks.rejoin_clusters import ACK_WAIT_S, Cluster, JetStreamCluster, OriginalCluster, StreamingCluster
from benchmarks.results import significant
from benchmarks.service import service
from benchmarks.systems import Streaming
from tests.support.cluster.leadership import HELD_TEXT
from tests.support.disks.cloud_volume import CloudVolume, cloud_volume, missing_prerequisite
from tests.support.disks.hosts import running_host
from tests.support.network.ports import HOST
from tests.support.servers.installations import InstallationError
from tests.support.servers.log_reader import WaitError

LATENCY_US: Final = 1000
AMPLE: Final = 3000
SMALL: Final = 100
"""The operations per second of an AWS gp2 volume of 10 GiB without burst credits. AMPLE is those of gp3."""

LIGHT_RATE: Final = 20
BUSY_RATE: Final = 200
MESSAGE_BYTES: Final = 500
FILL_RATE: Final = 400
FILL_BYTES: Final = 1000
REPLAYED: Final = clients.CHANNELS[:10]
OWN_CACHE_S: Final = 15.0
"""The time allowed for a server to evict what it has read at its start from its own cache."""

CLUSTER_ROWS: Final = ("rate", "budget", "no-sync")
STORE_ROWS: Final = ("disk", "replay", "scrub")
ROWS: Final = CLUSTER_ROWS + STORE_ROWS
OWN_ROWS: Final = ("no-sync", "scrub")
"""The other systems have no scrub, and their clusters do not fsync by default."""

Figures = dict[str, float]


def latency(times: Sequence[tuple[float, float]]) -> Figures:
    """Summarise the times of a service. A failed publish counts with the client's timeout."""
    delays = sorted(min(acked - due, ACK_WAIT_S) for due, acked in times)
    p50, p99 = (1e3 * delays[round(share * (len(delays) - 1))] for share in (0.5, 0.99))
    return {"p50 ms": p50, "p99 ms": p99, "failed": delays.count(ACK_WAIT_S)}


@dataclass(frozen=True, slots=True)
class Trial:
    """The running nodes of one system. `build` is None for JetStream, and `seconds` is the length of a window."""

    build: Build | None
    cluster: Cluster
    volumes: Sequence[CloudVolume]
    seconds: float

    def limit(self, budget: int, latency_us: int = LATENCY_US) -> None:
        for volume in self.volumes:
            volume.limit(budget, latency_us)

    def reboot(self) -> None:
        self.cluster.stop()
        for host in self.cluster.hosts.values():
            host.reboot()
        self.cluster.start()

    def _write_back(self) -> None:
        """Write all dirty pages, so that a window counts its own regardless of `vm.dirty_expire_centisecs`."""
        subprocess.run(["sync", "--file-system", *(host.directory for host in self.cluster.hosts.values())], check=True)

    def _events(self) -> dict[str, int]:
        events = {"elections": self.cluster.elections()}
        if self.build and not self.build.is_original:
            events["lost leases"] = sum(node.log.count(HELD_TEXT) for node in self.cluster.nodes.values())
        return events if len(self.volumes) > 1 else {}

    @contextmanager
    def measured(self, rate: int, budget: int) -> Iterator[Figures]:
        """Run the service and its workers. The budget applies from the end of the warm-up until the last PubAck."""
        figures: Figures = {}
        channels = 50 if rate <= LIGHT_RATE else 100
        self.limit(AMPLE)
        publisher = clients.publisher(self.cluster.target(), channels, MESSAGE_BYTES, has_workers=True)
        with service(publisher, 1 / rate) as times:
            time.sleep(1 + self.seconds / 4)
            self._write_back()
            time.sleep(1)
            self.limit(budget)
            events, begin_s = self._events(), time.monotonic()
            before = {volume: sum(volume.operations()) for volume in self.volumes}
            yield figures
            end_s = time.monotonic()
            if budget == AMPLE:  # On a saturated volume, this can take minutes.
                self._write_back()
            most = max(sum(volume.operations()) - count for volume, count in before.items())
            figures["operations/s"] = most / (time.monotonic() - begin_s)
        self.limit(0, 0)
        self.cluster.wait_ready()  # This raises an error if a node has exited.
        figures |= latency([(due, acked) for due, acked in times if begin_s <= due <= end_s])
        figures |= {title: count - events[title] for title, count in self._events().items()}

    def steady(self, rate: int, budget: int) -> Figures:
        with self.measured(rate, budget) as figures:
            time.sleep(self.seconds)
        return figures

    def fill(self) -> Figures:
        """Fill the channels slowly. The first third does not count, because it also creates files and free pages."""
        sizes = []
        for seconds in (self.seconds, 2 * self.seconds):
            publisher = clients.publisher(self.cluster.target(), len(clients.CHANNELS), FILL_BYTES, has_workers=False)
            with service(publisher, 1 / FILL_RATE) as times:
                time.sleep(seconds)
            assert not latency(times)["failed"], "a publish has failed while the channels were filled"
            self.reboot()  # Otherwise the newest messages could be only in the journal.
            sizes.append(sum(512 * path.stat().st_blocks for path in self.cluster.store_files("a")))
        return {"B/message": (sizes[1] - sizes[0]) / len(times), "MB stored": sizes[1] / 1e6, **latency(times)}

    def replay(self) -> Figures:
        counts = {channel: self.cluster.count(channel) for channel in REPLAYED}
        host, (volume,) = self.cluster.hosts["a"], self.volumes
        self.reboot()
        time.sleep(min(self.seconds, OWN_CACHE_S))
        for path in filter(Path.is_file, self.cluster.store_files("a")):  # A start can read most of so small a store.
            with path.open("rb") as file:
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
        reads, before = volume.operations().reads, host.reads()
        asyncio.run(clients.replay(self.cluster.target(), counts))
        host.wait_idle()
        replayed_mb = sum(counts.values()) * FILL_BYTES / 1e6
        return {
            "reads/MB": (volume.operations().reads - reads) / replayed_mb,
            "MB replayed": replayed_mb,
            "MB read": (host.reads() - before).bytes / 1e6,
        }

    def scrub(self) -> Figures:
        assert self.build is not None
        self.reboot()
        host = self.cluster.hosts["a"]
        command = [*self.build.admin, "scrub", "--server", f"nats://{HOST}:{self.cluster.target().port}"]
        environment = {**os.environ, **self.build.server.environment}
        with self.measured(LIGHT_RATE, SMALL) as figures:
            begin_s, before = time.monotonic(), host.reads()
            subprocess.run(command, env=environment, stdout=subprocess.DEVNULL, check=True)
            with suppress(WaitError):
                self.cluster.nodes["a"].wait_for_log("scrub finished", timeout_s=self.seconds)
            seconds, read_mb = time.monotonic() - begin_s, (host.reads() - before).bytes / 1e6
        return figures | {"MB/s": read_mb / seconds, "s": seconds}


@contextmanager
def running(build: Build | None, names: str, seconds: float) -> Iterator[Trial]:
    """Start a node for each letter of `names`, on new volumes."""
    with ExitStack() as stack:
        volumes = {name: stack.enter_context(cloud_volume(10 * GIB)) for name in names}
        hosts = {name: stack.enter_context(running_host(volumes[name].disk, memory_bytes=GIB)) for name in names}
        streaming = OriginalCluster if build and build.is_original else StreamingCluster
        cluster = streaming(build, hosts, stack) if build else JetStreamCluster(hosts, stack)
        trial = Trial(build, cluster, list(volumes.values()), seconds)
        stack.callback(trial.limit, 0, 0)
        cluster.form()
        yield trial


def light_operations(build: Build, seconds: float) -> float:
    """Return the operations per second of the row `rate` at LIGHT_RATE. Raises RuntimeError if a publish has failed."""
    ((_, figures),) = measure(build, ["rate"], [LIGHT_RATE], seconds)
    if figures["failed"]:
        raise RuntimeError(f"{figures['failed']} publishes have failed")
    return figures["operations/s"]


def measure(
    build: Build | None, only: Sequence[str], rates: Sequence[int], seconds: float
) -> Iterator[tuple[str, Figures]]:
    """Yield the title and the figures of each selected row that applies to the system."""
    rows = set(only).difference(() if build and not build.is_original else OWN_ROWS)
    if rows.intersection(CLUSTER_ROWS):
        with running(build, "abc", seconds) as trial:
            asyncio.run(clients.create_channels(trial.cluster.target()))
            for rate in rates if "rate" in rows else ():
                yield f"rate {rate}", trial.steady(rate, AMPLE)
            if "budget" in rows:
                yield "budget", trial.steady(BUSY_RATE, SMALL)
            if "no-sync" in rows:
                assert isinstance(trial.cluster, StreamingCluster)
                trial.cluster.stop()
                trial.cluster.options.append("-cluster_sync=false")
                trial.cluster.start()
                yield "no-sync", trial.steady(BUSY_RATE, AMPLE)
    if rows.intersection(STORE_ROWS):
        with running(build, "a", seconds) as trial:
            yield "disk", trial.fill()
            if "replay" in rows:
                yield "replay", trial.replay()
            if "scrub" in rows:
                yield "scrub", trial.scrub()


def positive_integers(text: str) -> list[int]:
    if not all(word.isdecimal() and int(word) for word in text.split(",")):
        raise argparse.ArgumentTypeError(f"must be positive integers with commas, not {text!r}")
    return list(map(int, text.split(",")))


def parse(arguments: Sequence[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, allow_abbrev=False)
    parser.add_argument("--builds", default="checkout", help="commits or `checkout`, with commas; default: checkout")
    parser.add_argument("--original", metavar="BINARY", type=Path, help="adds the original server")
    parser.add_argument("--jetstream", action="store_true", help="adds JetStream")
    parser.add_argument("--only", metavar="A,B", type=some_of(ROWS), default=ROWS, help=", ".join(ROWS))
    parser.add_argument(
        "--rates",
        metavar="A,B",
        type=positive_integers,
        default=f"{LIGHT_RATE},{BUSY_RATE}",
        help="messages per second in the row `rate`; default: %(default)s",
    )
    parser.add_argument("--seconds", type=float, default=40.0, help="length of a window; default: 40")
    options = parser.parse_args(arguments)
    if not 1 <= options.seconds < math.inf:
        parser.error(f"--seconds: must be at least 1, not {options.seconds}")
    if options.original and not os.access(options.original, os.X_OK):
        parser.error(f"--original: {options.original} is not an executable file")
    if reason := missing_prerequisite():
        parser.error(reason)
    return options


def main(arguments: Sequence[str]) -> int:
    """Print each row when it has been measured, and return the exit status."""
    options, status = parse(arguments), 0
    with tempfile.TemporaryDirectory(prefix="benchmark-") as scratch:
        builds: dict[str, Build | None]
        try:
            builds = {name: prepare_build(name, Path(scratch)) for name in options.builds.split(",") if name}
        except (ValueError, InstallationError) as error:
            sys.exit(f"--builds: {error}")
        if options.original:
            builds["original"] = Build(Streaming((str(options.original.resolve()),)))
        if options.jetstream:
            builds["JetStream"] = None
        for name, build in builds.items():
            try:
                for row, figures in measure(build, options.only, options.rates, options.seconds):
                    text = "  ".join(
                        f"{title}: {value if isinstance(value, int) else significant(value, 3)}"
                        for title, value in figures.items()
                    )
                    print(f"{row:12}{name:11} {text}", flush=True)
            except Exception as error:  # noqa: BLE001  the other systems are independent of this one
                traceback.print_exc()
                print(f"{'':12}{name:11} FAILED: {type(error).__name__}", flush=True)
                status = 1
    return status


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # Mounts and cgroups would outlive the process.
    sys.exit(main(sys.argv[1:]))
