"""Measures single features and failures: JSON lines on standard output, a table on standard error.

The loads are messages of one size. Absolute values hold only for one machine at one time, so compare the ratios between
the sides of a comparison. The exit status is 1 if a generator got an error, a wrong reply or no reply.
"""

import argparse
import json
import signal
import sys
import tempfile
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from benchmarks import catchup, cluster_loads, crowds, failover, groups, takeover, workloads
from benchmarks.cluster import NODE_NAMES, ThreeNodes
from benchmarks.comparison import RECYCLING, Side, compare
from benchmarks.crowds import Scale
from benchmarks.report import header, table
from benchmarks.systems import NATS_CONFIGURATION, UNLIMITED
from benchmarks.uniform_loads import Load, Row, Target
from benchmarks.workloads import OUR_CLUSTER, YARDSTICK_CLUSTER
from tests.support.ft_pair import FtPair
from tests.support.load_programs import Responder, build, settle
from tests.support.nats_process import NatsProcess
from tests.support.server_process import INTERPRETER, ServerProcess

BASE_CLUSTER = "base"

ENCRYPTED = ("--encryption_key", "benchmark")

STEADY_COUNT = 1_000_000
"""The number of 128-byte messages after which the journal reuses its files. New files cost three times the CPU time."""


class Benchmark:
    """One run: its options, its NATS server, and the rows so far."""

    def __init__(self, options: argparse.Namespace, nats: NatsProcess) -> None:
        self.options = options
        self.nats = nats
        self.rows: list[Row] = []

    @contextmanager
    def server(self, cluster_id: str = OUR_CLUSTER, *, options: Sequence[str] = ()) -> Iterator[ServerProcess]:
        """A new server with an empty directory below --dir."""
        with tempfile.TemporaryDirectory(prefix="benchmark-", dir=self.options.dir) as directory:
            server = ServerProcess(
                store=self.options.store,
                directory=Path(directory) / "data",
                nats_url=self.nats.url,
                cluster_id=cluster_id,
                options=options,
                command=INTERPRETER,
            )
            with server:
                yield server

    @contextmanager
    def warm_server(self, cluster_id: str = OUR_CLUSTER, *, options: Sequence[str] = ()) -> Iterator[ServerProcess]:
        """A server that has stored some messages already."""
        with self.server(cluster_id, options=options) as server:
            workloads.fill(self.nats, "warmup", 20_000, cluster_id=cluster_id)
            settle(server.pid)
            yield server

    @contextmanager
    def two_servers(self, options: Sequence[str] = UNLIMITED) -> Iterator[tuple[ServerProcess, ServerProcess]]:
        """Start the baseline server and the server to compare with it."""
        with (
            self.warm_server(BASE_CLUSTER, options=options) as base,
            self.warm_server(options=options) as other,
        ):
            yield base, other

    def target(self, server: ServerProcess) -> Target:
        """The server as a target of loads."""
        return Target(self.nats, server.pid, server.cluster_id)

    def scaled(self, count: int) -> int:
        """`count`, or a tenth of it with --quick."""
        return count // 10 if self.options.quick else count

    @property
    def scale(self) -> Scale:
        """The scale of the loads in comparisons."""
        return Scale(20_000, 1, watch_s=1.0) if self.options.quick else Scale(200_000, 5)

    def add(self, repeat: int, row: Row) -> None:
        """Prints one row as a line of JSON and keeps it for the table."""
        row = {"kind": "row", "store": self.options.store, "repeat": repeat, **row}
        self.rows.append(row)
        print(json.dumps(row), flush=True)
        print(f"  {row['row']} #{repeat}", file=sys.stderr, flush=True)

    # ---- groups of rows

    def limits(self, number: int) -> None:
        """The lower bound for any server: the NATS server, the kernel's copies, and a write and fsync of the data."""
        with (
            tempfile.TemporaryDirectory(prefix="benchmark-", dir=self.options.dir) as directory,
            self.warm_server(options=RECYCLING) as server,
            self.responder() as receiver,
            self.responder("writer", Path(directory) / "journal") as writer,
        ):
            ours = self.target(server)
            self.write_steadily(ours, writer)
            for size in workloads.MESSAGE_SIZES:
                load = Load(size)
                for name, limit in (("receives", receiver), ("receives, writes and syncs", writer)):
                    row = compare(
                        f"ours/what {name} {size} B",
                        Side("limit", limit, load),
                        Side("ours", ours, load),
                        count=workloads.message_count(load, self.scale.count),
                        pairs=self.scale.pairs,
                        tag=f"limit{limit.cluster_id}{size}",
                        is_recycling=True,
                    )
                    self.add(number, row)

    def memory(self, number: int) -> None:
        """Resident memory by stored and by unacked messages."""
        stored, unacked = (100_000, 20_000) if self.options.quick else (1_000_000, 100_000)
        with self.server() as server:
            self.add(number, workloads.stored_memory(server, self.nats, stored))
        growth = []
        for acked in (False, True):
            with self.server() as server:
                growth.append(workloads.delivered_memory(server, self.nats, unacked, acked=acked))
        self.add(number, workloads.unacked_row(unacked, growth[0], growth[1]))

    def restart(self, number: int) -> None:
        """Time to the first PubAck after a restart."""
        count = self.scaled(1_000_000)
        with self.server() as server:
            workloads.fill(self.nats, "memory", count)
            for orderly in (False, True):
                self.add(number, workloads.restart_row(server, count, orderly=orderly))

    def subscriptions(self, number: int) -> None:
        """Idle subscriptions."""
        self.idle_things(number, ("subscriptions",))

    def idle(self, number: int) -> None:
        """Idle clients and idle channels."""
        self.idle_things(number, ("clients", "channels"))

    def idle_things(self, number: int, kinds: Sequence[str]) -> None:
        """Measure each kind at counts that grow tenfold. Idle CPU use is measured at the largest count."""
        counts = (100, 1000) if self.options.quick else (100, 1000, 10_000)
        for kind in kinds:
            for count in counts:
                watch_s = self.scale.watch_s if count == counts[-1] else 0.0
                with self.two_servers() as (empty, crowded):
                    row = crowds.idle_row(kind, count, self.nats, empty, crowded, replace(self.scale, watch_s=watch_s))
                    self.add(number, row)

    def durables(self, number: int) -> None:
        """Offline durables."""
        count, clients = (5_000, 50) if self.options.quick else (100_000, 1000)
        with self.two_servers() as (empty, crowded):
            for row in crowds.durable_rows(count, clients, self.nats, empty, crowded, self.scale):
                self.add(number, row)

    def encryption(self, number: int) -> None:
        """Encryption at rest, against a server without it."""
        with self.warm_server(BASE_CLUSTER) as plain, self.warm_server(options=ENCRYPTED) as encrypted:
            for name, load in (("publish+ack", Load(128)), ("publish+deliver+ack", Load(128, subscribers=1))):
                row = compare(
                    f"encrypted, {name}",
                    Side("plain", self.target(plain), load),
                    Side("encrypted", self.target(encrypted), load),
                    count=self.scale.count,
                    pairs=self.scale.pairs,
                    tag=f"encrypted{load.subscribers}",
                )
                self.add(number, row)

    # ---- three nodes

    @contextmanager
    def three_nodes(self) -> Iterator[ThreeNodes]:
        """Three new nodes with empty directories below --dir; the cluster has stored some messages already."""
        with tempfile.TemporaryDirectory(prefix="benchmark-", dir=self.options.dir) as directory:
            nodes = ThreeNodes(self.nats, Path(directory), command=INTERPRETER)
            with nodes:
                workloads.fill(self.nats, "warmup", 20_000, cluster_id=nodes.cluster_id)
                nodes.settle()
                yield nodes

    def write_steadily(self, *targets: Target) -> None:
        """Store STEADY_COUNT messages on each target."""
        for target in targets:
            count = self.scaled(STEADY_COUNT)
            workloads.fill(self.nats, "steady", count, cluster_id=target.cluster_id)

    def failover(self, number: int) -> None:
        """The time without a PubAck after the leader stops."""
        with self.three_nodes() as nodes:
            self.add(number, failover.failover_row(nodes, signal.SIGKILL, self.options.kills))
            self.add(number, failover.failover_row(nodes, signal.SIGTERM, self.options.stops))

    def takeover(self, number: int) -> None:
        """The time without a PubAck after the active server of an FT group stops."""
        with (
            tempfile.TemporaryDirectory(prefix="benchmark-", dir=self.options.dir) as directory,
            FtPair(self.nats.url, Path(directory)) as pair,
        ):
            self.add(number, takeover.takeover_row(pair, signal.SIGKILL, self.options.kills))
            self.add(number, takeover.takeover_row(pair, signal.SIGTERM, self.options.stops))

    def catchup(self, number: int) -> None:
        """Memory of a leader, and how fast a follower catches up."""
        count = self.scaled(self.options.messages)
        with self.three_nodes() as nodes:
            self.add(number, catchup.memory_row(nodes, count, "all alive"))
        with self.three_nodes() as nodes:
            away = nodes.followers()[0].name
            nodes.nodes[away].stop()
            row = catchup.memory_row(nodes, count, f"one of {len(NODE_NAMES)} dead")
            self.add(number, row)
            self.add(number, catchup.catch_up_row(nodes, away, row))
            published = catchup.publish_while_away(nodes, away, count // 5, "short")
            self.add(number, catchup.catch_up_row(nodes, away, published))

    def stability(self, number: int) -> None:
        """Whether the leader stays while all cores are busy."""
        seconds = 5.0 if self.options.quick else 60.0
        with self.three_nodes() as nodes:
            row = cluster_loads.stability_row(nodes, seconds=seconds, count=self.scaled(200_000))
            self.add(number, row)

    def groups(self, number: int) -> None:
        """Clusters that share a cluster id and divide its channels."""
        with tempfile.TemporaryDirectory(prefix="benchmark-", dir=self.options.dir) as directory:
            for row in groups.rows(self.nats, Path(directory), self.scale, NATS_CONFIGURATION):
                self.add(number, row)

    @contextmanager
    def responder(self, cluster_id: str = YARDSTICK_CLUSTER, file: Path | None = None) -> Iterator[Target]:
        """The trivial responder as a target of loads."""
        responder = Responder(self.nats.port, cluster_id, file)
        try:
            yield Target(self.nats, responder.pid, cluster_id)
        finally:
            responder.stop()


GROUPS: Mapping[str, Callable[[Benchmark, int], None]] = {
    "limits": Benchmark.limits,
    "memory": Benchmark.memory,
    "restart": Benchmark.restart,
    "subscriptions": Benchmark.subscriptions,
    "idle": Benchmark.idle,
    "durables": Benchmark.durables,
    "encryption": Benchmark.encryption,
    "groups": Benchmark.groups,
    "failover": Benchmark.failover,
    "takeover": Benchmark.takeover,
    "catchup": Benchmark.catchup,
    "stability": Benchmark.stability,
}
ASKED_FOR = ("limits", "groups", "failover", "takeover", "catchup", "stability")
"""Benchmark groups that run only on request."""

NEED_FILES = ("restart", "durables", *ASKED_FOR)
"""Groups that restart a server on its directory, or need one on disk."""


def parse(arguments: Sequence[str] | None) -> argparse.Namespace:
    """The command line, checked."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--store", choices=("FILE", "MEMORY"), default="FILE")
    parser.add_argument("--dir", help="where the servers' directories are made; default: the temporary folder")
    parser.add_argument(
        "--repeat", type=int, default=3, help="runs of every row, each on fresh servers; the table has medians"
    )
    parser.add_argument(
        "--quick", action="store_true", help="a tenth of the messages: to see that it works, not to quote"
    )
    parser.add_argument(
        "--only",
        help=f"groups of rows, out of {','.join(GROUPS)}; default: all but {','.join(ASKED_FOR)}",
    )
    parser.add_argument("--kills", type=int, default=30, help="failover, takeover: how often the server is killed")
    parser.add_argument("--stops", type=int, default=15, help="failover, takeover: how often it is stopped in order")
    parser.add_argument("--messages", type=int, default=1_000_000, help="catchup: published while a follower is away")
    options = parser.parse_args(arguments)
    if options.only is not None:
        options.only = options.only.split(",")
    else:
        left_out = (*_left_out(options.store), *ASKED_FOR)
        options.only = [one for one in GROUPS if one not in left_out]
    unknown = sorted(set(options.only) - set(GROUPS))
    if unknown:
        parser.error(f"--only: {unknown} unknown, allowed are {','.join(GROUPS)}")
    impossible = sorted(set(options.only) & set(_left_out(options.store)))
    if impossible:
        parser.error(f"--only: {impossible} need --store FILE")
    for name in ("repeat", "kills", "stops", "messages"):
        if getattr(options, name) < 1:
            parser.error(f"--{name}: at least 1, not {getattr(options, name)}")
    return options


def _left_out(store: str) -> tuple[str, ...]:
    return () if store == "FILE" else NEED_FILES


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the benchmarks and return the exit status."""
    options = parse(arguments)
    build()
    print(json.dumps(header(options)), flush=True)
    with NatsProcess(configuration=NATS_CONFIGURATION) as nats:
        benchmark = Benchmark(options, nats)
        for number in range(1, options.repeat + 1):
            for name in options.only:
                GROUPS[name](benchmark, number)
    print(table(benchmark.rows), file=sys.stderr)
    return 1 if any(row["failed"] for row in benchmark.rows) else 0


if __name__ == "__main__":
    sys.exit(main())
