"""Tests the SQL store while its database is killed, hangs or reports a deadlock."""

import asyncio
from collections.abc import Iterator
from time import monotonic

import pytest

from server.admin.access import retries
from server.protocol import stan_pb2 as pb
from server.protocol.dead_letter import DeadLetter
from tests.support.campaigns import kills
from tests.support.clients.builds import python_client
from tests.support.clients.raw_client import RawClient
from tests.support.clients.worker import ClientWorker, data_of, publish_all
from tests.support.commands.admin_process import in_process
from tests.support.monitoring.pages import page
from tests.support.servers.server_process import ServerProcess
from tests.support.servers.sql_servers import DEADLINE_S, FULL_COUNT, drivers, sql_options
from tests.support.stores.databases import DRIVERS, DatabaseServer, created, shared_server
from tests.support.stores.lock_conflicts import QUICK_DETECTION, deadlocked

OUTAGE_S = 3.0
ROUNDS = 3
ROUNDS_SEED = 10705
"""Kills the server, the database, and both, each after a short load."""


@pytest.fixture
def database(request: pytest.FixtureRequest) -> Iterator[DatabaseServer]:
    """The shared database server, which the test may kill."""
    server = shared_server(request.param)
    yield server
    if not server.is_running:
        server.start()


@pytest.mark.spec("O565")
@pytest.mark.parametrize("database", ["postgres"], indirect=True)
def test_publish_during_an_outage_is_delivered_once_the_database_is_back(database: DatabaseServer, names: str) -> None:
    """The server retries the write until the database has restarted, and logs each distinct error only once."""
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
        assert server.stop() == 1  # a graceful stop would wait for the database


async def leave_a_dead_letter(url: str) -> None:
    """Leave the channel `dead` with one dead letter and the offline durable `d`."""
    async with await RawClient.connect(url, "me") as client:
        await client.close_subscription(await client.subscribe("dead", durable_name="d"))
        await client.publish("dead", b"x", reply=DeadLetter("orders", 1, "d").encode())


@pytest.mark.spec("O1200", "O1201")
@pytest.mark.parametrize("database", ["postgres"], indirect=True)
@pytest.mark.parametrize(
    ("line", "runs"), [("durables rm dead d", 1), ("channels purge dead", 2), ("dead-letters replay dead", 2)]
)
def test_removal_does_not_succeed_while_it_is_only_in_memory(
    database: DatabaseServer, monkeypatch: pytest.MonkeyPatch, line: str, runs: int
) -> None:
    """Both the command's own retry and a second run find nothing left to remove."""
    with ServerProcess(store="SQL", options=sql_options("postgres", database.created())) as server:
        command = (*line.split(), "--yes", "--server", f"local://{server.pid}")
        asyncio.run(leave_a_dead_letter(server.url))
        assert in_process(*command, "--dry-run").status == 0

        with database.paused(), monkeypatch.context() as patch:
            patch.setattr(retries, "ATTEMPT_TIMEOUT_S", 0.2)
            patch.setattr(retries, "REQUEST_TIMEOUT_S", 1.0)
            for _ in range(runs):
                done = in_process(*command)
                assert (done.status, done.out) == (1, ""), done


@pytest.mark.spec("O565", "B326")
@pytest.mark.parametrize("database", DRIVERS, indirect=True)
@pytest.mark.asyncio
async def test_full_channel_does_not_block_the_server_during_an_outage(database: DatabaseServer, names: str) -> None:
    """Monitoring responds while the database is paused, and publishes are acknowledged afterwards.

    The channel is at `max_msgs`, so each publish removes an old message that is only in the database.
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


@pytest.mark.spec("O630")
@drivers
@pytest.mark.asyncio
async def test_transaction_that_a_deadlock_aborts_is_retried(driver: str, names: str) -> None:
    """Each message is acknowledged, stored and delivered once."""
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


@pytest.mark.spec("O522", "O523")
def test_kills_under_load_lose_no_acknowledged_message(capsys: pytest.CaptureFixture[str]) -> None:
    """The test repeatedly kills the server and its MySQL database."""
    kills.main(["--store", "mysql", "--rounds", str(ROUNDS), "--seed", str(ROUNDS_SEED)])
    output = capsys.readouterr().out
    assert output.endswith(f"{ROUNDS + 1} passed, 0 failed\n"), output
