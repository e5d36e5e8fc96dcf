"""Tests that faults of the embedded JetStream are reported, and that the manual's steps repair them."""

import asyncio
import os
import re
import shutil
import signal
from collections.abc import Iterable
from pathlib import Path
from typing import Any

import pytest

from tests.support.clients.jetstream import TIMEOUT_S, Application, configure, payloads, stream_of
from tests.support.clients.raw_client import RawClient
from tests.support.disks.volumes import MIB, fill, volume
from tests.support.monitoring.pages import fetch, page
from tests.support.network.nats_process import NatsProcess
from tests.support.network.ports import HOST, free_port
from tests.support.servers.processes import wait_until
from tests.support.servers.server_process import ServerProcess
from tests.support.servers.three_nodes import PATIENT, ThreeNodes

pytestmark = pytest.mark.slow

ENCRYPTED = 'encrypt: true, encryption_key: "only a test"'
LARGE = "x" * 500_000
RAFT_LOGS = "jetstream/jetstream/$SYS/_js_"


def mirror_options(directory: Path, streaming: str, jetstream: str = "") -> tuple[str, ...]:
    return configure(directory / "stan.conf", (), streaming=streaming, jetstream=f'mirror: ["orders"]\n{jetstream}')


def mirroring_server(directory: Path, *options: str, settings: str = "") -> ServerProcess:
    options += mirror_options(directory, settings)
    return ServerProcess(directory=directory / "data", monitoring=True, options=options)


def stream_files(server: ServerProcess) -> dict[Path, bytes]:
    return {file: file.read_bytes() for file in server.directory.glob("jetstream/jetstream/**/*") if file.is_file()}


def problems(server: ServerProcess) -> list[dict[str, Any]]:
    return page(f"{server.monitoring_url}/streaming/statusz")["problems"]


def wait_advice(server: ServerProcess, kind: str, section: str) -> None:
    """Wait for a problem of this kind whose advice names this section of the manual."""

    def is_listed() -> bool:
        return any(one["kind"] == kind and f"jetstream/storage {section}`" in one["advice"] for one in problems(server))

    wait_until(is_listed, f"{kind} with the advice {section}", server, timeout_s=TIMEOUT_S)


def is_alerting(server: ServerProcess) -> bool:
    return "\nstan_nats_server_jetstream_stopped 1\n" in fetch(f"{server.monitoring_url}/metrics").text


def create_consumer(app: Application, stream: str) -> Any:
    config = {"durable_name": "billing", "ack_policy": "explicit"}
    return app.api(f"CONSUMER.CREATE.{stream}.billing", stream_name=stream, config=config)


def refused_directory(server: ServerProcess) -> Path:
    """Start the server, and return the directory that its error about an empty key file names."""
    before = stream_files(server)
    server.spawn()
    assert server.wait_end() == 1
    assert stream_files(server) == before
    return Path(re.findall(r'"(.*)" has an empty key file.*after-a-power-failure', server.log)[-1])


@pytest.mark.spec("O1171")
def test_jetstream_that_a_full_disk_has_stopped_is_reported_until_it_restarts(tmp_path: Path) -> None:
    """Only the streams are on the small volume, so that the channel keeps accepting publishes."""
    with volume(tmp_path / "disk", 64) as disk, mirroring_server(tmp_path, "-sd", str(disk / "js")) as server:
        app = Application(server.url)
        app.publish("orders", "first")
        app.settled("orders", 1)
        assert not is_alerting(server)

        fill(disk)
        app.publish("orders", LARGE)
        wait_advice(server, "jetstream_stopped", "after-a-full-disk")
        (disk / "filler").unlink()
        assert is_alerting(server)

        # Only NATS restarts here, because a restart of the whole server would forget the fault anyway.
        (child,) = Path(f"/proc/{server.pid}/task/{server.pid}/children").read_text().split()
        mark = server.mark()
        os.kill(int(child), signal.SIGTERM)
        server.wait_for_log("Server is ready", since=mark)
        assert not is_alerting(server)
        app.settled("orders", 2)
        assert payloads(app, "orders") == f"first {LARGE}"
        assert "jetstream_stopped" not in [one["kind"] for one in problems(server)]


def test_storage_limit_from_a_start_on_a_full_volume_is_explained_and_a_restart_raises_it(tmp_path: Path) -> None:
    with volume(tmp_path / "disk", 256) as disk:
        with (disk / "filler").open("wb") as filler:
            os.posix_fallocate(filler.fileno(), 0, 254 * MIB)
        with mirroring_server(tmp_path, "-sd", str(disk / "js")) as server:
            (disk / "filler").unlink()
            app = Application(server.url)
            app.publish("orders", *[LARGE] * 6)
            wait_advice(server, "copy_stopped", "after-a-full-disk")

            server.stop()
            server.start()
            assert app.settled("orders", 6).get("lost", 0) == 0


@pytest.mark.spec("O1172")
def test_streams_with_empty_key_files_are_named_and_recovered(tmp_path: Path) -> None:
    """The mirror refills its stream, and the other stream gets its old message files back."""
    streams = tmp_path / "data/jetstream/jetstream/$G/streams"
    with mirroring_server(tmp_path, settings=ENCRYPTED) as server:
        app = Application(server.url)
        app.publish("orders", "a", "b")
        app.settled("orders", 2)
        app.create("own", "c", "d")
        server.stop()
        for file in streams.glob("*/meta.*"):
            file.write_bytes(b"")

        for name in ("orders", "own"):
            assert refused_directory(server) == streams / name
            (streams / name).rename(tmp_path / name)
        server.start()
        app.create("own")
        server.stop()
        shutil.rmtree(streams / "own/msgs")
        (tmp_path / "own/msgs/index.db").unlink()
        (tmp_path / "own/msgs").rename(streams / "own/msgs")

        server.start()
        app.settled("orders", 2)
        assert (payloads(app, "orders"), payloads(app, "own")) == ("a b", "c d")


