"""What operators see of a node that copies missing messages from the leader."""

import asyncio
import json
import os
from contextlib import ExitStack
from pathlib import Path

import pytest

from server.storage.backup.salvage import open_copy
from store.lmdb.environment import read_store_identity
from store.machine import catch_up
from tests.conformance.cluster_steps import make_lead, read_all
from tests.conformance.steps import Clients
from tests.support.commands.admin_process import in_process
from tests.support.disks.volumes import remount, volume
from tests.support.monitoring.pages import fetch
from tests.support.servers.server_process import ServerProcess
from tests.support.servers.three_nodes import CLUSTER_ID, ThreeNodes

pytestmark = [pytest.mark.asyncio, pytest.mark.slow]

BODY = os.urandom(500_000)
RESTORED = "done restoring from snapshot"


@pytest.mark.spec("O980", "O982", "O983")
async def test_incomplete_store_is_reported_salvaged_and_refused_until_it_is_complete(tmp_path: Path) -> None:
    """A small volume prevents the copy, and the test then flags the intact store."""
    nodes = ThreeNodes(options=("-cluster_trailing_logs", "5"), monitoring=True)
    node, backup = nodes["c"], str(tmp_path / "backup")
    with ExitStack() as stack:
        stack.callback(nodes.close)
        stack.enter_context(volume(node.home, 32))
        stack.enter_context(nodes)
        async with Clients(nodes.url) as clients:
            client = await clients.connect(cluster_id=CLUSTER_ID)
            await client.publish("old", b"kept")
            await asyncio.to_thread(node.wait_for_log, "configuration members=")
            serverz = f"{node.monitoring_url}/streaming/serverz"
            await asyncio.to_thread(
                nodes.wait_until, lambda: json.loads(fetch(serverz).text)["total_msgs"], "a message"
            )
            await asyncio.to_thread(node.stop)
            await asyncio.to_thread(nodes.wait_leader)
            for body in [BODY] * 70 + [b"last"]:
                assert (await client.publish("new", body, timeout_s=30)).error == ""
            for other in nodes.running:
                await asyncio.to_thread(other.wait_stored)
            node.spawn()
            await asyncio.to_thread(node.wait_for_log, "because its volume has no room for them")

            assert "\nstan_catch_up_remaining_bytes 3" in fetch(f"{node.monitoring_url}/metrics").text
            status = " ".join("".join(in_process("status", "--monitor", node.monitoring_url)[1:]).split())
            assert "MB left, but its volume has no room" in status
            assert "purge" not in status
            await asyncio.to_thread(node.kill)
            assert in_process("backup", "--dir", str(node.directory), str(tmp_path / "intact")).status == 0
            identity = read_store_identity(node.directory / "store")
            assert identity is not None
            with open_copy(node.directory, identity, None) as store:
                catch_up.flag(store.state)
            assert "store is incomplete" in in_process("backup", "--dir", str(node.directory), backup).err
            saved = in_process("backup", "--survivor", "--json", "--dir", str(node.directory), backup).document
            assert "store is incomplete" in saved["losses"][0]

            remount(node.home, "size=256m")
            node.spawn()
            await asyncio.to_thread(node.wait_for_log, RESTORED)
            await make_lead(nodes, client, node, b"complete")
            assert [message.data for message in await read_all(client, "new", b"last")] == [BODY] * 70 + [b"last"]

    assert in_process("restore", backup, "--dir", str(tmp_path / "restored"), "--yes").status == 0
    with ServerProcess(directory=tmp_path / "restored", cluster_id=CLUSTER_ID) as server:
        async with Clients(server.url) as clients:
            assert len(await read_all(await clients.connect(cluster_id=CLUSTER_ID), "old", b"kept")) == 1
