"""While its volume is frozen, as for a snapshot, the server keeps serving requests that need no write."""

import asyncio
import urllib.request
from contextlib import ExitStack, closing

import pytest

from server.protocol import stan_pb2 as pb
from server.storage.space.disk_watch import MEASURE_INTERVAL_S
from tests.support.clients.raw_client import RawClient
from tests.support.cluster import capabilities
from tests.support.cluster.capabilities import Capability
from tests.support.cluster.disks import ImageDisk, run_directory
from tests.support.servers.server_process import READY_TEXT, ServerProcess
from tests.support.servers.three_nodes import CLUSTER_ID, ThreeNodes, bad_lines
from tests.support.stores.cold_stores import wholly_cached

pytestmark = pytest.mark.skipif(
    Capability.IMAGE_DISKS in capabilities.missing(), reason="no disk images can be mounted"
)

DEADLINE_S = 30
WARM_UP_WRITES = 128
ENDPOINTS = (
    "/healthz?kind=live",
    "/streaming/serverz",
    "/streaming/channelsz?subs=1",
    "/streaming/statusz",
    "/metrics",
)


@pytest.fixture
def disk():
    with closing(ImageDisk(run_directory())) as image:
        yield image


async def keep_asking(server, client):
    """Ping the server and query it for longer than the interval of its periodic work."""
    for _ in range(5):
        await asyncio.sleep(MEASURE_INTERVAL_S / 2)
        assert (await client.ping(timeout_s=DEADLINE_S)).error == ""
        for path in ENDPOINTS:
            with urllib.request.urlopen(server.monitoring_url + path, timeout=DEADLINE_S) as response:
                assert response.status == 200


@pytest.mark.spec("O885")
@pytest.mark.asyncio
@pytest.mark.parametrize("is_publishing", [False, True])
async def test_server_answers_requests_and_delivers_stored_messages_while_disk_writes_block(disk, is_publishing):
    """The file system with the store and the log file is frozen. Publishes are acked only after it is thawed."""
    with ServerProcess(directory=disk.path / "data") as server:
        async with await RawClient.connect(server.port, "filler") as client:
            for _ in range(20):
                await client.publish("old", bytes(100_000))
    log = disk.path / "stan.log"
    with ServerProcess(
        directory=disk.path / "data", monitoring=True, options=("-SV", "-l", str(log))
    ).spawned() as server:
        async with asyncio.timeout(DEADLINE_S):
            while not (log.exists() and READY_TEXT in log.read_text()):
                await asyncio.sleep(0.05)
        async with await RawClient.connect(server.port, "app") as client:
            # A subscription that misses the page cache once keeps reading ahead in transactions, which a freeze blocks.
            with wholly_cached(disk.path / "data"):
                old = await client.subscribe("old", start=pb.First, max_in_flight=1, auto_ack=False)
                await old.wait_count(1)
            for _ in range(WARM_UP_WRITES):
                await client.publish("new", b"x")
            with wholly_cached(disk.path / "data"), disk.frozen():
                waiting = [client.publish_nowait(name, b"x") for name in ("new", "newer")] if is_publishing else []
                await keep_asking(server, client)
                for seq in range(1, 20):
                    old.ack(seq)
                    await old.wait_count(seq + 1, timeout_s=DEADLINE_S)
                assert not any(answer.done() for answer in waiting)
            assert [answer.error for answer in await asyncio.gather(*waiting)] == [""] * len(waiting)


@pytest.mark.full
@pytest.mark.spec("O885", "F18")
@pytest.mark.asyncio
async def test_cluster_keeps_acknowledging_while_the_fast_volume_of_a_follower_is_frozen():
    """Each follower is frozen in turn, so the second pause needs the first follower for the quorum."""
    with ExitStack() as stack:
        cluster = ThreeNodes(is_patient=True)
        disks = {name: stack.enter_context(closing(ImageDisk(run_directory()))) for name in cluster.nodes}
        for name, node in cluster.nodes.items():
            node.home.symlink_to(disks[name].path)
        leader = stack.enter_context(cluster).wait_leader()
        async with await RawClient.connect(cluster.nats.port, "app", cluster_id=CLUSTER_ID) as client:

            async def publish_steadily():
                for _ in range(WARM_UP_WRITES):
                    assert (await client.publish("orders", b"x")).error == ""
                    await asyncio.sleep(0.005)

            for name in sorted(disks.keys() - {leader.node_id}):
                await publish_steadily()
                with disks[name].frozen():
                    await publish_steadily()
        assert len(cluster.running) == 3
        assert bad_lines(cluster.running) == []
