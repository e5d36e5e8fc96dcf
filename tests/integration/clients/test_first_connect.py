"""A script can start the server, wait for a port or an endpoint, and connect without retrying (O610-O613).

The server is paused at a chosen step of its start, so no test depends on how fast the machine is.
"""

import asyncio
import json
import os
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Final

import pytest

from server.node.listeners import HOLD_MAX_S
from server.protocol import stan_pb2 as pb
from tests.support.clients.raw_client import ClientIdentity, RawClient
from tests.support.monitoring.pages import fetch, page
from tests.support.network.nats_process import NatsProcess
from tests.support.network.ports import HOST, free_port, is_served, wait_served
from tests.support.network.raw_nats import NoRespondersError, RawNats
from tests.support.servers.processes import START_TIMEOUT_S
from tests.support.servers.server_process import READY_TEXT, REPOSITORY, ServerProcess, StoreType
from tests.support.stores.databases import created

PAUSING: Final = """
import json, sys
from server.cli.main import main

_, step, fifo, hold_s, *words = sys.argv

def pause():
    with open(fifo + ".json", "w") as file:  # in the log, another thread's line could split the list
        json.dump(list(sys.modules), file)
    print("startup is paused", file=sys.stderr, flush=True)
    open(fifo).read()

class Finder:
    def find_spec(self, name, path, target=None):
        if name == step:
            pause()

sys.meta_path.insert(0, Finder())
if step == "recovery":
    import server.node.app
    open_data = server.node.app.open_data
    server.node.app.open_data = lambda *arguments, **options: (pause(), open_data(*arguments, **options))[1]
    server.node.app.HOLD_MAX_S = float(hold_s)
sys.exit(main(words))
"""
"""Runs the server, and pauses before `step` until `fifo` is written. A step is a module to import, or the recovery."""

NEEDED_LATER: Final = {
    *("httptools", "cryptography", "google.protobuf", "importlib.metadata", "lmdb", "nats", "nkeys",
      "psycopg", "pydantic"),
    *("pymysql", "pysyncobj", "raft.node", "rich", "server.node.app", "server.broker.ingest",
      "server.node.leader", "store.machine", "typer"),
}  # fmt: skip

SLOW_TO_IMPORT: Final = {
    *("dataclasses", "datetime", "decimal", "difflib", "encodings.idna", "inspect", "logging", "secrets", "ssl"),
    *("server.config.syntax.grammar", "server.config.table.option_table", "server.config.syntax.pasted_text"),
}  # fmt: skip
"""Modules that every server needs, but only after its ports are open."""

OWN_MODULES_MAX: Final = 45
"""How many of this project's modules and packages may be loaded when the client port opens."""


@contextmanager
def paused(
    step: str,
    tmp_path: Path,
    *,
    store: StoreType = "MEMORY",
    options: Sequence[str] = (),
    nats_url: str | None = None,
    hold_s: float = HOLD_MAX_S,
) -> Iterator[tuple[ServerProcess, set[str], Path]]:
    """Start a server that pauses before `step`.

    Yield the server, the modules it has loaded, and the FIFO that resumes it.
    """
    fifo = tmp_path / "resume"
    os.mkfifo(fifo)
    (script := tmp_path / "pausing.py").write_text(PAUSING)
    program = (str(script),) if step == "recovery" else (sys.executable, "-c", PAUSING)  # a fork has all imports
    command = (*program, step, str(fifo), str(hold_s))
    server = ServerProcess(store=store, monitoring=True, options=options, nats_url=nats_url, command=command)
    with server.spawned():
        server.wait_for_log("startup is paused")
        yield server, set(json.loads(fifo.with_suffix(".json").read_text())), fifo


async def begin_connect(url: str, client_id: str) -> tuple[RawClient, asyncio.Task[str]]:
    """Send one connect request, and return when NATS has routed it. The task's result is the error in the response."""
    client = RawClient(await RawNats.connect(url), ClientIdentity(client_id), "test-cluster")

    async def register() -> str:
        return (await client.register(timeout_s=START_TIMEOUT_S)).error

    task = asyncio.create_task(register())
    await asyncio.sleep(0)
    await client.nats.flush()
    return client, task


