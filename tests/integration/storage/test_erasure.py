"""The manual's procedure erases the payloads of a deleted channel from all files."""

import asyncio
import os
from pathlib import Path
from random import Random

import pytest

from server.protocol import stan_pb2 as pb
from tests.support.clients.raw_client import RawClient
from tests.support.commands.admin_process import stan_admin
from tests.support.monitoring.pages import wait_page
from tests.support.network.ports import free_port
from tests.support.servers.server_process import ServerProcess
from tests.support.servers.three_nodes import ThreeNodes

SECRET, KEPT = b"<secret>", b"<kept>"
CHANNELS = 40
KEY = {"NATS_STREAMING_ENCRYPTION_KEY": "key"}


def files_with(text: bytes, directory: Path) -> list[str]:
    return [path.name for path in directory.rglob("*") if path.is_file() and text in path.read_bytes()]


async def fill_and_delete(url: str, server: ServerProcess) -> dict[str, bytes]:
    """Store both kinds of payload in blocks of about a page, delete the secret ones, and return the others.

    LMDB reuses the buffers of such pages without clearing them, so a secret can remain behind a later, shorter value.
    """
    random, kept = Random(0), {}
    async with await RawClient.connect(url, "writer", cluster_id=server.cluster_id) as client:
        for number in range(CHANNELS):
            assert (await client.publish(f"secret.{number}", SECRET * random.randrange(100, 500))).error == ""
        deletion = ("channels", "delete", "secret.*", "--yes", "--server", f"local://{server.pid}")
        assert (await asyncio.to_thread(stan_admin, *deletion)).status == 0
        for number in range(CHANNELS):
            kept[f"kept.{number}"] = data = KEPT * random.randrange(100, 500)
            assert (await client.publish(f"kept.{number}", data)).error == ""
    return kept


async def check_served(url: str, cluster_id: str, kept: dict[str, bytes]) -> None:
    async with await RawClient.connect(url, "reader", cluster_id=cluster_id) as client:
        for channel, data in kept.items():
            assert (await (await client.subscribe(channel, start=pb.First)).next()).data == data


@pytest.mark.asyncio
@pytest.mark.spec("O1010")
@pytest.mark.parametrize("command", ["compact", "encrypt --off", "encrypt"])
async def test_rewritten_directory_has_no_deleted_payload(tmp_path: Path, command: str) -> None:
    """With encryption, the other payloads are not readable either."""
    with ServerProcess(directory=tmp_path) as server:
        kept = await fill_and_delete(server.url, server)
        server.stop()
    assert files_with(SECRET, tmp_path)
    encrypts = command == "encrypt"
    variables = KEY if encrypts else {}
    done = stan_admin(*command.split(), "--dir", str(tmp_path), "--yes", **KEY)
    assert done.status == 0, done
    assert files_with(SECRET, tmp_path) == []
    assert files_with(KEPT, tmp_path) == ["data.mdb"] * (not encrypts)
    with ServerProcess(directory=tmp_path, environment=os.environ | variables) as server:
        await check_served(server.url, server.cluster_id, kept)


@pytest.mark.asyncio
@pytest.mark.full
async def test_cluster_is_rewritten_one_node_at_a_time() -> None:
    nodes = ThreeNodes(is_patient=True)
    for node in nodes.nodes.values():
        node.monitoring_port = free_port()
    with nodes:
        kept = await fill_and_delete(nodes.url, nodes.wait_leader())
        for node in (*nodes.followers(), nodes.wait_leader()):
            wait_page(f"{node.monitoring_url}/streaming/channelsz", lambda page: page.get("names") == sorted(kept))
            node.stop()
            assert files_with(SECRET, node.home)
            assert stan_admin("compact", "--dir", str(node.directory)).status == 0
            node.spawn()
            nodes.wait_ready()
        await check_served(nodes.url, nodes.cluster_id, kept)
        for node in nodes.nodes.values():
            node.kill()
            assert files_with(SECRET, node.home) == []
