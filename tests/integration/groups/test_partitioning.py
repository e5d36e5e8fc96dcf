"""Tests servers that share a cluster ID and have different channels, on real NATS servers."""

import os
import signal
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from server.cluster.partitioning import lists
from server.protocol import responses
from tests.support.clients.builds import ClientProgram
from tests.support.clients.raw_client import ClientIdentity, RawClient
from tests.support.clients.worker import ClientWorker, data_of, publish_all
from tests.support.network.nats_process import NatsProcess
from tests.support.network.ports import HOST, free_port
from tests.support.network.raw_nats import RawNats
from tests.support.servers.server_process import SIGTERM_STATUS, ServerProcess

CHANNELS = ("orders.>", "bills.*", "stock")
"""The channel patterns of the partitions, one for each server."""

USED = ("orders.new.eu", "bills.2", "stock")
LISTS = "_STAN.part.test-cluster"


def partition(nats: NatsProcess, folder: Path, *channels: str) -> ServerProcess:
    """Create a server for these channels with its data in `folder`, without starting it."""
    folder.mkdir(exist_ok=True)
    entries = ", ".join(f'"{channel}": {{}}' for channel in channels)
    file = folder / "partition.conf"
    file.write_text(f"streaming {{ partitioning: true, store_limits {{ channels {{ {entries} }} }} }}")
    return ServerProcess(nats_url=nats.url, directory=folder / "data", options=("-c", str(file)))


@pytest.fixture(scope="module")
def nats() -> Iterator[NatsProcess]:
    """The NATS server of most tests."""
    with NatsProcess() as process:
        yield process


@pytest.fixture(scope="module")
def servers(nats: NatsProcess, tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[ServerProcess, ...]]:
    """Three servers with one cluster ID.

    At the end they must still be running, have logged no traceback, and stop gracefully.
    """
    folder = tmp_path_factory.mktemp("partitions")
    processes = tuple(partition(nats, folder / str(number), entry) for number, entry in enumerate(CHANNELS))
    try:
        for process in processes:
            process.spawn()
        for process in processes:
            process.wait_ready()
        yield processes
        for process in processes:
            assert "Traceback" not in process.log, process.log
            assert process.stop() == SIGTERM_STATUS
    finally:
        for process in processes:
            process.kill()


@pytest.mark.spec("O466", "B140", "B141", "B411")
def test_clients_use_channels_of_all_servers(
    nats: NatsProcess, servers: tuple[ServerProcess, ...], program: ClientProgram, names: str
) -> None:
    """Unmodified clients see partitioned servers as one, even across a server's restart."""
    with ClientWorker(program, names) as client:
        client.connect(nats.url, names)
        for channel in USED:
            client.subscribe(channel, channel, "new", durable=names)
            publish_all(client, channel, "one", "two")
            assert data_of(client.wait_messages(channel, 2)) == ["one", "two"]
        servers[0].restart()
        publish_all(client, USED[1], "three")
        publish_all(client, USED[0], "three")
        for channel in USED[:2]:
            client.wait_until(lambda name=channel: "three" in data_of(client.messages(name)), "the third message")
            # The kill may have come before an ack was stored.
            assert all(event["data"] == "three" or event["redelivered"] for event in client.messages(channel)[2:])
            client.call("unsubscribed", "unsubscribe", channel)
        client.call("closed", "close")
    with ClientWorker(program, names) as client:
        client.connect(nats.url, names)
        client.call("closed", "close")


@pytest.mark.spec("O466", "B140")
@pytest.mark.asyncio
async def test_request_for_an_unassigned_channel_gets_no_response_and_logs_nothing(
    nats: NatsProcess, servers: tuple[ServerProcess, ...]
) -> None:
    marks = [process.mark() for process in servers]
    async with await RawClient.connect(nats.url, "stranger") as client:
        with pytest.raises(TimeoutError):
            await client.subscribe("nobody.has.this", timeout_s=1.5)
        assert (await client.publish("stock", b"x")).error == ""
    for process, mark in zip(servers, marks, strict=True):
        assert "nobody" not in "\n".join(process.log.splitlines()[mark:])


