"""Nodes with and without compression share a cluster."""

import asyncio
from pathlib import Path
from random import Random

import pytest

from server.protocol import stan_pb2 as pb
from store.lmdb import layout, records
from store.lmdb.environment import read_meta
from store.lmdb.reading.check import check_file
from tests.conformance.steps import Clients
from tests.support.cluster.agreement import RECOVERY_S, all_follow, end_alike, leader_of
from tests.support.commands.admin_process import in_process
from tests.support.servers.three_nodes import ClusterNode, ThreeNodes
from tests.support.stores.compression import compressible_bytes, has_compressed_blocks

pytestmark = pytest.mark.slow

PAYLOADS = [b"<%d>" % seq * 20_000 for seq in range(1, 21)]


def scrub_until(node: ClusterNode, text: str) -> None:
    assert in_process("scrub", f"--server=local://{node.pid}").status == 0
    node.wait_for_log(text)


@pytest.mark.spec("O1001")
@pytest.mark.asyncio
async def test_node_without_compression_heals_from_a_compressing_leader() -> None:
    with ThreeNodes(options=("-cluster_trailing_logs", "1", "-file_compress")) as nodes:
        member, compressing = await asyncio.to_thread(nodes.followers)
        async with Clients(nodes.url) as clients:
            client = await clients.connect(cluster_id=nodes.cluster_id)
            for payload in PAYLOADS:
                assert (await client.publish("kept", payload)).error == ""
            await all_follow(nodes, client.nats)
        member.options = tuple(word for word in member.options if word != "-file_compress")

        member.kill()
        member.wipe()
        member.spawn()
        await asyncio.to_thread(member.wait_for_log, "done restoring from snapshot")

        file = member.directory / "store/data.mdb"
        with file.open("r+b") as writing:
            writing.seek(writing.read().index(PAYLOADS[1]))
            writing.write(b"!")
        await asyncio.to_thread(scrub_until, member, "repaired the damaged messages 2 to 2")

        garbage = member.home / "garbage"
        garbage.write_bytes(bytes(8192))
        garbage.replace(file)
        await asyncio.to_thread(scrub_until, member, "has replaced its damaged store")
        await asyncio.to_thread(member.stop)
        assert check_file(file).state.channels["kept"].count == len(PAYLOADS)
        assert not records.may_have_compressed(read_meta(file.parent, layout.FORMAT_KEY))

        await asyncio.to_thread(compressing.stop)
        assert PAYLOADS[1] not in (compressing.directory / "store/data.mdb").read_bytes()


@pytest.mark.spec("O1001")
@pytest.mark.asyncio
@pytest.mark.timeout(300)
async def test_mixed_nodes_stay_equal_through_kills_and_catch_ups(tmp_path: Path) -> None:
    """Each node is killed while it leads, and catches up from the next one, which also serves all messages."""
    options = ("-cluster_trailing_logs", "1", "-cluster_allow_add_remove_node")
    nodes = ThreeNodes(options=options, is_patient=True, monitoring=True)
    compressing, plain, other_plain = nodes.nodes.values()
    compressing.options += ("-file_compress",)
    chance = Random(0)
    acked: list[bytes] = []

    async def publish_through(leader: ClusterNode) -> None:
        """Make a node the leader, publish more messages, and replay all of them."""
        if await leader_of(nodes) is not leader:
            command = ("cluster", "transfer", leader.node_id, "--yes", "--cluster", nodes.cluster_id)
            done = await asyncio.to_thread(in_process, *command, "--server", nodes.url)
            assert done.status == 0, done
        await asyncio.to_thread(nodes.wait_until, lambda: leader.leads_in, f"{leader.name} leads")

        async with Clients(nodes.url) as clients:
            client = await clients.connect(cluster_id=nodes.cluster_id)
            for size in (100, 3000, 20_000, 200_000) * 10:
                payload = compressible_bytes(chance, size)
                assert (await client.publish("kept", payload)).error == ""
                acked.append(payload)
            replay = await client.subscribe("kept", start=pb.First, auto_ack=True)
            for payload in acked:
                assert (await replay.next()).data == payload

    with nodes:
        await publish_through(plain)
        for killed, successor in ((plain, compressing), (compressing, other_plain), (other_plain, plain)):
            killed.kill()
            await publish_through(successor)
            await asyncio.to_thread(successor.wait_stored)
            killed.spawn()
            await asyncio.to_thread(killed.wait_for_log, "done restoring from snapshot", timeout_s=RECOVERY_S)
        await end_alike(nodes, tmp_path)
        assert [node for node in nodes.nodes.values() if has_compressed_blocks(node.directory)] == [compressing]