async def connects_once(server: ServerProcess, fifo: Path) -> None:
    """Check that a connect request sent during the pause is answered afterwards, and that its client is served."""
    client, response = await begin_connect(server.url, "early")
    async with client:
        assert not response.done()
        fifo.write_text("")
        assert await response == ""
        assert (await client.publish("orders", b"tea")).error == ""
    server.wait_ready()
    assert "[ERR]" not in server.log


@pytest.mark.spec("O610", "O611")
@pytest.mark.asyncio
@pytest.mark.parametrize("store", ["MEMORY", "FILE"])
async def test_ports_open_before_the_options_are_validated(store: StoreType, tmp_path: Path) -> None:
    """Validation needs pydantic, which is slow to import.

    The test pauses the server at that import, and checks that the client and monitoring ports are already open.
    """
    with paused("pydantic", tmp_path, store=store, options=("-SDV", "-mc", "5")) as (server, modules, fifo):
        assert modules & NEEDED_LATER == set()
        assert is_served(server.port)
        assert is_served(server.monitoring_port)
        await connects_once(server, fifo)


@pytest.mark.spec("O1420", "O611")
@pytest.mark.asyncio
@pytest.mark.parametrize("kind", ["embedded", "routes", "external"])
async def test_ports_open_before_asyncio_and_the_option_table_are_imported(kind: str, tmp_path: Path) -> None:
    """Every import before this point delays the port, for which some test suites wait only 250 ms."""
    with ExitStack() as stack:
        url = stack.enter_context(NatsProcess()).url if kind == "external" else None
        options = ["-SDV", "-hbi", "30s"]
        if kind == "routes":
            options += ["-cluster", f"nats://{HOST}:{free_port()}", "-routes", f"nats://{HOST}:{free_port()}"]
        server, modules, fifo = stack.enter_context(paused("asyncio", tmp_path, options=options, nats_url=url))

        assert modules & (SLOW_TO_IMPORT | NEEDED_LATER) == set()
        own = {name for name in modules if name.partition(".")[0] in ("server", "raft", "store", "stan_common")}
        assert len(own) <= OWN_MODULES_MAX, sorted(own)
        assert is_served(server.monitoring_port)

        client, response = await begin_connect(server.url, "early")
        async with client:
            fifo.write_text("")
            assert await response == ""
        if kind != "external":
            server.wait_for_log("Starting nats-server")  # this line was read before the event loop existed


@pytest.mark.spec("O1420", "O119", "O225")
def test_nats_server_exits_with_a_parent_that_has_no_event_loop_yet(tmp_path: Path) -> None:
    """At this point, SIGTERM makes the parent exit without any cleanup."""
    with paused("asyncio", tmp_path) as (server, _, _):
        assert is_served(server.port)
        os.kill(server.pid, signal.SIGTERM)
        wait_served(server.port, served=False, timeout_s=START_TIMEOUT_S)


@pytest.mark.spec("O610", "O611")
@pytest.mark.asyncio
async def test_early_connect_requests_are_held_with_a_local_external_nats_server(tmp_path: Path) -> None:
    with NatsProcess() as nats, paused("pydantic", tmp_path, nats_url=nats.url) as (server, _, fifo):
        wait_served(server.monitoring_port, served=True, timeout_s=START_TIMEOUT_S)
        await connects_once(server, fifo)


