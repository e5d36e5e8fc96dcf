"""Tests the SQL store with real databases and unmodified clients (O520 to O526, O565)."""

import asyncio
import os
from contextlib import ExitStack, closing
from pathlib import Path

import psycopg
import pytest

from server.config.models.encryption import KEY_VARIABLE
from server.protocol import stan_pb2 as pb
from store.sql.database import Database
from store.sql.source import parse_source
from tests.support.clients.builds import python_client
from tests.support.clients.raw_client import RawClient
from tests.support.clients.worker import ClientWorker, data_of, publish_all
from tests.support.commands.admin_process import stan_admin
from tests.support.monitoring.pages import page
from tests.support.network.nats_process import NatsProcess
from tests.support.network.raw_nats import RawNats
from tests.support.original.former_server import leave_as_original
from tests.support.original.store import message as original_message
from tests.support.original.tables import OriginalTables, fill_as_original
from tests.support.servers.server_process import SIGTERM_STATUS, ServerProcess
from tests.support.servers.sql_servers import DEADLINE_S, FULL_COUNT, drivers, sql_options
from tests.support.servers.three_nodes import ThreeNodes
from tests.support.stores.databases import DRIVERS, created, new_pooler

ACK_WAIT_S = 4
"""A pending message is redelivered this long after it was sent, even across a restart."""


@pytest.mark.spec("O520")
@pytest.mark.parametrize("place", [*DRIVERS, "pooler"])
def test_durable_resumes_after_restarts(place: str, names: str) -> None:
    """After a kill and after a graceful stop, the SQL store redelivers only the unacknowledged message."""
    options = (
        sql_options("postgres", new_pooler().created()) if place == "pooler" else sql_options(place, created(place))
    )
    with ServerProcess(store="SQL", options=options) as server, ClientWorker(python_client(), names) as client:
        client.connect(server.url, names)
        client.subscribe("open", names, "first", durable="open", ack_wait_s=1, manual=True)
        publish_all(client, names, "m1", "m2", "m3")
        client.wait_messages("open", 3)
        for sequence in (1, 3):
            client.call("acked", "ack", "open", sequence)
        # Redeliveries are a second apart, so the acks are in the database by now.
        client.wait_until(lambda: data_of(client.messages("open")).count("m2") >= 3, "two redeliveries")
        for end in ("killed", "stopped"):
            seen = len(client.messages("open"))
            if end == "killed":
                server.restart()
            else:
                assert server.stop() == SIGTERM_STATUS
                server.start()
            client.wait(lambda event: event["event"] == "reconnected", "reconnect to NATS")
            client.wait_until(lambda seen=seen: len(client.messages("open")) > seen, "pending message")
            assert set(data_of(client.messages("open")[seen:])) == {"m2"}
        publish_all(client, names, "m4")
        client.wait_until(lambda: "m4" in data_of(client.messages("open")), "new message")
        client.call("closed", "close")


def source_of_the_original(driver: str, key: str = "") -> str:
    """Create a database as the original would have left it, encrypted if a key is given."""
    source = created(driver)
    database = Database.connect(parse_source(driver, source))
    fill_as_original(database, key)
    database.close()
    return source


@pytest.mark.spec("O562", "B284", "B390")
@drivers
def test_connected_clients_continue_on_the_database_of_the_original(driver: str, tmp_path: Path) -> None:
    """A plain subscription, a durable and a queue group resume without a reconnect.

    They receive exactly their pending messages, then new ones. The test fills the database as nats-streaming-server
    would have.
    """
    with (
        NatsProcess() as nats_server,
        ServerProcess(directory=tmp_path, nats_url=nats_server.url) as server,
        ClientWorker(python_client(), "app") as client,
    ):
        client.connect(server.url, "app")
        publish_all(client, "foo", "m1", "m2", "m3", "m4")
        acked = {"plain": (1, 2, 4), "open": (1, 3), "member": (2, 3)}
        for name, options in (("plain", {}), ("open", {"durable": "open"}), ("member", {"group": "g"})):
            client.subscribe(name, "foo", "first", manual=True, ack_wait_s=ACK_WAIT_S, **options)
            client.wait_messages(name, 4)
            for sequence in acked[name]:
                client.call("acked", "ack", name, sequence)
        publish_all(client, "other", "after-the-acks")
        server.stop()
        before = {name: len(client.messages(name)) for name in acked}
        source = created(driver)
        database = Database.connect(parse_source(driver, source))
        leave_as_original(tmp_path, OriginalTables(database))
        database.close()
        server.store, server.options = "SQL", sql_options(driver, source)
        server.start()
        wanted = {"plain": ["m3"], "open": ["m2", "m4"], "member": ["m1", "m4"]}

        def new(name: str) -> list[object]:
            return data_of(client.messages(name)[before[name] :])

        client.wait_until(lambda: all(set(new(name)) >= set(wanted[name]) for name in wanted), "what was pending")
        publish_all(client, "foo", "new")
        for name, pending in wanted.items():
            client.wait_until(lambda name=name: "new" in new(name), "the new one")
            assert set(new(name)) == {*pending, "new"}
        assert {"reconnected", "lost"}.isdisjoint(event["event"] for event in client.events)
        client.call("closed", "close")


