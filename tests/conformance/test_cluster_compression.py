"""What release 0.10.0 does with a compressing leader, and with that leader's store."""

import asyncio
import os
import subprocess
import sys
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
from tests.support.servers.releases import Release, former  # noqa: F401  a fixture
from tests.support.servers.three_nodes import ClusterNode, ThreeNodes
from tests.support.stores.compression import compressible_bytes, has_compressed_blocks
from tests.unit.store.builders import opened

pytestmark = [pytest.mark.slow, pytest.mark.parametrize("former", ["41da12d"], indirect=True)]

PAYLOADS = [b"<%d>" % seq * 20_000 for seq in range(1, 21)]

RECEIVE_SNAPSHOT = """
import pathlib, sys
from store.lmdb.snapshots.snapshot import StoreIdentity, prepare_copy
identity = StoreIdentity("test-cluster", "b", "i")
prepare_copy(pathlib.Path(sys.argv[1]), identity, is_synced=False, keyring_of=lambda _: None)
"""


def scrub_until(node: ClusterNode, text: str) -> None:
    assert in_process("scrub", f"--server=local://{node.pid}").status == 0
    node.wait_for_log(text)


@pytest.mark.spec("O1001")
@pytest.mark.asyncio
async def test_previous_release_heals_from_a_compressing_leader_but_refuses_its_store(
    former: Release,  # noqa: F811
) -> None:
    with ThreeNodes(options=("-cluster_trailing_logs", "1", "-file_compress")) as nodes:
        member, compressing = await asyncio.to_thread(nodes.followers)
        async with Clients(nodes.url) as clients:
            client = await clients.connect(cluster_id=nodes.cluster_id)
            for payload in PAYLOADS:
                assert (await client.publish("kept", payload)).error == ""
            await all_follow(nodes, client.nats)
        for node in (member, compressing):
            node.fork_host = former.host
            node.options = tuple(word for word in node.options if word != "-file_compress")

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
        file = compressing.directory / "store/data.mdb"
        before = file.read_bytes()
        assert PAYLOADS[1] not in before
        compressing.spawn()
        assert await asyncio.to_thread(compressing.wait_end) == 1
        assert "has format version 2" in compressing.log
        assert file.read_bytes() == before


@pytest.mark.spec("O1001")
def test_previous_release_refuses_a_whole_snapshot(former: Release, tmp_path: Path) -> None:  # noqa: F811
    snapshot = tmp_path / "snapshot"
    snapshot.mkdir()
    with opened(tmp_path, is_compressing=True) as (store, _):
        store.copy(snapshot)
    command = [sys.executable, "-c", RECEIVE_SNAPSHOT, snapshot]
    done = subprocess.run(command, env=os.environ | former.host.variables, capture_output=True, text=True, check=False)
    assert "has format version 2" in done.stderr


@pytest.mark.spec("O1001")
@pytest.mark.asyncio
@pytest.mark.timeout(300)
async def test_mixed_nodes_stay_equal_through_kills_and_catch_ups(former: Release, tmp_path: Path) -> None:  # noqa: F811
    """Each node is killed while it leads, and catches up from the next one, which also serves all messages."""
    options = ("-cluster_trailing_logs", "1", "-cluster_allow_add_remove_node")
    nodes = ThreeNodes(options=options, is_patient=True, monitoring=True)
    compressing, previous, plain = nodes.nodes.values()
    compressing.options += ("-file_compress",)
    previous.fork_host = former.host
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
        await publish_through(previous)
        for killed, successor in ((previous, compressing), (compressing, plain), (plain, previous)):
            killed.kill()
            await publish_through(successor)
            await asyncio.to_thread(successor.wait_stored)
            killed.spawn()
            await asyncio.to_thread(killed.wait_for_log, "done restoring from snapshot", timeout_s=RECOVERY_S)
        await end_alike(nodes, tmp_path)
        assert [node for node in nodes.nodes.values() if has_compressed_blocks(node.directory)] == [compressing]