def test_consumer_with_an_empty_key_file_can_be_created_again_without_its_directory(tmp_path: Path) -> None:
    consumer = tmp_path / "data/jetstream/jetstream/$G/streams/own/obs/billing"
    with mirroring_server(tmp_path, settings=ENCRYPTED) as server:
        app = Application(server.url)
        app.create("own", "a", "b")
        create_consumer(app, "own")
        server.stop()
        (consumer / "meta.key").write_bytes(b"")

        server.start()
        assert app.api("STREAM.INFO.own")["state"]["consumer_count"] == 0
        server.stop()
        consumer.rename(tmp_path / "aside")

        server.start()
        assert create_consumer(app, "own")["num_pending"] == 2


def mirroring_nodes(directory: Path, settings: str = "") -> ThreeNodes:
    """Return three nodes with embedded NATS servers that mirror `orders`."""
    options = mirror_options(directory, f"{PATIENT}\n{settings}", "replicas: 3")
    nodes = ThreeNodes(options=options, monitoring=True, nats=NatsProcess())  # that one never starts
    routes = [f"nats://{HOST}:{free_port()}" for _ in nodes.nodes]
    for node, route in zip(nodes.nodes.values(), routes, strict=True):
        node.nats_url = None
        node.options += ("-cluster", route, "-routes", ",".join(routes))
    return nodes


def publish_orders(nodes: ThreeNodes, numbers: Iterable[int]) -> None:
    async def send() -> None:
        async with await RawClient.connect(nodes.wait_leader().url, "shop", cluster_id=nodes.cluster_id) as client:
            for number in numbers:
                assert not (await client.publish("orders", b"%d" % number, timeout_s=TIMEOUT_S)).error

    asyncio.run(send())


def stored(nodes: ThreeNodes, stream: str, count: int) -> list[int]:
    """Return the numbers in a stream, once it has `count` of them. Reading needs JetStream's own leader too."""

    def is_healthy() -> bool:
        return all(fetch(f"{node.monitoring_url}/healthz").status == 200 for node in nodes.running)

    wait_until(is_healthy, "JetStream's leaders", *nodes.running, timeout_s=TIMEOUT_S)
    return [int(payload) for _, payload in asyncio.run(stream_of(nodes.wait_leader().url, stream, count))]


def wait_consumer_leader(nodes: ThreeNodes) -> None:
    """Wait until a node leads the only consumer. Before that, JetStream drops requests for it without a reply."""

    def leads(node: ServerProcess) -> bool:
        jsz = page(f"{node.monitoring_url}/jsz?consumers=1")
        streams = [stream for account in jsz.get("account_details", ()) for stream in account.get("stream_detail", ())]
        consumers = [consumer for stream in streams for consumer in stream.get("consumer_detail", ())]
        return any("leader_since" in consumer.get("cluster", {}) for consumer in consumers)

    wait_until(lambda: any(map(leads, nodes.running)), "the consumer's leader", *nodes.running, timeout_s=TIMEOUT_S)


def stop_all(nodes: ThreeNodes) -> None:
    for node in nodes.running:
        node.stop()


@pytest.mark.full
@pytest.mark.spec("O1172")
def test_replicated_stream_survives_moving_the_metadata_of_raft_logs_with_empty_key_files(tmp_path: Path) -> None:
    """The stream is not a mirror, which would hide a loss by refilling it."""
    with mirroring_nodes(tmp_path, ENCRYPTED) as nodes:
        publish_orders(nodes, [1])
        assert stored(nodes, "orders", 1) == [1]
        Application(nodes.wait_leader().url).create("own", "1", "2", num_replicas=3)
        stop_all(nodes)

        for node in nodes.nodes.values():
            logs = sorted((node.directory / RAFT_LOGS).glob("S-*"))
            assert len(logs) == 2
            for log in logs:
                (log / "meta.key").write_bytes(b"")
            for log in logs:
                assert refused_directory(node) == log
                for file in log.glob("meta.*"):
                    file.unlink()

        nodes.start()
        assert stored(nodes, "own", 2) == [1, 2]


@pytest.mark.full
def test_stream_without_a_leader_is_explained_and_recovers_without_its_raft_logs(tmp_path: Path) -> None:
    """As after a power failure, each node has a Raft snapshot, but lacks the messages that it covers."""
    with mirroring_nodes(tmp_path) as nodes:
        publish_orders(nodes, range(1, 6))
        assert stored(nodes, "orders", 5) == [1, 2, 3, 4, 5]
        create_consumer(Application(nodes.wait_leader().url), "orders")
        stop_all(nodes)
        for node in nodes.nodes.values():
            for file in node.directory.glob("jetstream/jetstream/$G/streams/orders/msgs/*"):
                file.unlink()

        nodes.start()
        publish_orders(nodes, [6])
        wait_advice(nodes.wait_leader(), "copy_stopped", "after-a-power-failure")
        leader = nodes.wait_leader()
        named = re.compile(r"catchup aborted, no leader.*\n.*(S-R3F-\w+)")
        wait_until(lambda: bool(named.search(leader.log)), "the Raft group's name", leader, timeout_s=TIMEOUT_S)
        group = named.findall(leader.log)[0]

        stop_all(nodes)
        for node in nodes.nodes.values():
            (node.directory / RAFT_LOGS / group).rename(tmp_path / node.node_id)
        nodes.start()
        assert stored(nodes, "orders", 6) == [1, 2, 3, 4, 5, 6]
        wait_consumer_leader(nodes)
        assert Application(nodes.wait_leader().url).api("CONSUMER.INFO.orders.billing")["name"] == "billing"
