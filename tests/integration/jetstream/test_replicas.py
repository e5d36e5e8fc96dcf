"""Tests the number of replicas of a mirror's stream in a NATS cluster, and what depends on it."""

import asyncio
import json
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any, cast

import pytest

from server.config.embedded.nats_jetstream import Identity
from server.config.models.channel_limits import EffectiveLimits
from server.errors import DataError
from server.extensions.jetstream.client.api import JetStream, JetStreamError, error_from_reply
from server.extensions.jetstream.client.replicas import Replicas, require_all_online
from server.extensions.jetstream.client.stream_creation import Destination, find_or_create
from server.storage.streams.identity import check_identity
from tests.support.clients.jetstream import Application, configure
from tests.support.clients.moved_queues import create_durables, run
from tests.support.network.nats_process import HOST, NatsProcess, free_port
from tests.support.network.raw_nats import RawNats
from tests.support.servers.server_process import ServerProcess


class Api:
    """Implements the requests of `JetStream` on a connection that the test owns."""

    def __init__(self, nats: RawNats) -> None:
        self._nats = nats

    async def request(self, verb: str, **fields: object) -> Any:
        try:
            async with asyncio.timeout(2):
                reply = await self._nats.request(f"$JS.API.{verb}", json.dumps(fields).encode() if fields else b"")
        except TimeoutError as error:
            raise JetStreamError("no reply") from error
        if "error" in (answer := json.loads(reply.data or '{"error": {}}')):
            raise error_from_reply(answer["error"])
        return answer


def nats_cluster(directory: Path) -> list[NatsProcess]:
    """Return three NATS servers with JetStream, of which the first two can form a cluster alone."""
    ports = [free_port() for _ in range(3)]
    routes = json.dumps([f"nats://{HOST}:{port}" for port in ports[:2]])
    return [
        NatsProcess(
            options=("-js", "-sd", str(directory / f"n{index}"), "-n", f"n{index}"),
            configuration=f'cluster {{ name: test, listen: "{HOST}:{port}", routes: {routes} }}',
        )
        for index, port in enumerate(ports)
    ]


async def settle(url: str, replicas: Replicas, count: int) -> None:
    """Check the stream as a mirror does, until it has `count` replicas and no change is under way."""
    destination, before = Destination("ours", "orders", "orders", replicas), 0
    async with await RawNats.connect(url) as nats, asyncio.timeout(120):
        while True:
            with suppress(JetStreamError):  # the cluster or the stream is electing a leader
                jetstream = cast("JetStream", Api(nats))
                info = await find_or_create(jetstream, destination, "", EffectiveLimits(0, 0, 0, 0, 0), set())
                info = await replicas.adjust(jetstream, "orders", info)
                others = [one["current"] for one in info["cluster"].get("replicas", ())]
                if before == info["config"]["num_replicas"] == count and others == [True] * (count - 1):
                    return
                before = info["config"]["num_replicas"]
            await asyncio.sleep(0.2)


async def check_online(url: str) -> None:
    async with await RawNats.connect(url) as nats:
        require_all_online(await Api(nats).request("STREAM.INFO.orders"))


async def wait_for_refusal(url: str, text: str) -> None:
    async with asyncio.timeout(120):
        while True:
            try:
                await check_online(url)
            except JetStreamError as error:  # the stream may be electing a leader
                if text in str(error):
                    return
            await asyncio.sleep(0.2)


@pytest.mark.spec("O765", "O764", "O1624")
def test_stream_gains_replicas_as_the_nats_cluster_grows_unless_a_count_is_configured(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """A stream has one replica per NATS server, up to three, until the test configures a count of 1.

    On an external JetStream, the default does not raise that number again. The test also checks that a replica's
    directory is refused to a renamed or standalone NATS server, and that a replica that is down is noticed.
    """
    nodes = nats_cluster(tmp_path)
    default, one = Replicas(3, is_explicit=False), Replicas(1, is_explicit=True)
    with ExitStack() as stack:
        for node in nodes[:2]:
            stack.enter_context(node)
        asyncio.run(settle(nodes[0].url, default, 2))
        assert list(default.pending) == ["orders"]
        stack.enter_context(nodes[2])
        asyncio.run(settle(nodes[0].url, default, 3))
        assert not default.pending
        check_identity(tmp_path / "n0", Identity("n0", "test"))
        with pytest.raises(DataError, match='has no server "other"'):
            check_identity(tmp_path / "n0", Identity("other", "test"))
        with pytest.raises(DataError, match="with replicas"):
            check_identity(tmp_path / "n0", Identity())
        asyncio.run(check_online(nodes[0].url))
        nodes[2].stop()
        asyncio.run(wait_for_refusal(nodes[0].url, '"n2" is down'))
        nodes[2].start()
        asyncio.run(settle(nodes[0].url, default, 3))
        asyncio.run(settle(nodes[0].url, one, 1))
        asyncio.run(settle(nodes[0].url, Replicas(1, is_explicit=False, is_external=True), 1))
    assert caplog.text.count('Stream "orders" has one replica') == 2
    assert 'is on NATS server "n' in str(one.explained("orders", JetStreamError("stream is offline", 10118)))


@pytest.mark.spec("O765", "O1643")
def test_queue_on_an_external_cluster_is_replicated_and_finished_only_if_nats_keeps_its_jobs(tmp_path: Path) -> None:
    limits = "store_limits { max_bytes: 1MB, remove_acked: true }"
    options = configure(tmp_path / "stan.conf", [], jetstream='mirror: ["jobs"]', streaming=limits)
    with ExitStack() as stack:
        nodes = [stack.enter_context(node) for node in nats_cluster(tmp_path)]
        asyncio.run(settle(nodes[0].url, Replicas(3, is_explicit=True), 3))  # JetStream now knows all its servers
        stack.enter_context(ServerProcess(nats_url=nodes[0].url, options=options))
        app = Application(nodes[0].url)
        create_durables(app, "jobs", "billing", "audit")
        app.settled("jobs", 0)
        assert app.api("STREAM.INFO.jobs")["config"]["num_replicas"] == 3

        for command in ("move-durable jobs billing", "move-durable jobs audit", "move-publishers jobs"):
            run(app, command)
        for command in ("finish --dry-run", "finish"):  # the locked version of NATS is affected
            assert "upgrade every NATS server to 2.14.10, 2.15.3" in run(app, command, status=1)
        assert app.api("STREAM.INFO.jobs")["config"]["retention"] == "limits"
        for options in ((), ("--json",)):
            done = app.admin("jetstream", "progress", *options)
            assert (done.status, "upgrade every NATS server" in done.err) == (1, True), done
