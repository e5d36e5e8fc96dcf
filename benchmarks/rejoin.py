"""Measures how a rebooted or empty node rejoins a cluster whose store is larger than memory, beside a steady service.

The exit status is 1 if a row has failed, for example because its node has not caught up. It needs root.
"""

import argparse
import itertools
import math
import shutil
import signal
import sys
import tempfile
import threading
import time
import traceback
from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, nullcontext
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Final

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from benchmarks.cold import GIB, prepare_build, some_of
from benchmarks.cold_rows import DISK_BYTES_PER_S, DISK_OPERATIONS_PER_S
from benchmarks.loads import Load, Traffic
from benchmarks.rejoin_clusters import DATA, Cluster, JetStreamCluster, NodeExitError, StreamingCluster
from benchmarks.results import significant
from benchmarks.service import service
from benchmarks.systems import STREAM
from tests.support.clients import load_programs
from tests.support.disks.hosts import Host, create_image, missing_prerequisite, running_host
from tests.support.servers.installations import InstallationError
from tests.support.servers.processes import wait_until
from tests.support.stores.cold_stores import Contents

PUBLISH_S: Final = 1 / 500
WARM_UP_S: Final = 3.0
POLL_S: Final = 0.1
LAG_S: Final = 1.0
"""A node has caught up if it is ready, and has what the leader had this long ago."""

AMPLE_BYTES: Final = 3 * GIB
"""The memory of a host while it is filled, and for a second attempt of JetStream."""

BUSY: Final = Load(publishers=200, window=10, channels=100, workers=3, queue=True)


@dataclass(frozen=True, slots=True)
class Case:
    """A row. The node returns with an empty volume if `is_empty`, and `is_busy` adds the load BUSY."""

    contents: Contents
    volume_bytes: int
    memory_bytes: int = GIB
    is_empty: bool = False
    is_busy: bool = False


