"""Startup, shutdown and their failures (B92, B146, B211, B236, O20, O225, O241, O243, O255, O256, O459, O531)."""

import asyncio
import os
import shutil
import signal
import socket
import subprocess
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from server.protocol import stan_pb2 as pb
from tests.conformance.steps import (
    Clients,
    marks,
    payloads,
    publish_numbered,
    settle,
    until,
)
from tests.support.checkers.history import History, Outcome, check
from tests.support.clients.raw_client import RawSubscription
from tests.support.disks.volumes import LOW_SPACE, MIB, mount_tmpfs, remount
from tests.support.network.nats_process import NatsProcess
from tests.support.network.ports import HOST, free_port
from tests.support.servers.failed_starts import fatal_line, refused_start
from tests.support.servers.server_process import ServerProcess


@pytest.mark.spec("B92", "B211", "O225", "O234")
@pytest.mark.asyncio
@pytest.mark.parametrize(("number", "status"), [(signal.SIGTERM, 143), (signal.SIGINT, 0)])
async def test_every_acked_publish_survives_a_signal(number: signal.Signals, status: int, channel: str) -> None:
    history = History()
    with ServerProcess() as server:
        async with Clients(server.url) as clients:
            client = await clients.connect()
            acks: dict[str, asyncio.Future[pb.PubAck]] = {}
            enough = asyncio.Event()

            def acked(unique_id: str, ack: asyncio.Future[pb.PubAck]) -> None:
                outcome = Outcome.ERROR if ack.result().error else Outcome.OK
                history.returned(unique_id, outcome, time.monotonic_ns())
                if history.count(Outcome.OK) > 500:
                    enough.set()

            for index in range(3000):
                unique_id = f"m{index}"
                history.invoke("w", channel, unique_id, time.monotonic_ns())
                acks[unique_id] = client.publish_nowait(channel, unique_id.encode())
                acks[unique_id].add_done_callback(lambda ack, unique_id=unique_id: acked(unique_id, ack))
                if index % 100 == 99:
                    await asyncio.sleep(0)  # lets acks come in between
            async with asyncio.timeout(30):
                await enough.wait()
            os.kill(server.pid, number)
            assert await asyncio.to_thread(server.wait_end) == status
            server.start()
            reader_client = await clients.connect()
            reader = await reader_client.subscribe(channel, start=pb.First)
            await reader.wait_count(history.count(Outcome.OK))  # `settle` does not wait for what exceeds MaxInflight
            await settle(reader_client)
            read = [(message.sequence, message.data.decode()) for message in reader.received]
            assert history.count(Outcome.OK) > 500
            assert check(history, {channel: read}) == []


@pytest.mark.spec("O234")
@pytest.mark.asyncio
async def test_second_sigterm_during_shutdown_changes_nothing() -> None:
    with ServerProcess() as server:
        async with Clients(server.url) as clients:
            await publish_numbered(await clients.connect(), "c", 100)
            os.kill(server.pid, signal.SIGTERM)
            with suppress(ProcessLookupError):  # this process stalled for the whole shutdown
                os.kill(server.pid, signal.SIGTERM)
            assert await asyncio.to_thread(server.wait_end) == 143


@pytest.mark.spec("B146", "O256")
@pytest.mark.slow
@pytest.mark.asyncio
async def test_second_server_with_the_same_cluster_id_refuses_to_start(nats_process: NatsProcess, channel: str) -> None:
    with ServerProcess(nats_url=nats_process.url, cluster_id="alone") as first:
        async with Clients(first.url) as clients:
            client = await clients.connect(cluster_id="alone")
            log = refused_start(ServerProcess(nats_url=nats_process.url, cluster_id="alone"))
            await publish_numbered(client, channel, 1)
            probe_id = await clients.connect("alone", cluster_id="alone")
            assert probe_id.heartbeats == 0
            with ServerProcess(nats_url=nats_process.url, cluster_id="other"):
                await publish_numbered(client, channel, 1)
            assert fatal_line(log) == 'discovered another streaming server with cluster ID "alone"'


@pytest.mark.spec("O255")
def test_start_fails_and_names_the_port_if_it_is_in_use() -> None:
    with socket.socket() as taken:
        taken.bind((HOST, 0))
        taken.listen()
        process = ServerProcess()
        process.port = taken.getsockname()[1]
        assert str(process.port) in fatal_line(refused_start(process))


@pytest.mark.spec("O241")
def test_start_fails_if_the_external_nats_server_is_unreachable() -> None:
    log = refused_start(ServerProcess(nats_url=f"nats://{HOST}:{free_port()}"))
    assert fatal_line(log) == "nats: no servers available for connection"


@pytest.mark.spec("O459")
def test_start_fails_if_the_data_directory_is_in_use(tmp_path: Path) -> None:
    with ServerProcess(directory=tmp_path) as first:
        log = refused_start(ServerProcess(directory=tmp_path))
        assert first.is_running
        assert fatal_line(log) == f'store "{tmp_path}" is in use by another process'


@pytest.mark.spec("O20")
def test_start_fails_on_the_directory_of_another_cluster_id(tmp_path: Path) -> None:
    with ServerProcess(directory=tmp_path, cluster_id="mine"):
        pass
    log = refused_start(ServerProcess(directory=tmp_path, cluster_id="yours"))
    with ServerProcess(directory=tmp_path, cluster_id="mine") as server:
        assert server.is_running
    assert fatal_line(log) == 'cluster ID "yours" does not match recovered value of "mine"'