@pytest.mark.spec("O473", "B143")
@pytest.mark.asyncio
async def test_publish_that_overtakes_its_connect_request_is_accepted(
    nats: NatsProcess, servers: tuple[ServerProcess, ...]
) -> None:
    """With partitioning, a server can receive a client's publish before that client's connect request.

    The server holds the publish briefly, and refuses it only if no connect request follows.
    """
    async with await RawClient.connect(nats.url, "first") as known:
        connection = await RawNats.connect(nats.url)
        early = RawClient(connection, ClientIdentity("early"), "test-cluster")
        early.subjects = known.subjects
        acks = [early.publish_nowait(channel, b"early") for channel in USED]
        never = RawClient(connection, ClientIdentity("never"), "test-cluster")
        never.subjects = known.subjects
        refused = never.publish_nowait("stock", b"x")
        assert (await early.register()).error == ""
        assert [(await ack).error for ack in acks] == ["", "", ""]
        assert (await refused).error == responses.INVALID_PUBLISH
        await early.close()
        await connection.close()


@pytest.mark.spec("O467", "B142", "B412")
@pytest.mark.parametrize("channel", ["stock", "*.2"])
def test_server_does_not_start_if_another_partition_serves_its_channel(
    nats: NatsProcess, servers: tuple[ServerProcess, ...], tmp_path: Path, channel: str
) -> None:
    """The servers that were already running continue."""
    late = partition(nats, tmp_path / "late", "unrelated", channel)
    late.spawn()
    assert late.wait_end() == 1
    last = late.log.splitlines()[-1]
    assert "[FTL] STREAM: " in last, late.log
    assert f'channel "{channel}" causes conflict with channels on server "' in last, late.log
    assert all(process.is_running for process in servers)


@pytest.mark.spec("O470")
@pytest.mark.asyncio
async def test_malformed_messages_are_ignored(nats: NatsProcess, servers: tuple[ServerProcess, ...]) -> None:
    connection = await RawNats.connect(nats.url)
    for payload in (b"", b"junk", b"\x08\x04\x1a\x02\x09\x00", lists.answer("x" * 22, "stock")):
        connection.publish(LISTS, payload)
        connection.publish(LISTS, payload, reply="nowhere")
    (question,) = lists.requests("x" * 22, ["stock"], 1024)
    server_id, data = lists.decode((await connection.request(LISTS, question)).data)
    await connection.close()
    assert len(server_id) == 22
    assert data in (b"", b"stock")
    for process in servers:
        process.wait_for_log("Error processing partitioning request: ")
        assert process.is_running


@pytest.mark.spec("O468")
def test_channel_name_too_long_for_a_nats_message_is_refused_at_startup(tmp_path: Path) -> None:
    with NatsProcess(configuration="max_payload: 200") as nats:
        server = partition(nats, tmp_path / "one", "short", "n" * 200)
        server.spawn()
        assert server.wait_end() == 1
        assert "[FTL] STREAM: Failed to start: message payload too small to send channels list" in server.log


@pytest.mark.spec("O469")
def test_server_exits_when_a_new_route_reveals_a_channel_conflict(tmp_path: Path) -> None:
    """Two partitioned servers with overlapping channels start in separate NATS networks.

    Once a NATS route joins the networks, at least one of the servers exits.
    """
    files = [tmp_path / "a.conf", tmp_path / "b.conf"]
    ports = [free_port(), free_port()]
    for file, port in zip(files, ports, strict=True):
        file.write_text(f"cluster {{ name: x, listen: '{HOST}:{port}' }}")
    with NatsProcess(options=("-c", str(files[0]))) as left, NatsProcess(options=("-c", str(files[1]))) as right:
        processes = [partition(left, tmp_path / "left", "foo.*"), partition(right, tmp_path / "right", "*.bar")]
        try:
            for process in processes:
                process.start()
            files[0].write_text(
                f"cluster {{ name: x, listen: '{HOST}:{ports[0]}', routes: ['nats://{HOST}:{ports[1]}'] }}"
            )
            os.kill(left.pid, signal.SIGHUP)
            while all(process.is_running for process in processes):
                time.sleep(0.05)
            for process in processes:
                if process.is_running:
                    process.wait_for_log(" must exit: its channel ")
                else:
                    assert process.wait_end() == 1
                    assert "[FTL] STREAM: Partitioning error: channel " in process.log, process.log
        finally:
            for process in processes:
                process.kill()