CASES: Final = {
    "reboot-4": Case(Contents(20, 25_000), 30 * GIB),
    "reboot-12": Case(Contents(20, 75_000), 30 * GIB),
    "empty": Case(Contents(20, 50_000), 10 * GIB, GIB // 4, is_empty=True),
    "small-blocks": Case(Contents(100, 1250, has_small_blocks=True), 10 * GIB, GIB // 4, is_empty=True),
    "busy": Case(Contents(20, 6250), 10 * GIB, is_empty=True, is_busy=True),
}

System = Callable[[Mapping[str, Host], ExitStack], Cluster]


@contextmanager
def hosted(system: System, images: Sequence[Path], memory_bytes: int) -> Iterator[Cluster]:
    """Provide a cluster whose nodes are not started yet, on hosts with empty page caches."""
    with ExitStack() as stack:
        hosts = {image.stem: stack.enter_context(running_host(image, memory_bytes=memory_bytes)) for image in images}
        yield system(hosts, stack)


@contextmanager
def saturated(cluster: Cluster, figures: dict[str, float]) -> Iterator[None]:
    """Run the load BUSY, and add its mean rate to `figures`."""

    def send() -> float:
        rounds = []
        while not is_done.is_set():
            rounds.append(traffic.send(seconds=1))
        return float(sum(one["messages"] for one in rounds) / sum(one["seconds"] for one in rounds))

    is_done = threading.Event()
    with Traffic(cluster.target(), BUSY, "busy") as traffic, ThreadPoolExecutor() as pool:
        rate = pool.submit(send)
        try:
            yield
        finally:
            is_done.set()
        figures["busy messages/s"] = rate.result()


def take_down(cluster: Cluster, name: str, case: Case) -> None:
    """Shut a node down, and publish more than the trailing log holds: too many bytes, or too many entries."""
    host = cluster.hosts[name]
    cluster.nodes[name].stop()
    if case.is_empty:
        shutil.rmtree(host.directory / DATA)
    host.reboot()
    window, count = (1000, 70_000) if case.is_empty else (5, 60_000)
    with Traffic(cluster.target(), Load(1000, 1000, window=window), f"{STREAM}.missed") as traffic:
        traffic.send(count=count)


def catch_up(cluster: Cluster, name: str, leader: str, timeout_s: float) -> None:
    """Start a node and wait until it has caught up. Raises WaitError or NodeExitError."""
    positions = deque([(time.monotonic(), cluster.position(leader))])

    def has_caught_up() -> bool:
        time.sleep(POLL_S)
        now_s = time.monotonic()
        if now_s - positions[-1][0] >= LAG_S / 4:
            positions.append((now_s, cluster.position(leader)))
        while positions[0][0] < now_s - LAG_S:
            positions.popleft()
        return cluster.is_ready(name) and cluster.position(name) >= positions[0][1] > 0

    cluster.spawn(name)
    wait_until(has_caught_up, f"node {name} catches up", *cluster.nodes.values(), timeout_s=timeout_s)


def rejoin(cluster: Cluster, name: str, case: Case, timeout_s: float) -> dict[str, float]:
    """Measure the return of a node that is down."""
    figures: dict[str, float] = {}
    leader, elections = cluster.leader(), cluster.elections()
    with ExitStack() as stack:
        for host in cluster.hosts.values():
            stack.enter_context(host.throttled(DISK_BYTES_PER_S, DISK_OPERATIONS_PER_S))
        times = stack.enter_context(service(cluster.publisher(), PUBLISH_S))
        stack.enter_context(saturated(cluster, figures) if case.is_busy else nullcontext())
        time.sleep(WARM_UP_S)
        pid, host = cluster.nodes[leader].pid, cluster.hosts[leader]
        begin_s, cpu_s, reads = time.monotonic(), load_programs.cpu_s(pid), host.reads()
        catch_up(cluster, name, leader, timeout_s)
        figures["s"] = time.monotonic() - begin_s
        figures["MB sent"] = cluster.received_bytes(name) / 1e6
        figures["leader MB read"] = (host.reads() - reads).bytes / 1e6
        figures["leader reads"] = (host.reads() - reads).operations
        figures["leader cores"] = (load_programs.cpu_s(pid) - cpu_s) / figures["s"]
    figures["elections"] = cluster.elections() - elections
    figures["failed"] = sum(acked == math.inf for _, acked in times)
    during = sorted(acked - due for due, acked in times if begin_s <= acked < math.inf)
    for title, share in (("p50 ms", 0.5), ("p99 ms", 0.99), ("max ms", 1)):
        figures[title] = 1e3 * during[round(share * (len(during) - 1))]
    before = sorted(acked - due for due, acked in times if begin_s - WARM_UP_S / 2 <= due < begin_s)
    figures["p50 before"] = 1e3 * before[len(before) // 2]
    return figures


def measure(system: System, case: Case, timeout_s: float) -> dict[str, float]:
    """Fill three new volumes, and run a case on them."""

    def attempt(memory_bytes: int) -> dict[str, float]:
        with hosted(system, images, memory_bytes) as cluster:
            cluster.start()
            name = max(cluster.nodes.keys() - {cluster.leader()})
            take_down(cluster, name, case)
            return {"GiB": memory_bytes / GIB, **rejoin(cluster, name, case, timeout_s)}

    with tempfile.TemporaryDirectory(prefix="benchmark-") as directory:
        images = [Path(directory, f"{name}.img") for name in "abc"]
        for image in images:
            create_image(image, case.volume_bytes)
        with hosted(system, images, AMPLE_BYTES) as cluster:
            cluster.fill(case.contents)
        try:
            return attempt(case.memory_bytes)
        except NodeExitError as error:
            if system is not JetStreamCluster:
                raise
            print(f"JetStream gets more memory, because {error}", flush=True)
        return attempt(AMPLE_BYTES)


def parse(arguments: Sequence[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, allow_abbrev=False)
    parser.add_argument("--builds", default="checkout", help="commits or `checkout`, with commas; default: checkout")
    parser.add_argument("--jetstream", action="store_true", help="adds JetStream to the first three rows")
    parser.add_argument("--only", metavar="A,B", type=some_of(CASES), default=list(CASES), help=", ".join(CASES))
    parser.add_argument("--scale", type=float, default=1.0, help="factor for the old messages; default: 1")
    parser.add_argument("--timeout", type=float, default=600.0, help="seconds for a node to catch up; default: 600")
    options = parser.parse_args(arguments)
    for name in ("scale", "timeout"):
        if not 0.01 <= getattr(options, name) < math.inf:
            parser.error(f"--{name}: must be at least 0.01, not {getattr(options, name)}")
    if reason := missing_prerequisite():
        parser.error(reason)
    return options


def main(arguments: Sequence[str]) -> int:
    """Print each row when it has been measured, and return the exit status."""
    options, status = parse(arguments), 0
    load_programs.build()
    with tempfile.TemporaryDirectory(prefix="benchmark-") as scratch:
        systems: dict[str, System] = {}
        try:
            for name in filter(None, options.builds.split(",")):
                systems[name] = partial(StreamingCluster, prepare_build(name, Path(scratch)))
        except (ValueError, InstallationError) as error:
            sys.exit(f"--builds: {error}")
        if options.jetstream:
            systems["JetStream"] = JetStreamCluster
        for row, (name, system) in itertools.product(options.only, systems.items()):
            case = CASES[row]
            if system is JetStreamCluster and (case.is_busy or case.contents.has_small_blocks):
                continue
            contents = replace(case.contents, count=round(case.contents.count * options.scale))
            try:
                figures = measure(system, replace(case, contents=contents), options.timeout)
                text = "  ".join(f"{title}: {significant(value, 3)}" for title, value in figures.items())
            except Exception as error:  # noqa: BLE001  the other rows are independent of this one
                traceback.print_exc()
                text, status = f"FAILED: {type(error).__name__}", 1
            print(f"{row:14}{name:12}{text}", flush=True)
    return status


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # Mounts and cgroups would outlive the process.
    sys.exit(main(sys.argv[1:]))
