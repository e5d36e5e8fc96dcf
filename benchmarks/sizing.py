"""Measures the installations of docs/reference/sizing.md, and prints its table. It needs root, and 10 GB in TMPDIR.

Each store is filled to its retention limit, which is twice the memory limit. Every new message then removes an old one
that is no longer in the page cache.
"""

import argparse
import math
import os
import shutil
import signal
import sys
import tempfile
import time
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path
from typing import Final, NamedTuple

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from benchmarks.cold import GIB, prepare_build, some_of
from benchmarks.cold_rows import Build
from benchmarks.loads import Load, Target, Traffic
from benchmarks.systems import CLUSTER_ID
from store.files.directory import STORE_DIRECTORY
from store.lmdb.environment import DATA_FILE
from tests.support.clients import load_programs
from tests.support.cluster.leadership import leads_in
from tests.support.disks.hosts import Host, create_image, missing_prerequisite, running_host
from tests.support.monitoring.pages import page
from tests.support.network.ports import HOST, free_port
from tests.support.servers.processes import wait_until
from tests.support.servers.server_process import READY_TEXT, ServerProcess

MESSAGE_BYTES: Final = 1000
START_S: Final = 120.0
WARM_UP_S: Final = 5.0
SAMPLE_S: Final = 0.1
HEADER: Final = (
    "| installation | messages/s | channels | memory limit | stored messages | peak memory | cores used, all nodes "
    "| PubAck p99 | store per message | disk per node |\n" + "|---" * 10 + "|"
)


class Installation(NamedTuple):
    """A row of the table."""

    nodes: int
    rate: int
    channels: int
    memory_mib: int


INSTALLATIONS: Final = {
    "small": Installation(1, 200, 10, 64),
    "medium": Installation(3, 2000, 20, 256),
    "large": Installation(3, 12_000, 100, 1024),
}


class Node(ServerProcess):
    """A server that is measured, not tested."""

    def _ended(self) -> None:
        """Accept a blocked event loop, which the latency shows."""


def start(build: Build, hosts: Mapping[str, Host], max_msgs: int, stack: ExitStack) -> list[Node]:
    """Start a node with its embedded NATS server on each host, and return the nodes with the leader first."""
    routes = {name: f"nats://{HOST}:{free_port()}" for name in hosts}
    nodes = []
    for name, host in hosts.items():
        options = ["-mm", str(max_msgs), "-mb", "0", "-hbi", "1h"]
        if len(hosts) > 1:
            options += ["-clustered", "-cluster_node_id", name, "-cluster_peers", ",".join(hosts)]
            options += ["-cluster_log_path", str(host.directory / "log")]
            options += ["-cluster", routes[name], "-routes", ",".join(routes.values())]
        node = Node(
            directory=host.directory / "data",
            cluster_id=CLUSTER_ID,
            monitoring=True,
            options=options,
            command=host.command(*build.server.command),
            environment={**os.environ, **build.server.environment},
        )
        stack.callback(node.kill)
        node.spawn()
        nodes.append(node)
    wait_until(lambda: any(READY_TEXT in node.log for node in nodes), "a leader", *nodes, timeout_s=START_S)
    return sorted(nodes, key=lambda node: -leads_in(node.lines))


def anonymous_bytes(host: Host) -> int:
    return int((host.cgroups["memory"] / "memory.stat").read_text().partition("\nrss ")[2].split()[0])


def measure(build: Build, installation: Installation, scale: float, seconds: float) -> list[str]:
    """Return the cells of a row. Memory and disk use are those of the node that needs the most."""
    memory_bytes, channels = installation.memory_mib << 20, installation.channels
    max_msgs = math.ceil(scale * 2 * memory_bytes / MESSAGE_BYTES / channels)
    count = max_msgs * channels
    with tempfile.TemporaryDirectory(prefix="benchmark-") as directory, ExitStack() as stack:
        hosts = {}
        for name in "abc"[: installation.nodes]:
            create_image(Path(directory, name), math.ceil(10 + 4 * scale) * GIB)
            hosts[name] = stack.enter_context(running_host(Path(directory, name), memory_bytes=memory_bytes))
        nodes = start(build, hosts, max_msgs, stack)
        target = Target(nodes[0].port, CLUSTER_ID)
        load = Load(MESSAGE_BYTES, MESSAGE_BYTES, window=4 * installation.memory_mib, channels=channels)
        with Traffic(target, replace(load, in_turn=True), "sized") as traffic:
            print(f"filled in {traffic.send(count=count)['seconds']:.0f} s", file=sys.stderr)
        wait_until(
            lambda: all(page(f"{node.monitoring_url}/streaming/serverz")["total_msgs"] == count for node in nodes),
            "every channel is at its limit",
            *nodes,
        )
        load = replace(load, workers=1, rate=installation.rate)
        with ThreadPoolExecutor() as pool, Traffic(target, load, "sized") as traffic:
            traffic.send(seconds=WARM_UP_S)
            begin_s, before_s = time.monotonic(), sum(load_programs.tree_cpu_s(node.pid) for node in nodes)
            sending, peak_bytes = pool.submit(traffic.send, seconds=seconds), 0
            while not sending.done():
                peak_bytes = max(peak_bytes, *map(anonymous_bytes, hosts.values()))
                wait([sending], SAMPLE_S)
            cores = (sum(load_programs.tree_cpu_s(node.pid) for node in nodes) - before_s) / (
                time.monotonic() - begin_s
            )
            row = sending.result()
        wait_until(lambda: all(node.is_running for node in nodes), "no node has exited", *nodes, timeout_s=0)
        store_bytes = max((node.directory / STORE_DIRECTORY / DATA_FILE).stat().st_blocks * 512 for node in nodes)
        return [
            f"{row['messages'] / row['seconds']:,.0f}",
            str(channels),
            f"{installation.memory_mib:,} MiB",
            f"{count * MESSAGE_BYTES / 1e9:.2f} GB",
            f"{peak_bytes >> 20} MiB",
            f"{cores:.1f}",
            f"{row['p99_us'] / 1e3:,.0f} ms",
            f"{store_bytes / count / 1e3:.2f} KB",
            f"{max(shutil.disk_usage(host.directory).used for host in hosts.values()) / 1e9:.2f} GB",
        ]


def main(arguments: Sequence[str]) -> None:
    names = list(INSTALLATIONS)
    parser = argparse.ArgumentParser(description=__doc__, allow_abbrev=False)
    parser.add_argument("--only", metavar="A,B", type=some_of(names), default=names, help=", ".join(names))
    parser.add_argument("--scale", type=float, default=1.0, help="factor for the stored messages; default: 1")
    parser.add_argument("--seconds", type=float, default=45.0, help="duration of each measurement; default: 45")
    options = parser.parse_args(arguments)
    for name in ("scale", "seconds"):
        if not 0.01 <= getattr(options, name) < math.inf:
            parser.error(f"--{name}: must be at least 0.01, not {getattr(options, name)}")
    if reason := missing_prerequisite():
        parser.error(reason)
    load_programs.build()
    build = prepare_build("checkout", Path())
    print(HEADER, flush=True)
    for name in options.only:
        title = f"{name}: {'one node' if INSTALLATIONS[name].nodes == 1 else 'three nodes'}"
        cells = measure(build, INSTALLATIONS[name], options.scale, options.seconds)
        print(f"| {title} | {' | '.join(cells)} |", flush=True)


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # Mounts and cgroups would outlive the process.
    main(sys.argv[1:])
