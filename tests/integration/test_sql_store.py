"""The SQL store with real databases and unmodified clients: restarts, outages, kills and clusters.

Covers O520 to O526 and O565.
"""

import asyncio
import os
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from time import monotonic

import psycopg
import pytest

from server.config.encryption import KEY_VARIABLE
from server.protocol import stan_pb2 as pb
from store.sql.database import Database
from store.sql.source import parse_source
from tests.support.client_builds import python_client
from tests.support.client_worker import ClientWorker, data_of, publish_all
from tests.support.databases import DRIVERS, DatabaseServer, created, new_pooler, shared_server
from tests.support.former_server import leave_as_original
from tests.support.lock_conflicts import QUICK_DETECTION, deadlocked
from tests.support.nats_process import NatsProcess
from tests.support.original_store import message as original_message
from tests.support.original_tables import OriginalTables, fill_as_original
from tests.support.pages import page
from tests.support.raw_client import RawClient
from tests.support.raw_nats import RawNats
from tests.support.server_process import SIGTERM_STATUS, ServerProcess
from tests.support.three_nodes import ThreeNodes
from tools import kill_rounds

drivers = pytest.mark.parametrize("driver", DRIVERS)

DEADLINE_S = 60.0
ACK_WAIT_S = 4
"""What is pending comes that long after it was sent, whether the server was started anew or not."""
FULL_COUNT = 1000
OUTAGE_S = 3.0
ROUNDS = 3
ROUNDS_SEED = 10705
"""Kills the server, the database, and both, each after a short load."""


def sql_options(driver: str, source: str) -> tuple[str, ...]:
    """Return the options for a server with the SQL store."""
    return ("-st", "SQL", "--sql_driver", driver, "--sql_source", source)


@pytest.mark.parametrize("place", [*DRIVERS, "pooler"])
def test_durable_goes_on_after_restarts(place: str, names: str) -> None:
    """O520: identity, clients, subscriptions, pending acks and messages survive a kill and an orderly stop."""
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
        # Two rounds of redelivery lie a second apart: the acks have been in the database for long.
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
    """A database that a server of the original has left, encrypted if there is a key."""
    source = created(driver)
    database = Database.connect(parse_source(driver, source))
    fill_as_original(database, key)
    database.close()
    return source


@drivers
def test_connected_clients_go_on(driver: str, tmp_path: Path) -> None:
    """O562, B284, B390: a plain subscription, a durable and a queue group resume where they were.

    They receive exactly their pending messages, then new ones. While the client is connected, the test writes its
    subjects and stored state as the original would have.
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


@drivers
def test_limits_take_nothing_that_the_original_kept(driver: str) -> None:
    """O508, O511: a channel that is full to the last byte stays as it is, and each new message removes one."""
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


@drivers
@pytest.mark.asyncio
async def test_subjects_of_the_original_are_served(driver: str) -> None:
    """O562, B12: who is connected publishes, gets and acks on the subjects that the original gave out."""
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


@pytest.mark.parametrize("key", ["", "original"])
def test_database_of_the_original_goes_on(names: str, key: str) -> None:
    """O562, O580: a durable from the original's database receives its pending messages, then the unsent ones.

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
        )  # the fourth went to the application of before, too, perhaps
        client.call("closed", "close")


def test_damage_comes_with_advice_for_a_database(names: str) -> None:
    """O534: what repairs files does nothing here."""
    source = created("postgres")
    with ServerProcess(store="SQL", options=sql_options("postgres", source)) as server:
        with ClientWorker(python_client(), names) as client:
            client.connect(server.url, names)
            publish_all(client, names, "m1", "m2", "m3")
            client.call("closed", "close")
        server.restart()
        with psycopg.connect(source) as connection:
            connection.execute("DELETE FROM Messages WHERE seq=1")
        with ClientWorker(python_client(), names) as client:
            client.connect(server.url, names)
            client.subscribe("all", names, "first")
            server.wait_for_log("blocking their subscribers: restore a backup of the database")


@pytest.fixture
def database(request: pytest.FixtureRequest) -> Iterator[DatabaseServer]:
    """The shared database server, which the test may kill."""
    server = shared_server(request.param)
    yield server
    if not server.is_running:
        server.start()


