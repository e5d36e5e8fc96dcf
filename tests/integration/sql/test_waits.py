"""Tests a server with the SQL store while a table is locked, and while the server is paused during startup."""

import asyncio
import json
from contextlib import ExitStack

import pytest

from server.protocol import stan_pb2 as pb
from server.protocol.data_api import subject
from tests.support.clients.raw_client import RawClient
from tests.support.monitoring.pages import page
from tests.support.servers.server_process import ServerProcess
from tests.support.servers.sql_servers import sql_options
from tests.support.stores.databases import created, pause_all_threads, shared_server
from tests.support.stores.lock_conflicts import locked_table, sessions, wait_until

HOUR_NS = 3600 * 10**9


@pytest.mark.spec("O565")
@pytest.mark.asyncio
async def test_locked_table_delays_only_reads_of_old_messages(names: str) -> None:
    """Pings, monitoring, requests and recent messages are served while old messages cannot be read."""
    source = created("postgres")
    old = [b"%d" % number + bytes(100_000) for number in range(8)]  # several blocks
    options = (*sql_options("postgres", source), "--allow_data_requests")
    with ServerProcess(store="SQL", monitoring=True, options=options) as server:
        async with await RawClient.connect(server.url, names) as client:
            for data in old:
                await client.publish("old", data)
        server.restart()
        async with await RawClient.connect(server.url, names) as client:
            await client.publish("recent", b"in memory")
            with locked_table(source, "Messages"):
                behind = await client.subscribe("old", start=pb.First)
                wait_until(lambda: sessions(source, "wait_event_type='Lock' AND query LIKE 'SELECT seq, size%'"))
                request = json.dumps({"channel": "old", "since": 1, "count": 1}).encode()
                read = asyncio.create_task(client.nats.request(subject(server.cluster_id, "read.messages"), request))
                assert not (await client.ping()).error
                assert (await asyncio.to_thread(page, f"{server.monitoring_url}/streaming/storez"))["total_msgs"] == 9
                current = await client.subscribe("recent", start=pb.TimeDeltaStart, start_time_delta_ns=HOUR_NS)
                assert (await current.next()).data == b"in memory"
                assert not behind.received
                assert not read.done()
            assert [one.data for one in await behind.take(len(old))] == old
            assert json.loads((await read).data)["result"]["next"] == 2
        server.restart()
        async with await RawClient.connect(server.url, names) as client:
            by_time = await client.subscribe("old", start=pb.TimeDeltaStart, start_time_delta_ns=HOUR_NS)
            assert [one.data for one in await by_time.take(len(old))] == old
        assert "[ERR]" not in server.log


@pytest.mark.spec("O565")
def test_server_that_is_paused_during_start_up_starts() -> None:
    """PostgreSQL ends the idle transaction of a server that SIGSTOP has paused, and the server retries it."""
    source = created("postgres")
    server = ServerProcess(store="SQL", options=sql_options("postgres", source + shared_server("postgres").impatience))
    with ExitStack() as lock:
        lock.enter_context(locked_table(source, "Clients"))
        with server.spawned():
            wait_until(lambda: sessions(source, "wait_event_type='Lock'"))
            (session,) = sessions(source, "wait_event_type='Lock'")
            server.pause()
            pause_all_threads(server.pid)  # or the loading thread could still finish its transaction
            lock.close()
            wait_until(lambda: not sessions(source, f"pid={session}"))
            server.resume()
            server.wait_ready()
            assert server.is_running
