"""Running servers reclaim the disk space of deleted messages, and do not compact a store in steady state."""

import asyncio

import pytest

from server.protocol import stan_pb2 as pb
from tests.conformance.steps import Clients, accepted, payloads
from tests.support.commands.admin_process import stan_admin
from tests.support.effort import sized
from tests.support.servers.server_process import ServerProcess
from tests.support.servers.three_nodes import ThreeNodes

MB = 1_000_000


def body(number: int) -> bytes:
    return b"private %d " % number + bytes(50_000)


def file_bytes(server: ServerProcess) -> int:
    return sum(path.stat().st_size for path in (server.directory / "store").iterdir())


async def fill(client, channel: str, numbers: range) -> None:
    for first in numbers[::100]:
        await accepted([client.publish_nowait(channel, body(number)) for number in range(first, first + 100)])


def delete(url: str, cluster_id: str, channel: str) -> None:
    done = stan_admin("channels", "delete", channel, "--yes", "--server", url, "--cluster", cluster_id)
    assert done.status == 0, done


async def read_all(client, channel: str, count: int) -> list[bytes]:
    subscription = await client.subscribe(channel, start=pb.First)
    return payloads([await subscription.next() for _ in range(count)])


@pytest.mark.spec("O540")
@pytest.mark.asyncio
@pytest.mark.full
async def test_every_node_of_an_encrypted_cluster_compacts() -> None:
    """After a large channel is deleted, each store file shrinks, stays encrypted and loses no other message."""
    with ThreeNodes(options=("-allow_data_requests", "-encryption_key", "secret")) as nodes:
        async with Clients(nodes.url) as clients:
            client = await clients.connect(cluster_id=nodes.cluster_id)
            await fill(client, "kept", range(100))
            await fill(client, "deleted", range(sized(routine=500, full=900)))
            await asyncio.to_thread(delete, nodes.url, nodes.cluster_id, "deleted")
            count = 0
            async with asyncio.timeout(60):
                while not all("store compacted" in node.log for node in nodes.running):
                    await accepted([client.publish_nowait("meanwhile", b"%d" % count)])
                    count += 1
            clients.forget()
        for node in nodes.running:
            node.kill()
            assert 5 * MB < file_bytes(node) < 8 * MB
            assert b"private" not in (node.directory / "store" / "data.mdb").read_bytes()
        for node in nodes.nodes.values():
            node.spawn()
        nodes.wait_leader()
        async with Clients(nodes.url) as clients:
            client = await clients.connect(cluster_id=nodes.cluster_id)
            assert await read_all(client, "kept", 100) == [body(number) for number in range(100)]
            assert await read_all(client, "meanwhile", count) == [b"%d" % number for number in range(count)]


@pytest.mark.spec("O540")
@pytest.mark.asyncio
async def test_store_is_compacted_only_if_its_data_has_shrunk_and_compaction_is_enabled() -> None:
    options = ("-allow_data_requests", "-mm", "100", "--file_compact_interval", "1")
    with (
        ServerProcess(options=options) as steady,
        ServerProcess(options=(*options, "--file_compact_enabled=false")) as disabled,
        ServerProcess(options=options) as shrunk,
    ):
        for server in (steady, disabled, shrunk):
            async with Clients(server.url) as clients:
                await fill(await clients.connect(), "a", range(1000))
            if server is not steady:
                await asyncio.to_thread(delete, server.url, server.cluster_id, "a")
        shrunk.wait_for_log("store compacted")
        assert file_bytes(shrunk) < MB
        for server in (steady, disabled):
            assert "compact" not in server.log
            assert file_bytes(server) > 5 * MB
