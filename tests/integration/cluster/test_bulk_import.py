"""Planned operations during an import of large messages make no server exit, and lose nothing that was acknowledged.

In each round, three importers saturate the server while one operation runs. Any request may fail meanwhile. Then a new
subscriber reads what the round has stored. The channels' limit bounds the disk space, but leaves room for a whole
round, so it removes only messages that were checked.
"""

import asyncio
import itertools
import os
import signal
import tempfile
import time
from collections.abc import Iterable, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final

import pytest

from server.protocol import stan_pb2 as pb
from tests.support.clients.ledger_clients import DEADLINE_S, Channel, answered, raise_if_refused
from tests.support.clients.raw_client import DEFAULT_CLUSTER_ID, RawClient
from tests.support.commands.admin_process import Done, stan_admin
from tests.support.network.nats_process import NatsProcess
from tests.support.network.ports import HOST, free_port
from tests.support.network.raw_nats import ConnectionLostError
from tests.support.servers.ft_pair import FtPair
from tests.support.servers.server_process import SIGTERM_STATUS, ServerProcess
from tests.support.servers.three_nodes import NODE_IDS, ThreeNodes

pytestmark = [pytest.mark.asyncio, pytest.mark.timeout(1200)]

MESSAGE_BYTES: Final = 200_000
WINDOW: Final = 250
"""The publishes that each importer has in flight. Together they are more than twice what a log entry can take."""

ROUND_MAX: Final = 600
"""The number of large messages after which an importer pauses until the next round."""

MAX_MSGS: Final = ROUND_MAX + 100
"""The limit of each channel, with room for the repeated markers that end a round."""

NATS_CONFIGURATION: Final = "max_pending: 256MB"
"""The default of an embedded NATS server. With less, NATS drops the backlog that a leader change must cope with."""

FAILURE_TEXTS: Final = ("Traceback", "nats-server exited unexpectedly")
"""The log lines of failures that a node can outlive. It restarts its embedded NATS server, for example."""

Operation = partial[None]


class Importer:
    """The publisher and the reader of one channel. Each of its connections uses the first URL that is reachable."""

    def __init__(self, name: str, urls: Sequence[str]) -> None:
        self.channel = Channel(name)
        self._urls = urls
        self._client_ids = (f"{name}-{number}" for number in itertools.count())
        self._client: RawClient | None = None
        self._checked_sequence = 0

    async def flood(self, is_saturated: asyncio.Event) -> None:
        """Publish up to ROUND_MAX messages, and set the event once the window is full."""
        acks: list[asyncio.Future[pb.PubAck]] = []
        while len(acks) < ROUND_MAX:
            if len(acks) >= WINDOW:
                is_saturated.set()
                # A dropped publish is never answered, so a later answer or a timeout frees its place too.
                await asyncio.wait(acks[-WINDOW:], timeout=0.05, return_when=asyncio.FIRST_COMPLETED)
            client = await answered(self._connected)
            acks.append(self.channel.publish(client, MESSAGE_BYTES))

    async def check(self) -> None:
        """Publish a marker, read all new messages up to it, and compare them with the ledger."""
        marker = await answered(self._publish_marker)
        await answered(partial(self._read_until, marker))
        self.channel.check()

    async def close(self) -> None:
        if self._client:
            await self._client.nats.close()

    async def _publish_marker(self) -> int:
        number = len(self.channel.sent_s)
        ack = await asyncio.wait_for(self.channel.publish(await self._connected()), 5)
        if ack.error:
            raise TimeoutError(ack.error)
        return number

    async def _read_until(self, marker: int) -> None:
        """Read without a gap. An unplanned leader change can drop deliveries, so a gap fails only if it persists."""
        async with await self._connect() as reader:
            subscription = await reader.subscribe(
                self.channel.name, start=pb.SequenceStart, start_sequence=self._checked_sequence + 1, max_in_flight=16
            )
            raise_if_refused(subscription)
            while self.channel.newest != marker:
                message = await subscription.next()
                if message.sequence != self._checked_sequence + 1:
                    raise TimeoutError(f"{self.channel.name}: sequence {self._checked_sequence + 1} is missing")
                self.channel.note(message)
                self._checked_sequence = message.sequence

    async def _connected(self) -> RawClient:
        if self._client is None or self._client.nats.is_lost:
            await self.close()
            self._client = await self._connect()
        return self._client

    async def _connect(self) -> RawClient:
        for url in self._urls:
            # An embedded NATS server is down while its node restarts.
            with suppress(ConnectionError, ConnectionLostError):
                return await RawClient.connect(url, next(self._client_ids))
        raise TimeoutError