@pytest.mark.parametrize("database", ["postgres"], indirect=True)
def test_outage_loses_and_acks_nothing(database: DatabaseServer, names: str) -> None:
    """O565: nothing is acknowledged while the database is down, and the reason is logged once.

    Service resumes afterwards.
    """
    options = sql_options("postgres", database.created())
    with ServerProcess(store="SQL", options=options) as server, ClientWorker(python_client(), names) as client:
        client.connect(server.url, names)
        client.subscribe("all", names, "first")
        publish_all(client, names, "before")
        database.kill()
        client.send("publish", names, "during")
        server.wait_for_log("[ERR] STREAM: sql: ")
        assert data_of(client.messages("all")) == ["before"]
        database.start()
        server.wait_for_log("is available again after")
        client.wait_until(lambda: data_of(client.messages("all")) == ["before", "during"], "the message")
        errors = [line.partition("[ERR] ")[2] for line in server.log.splitlines() if "[ERR] " in line]
        assert sorted({*errors}) == sorted(errors)  # the connection is lost, none can be made, the database starts
        since = server.mark()
        database.kill()
        client.send("publish", names, "never-acked")
        server.wait_for_log("[ERR] STREAM: sql: ", since=since)
        assert server.stop() == 1  # an orderly end needs the database, and is not waited for


@pytest.mark.parametrize("database", DRIVERS, indirect=True)
@pytest.mark.asyncio
async def test_full_channel_outlasts_an_outage(database: DatabaseServer, names: str) -> None:
    """O565, B326: during an outage, acknowledgements wait for the database but the server does not block.

    Each publish removes a message that was stored before the start.
    """
    driver = "postgres" if database.account == "postgres" else "mysql"
    source = f"{database.created()}{'?' if driver == 'mysql' else ' '}readTimeout=1s"
    options = (*sql_options(driver, source), "--max_msgs", str(FULL_COUNT))
    with ServerProcess(store="SQL", monitoring=True, options=options) as server:
        async with await RawClient.connect(server.url, names) as client:
            await asyncio.gather(*(client.publish_nowait(names, b"old") for _ in range(FULL_COUNT)))
        server.restart()
        async with await RawClient.connect(server.url, names) as client:
            for _ in range(10):  # meanwhile the sizes are read
                await client.publish(f"{names}other", b"")
            payloads = [str(number).encode() for number in range(FULL_COUNT)]
            with database.paused():
                waiting = [client.publish_nowait(names, payload) for payload in payloads]
                end = monotonic() + OUTAGE_S
                while monotonic() < end:
                    await asyncio.sleep(0.1)
                    channel = f"{server.monitoring_url}/streaming/channelsz?channel={names}"
                    last_seq = (await asyncio.to_thread(page, channel))["last_seq"]
                assert last_seq > FULL_COUNT
                assert not any(one.done() for one in waiting)
            async with asyncio.timeout(DEADLINE_S):
                assert {ack.error for ack in await asyncio.gather(*waiting)} == {""}
            subscription = await client.subscribe(names, start=pb.First)
            kept = await subscription.take(FULL_COUNT)
            assert [message.data for message in kept] == payloads


@drivers
@pytest.mark.asyncio
async def test_server_is_the_victim_of_a_deadlock(driver: str, names: str) -> None:
    """O630: publishes wait for the repeated transaction. Each message is acknowledged, stored and delivered once."""
    source = created(driver)
    payloads = [str(number).encode() for number in range(200)]
    with ServerProcess(store="SQL", options=sql_options(driver, source + QUICK_DETECTION[driver])) as server:
        async with await RawClient.connect(server.url, names) as client:
            live = await client.subscribe(names)
            with deadlocked(driver, source, "StoreLock", "TRUE", victims=2):  # the writer and the lease
                waiting = [client.publish_nowait(names, payload) for payload in payloads]
                await client.nats.flush()
            async with asyncio.timeout(DEADLINE_S):
                assert {ack.error for ack in await asyncio.gather(*waiting)} == {""}
            await live.wait_count(len(payloads))
            assert [(one.sequence, one.data) for one in live.received] == list(enumerate(payloads, 1))
        server.wait_for_log("eadlock")
        server.restart()
        async with await RawClient.connect(server.url, names) as client:
            await client.publish(names, b"end")
            stored = await client.subscribe(names, start=pb.First)
            assert [one.data for one in await stored.take(len(payloads) + 1)] == [*payloads, b"end"]


def test_killed_under_load(capsys: pytest.CaptureFixture[str]) -> None:
    """O522, O523: killing the server or the database loses no acknowledged message.

    tools/check_random runs this test with PostgreSQL.
    """
    kill_rounds.main(["--store", "mysql", "--rounds", str(ROUNDS), "--seed", str(ROUNDS_SEED)])
    output = capsys.readouterr().out
    assert output.endswith(f"{ROUNDS + 1} passed, 0 failed\n"), output


def has_become_member(nodes: ThreeNodes, node_id: str) -> bool:
    """Whether a leader has logged that this node, whose data was reset, counts towards the quorum again."""
    text = f'node "{node_id}" has caught up and becomes a member'
    return any(text in line for node in nodes.nodes.values() for line in node.lines)


def test_nodes_with_different_stores(names: str) -> None:
    """O521, O569: each node has its own database or directory; one that lost its own gets another one's state."""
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
