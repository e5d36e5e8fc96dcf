"""A cluster node that finds its files damaged at startup stays out of Raft, and is rebuilt by the others (O930)."""

import os
import signal
from contextlib import ExitStack
from pathlib import Path

import pytest

from server.protocol import stan_pb2 as pb
from tests.conformance.steps import publish_numbered
from tests.support.clients.raw_client import RawClient
from tests.support.cluster.agreement import end_alike
from tests.support.cluster.damage_rounds import Rounds
from tests.support.commands.admin_process import in_process
from tests.support.monitoring.pages import fetch
from tests.support.network.ports import free_port
from tests.support.servers.three_nodes import ClusterNode, ThreeNodes

WAITS = "this node does not vote"
REBUILT = "this node has been rebuilt"


def contents(directory: Path) -> dict[Path, bytes]:
    return {path: path.read_bytes() for pattern in ("*.segment", "data.mdb") for path in directory.rglob(pattern)}


def zero_page(node: ClusterNode, pattern: str, text: bytes = b"") -> None:
    (file,) = node.home.rglob(pattern)
    with file.open("r+b") as opened:
        opened.seek(opened.read().index(text) // 4096 * 4096)
        opened.write(bytes(4096))


@pytest.mark.spec("O930")
@pytest.mark.asyncio
async def test_damaged_node_gives_no_vote_to_a_node_that_lacks_messages(tmp_path: Path) -> None:
    """Only two nodes have the messages, and the intact one returns last. The damaged one has no --encrypt."""
    nodes = ThreeNodes(options=("--encrypt",))
    for node in nodes.nodes.values():
        node.environment = os.environ | {"NATS_STREAMING_ENCRYPTION_KEY": "key"}
    with nodes:
        intact, (damaged, lagging) = nodes.wait_leader(), nodes.followers()
        lagging.wait_for_log("configuration members=")
        lagging.stop()
        async with await RawClient.connect(nodes.url, "app", cluster_id=nodes.cluster_id) as client:
            await publish_numbered(client, "orders", 300)
        damaged.kill()
        intact.kill()
        os.truncate(next(damaged.log_path.rglob("*.segment")), 1024)
        damaged.options = tuple(word for word in damaged.options if word != "--encrypt")
        before, damaged.monitoring_port = contents(damaged.home), free_port()
        lagging.spawn()
        for _ in range(2):
            assert damaged.stop() in (None, 143)
            damaged.spawn()
            damaged.wait_for_log(WAITS)
        assert contents(damaged.home) == before
        status = in_process("status", "--monitor", damaged.monitoring_url).out
        assert WAITS in status
        assert "manual repair if-it-does-not-heal" in status
        intact.spawn()
        damaged.wait_for_log(REBUILT)
        damaged.wait_for_log("Messages are encrypted at rest")
        assert "stan_store_repairs_total 1" in fetch(f"{damaged.monitoring_url}/metrics").text
        assert list(damaged.home.rglob("damaged.*")) == []
        async with await RawClient.connect(nodes.url, "reader", cluster_id=nodes.cluster_id) as client:
            received = await (await client.subscribe("orders", start=pb.First)).take(300)
        assert [(one.sequence, int(one.data)) for one in received] == [(seq, seq) for seq in range(1, 301)]
        await end_alike(nodes, tmp_path)


@pytest.mark.spec("O931")
@pytest.mark.asyncio
async def test_store_is_verified_after_a_crash_and_replaced_only_if_it_is_damaged(tmp_path: Path) -> None:
    """A damaged page can crash LMDB at every start, although opening the store does not notice it."""
    with ThreeNodes(is_patient=True) as nodes:
        node = nodes.followers()[0]
        async with await RawClient.connect(nodes.url, "app", cluster_id=nodes.cluster_id) as client:
            assert (await client.publish("orders", b"payload" * 5000)).error == ""
        nodes.wait_until(lambda: b"payload" in b"".join(contents(node.directory).values()), "the message is stored")
        node.stop()  # the message is now committed to the store
        node.spawn()
        node.wait_for_log("Message store is")
        for is_damaged in (False, True):
            os.kill(node.pid, signal.SIGSEGV)
            nodes.wait_until(lambda: not node.is_running, "the crash")
            assert WAITS not in node.log
            if is_damaged:
                zero_page(node, "data.mdb", b"payload")
            node.spawn()
            node.wait_for_log("verifying the store, because the last run ended with: Fatal Python error")
            node.wait_for_log(REBUILT if is_damaged else "Message store is")
        assert "two processes" not in nodes.wait_leader().log
        await end_alike(nodes, tmp_path)


@pytest.mark.spec("F11")
def test_cluster_under_traffic_heals_damage_on_every_node(tmp_path: Path) -> None:
    """tools/soak damage runs more rounds."""
    with ExitStack() as stack:
        rounds = Rounds("all", 2, stack)
        assert rounds.run()["repaired"] >= 3
        rounds.finish(tmp_path)
