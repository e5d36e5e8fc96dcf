"""Encryption at rest with real servers: the data on disk, the keys that open it, and clusters with mixed keys."""

import asyncio
import os
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.conformance.cluster_steps import make_lead, rejoin
from tests.support.clients.raw_client import RawClient
from tests.support.cluster.agreement import all_follow, end_alike, leader_of
from tests.support.servers.encryption import KEY, SECRET, admin, files_with, keys, publish, read
from tests.support.servers.failed_starts import refusal
from tests.support.servers.server_process import ServerProcess
from tests.support.servers.three_nodes import CLUSTER_ID, ClusterNode, ThreeNodes


@pytest.fixture
def server(tmp_path: Path) -> Iterator[ServerProcess]:
    """Create a server with encryption and a data directory, without starting it."""
    made = ServerProcess(directory=tmp_path / "data", options=("--encrypt",), environment=keys("right"))
    yield made
    made.kill()


@pytest.mark.spec("O570-O572", "O576", "O577")
@pytest.mark.asyncio
async def test_nothing_on_disk_is_readable_without_the_key(server: ServerProcess) -> None:
    """No file contains a plaintext payload while the server runs, or after a kill or a stop.

    The server refuses to start with a wrong or missing key, and the messages stay readable with the right one.
    """
    server.start()
    await publish(server.url, 1, 40)
    assert files_with(server.directory) == []
    children = Path(f"/proc/{server.pid}/task/{server.pid}/children").read_text().split()
    assert children
    assert not any(KEY.encode() in Path(f"/proc/{child}/environ").read_bytes() for child in children)
    os.kill(server.pid, signal.SIGHUP)
    server.wait_for_log("Reloaded: nothing has changed")
    server.kill()
    assert "right" not in server.log
    assert files_with(server.directory) == []
    server.environment = keys("wrong")
    assert "encryption key does not match the store" in refusal(server)
    server.environment, server.options = keys(), ()
    assert "store is encrypted, key required" in refusal(server)
    server.environment = keys("right")
    server.start()
    await read(server.url, 40)
    await publish(server.url, 41, 50)
    server.stop()
    assert files_with(server.directory) == []
    assert files_with(server.directory, b"orders")  # names are readable in the store, which a stop brings up to date


@pytest.mark.asyncio
async def test_memory_store_encrypts_its_temporary_file() -> None:
    """The memory store keeps messages in an unnamed file, which may be on a disk."""
    with ServerProcess(store="MEMORY", options=("--encrypt",), environment=keys("right")) as server:
        await publish(server.url, 1, 40)
        await read(server.url, 40)
        files = [path for path in Path(f"/proc/{server.pid}/fd").iterdir() if "data.mdb" in str(path.readlink())]
        assert files
        assert not any(SECRET in path.read_bytes() for path in files)


@pytest.mark.spec("O574", "O575", "O577", "O578")
@pytest.mark.asyncio
async def test_encryption_can_be_enabled_rekeyed_and_disabled_later(server: ServerProcess) -> None:
    """`--encrypt` affects only new messages, and `stan-admin encrypt` converts stored ones."""
    server.options = ()
    server.start()
    await publish(server.url, 1, 20)
    assert files_with(server.directory)
    server.stop()
    server.options = ("--encrypt", "--encryption_cipher", "chacha")
    server.start()
    await publish(server.url, 21, 40)
    await read(server.url, 40)
    server.stop()
    assert files_with(server.directory)
    await admin("encrypt", "--dir", server.directory, key="right")
    assert files_with(server.directory) == []
    assert "key required" in await admin("verify", server.directory, status=1)
    assert "does not match" in await admin("verify", server.directory, status=1, key="wrong")
    assert "messages" in await admin("verify", server.directory, key="right")
    server.environment = keys("new", "older\nright")
    server.start()
    await publish(server.url, 41, 50)
    server.kill()
    server.environment = keys("right")
    assert "encryption key does not match the store" in refusal(server)
    server.environment = keys("new")
    server.start()
    await read(server.url, 50)
    server.stop()
    server.options = ("--encrypt=false",)
    server.start()
    await publish(server.url, 51, 60)
    await read(server.url, 60)
    server.stop()
    assert files_with(server.directory)
    await admin("encrypt", "--off", "--dir", server.directory, key="new")
    server.environment = keys()
    server.start()
    await read(server.url, 60)


@pytest.mark.asyncio
async def test_backup_is_encrypted_and_needs_the_key_only_for_verify_and_restore(
    server: ServerProcess, tmp_path: Path
) -> None:
    server.start()
    await publish(server.url, 1, 20)
    (tmp_path / "backups").mkdir()
    backup = tmp_path / "backups" / "one"
    await admin("backup", "--dir", server.directory, backup)
    assert files_with(tmp_path) == []
    for command in (("verify", backup), ("restore", backup, "--dir", tmp_path / "new")):
        assert "store is encrypted, key required: set NATS_STREAMING_ENCRYPTION_KEY" in await admin(*command, status=1)
    assert "does not match" in await admin("restore", backup, "--dir", tmp_path / "new", status=1, key="wrong")
    await admin("verify", backup, key="right")
    await admin("restore", backup, "--dir", tmp_path / "new", "--encryption_key", "right")
    assert files_with(tmp_path) == []
    with ServerProcess(directory=tmp_path / "new", environment=keys("right")) as restored:
        await read(restored.url, 20)
        await publish(restored.url, 21, 22)
    assert files_with(tmp_path) == []


@pytest.mark.spec("O422", "O579")
@pytest.mark.asyncio
async def test_snapshots_are_readable_between_nodes_with_different_encryption_keys(tmp_path: Path) -> None:
    """Each node encrypts its store with its own key and cipher, or not at all.

    A node whose data was erased must still be able to catch up from the leader's Raft snapshot.
    """
    nodes = ThreeNodes(options=("-cluster_trailing_logs", "0"))
    for node, cipher in zip(nodes.nodes.values(), ("aes", "chacha", "aes"), strict=True):
        node.environment = keys(f"key of {node.node_id}")
        node.options += ("--encrypt", "--encryption_cipher", cipher)
    with nodes:
        async with await RawClient.connect(nodes.url, "app", cluster_id=CLUSTER_ID) as client:
            leader = await leader_of(nodes)
            first, second = await asyncio.to_thread(nodes.followers)
            last = 0

            async def replace(node: ClusterNode) -> None:
                """Erase the node's data and restart it after more messages were published."""
                nonlocal last
                await all_follow(nodes, client.nats)
                await asyncio.to_thread(node.stop)
                node.wipe()
                await publish(nodes.url, last + 1, last + 20, cluster_id=CLUSTER_ID)
                last += 20
                await rejoin(nodes, node)

            await replace(first)
            assert files_with(first.home) == files_with(leader.home) == []
            second.environment = keys()
            second.options = second.options[:-3]
            await replace(second)
            await asyncio.to_thread(nodes.wait_until, lambda: files_with(second.home), "plain data")
            await make_lead(nodes, client, second, b"last")
            await read(nodes.url, last, cluster_id=CLUSTER_ID)
            await replace(first)
            assert files_with(first.home) == files_with(leader.home) == []
            await all_follow(nodes, client.nats)
            first.stop()
            await admin("encrypt", "--dir", first.directory, key=f"key of {first.node_id}")
            first.spawn()
            await make_lead(nodes, client, first, b"again")
            await read(nodes.url, last, cluster_id=CLUSTER_ID)
        await end_alike(nodes, tmp_path)
