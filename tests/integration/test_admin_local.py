"""`stan-admin --server local://` changes the data of servers that accept no data requests from NATS."""

import asyncio

from server.admin.connection import ClusterAddress, run_connected
from server.protocol.data_api import subject
from tests.support.admin_process import in_process
from tests.support.raw_client import RawClient
from tests.support.three_nodes import ThreeNodes, bad_lines


def test_purge_on_any_node():
    """O870, O871."""

    async def publish(url):
        async with await RawClient.connect(url, "me") as client:
            await asyncio.gather(*(client.publish_nowait("orders", b"x" * 900_000) for _ in range(3)))

    with ThreeNodes(cluster_id="test-cluster", is_patient=True) as cluster:
        asyncio.run(publish(cluster.url))
        for sequence, node in enumerate(cluster.nodes.values(), 1):
            place = ("--server", f"local://{node.pid}")
            purge = ("channels", "purge", "orders", "--to-seq", str(sequence), "--yes", *place)
            assert in_process("messages", "get", "orders", "3", "--json", *place).document["size"] == 900_000
            assert 'not "other"' in in_process(*purge, "--cluster", "other").err
            assert in_process(*purge) == (0, "purged: 1 channel, 1 message\n", "")
        for words in ("cluster peers", "channels move orders --to eu", "jetstream status"):
            assert "pass a NATS URL" in in_process(*words.split(), *place).err
        purges = subject(cluster.cluster_id, "change.channels.purge")
        assert run_connected(ClusterAddress(cluster.url), lambda link: link.has_no_subscribers(purges))
        assert bad_lines(cluster.nodes.values()) == []
