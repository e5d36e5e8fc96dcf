"""A cluster finds damage in the stores of its running nodes, and heals it (B238, O910 to O913)."""

import asyncio
import json
import subprocess
import sys
from pathlib import Path

import pytest

from server.protocol import stan_pb2 as pb
from store.lmdb.reading.check import check_file
from tests.conformance.cluster_steps import make_lead
from tests.conformance.steps import Clients
from tests.support.cluster.agreement import all_follow, leader_of
from tests.support.monitoring.pages import fetch, wait_page
from tests.support.network.ports import free_port
from tests.support.servers.three_nodes import ClusterNode, ThreeNodes

pytestmark = [pytest.mark.slow, pytest.mark.asyncio]

PAYLOADS = [b"<%d>" % seq * 100_000 for seq in range(1, 5)]
"""Each is a block of its own, and needs two chunks."""

REPLACED = "this node has replaced its damaged store with a snapshot"


def data_file(node: ClusterNode) -> Path:
    return node.directory / "store" / "data.mdb"


async def damage(node: ClusterNode, marker: bytes) -> None:
    """Wait until `marker` is in the node's data file, and flip a bit in it."""
    async with asyncio.timeout(30):
        while (at := data_file(node).read_bytes().find(marker)) < 0:
            await asyncio.sleep(0.05)
    with data_file(node).open("r+b") as file:
        file.seek(at)
        file.write(bytes([marker[0] ^ 1]))


async def filled(nodes: ThreeNodes, clients: Clients):
    client = await clients.connect(cluster_id=nodes.cluster_id)
    for payload in PAYLOADS:
        assert (await client.publish("kept", payload)).error == ""
    await all_follow(nodes, client.nats)
    return client


async def scrub(node: ClusterNode) -> dict[str, object]:
    command = [sys.executable, "-m", "server.admin", "scrub", f"--server=local://{node.pid}", "--json"]
    return json.loads(await asyncio.to_thread(subprocess.check_output, command))


async def verified_counts(nodes: ThreeNodes) -> list[int]:
    await asyncio.gather(*(asyncio.to_thread(node.stop) for node in nodes.running))
    return [check_file(data_file(node)).state.channels["kept"].count for node in nodes.nodes.values()]


@pytest.mark.spec("B238", "O911", "O913")
async def test_leader_repairs_a_message_while_its_subscriber_waits() -> None:
    with ThreeNodes() as nodes:
        async with Clients(nodes.url) as clients:
            client = await filled(nodes, clients)
            damaged = (await asyncio.to_thread(nodes.followers))[0]
            await asyncio.to_thread(damaged.stop)
            await damage(damaged, PAYLOADS[1])
            damaged.monitoring_port = free_port()
            damaged.spawn()
            await asyncio.to_thread(damaged.wait_for_log, "Store location")
            await make_lead(nodes, client, damaged, b"taken")
            subscription = await client.subscribe("kept", durable_name="d", start=pb.First)
            await subscription.wait_count(len(PAYLOADS))
            assert [message.data for message in subscription.received] == PAYLOADS
            await asyncio.to_thread(
                wait_page,
                f"{damaged.monitoring_url}/streaming/statusz",
                lambda status: [problem["kind"] for problem in status["problems"]] == ["store_repaired"],
            )
            assert "\nstan_store_repairs_total 1\n" in fetch(f"{damaged.monitoring_url}/metrics").text


@pytest.mark.spec("O911", "O912", "O913")
async def test_scrub_heals_messages_on_all_nodes_and_a_replaced_file() -> None:
    with ThreeNodes() as nodes:
        async with Clients(nodes.url) as clients:
            await filled(nodes, clients)
            for node, payload in zip(nodes.running, PAYLOADS, strict=False):
                await damage(node, payload)
            assert await scrub(nodes.running[0]) == {"started": ["a", "b", "c"], "refused": {}}
            for seq, node in enumerate(nodes.running, 1):
                await asyncio.to_thread(node.wait_for_log, f"repaired the damaged messages {seq} to {seq}")
            leader = await leader_of(nodes)
            (garbage := leader.home / "garbage").write_bytes(bytes(8192))
            garbage.replace(data_file(leader))
            await scrub(leader)
            await asyncio.to_thread(leader.wait_for_log, REPLACED)
        assert await verified_counts(nodes) == [len(PAYLOADS)] * 3


@pytest.mark.spec("O910")
async def test_replacement_joins_under_a_damaged_leader() -> None:
    """The request for a snapshot makes the leader scrub."""
    with ThreeNodes(options=("-cluster_trailing_logs", "1", "-file_scrub_interval", "0")) as nodes:
        async with Clients(nodes.url) as clients:
            await filled(nodes, clients)
            leader, (replaced, _) = await leader_of(nodes), await asyncio.to_thread(nodes.followers)
            await damage(leader, PAYLOADS[-1])
            replaced.kill()
            replaced.wipe()
            replaced.spawn()
            await asyncio.to_thread(leader.wait_for_log, "repaired the damaged messages 4 to 4")
            await asyncio.to_thread(replaced.wait_for_log, "done restoring from snapshot")
        assert await verified_counts(nodes) == [len(PAYLOADS)] * 3
