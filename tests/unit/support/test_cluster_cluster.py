"""The fault campaign's harness starts, crashes, recovers and cleans up a standalone server."""

import asyncio
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from server.protocol import stan_pb2 as pb
from tests.support.clients.raw_client import RawClient
from tests.support.cluster.capabilities import Capability, require
from tests.support.cluster.client_loop import ClientLoop
from tests.support.cluster.cluster import Cluster
from tests.support.cluster.namespaces import NAMESPACE_DIRECTORY
from tests.support.cluster.node import SIGTERM_STATUS, NodeSettings
from tests.support.servers.log_reader import WaitError

pytestmark = pytest.mark.slow

TIMEOUT_S = 30.0


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    with Cluster(["a"]) as made:
        yield made


@pytest.fixture
def loop(cluster: Cluster) -> Iterator[ClientLoop]:
    """Provide the event loop in which the cluster's clients run."""
    made = ClientLoop(cluster.network.clients_namespace)
    yield made
    made.close()


async def publish(url: str, client_id: str, count: int) -> None:
    """Publish, wait for the acks, and disconnect without closing."""
    client = await RawClient.connect(url, client_id)
    await asyncio.gather(*(client.publish("kept", str(number).encode()) for number in range(count)))
    await client.nats.close()


async def read(url: str, client_id: str, count: int) -> list[bytes]:
    """Return the first messages of the channel."""
    client = await RawClient.connect(url, client_id)
    subscription = await client.subscribe("kept", start=pb.First)
    messages = await subscription.take(count)
    await client.nats.close()
    return [message.data for message in messages]


def test_harness_restarts_a_killed_standalone_server(cluster: Cluster, loop: ClientLoop) -> None:
    """F1: acked messages survive, and the kill is counted but not reported as an unexpected exit."""
    node = cluster.wait_leader()
    loop.call(publish(cluster.urls[0], "one", 20), timeout_s=TIMEOUT_S)
    node.kill()
    assert cluster.find_leader() is None
    with pytest.raises(WaitError, match=r"(?s)within 0.1 s: a leader.*--- server-a"):
        cluster.wait_leader(timeout_s=0.1)
    cluster.heal()
    assert cluster.wait_leader() is node
    assert len(loop.call(read(cluster.urls[0], "two", 20), timeout_s=TIMEOUT_S)) == 20
    assert (cluster.kills, cluster.unexpected_ends()) == (1, [])
    assert node.server.stop() == SIGTERM_STATUS


def test_power_cut_keeps_what_was_acked(cluster: Cluster, loop: ClientLoop) -> None:
    """F9, R8."""
    require(Capability.IMAGE_DISKS)
    cluster.wait_leader()
    loop.call(publish(cluster.urls[0], "one", 50), timeout_s=TIMEOUT_S)
    cluster.power_cut(list(cluster.nodes.values()))
    cluster.heal()
    cluster.wait_leader()
    assert len(loop.call(read(cluster.urls[0], "two", 50), timeout_s=TIMEOUT_S)) == 50
    assert cluster.unexpected_ends() == []


def test_power_cut_stops_the_servers_of_all_cluster_groups_on_a_machine() -> None:
    require(Capability.IMAGE_DISKS)
    eu, us = (NodeSettings(group=group, channels=(group,)) for group in ("eu", "us"))
    with Cluster(["a"], eu) as first, Cluster(["a"], us, beside=first) as second:
        one, other = first.wait_leader(), second.wait_leader()
        first.power_cut([one])
        assert not other.server.is_running
        for cluster in (first, second):
            cluster.heal()
        assert (first.wait_leader(), second.wait_leader()) == (one, other)
        assert (first.kills, second.kills) == (1, 1)
        assert first.unexpected_ends() == second.unexpected_ends() == []


def test_unexpected_server_exit_is_reported(cluster: Cluster) -> None:
    """R19."""
    node = cluster.wait_leader()
    subprocess.run(["kill", "-KILL", str(node.server.pid)], check=True)
    assert node.server.wait_end() == -9
    (text,) = cluster.unexpected_ends()
    assert text.startswith("server-a ended by itself with status -9")


def test_damaged_node_that_does_not_start_is_replaced(cluster: Cluster) -> None:
    """F11: the harness replaces the node as an operator would, and reports that it did."""
    node = cluster.wait_leader()
    node.kill()
    for file in node.data_directory.rglob("*.segment"):
        file.unlink()
    node.is_damaged = True
    assert cluster.heal() == ["a did not start with damaged files and was replaced by an empty node"]
    assert cluster.wait_leader() is node
    assert cluster.unexpected_ends() == []


def test_harness_can_make_a_servers_wall_clock_jump() -> None:
    """F12: the timestamps in the server's log show the jump."""
    require(Capability.COMPILER)
    with Cluster(["a"], NodeSettings(clustered=False, is_clock_faked=True)) as cluster:
        node = cluster.wait_leader()
        hour_before = node.server.lines[-1].split()[2][:2]
        node.set_clock(3600)
        node.server.stop()
        assert any(line.split()[2][:2] != hour_before for line in node.server.lines[-5:])


def test_closed_cluster_leaves_no_process_directory_mount_or_namespace() -> None:
    cluster = Cluster(["a"])
    cluster.start()
    node = cluster.wait_leader()
    pids = [node.server.pid, node.nats.pid]
    cluster.close()
    assert not any(Path(f"/proc/{pid}").exists() for pid in pids)
    assert not cluster.directory.exists()
    assert str(cluster.directory) not in Path("/proc/self/mounts").read_text()
    left = NAMESPACE_DIRECTORY.iterdir() if NAMESPACE_DIRECTORY.exists() else ()
    assert node.place.namespace not in {entry.name for entry in left}
