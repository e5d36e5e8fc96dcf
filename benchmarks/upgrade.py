"""Upgrades three nodes from the last release under traffic and rolls them back, as in docs/operate/upgrade.md.

    tools/soak upgrade --gigabytes 4 --full 80
    tools/soak upgrade --only late,paused

Each scenario begins and ends with the old release on all nodes. A failure leaves the nodes' logs. It needs root.
"""

import argparse
import itertools
import shutil
import signal
import sys
import tempfile
import time
import traceback
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from pathlib import Path
from typing import Final

from benchmarks.cold import GIB, some_of
from benchmarks.cold_rows import DISK_BYTES_PER_S, DISK_OPERATIONS_PER_S
from benchmarks.rejoin import hosted
from benchmarks.rejoin_clusters import DATA
from benchmarks.systems import Streaming
from benchmarks.upgrade_cluster import CHANNEL, DEADLINE_S, Application, MixedCluster
from tests.support.cluster.client_loop import ClientLoop
from tests.support.disks.hosts import create_image, missing_prerequisite
from tests.support.servers.installations import install
from tests.support.servers.releases import NEWEST
from tests.support.stores.cold_stores import PAYLOAD, Contents

CHANNELS: Final = 20
OVERHEAD_BYTES: Final = 400_000_000
"""The approximate space that the file system, the journal and the application's messages take."""

SNAPSHOT_TEXTS: Final = ("snapshot transfer started", "did not provide a snapshot", "failed to write a snapshot")
SCENARIOS: Final = ("order", "late", "paused")


class Campaign:
    """The public methods are the scenarios, and the final check."""

    def __init__(self, cluster: MixedCluster, loop: ClientLoop) -> None:
        self._cluster, self._loop, self._application = cluster, loop, Application()
        loop.call(self._application.start(cluster.target().port), timeout_s=DEADLINE_S)

    def order(self) -> None:
        """The first upgraded node becomes the leader, and the others return late. The rollback has no long outage."""
        cluster = self._cluster
        first, *others = cluster.leader_last()
        with self._step("upgrade a follower, and make it the leader"):
            self._restart(cluster.new, first)
            cluster.transfer(first)
        for name in others:
            with self._step("upgrade another node after a long outage"):
                self._outlast_log(name)
                self._restart(cluster.new, name)
                cluster.nodes[name].wait_for_log("copied the missing messages")
        for name in cluster.leader_last():
            with self._step("roll a node back"):
                self._restart(cluster.old, name)

    def late(self) -> None:
        """Every node of an upgrade and of a rollback returns late, and copies only the messages that it lacks."""
        cluster = self._cluster
        for action, server in (("upgrade", cluster.new), ("roll back", cluster.old)):
            for name in cluster.leader_last():
                with self._step(f"{action} a node after a long outage"):
                    self._outlast_log(name)
                    self._restart(server, name)
                    cluster.nodes[name].wait_for_log("copied the missing messages")

    def paused(self) -> None:
        """Without traffic, a node can return late even if it and its leader run the old release."""
        cluster = self._cluster
        name = cluster.leader_last()[0]
        with self._step("stop a node for a minute while the publisher is paused"):
            self._application.is_paused = True
            cluster.nodes[name].stop()
            time.sleep(60)
            self._restart(cluster.old, name)
            self._application.is_paused = False

    def check(self, contents: Contents) -> None:
        """Read the application's messages from each node, count the old ones, and verify the files."""
        cluster = self._cluster
        self._application.is_paused = True
        time.sleep(10)  # The durable receives the redeliveries that are due.
        for name in cluster.nodes:
            cluster.transfer(name)
            self._loop.call(self._application.check(cluster.message_count(name, CHANNEL)), timeout_s=DEADLINE_S)
            assert {cluster.message_count(name, channel) for channel in contents.names} == {contents.count}
        print(f"every node and the durable have all {len(self._application.ledger.owed)} acknowledged messages")
        cluster.stop()
        for host in cluster.hosts.values():
            done = cluster.admin("verify", str(host.directory / DATA / "data"))
            assert done.returncode == 0, done

    def _restart(self, server: Streaming, *names: str) -> None:
        """Restart nodes together, and wait until the cluster is ready. They must not need a whole snapshot."""
        cluster = self._cluster
        cluster.launch(server, *names)
        cluster.wait(lambda: self._wants_snapshot(*names) or all(map(cluster.is_ready, cluster.nodes)), "readiness")
        assert not self._wants_snapshot(*names), f"one of {names} needs a whole snapshot"

    def _outlast_log(self, name: str) -> None:
        self._cluster.nodes[name].stop()
        self._loop.call(self._application.burst(), timeout_s=DEADLINE_S)

    def _wants_snapshot(self, *names: str) -> bool:
        lines = [line for name in names for line in self._cluster.nodes[name].lines]
        return any(text in line for line in lines for text in SNAPSHOT_TEXTS)

    @contextmanager
    def _step(self, title: str) -> Iterator[None]:
        """Wait until the service has resumed after a step, and print what the application has seen of it."""
        ledger, times = self._application.ledger, self._application.ack_times_s
        begin_s, sent, acked, elections = time.monotonic(), len(ledger.sent), len(times), self._cluster.elections()
        yield
        seconds, numbers, resumed = time.monotonic() - begin_s, list(ledger.sent)[sent:], len(times) + 1000
        self._cluster.wait(lambda: len(times) > resumed, "more acks")
        gap_s = max(later - earlier for earlier, later in itertools.pairwise([begin_s, *times[acked:]]))
        usage = shutil.disk_usage(self._cluster.hosts[self._cluster.leader()].directory)
        print(
            f"  {title}: {seconds:.0f} s, at most {gap_s:.1f} s without an ack, "
            f"{len(set(numbers) - ledger.owed)} of {len(numbers)} publishes failed, "
            f"{self._cluster.elections() - elections} elections, {usage.used / usage.total:.0%} full"
        )