@pytest.mark.spec("O531")
def test_corrupt_directory_of_the_original_is_refused_and_left_unchanged(tmp_path: Path) -> None:
    (tmp_path / "server.dat").write_bytes(b"data")
    (tmp_path / "clients.dat").write_bytes(b"more")
    log = refused_start(ServerProcess(directory=tmp_path))
    assert fatal_line(log).startswith("cannot take over the original's data: ")
    assert sorted(path.name for path in tmp_path.iterdir()) == ["clients.dat", "server.dat"]
    assert (tmp_path / "server.dat").read_bytes() == b"data"


@pytest.mark.spec("O255")
def test_start_fails_if_the_data_directory_is_a_file(tmp_path: Path) -> None:
    (tmp_path / "file").write_bytes(b"")
    assert str(tmp_path / "file") in fatal_line(refused_start(ServerProcess(directory=tmp_path / "file")))


@pytest.fixture
def small_disk(tmp_path: Path) -> Iterator[Path]:
    """A file system with 800 MiB free whose size a test can change."""
    directory = tmp_path / "disk"
    directory.mkdir()
    mount_tmpfs(directory, "size=800m")
    yield directory
    subprocess.run(["umount", str(directory)], check=True)


@pytest.mark.spec("O255")
@pytest.mark.slow
def test_start_fails_on_a_read_only_file_system(small_disk: Path) -> None:
    remount(small_disk, "ro")
    assert str(small_disk / "data") in fatal_line(refused_start(ServerProcess(directory=small_disk / "data")))


@pytest.mark.spec("O532", "B124")
@pytest.mark.slow
@pytest.mark.asyncio
async def test_only_publishes_are_refused_while_disk_space_is_low(small_disk: Path, channel: str) -> None:
    with ServerProcess(directory=small_disk / "data") as server:
        async with Clients(server.url) as clients:
            client = await clients.connect()
            subscription = await client.subscribe(channel, max_in_flight=1, auto_ack=False)
            await publish_numbered(client, channel, 3)
            with (small_disk / "filler").open("wb") as filler:  # the reserve is 50 MiB
                os.posix_fallocate(filler.fileno(), 0, shutil.disk_usage(small_disk).free - 16 * MIB)

            async def is_refused() -> bool:
                answer = await client.publish(channel, b"x")
                assert answer.error in ("", LOW_SPACE)
                return answer.error == LOW_SPACE

            await until(is_refused, "publishes are refused")
            assert (await client.ping()).error == ""
            subscription.ack(1)
            await subscription.wait_count(2)
            other = await clients.connect()
            durable = await other.subscribe(channel, durable_name="d", start=pb.First)
            await durable.wait_count(3)
            assert (await other.close_subscription(durable)).error == ""
            assert (await other.close()).error == ""
            assert server.is_running
            (small_disk / "filler").unlink()

            async def is_accepted() -> bool:
                return not (await client.publish(channel, b"x")).error

            await until(is_accepted, "publishes are accepted again")
            reader = await client.subscribe(channel, start=pb.First)
            await settle(client)
            assert reader.sequences == list(range(1, len(reader.received) + 1))


@pytest.mark.spec("B236", "O243")
@pytest.mark.slow
@pytest.mark.asyncio
@pytest.mark.parametrize("end", ["kill", "stop"])
async def test_server_reconnects_and_resumes_delivery_after_nats_restarts(end: str, channel: str) -> None:
    with NatsProcess() as nats, ServerProcess(nats_url=nats.url) as server:
        async with Clients(nats.url) as clients:
            client = await clients.connect()
            subscription = await client.subscribe(channel, ack_wait_s=1, auto_ack=False)
            durable = await client.subscribe(channel, durable_name="d")
            await publish_numbered(client, channel, 3)
            await subscription.wait_count(3)
            await durable.wait_count(3)
            await asyncio.to_thread(nats.kill if end == "kill" else nats.stop)
            server.wait_for_log("has been disconnected")
            nats.start()
            await asyncio.to_thread(server.wait_for_log, "reconnected to NATS Server")
            again = await clients.reconnected(client)
            pending = RawSubscription(again.nats, channel, subscription.inbox, auto_ack=False)
            pending.accepted(subscription.ack_inbox)
            resumed = RawSubscription(again.nats, channel, durable.inbox, auto_ack=True)
            resumed.accepted(durable.ack_inbox)
            await again.nats.flush()

            async def is_served() -> bool:
                return (await again.ping()).error == ""

            await until(is_served, "the server answers pings")
            await publish_numbered(again, channel, 1, first=4)
            await resumed.wait_until(lambda: b"4" in payloads(resumed.received))
            await pending.wait_until(lambda: pending.sequences.count(1) == 2)
            counts = [m.redeliveryCount for m in pending.received if m.sequence == 1]
            assert counts == sorted(set(counts))
            assert all(m.redelivered for m in pending.received if m.sequence < 4)
            assert next(mark for mark in marks(pending.received) if mark[0] == 4) == (4, False, 0)
            assert server.is_running


@pytest.mark.spec("B215", "B236")
@pytest.mark.slow
@pytest.mark.asyncio
async def test_backlog_is_delivered_completely_across_a_nats_restart(channel: str) -> None:
    with NatsProcess() as nats, ServerProcess(nats_url=nats.url) as server:
        async with Clients(nats.url) as clients:
            client = await clients.connect()
            await publish_numbered(client, channel, 2000)
            subscription = await client.subscribe(channel, start=pb.First, max_in_flight=50, ack_wait_s=1)
            await subscription.wait_count(200)
            await asyncio.to_thread(nats.kill)
            nats.start()
            await asyncio.to_thread(server.wait_for_log, "reconnected to NATS Server")
            again = await clients.reconnected(client)
            resumed = RawSubscription(again.nats, channel, subscription.inbox, auto_ack=True)
            resumed.accepted(subscription.ack_inbox)
            seen = set(subscription.sequences)
            await resumed.wait_until(lambda: len(seen | set(resumed.sequences)) == 2000, timeout_s=30)