@pytest.mark.spec("O508", "O511")
@drivers
def test_channel_that_the_original_filled_to_max_bytes_loses_no_message_at_startup(driver: str) -> None:
    """This server must count the sizes of the messages in the database as nats-streaming-server did."""
    source = created(driver)
    database = Database.connect(parse_source(driver, source))
    messages = [original_message(seq, "foo", b"x" * 100) for seq in range(200, 200 + FULL_COUNT)]
    OriginalTables(database).channel("foo").slice(200, *messages)
    database.close()
    max_bytes = sum(map(len, messages))
    options = (*sql_options(driver, source), "--max_msgs", str(FULL_COUNT), "--max_bytes", str(max_bytes))
    with (
        ServerProcess(store="SQL", monitoring=True, options=options) as server,
        ClientWorker(python_client(), "app") as client,
    ):
        channel = f"{server.monitoring_url}/streaming/channelsz?channel=foo"
        found = page(channel)
        assert (found["first_seq"], found["msgs"], found["bytes"]) == (200, FULL_COUNT, max_bytes)
        client.connect(server.url, "app")
        publish_all(client, "foo", "x" * 100)
        assert page(channel)["first_seq"] == 201
        client.call("closed", "close")


@pytest.mark.spec("O562", "B12")
@drivers
@pytest.mark.asyncio
async def test_subjects_of_the_original_are_served(driver: str) -> None:
    """Clients still publish on the NATS subjects that nats-streaming-server stored in its database."""
    with ServerProcess(store="SQL", options=sql_options(driver, source_of_the_original(driver))) as server:
        async with await RawNats.connect(server.url) as nats:
            received: asyncio.Queue[pb.MsgProto] = asyncio.Queue()
            nats.subscribe(
                "_INBOX.messages1", lambda message: received.put_nowait(pb.MsgProto.FromString(message.data))
            )
            await nats.flush()
            publish = pb.PubMsg(clientID="me", connID=b"conn", guid="1", subject="foo", data=b"new")
            answer = await nats.request("_STAN.pub.Xy.foo", publish.SerializeToString())
            assert pb.PubAck.FromString(answer.data) == pb.PubAck(guid="1")
            while (message := await asyncio.wait_for(received.get(), DEADLINE_S)).data != b"new":
                nats.publish("_INBOX.acks1", pb.Ack(subject="foo", sequence=message.sequence).SerializeToString())


@pytest.mark.spec("O562", "O580")
@pytest.mark.parametrize("key", ["", "original"])
def test_durable_resumes_from_the_database_of_the_original(names: str, key: str) -> None:
    """A durable from the original's database receives its pending messages, then the unsent ones.

    Acked messages are not redelivered. This holds with and without encryption.
    """
    options, environment = (
        sql_options("postgres", source_of_the_original("postgres", key)),
        {**os.environ, KEY_VARIABLE: key},
    )
    with (
        ServerProcess(store="SQL", options=options, environment=environment) as server,
        ClientWorker(python_client(), names) as client,
    ):
        client.connect(server.url, "me")
        client.subscribe("durable", "foo", "new", durable="dur", ack_wait_s=30)
        client.wait_messages("durable", 4)
        publish_all(client, "foo", "new")
        client.wait_messages("durable", 5)
        assert data_of(client.messages("durable")) == ["m3", "m6", "m7", "m8", "new"]
        flags = [event["redelivered"] for event in client.messages("durable")]
        assert (flags[:3], flags[4]) == (
            [True] * 3,
            False,
        )  # the fourth may also have reached the previous client
        client.call("closed", "close")