def run(cluster: MixedCluster, contents: Contents, scenarios: Sequence[str]) -> None:
    cluster.fill(contents)
    with ExitStack() as stack:
        for host in cluster.hosts.values():
            stack.enter_context(host.throttled(DISK_BYTES_PER_S, DISK_OPERATIONS_PER_S))
        cluster.start()
        campaign = Campaign(cluster, stack.enter_context(closing(ClientLoop(""))))
        for scenario in scenarios:
            print(scenario)
            getattr(campaign, scenario)()
        campaign.check(contents)


def main() -> int:
    parser = argparse.ArgumentParser(prog="tools/soak upgrade", description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--gigabytes", type=float, default=4.0, help="the old messages on each node (default: 4)")
    parser.add_argument("--full", type=int, default=80, help="how full the volumes are, in percent (default: 80)")
    parser.add_argument("--only", metavar="A,B", type=some_of(SCENARIOS), help=", ".join(SCENARIOS))
    parser.add_argument("--old", type=Path, help="the bin directory of the old release (default: install it)")
    parser.add_argument("--new", type=Path, help="that of the new release (default: install the checkout)")
    options = parser.parse_args()
    scenarios = options.only or SCENARIOS
    for name, low, high in (("gigabytes", 0.1, 1000), ("full", 1, 90)):
        if not low <= getattr(options, name) <= high:
            parser.error(f"--{name}: must be between {low} and {high}, got {getattr(options, name)}")
    if reason := missing_prerequisite():
        parser.error(reason)
    contents = Contents(CHANNELS, round(options.gigabytes * 1e9 / CHANNELS / len(PAYLOAD)))
    with tempfile.TemporaryDirectory(prefix="upgrade-") as scratch:
        old = options.old or install(Path(scratch, "old"), NEWEST)
        new = options.new or install(Path(scratch, "new"))
        images = [Path(scratch, f"node-{number}.img") for number in (1, 2, 3)]
        for image in images:
            create_image(image, (contents.payload_bytes + OVERHEAD_BYTES) * 100 // options.full // 4096 * 4096)
        with hosted(partial(MixedCluster, old, new), images, GIB) as cluster:
            try:
                run(cluster, contents, scenarios)
            except Exception:  # noqa: BLE001  any failure needs the logs
                traceback.print_exc()
                kept = Path(tempfile.mkdtemp(prefix="upgrade-logs-"))
                for name, node in cluster.nodes.items():
                    (kept / f"{name}.log").write_text(node.log)
                print(f"FAILED: the logs are in {kept}")
                return 1
    print("passed")
    return 0


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # Mounts and cgroups would outlive the process.
    sys.exit(main())