@pytest.mark.spec("O610", "O611")
@pytest.mark.asyncio
@pytest.mark.parametrize("kind", ["file", "no headers", "external"])
async def test_client_can_connect_before_the_server_modules_are_imported(kind: str, tmp_path: Path) -> None:
    """A connect request that arrives this early is answered when startup has finished."""
    (tmp_path / "stan.conf").write_text("no_header_support: true" if kind == "no headers" else "max_payload: 65536")
    with ExitStack() as stack:
        url = (
            stack.enter_context(NatsProcess(configuration="no_header_support: true")).url
            if kind == "external"
            else None
        )
        options = () if url else ("-c", str(tmp_path / "stan.conf"))
        server, modules, fifo = stack.enter_context(paused("server.node.app", tmp_path, options=options, nats_url=url))
        assert modules & {"httptools", "google.protobuf", "lmdb", "pysyncobj", "rich", "typer"} == set()
        wait_served(server.monitoring_port, served=True, timeout_s=START_TIMEOUT_S)
        await connects_once(server, fifo)


@pytest.mark.spec("O611")
@pytest.mark.asyncio
async def test_partitioned_server_holds_connect_requests_during_recovery(tmp_path: Path) -> None:
    (tmp_path / "stan.conf").write_text("partitioning: true, store_limits { channels { orders: {} } }")
    with paused("recovery", tmp_path, options=("-sc", str(tmp_path / "stan.conf"))) as (server, _, fifo):
        await connects_once(server, fifo)


@pytest.mark.spec("O611", "O612", "O310")
@pytest.mark.asyncio
async def test_health_checks_are_answered_and_connects_wait_during_a_long_recovery(tmp_path: Path) -> None:
    """While the server reads its SQL store, it is live but not ready."""
    options = ("--sql_driver", "postgres", "--sql_source", created("postgres"))
    with paused("recovery", tmp_path, store="SQL", options=options) as (server, _, fifo):
        assert fetch(f"{server.monitoring_url}/healthz?kind=live").status == 200
        assert "the state is not recovered yet" in fetch(f"{server.monitoring_url}/healthz?kind=ready").text
        await connects_once(server, fifo)


@pytest.mark.spec("O612")
def test_early_http_requests_are_answered_when_the_server_is_ready(tmp_path: Path) -> None:
    with paused("recovery", tmp_path, hold_s=3600) as (server, _, fifo), ExitStack() as stack:
        answers = []
        for path in ("/healthz?kind=ready", "/streaming/serverz", "/varz"):
            connection = stack.enter_context(socket.create_connection((HOST, server.monitoring_port), START_TIMEOUT_S))
            connection.sendall(f"GET {path} HTTP/1.0\r\n\r\n".encode())
            answers.append(stack.enter_context(connection.makefile("rb")))
        fifo.write_text("")
        assert [answer.readline().split()[1] for answer in answers] == [b"200"] * 3
        server.wait_for_log(READY_TEXT)


@pytest.mark.spec("O611")
@pytest.mark.asyncio
async def test_client_that_retries_its_connect_during_startup_is_not_refused_as_a_duplicate(tmp_path: Path) -> None:
    with paused("pydantic", tmp_path) as (server, _, fifo):
        first, abandoned = await begin_connect(server.url, "early")
        abandoned.cancel()
        await first.nats.close()
        await connects_once(server, fifo)
        assert page(f"{server.monitoring_url}/streaming/clientsz")["total"] == 0


@pytest.mark.spec("O613")
@pytest.mark.asyncio
async def test_publishes_that_arrive_during_a_restart_are_acked_and_stored_once_in_order(tmp_path: Path) -> None:
    """The client reconnects and publishes as soon as the port is open, before the server is ready."""
    data, identity = tmp_path / "data", ClientIdentity("known")
    with ServerProcess(directory=data) as before:
        old = await RawClient.connect(before.url, "known", identity=identity)
        await old.nats.close()
    with paused("pydantic", tmp_path, store="FILE", options=("-dir", str(data))) as (server, _, fifo):
        async with RawClient(await RawNats.connect(server.url), identity, "test-cluster") as client:
            client.subjects = old.subjects
            payloads = [b"%1000d" % number for number in range(2100)]
            acks = [client.publish_nowait("orders", payload) for payload in payloads[:2000]]
            await client.nats.flush()
            fifo.write_text("")
            await asyncio.wait_for(acks[0], START_TIMEOUT_S)
            acks += [client.publish_nowait("orders", payload) for payload in payloads[2000:]]
            assert {ack.error for ack in await asyncio.wait_for(asyncio.gather(*acks), START_TIMEOUT_S)} == {""}
            assert page(f"{server.monitoring_url}/streaming/serverz")["total_msgs"] == len(payloads)
            subscription = await client.subscribe("orders", start=pb.First)
            assert [message.data for message in await subscription.take(len(payloads))] == payloads