@pytest.mark.spec("O534", "O632")
def test_deleted_rows_are_skipped_but_damaged_ones_are_reported(names: str) -> None:
    """The advice for repairing a file store does not apply to a database."""
    source = created("postgres")
    with ServerProcess(store="SQL", options=(*sql_options("postgres", source), "--encryption_key", "key")) as server:
        with ClientWorker(python_client(), names) as client:
            client.connect(server.url, names)
            publish_all(client, names, "m1", "m2", "m3", "m4")
            client.call("closed", "close")
        server.restart()
        with psycopg.connect(source) as connection:
            connection.execute("DELETE FROM Messages WHERE seq IN (1, 3)")
            connection.execute(
                "UPDATE Messages SET data=overlay(data PLACING 'damage' FROM length(data)-25) WHERE seq=4"
            )
        with ClientWorker(python_client(), names) as client:
            client.connect(server.url, names)
            client.subscribe("all", names, "first")
            server.wait_for_log("blocking their subscribers: restore a backup of the database")
            with psycopg.connect(source) as connection:
                connection.execute("DELETE FROM Messages WHERE seq=4")
            publish_all(client, names, "m5")
            client.wait_messages("all", 2)
            assert data_of(client.messages("all")) == ["m2", "m5"]


def has_become_member(nodes: ThreeNodes, node_id: str) -> bool:
    """Whether a leader has logged that this node, whose data was reset, counts towards the quorum again."""
    text = f'node "{node_id}" has caught up and becomes a member'
    return any(text in line for node in nodes.nodes.values() for line in node.lines)


@pytest.mark.spec("O521", "O569")
def test_wiped_sql_nodes_recover_from_a_snapshot_in_a_mixed_cluster(names: str) -> None:
    """The three nodes use PostgreSQL, MySQL and a file store."""
    with ExitStack() as stack:
        nodes = ThreeNodes(options=("-cluster_trailing_logs", "5"))
        for node_id, driver in (("a", "postgres"), ("b", "mysql")):
            nodes[node_id].options += sql_options(driver, created(driver))
        stack.enter_context(nodes)
        client = stack.enter_context(ClientWorker(python_client(), names))
        client.connect(nodes.url, names, nodes.cluster_id)
        client.subscribe("all", names, "first", durable="all")
        payloads = [f"m{number}" for number in range(30)]
        publish_all(client, names, *payloads)
        for node_id, driver in (("a", "postgres"), ("b", "mysql")):
            node = nodes[node_id]
            node.kill()
            node.wipe()
            nodes.wait_leader(other_than=node)
            publish_all(client, names, f"without-{node_id}")
            node.options = (*node.options[:-6], *sql_options(driver, created(driver)))
            node.spawn()
            node.wait_for_log("done restoring from snapshot")
            nodes.wait_until(lambda name=node_id: has_become_member(nodes, name), "the node as a member")
        leader = nodes.wait_leader()
        leader.stop()
        nodes.wait_leader(other_than=leader)
        publish_all(client, names, "last")
        wanted = [*payloads, "without-a", "without-b", "last"]
        client.wait_until(lambda: set(data_of(client.messages("all"))) == set(wanted), "all messages")
        client.call("closed", "close")


@pytest.mark.spec("O860")
@pytest.mark.asyncio
async def test_cluster_node_resumes_the_deletion_of_rows_without_a_new_entry() -> None:
    """A lock on the last row keeps the deletion from finishing before the node is killed."""
    source, nodes = created("postgres"), ThreeNodes(options=("-allow_data_requests",))
    nodes["a"].options += sql_options("postgres", source)

    def count() -> int:
        with database.transaction() as connection:
            return connection.rows("SELECT COUNT(*) FROM Messages")[0][0]

    with nodes, closing(Database.connect(parse_source("postgres", source))) as database:
        async with await RawClient.connect(nodes.url, "me", cluster_id=nodes.cluster_id) as client:
            for _ in range(12):
                assert not (await client.publish("foo", bytes(500_000))).error
        nodes.wait_until(lambda: count() == 12, "all rows")
        with database.transaction() as locking:
            locking.rows("SELECT seq FROM Messages WHERE seq=12 FOR UPDATE")
            stan_admin("channels", "purge", "foo", "--yes", "--server", nodes.url, "--cluster", nodes.cluster_id)
            nodes.wait_until(lambda: count() < 12, "the first step")
            for node in nodes.nodes.values():
                node.kill()
            locking.rows(
                "SELECT pg_terminate_backend(pid) FROM pg_stat_activity"
                " WHERE pg_backend_pid() = ANY(pg_blocking_pids(pid))"
            )
        nodes["a"].spawn()
        nodes.wait_until(lambda: not count(), "the other steps")