async def run_rounds(servers: Sequence[ServerProcess], operations: Iterable[Operation]) -> None:
    urls = [server.url for server in servers]
    importers = [Importer(f"documents{number}", urls[number:] + urls[:number]) for number in range(3)]
    try:
        for operation in operations:
            try:
                await flood_during(importers, operation)
            finally:
                assert_no_exit(servers)  # an exit also explains an operation that has failed
            await asyncio.gather(*(one.check() for one in importers))
            assert_no_exit(servers)
            acked = sum(len(one.channel.ledger.owed) for one in importers)
            sent = sum(len(one.channel.ledger.sent) for one in importers)
            print(f"{time.strftime('%X')} {operation.func.__name__}: {acked} of {sent} publishes acked so far")
        assert acked > WINDOW, "the checks had almost nothing to find"
    finally:
        for server in servers:
            print(f"--- {server.name}", *server.log.splitlines()[-100:], sep="\n")
        await asyncio.gather(*(one.close() for one in importers))


async def flood_during(importers: Sequence[Importer], operation: Operation) -> None:
    is_saturated = asyncio.Event()
    async with asyncio.TaskGroup() as group:
        floods = [group.create_task(one.flood(is_saturated)) for one in importers]
        await is_saturated.wait()
        await asyncio.to_thread(operation)
        for flood in floods:
            flood.cancel()


def assert_no_exit(servers: Sequence[ServerProcess]) -> None:
    """Require that each server runs, and that its earlier runs ended with a graceful shutdown."""
    for server in servers:
        failures = [line for line in server.log.splitlines() if any(text in line for text in FAILURE_TEXTS)]
        assert not failures, server.name
        assert server.is_running, f"{server.name} has exited with status {server.wait_end()}"
        assert {run.status for run in server.runs[:-1]} <= {SIGTERM_STATUS}, server.name


def write_limits(directory: Path, max_msgs: int = MAX_MSGS) -> tuple[str, str]:
    """Write the configuration file, and return the option that names it."""
    file = directory / "limits.conf"
    file.write_text(f"store_limits {{ max_msgs: {max_msgs} }}")
    return "-sc", str(file)


def three_nodes(directory: Path, *, is_embedded: bool) -> ThreeNodes:
    nodes = ThreeNodes(
        cluster_id=DEFAULT_CLUSTER_ID,
        options=write_limits(directory),
        monitoring=True,
    )
    nodes.nats.configuration = NATS_CONFIGURATION  # it stays idle if the nodes have their own
    if is_embedded:
        routes = [f"nats://{HOST}:{free_port()}" for _ in NODE_IDS]
        for node, own in zip(nodes.nodes.values(), routes, strict=True):
            node.nats_url = None
            node.options += ("-cluster", own, "-routes", ",".join(routes))
    return nodes


def transfer(nodes: ThreeNodes, outcomes: list[Done]) -> None:
    leader = nodes.wait_leader(timeout_s=DEADLINE_S)
    outcomes.append(stan_admin("cluster", "transfer", "--yes", "--server", f"local://{leader.pid}"))


def restart(nodes: ThreeNodes, node: ServerProcess) -> None:
    assert node.stop() == SIGTERM_STATUS
    node.spawn()
    nodes.wait_until(node.is_ready, f"the readiness of {node.name}", timeout_s=DEADLINE_S)


def reload(servers: Iterable[ServerProcess], directory: Path) -> None:
    write_limits(directory, MAX_MSGS + 1)  # a changed limit goes through the log
    for server in servers:
        since = server.mark()
        os.kill(server.pid, signal.SIGHUP)
        server.wait_for_log("Reloaded: ", since=since, timeout_s=DEADLINE_S)


def back_up(server: ServerProcess, file: Path) -> None:
    done = stan_admin("backup", "--dir", str(server.directory), str(file))
    assert done.status == 0, done
    file.unlink()


@pytest.mark.full
@pytest.mark.spec("B467")
@pytest.mark.parametrize("is_embedded", [False, True])
async def test_leadership_transfers(tmp_path, is_embedded):
    with three_nodes(tmp_path, is_embedded=is_embedded) as nodes:
        stan_admin("--version")  # the first command starts so slowly that it would miss its round's load
        outcomes = []
        operations = [partial(transfer, nodes, outcomes)] * 10
        await run_rounds(list(nodes.nodes.values()), operations)
        assert any(done.status == 0 for done in outcomes), outcomes


@pytest.mark.full
@pytest.mark.parametrize("is_embedded", [False, True])
async def test_rolling_restarts_reloads_and_backups(tmp_path, is_embedded):
    with three_nodes(tmp_path, is_embedded=is_embedded) as nodes:
        servers = list(nodes.nodes.values())
        operations = [
            *(partial(restart, nodes, node) for node in servers * 2),
            partial(reload, servers, tmp_path),
            *(partial(back_up, node, tmp_path / "backup") for node in servers),
        ]
        await run_rounds(servers, operations)


@pytest.mark.full
async def test_ft_takeovers(tmp_path):
    options = write_limits(tmp_path)
    with (
        NatsProcess(configuration=NATS_CONFIGURATION) as nats,
        tempfile.TemporaryDirectory() as store,
        FtPair(nats.url, Path(store), cluster_id=DEFAULT_CLUSTER_ID, options=options) as pair,
    ):
        operations = [partial(pair.take_over, is_killed=False)] * 4
        await run_rounds([pair.active, pair.standby], operations)