@pytest.mark.spec("O613", "R2")
@pytest.mark.asyncio
async def test_starting_server_does_not_store_a_publish_that_its_predecessor_stored(tmp_path: Path) -> None:
    """A starting server buffers publishes until it is ready.

    Here the server that it replaces is still running, and receives and stores the same publish. The channel must
    contain the message only once.
    """
    data, route = tmp_path / "data", f"nats://{HOST}:{free_port()}"
    options = ("-dir", str(data), "-cluster", f"nats://{HOST}:-1", "-routes", route)
    with (
        NatsProcess(options=("--cluster", route, "--cluster_name", "test-cluster")) as nats,
        paused("recovery", tmp_path, store="FILE", options=options) as (server, _, fifo),
    ):
        with ServerProcess(directory=data, nats_url=nats.url):
            async with await RawNats.connect(server.url) as connection, asyncio.timeout(START_TIMEOUT_S):
                answer = None
                while answer is None:  # until the route is established
                    with suppress(NoRespondersError):
                        answer = await connection.request("_STAN.sub.test-cluster")
                client = RawClient(connection, ClientIdentity("known"), "test-cluster")
                assert (await client.register()).error == ""
                assert (await client.publish("orders", b"first")).error == ""
        fifo.write_text("")
        server.wait_ready()
        async with await RawClient.connect(server.url, "later") as client:
            assert (await client.publish("orders", b"second")).error == ""
            subscription = await client.subscribe("orders", start=pb.First)
            assert [message.data for message in await subscription.take(2)] == [b"first", b"second"]


@pytest.mark.spec("O611")
@pytest.mark.parametrize("is_external", [False, True])
def test_server_starts_if_nats_allows_only_one_connection(is_external: bool, tmp_path: Path) -> None:
    """The temporary connection that buffers requests during startup must not block the permanent one."""
    (tmp_path / "stan.conf").write_text("max_connections: 1")
    with ExitStack() as stack:
        url = stack.enter_context(NatsProcess(configuration="max_connections: 1")).url if is_external else None
        options = () if url else ("-c", str(tmp_path / "stan.conf"))
        server = stack.enter_context(ServerProcess(store="MEMORY", options=options, nats_url=url).spawned())
        server.wait_for_log(READY_TEXT)


@pytest.mark.spec("O610", "O225")
def test_sigterm_during_startup_imports_closes_the_client_port(tmp_path: Path) -> None:
    """The port must be free for the next server without waiting for the imports to finish."""
    with paused("server.node.app", tmp_path) as (server, _, fifo):
        os.kill(server.pid, signal.SIGTERM)
        wait_served(server.port, served=False, timeout_s=START_TIMEOUT_S)
        fifo.write_text("")


@pytest.mark.spec("O610", "O255")
def test_failure_after_the_ports_opened_is_reported_and_cleaned_up(tmp_path: Path) -> None:
    server = ServerProcess(store="MEMORY", directory=tmp_path, options=("-log", str(tmp_path / "absent" / "log")))
    done = subprocess.run(
        [sys.executable, "-m", "server", *server.arguments(), *server.options],
        cwd=REPOSITORY,
        env={"TMPDIR": str(tmp_path)},
        capture_output=True,
        text=True,
        check=False,
    )
    assert (done.returncode, len(done.stderr.splitlines())) == (1, 1)
    assert "error opening file" in done.stderr
    assert not is_served(server.port)
    assert list(tmp_path.iterdir()) == []
