"""Tests encryption at rest with real databases: the stored data, the keys, and clusters with mixed backends."""

import asyncio
from contextlib import ExitStack

import pytest

from store.sql.database import Database
from store.sql.sealing import ENCRYPTED
from store.sql.source import parse_source
from tests.conformance.cluster_steps import make_lead, rejoin
from tests.support.clients.raw_client import RawClient
from tests.support.cluster.agreement import all_follow, leader_of
from tests.support.servers.encryption import DEADLINE_S, SECRET, admin, files_with, keys, publish, read
from tests.support.servers.failed_starts import refusal
from tests.support.servers.server_process import ServerProcess
from tests.support.servers.sql_servers import sql_options
from tests.support.servers.three_nodes import CLUSTER_ID, ThreeNodes
from tests.support.servers.warm_python import WarmProcess
from tests.support.stores.databases import created, new_server


@pytest.mark.spec("O570", "O574", "O576", "O577")
@pytest.mark.asyncio
async def test_nothing_in_the_database_is_readable_without_the_key() -> None:
    """No PostgreSQL file contains a plaintext payload, even after a key rotation.

    The server refuses to start with a wrong or missing key.
    """
    with ExitStack() as stack:
        database = new_server("postgres")
        stack.callback(database.remove)
        options = sql_options("postgres", database.created())
        server = ServerProcess(store="SQL", options=(*options, "--encrypt"), environment=keys("right"))
        stack.callback(server.kill)
        server.start()
        await publish(server.url, 1, 40)
        server.kill()
        server.environment = keys("wrong")
        assert "encryption key does not match the store" in refusal(server)
        server.environment, server.options = keys(), options
        assert "store is encrypted, key required" in refusal(server)
        server.environment = keys("new", "right")
        server.start()
        await read(server.url, 40)
        await publish(server.url, 41, 50)
        server.stop()
        server.environment = keys("new")
        server.start()
        await read(server.url, 50)
        server.stop()
        database.stop()
        assert files_with(database.folder) == []
        assert files_with(database.folder, b"orders")
        database.start()
        server.options = (*options, "--encrypt=false")
        server.start()
        await publish(server.url, 51, 60)
        await read(server.url, 60)
        server.stop()
        database.stop()
        assert files_with(database.folder)  # proves that the search works


PATIENT = "?idle_write_transaction_timeout=0"
"""A suffix for a data source, which lets a test hold locks indefinitely."""


@pytest.mark.spec("O566", "O574-O577")
@pytest.mark.asyncio
async def test_admin_command_encrypts_rekeys_and_decrypts_a_database() -> None:
    """`stan-admin encrypt` converts a database in place, so no server may be using it.

    The test kills one run midway. After that, after the key change and after decryption, a server must still read all
    messages.
    """
    source = created("mysql")
    place = ("--sql_driver", "mysql", "--sql_source", source)
    database = Database.connect(parse_source("mysql", source + PATIENT))

    def rows() -> list[bytes]:
        with database.transaction() as connection:
            return [
                bytes(data)  # type: ignore[call-overload]
                for (data,) in connection.rows("SELECT data FROM Messages ORDER BY seq")
            ]

    server = ServerProcess(store="SQL", options=sql_options("mysql", source), environment=keys())
    with ExitStack() as stack:
        stack.callback(database.close)
        stack.callback(server.remove)
        stack.callback(server.kill)
        server.start()
        await publish(server.url, 1, 40)
        assert "is in use by another process" in await admin("encrypt", *place, key="right", status=1)
        await read(server.url, 40)
        server.stop()
        with database.transaction() as connection:
            connection.rows("SELECT seq FROM Messages WHERE id=1 AND seq=30 FOR UPDATE")
            process = WarmProcess("server.admin", ["encrypt", *place], environment=keys("right"))
            stack.callback(process.stdout.close)
            async with asyncio.timeout(DEADLINE_S):
                while not rows()[4].endswith(ENCRYPTED):  # a large one: the piece with the 30th comes behind it
                    assert process.poll() is None
                    await asyncio.sleep(0.05)
            assert "is in use by another process" in refusal(server)
            process.kill()
            process.wait(DEADLINE_S)
        assert any(SECRET in row for row in rows())
        assert "store is encrypted, key required" in refusal(server)
        server.environment = keys("right")
        server.start()
        await read(server.url, 40)
        server.stop()
        assert "does not match" in await admin("encrypt", *place, key="wrong", status=1)
        await admin("encrypt", *place, key="right")
        assert not any(SECRET in row for row in rows())
        await admin("encrypt", *place, key="new", old="right")
        assert "encryption key does not match the store" in refusal(server)
        server.environment = keys("new")
        server.start()
        await read(server.url, 40)
        await publish(server.url, 41, 50)
        server.stop()
        await admin("encrypt", "--off", *place, key="new")
        server.environment = keys()
        server.start()
        await read(server.url, 50)


async def lead(nodes: ThreeNodes, client: RawClient, node_id: str) -> None:
    """Make that node the leader."""
    if await leader_of(nodes) is not nodes[node_id]:
        await make_lead(nodes, client, nodes[node_id], node_id.encode())


@pytest.mark.spec("O422", "O569", "O579")
@pytest.mark.asyncio
@pytest.mark.full
async def test_encrypted_sql_and_file_nodes_restore_each_others_snapshots() -> None:
    """Each node has its own encryption key.

    A wiped node must therefore restore the snapshot of a node with a different key, and must not leave plaintext
    payloads in its directory.
    """
    nodes = ThreeNodes(options=("-cluster_trailing_logs", "0"))
    for node_id in nodes.nodes:
        nodes[node_id].environment = keys(f"key of {node_id}")
        nodes[node_id].options += ("--encrypt",)
    nodes["a"].options += sql_options("postgres", created("postgres"))
    with nodes:
        async with await RawClient.connect(nodes.url, "app", cluster_id=CLUSTER_ID) as client:
            last = 0
            for lost, source in (("a", "b"), ("b", "a")):
                await lead(nodes, client, source)
                await all_follow(nodes, client.nats)
                node = nodes[lost]
                await asyncio.to_thread(node.stop)
                node.wipe()
                if lost == "a":
                    node.options = (*node.options[:-6], *sql_options("postgres", created("postgres")))
                await publish(nodes.url, last + 1, last + 20, cluster_id=CLUSTER_ID)
                last += 20
                await rejoin(nodes, node)
                await all_follow(nodes, client.nats)
                await lead(nodes, client, lost)
                await read(nodes.url, last, cluster_id=CLUSTER_ID)
        for node in nodes.nodes.values():
            node.kill()
            assert files_with(node.home, SECRET) == []
