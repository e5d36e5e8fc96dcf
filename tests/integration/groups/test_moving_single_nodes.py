"""Channels move between cluster groups of one node each (O476)."""

import asyncio
from contextlib import ExitStack
from pathlib import Path

import pytest

from server.protocol import stan_pb2 as pb
from tests.support.checkers.history import History, Outcome
from tests.support.clients.builds import c_client
from tests.support.clients.load import Worker
from tests.support.clients.raw_client import RawClient
from tests.support.clients.worker import ClientWorker, data_of, publish_all
from tests.support.commands.admin_process import stan_admin
from tests.support.disks.volumes import remount, volume
from tests.support.network.nats_process import NatsProcess
from tests.support.servers.cluster_groups import CLUSTER_ID, command, more_publishes, move
from tests.support.servers.server_process import ServerProcess


def single_nodes(running: ExitStack, folder: Path, **channels: str) -> list[ServerProcess]:
    """Run single-node cluster groups with these channel lists on one NATS server."""
    nats, nodes = running.enter_context(NatsProcess()), []
    for name, entries in channels.items():
        file = folder / f"{name}.conf"
        file.write_text(f"streaming {{ partitioning: true, store_limits {{ channels {{ {entries} }} }} }}")
        cluster = (
            "-clustered",
            "-cluster_bootstrap",
            "-cluster_node_id",
            "a",
            "-cluster_log_path",
            f"{folder}/{name}/log",
        )
        node = ServerProcess(
            directory=folder / name,
            nats_url=nats.url,
            cluster_id=CLUSTER_ID,
            options=("-c", str(file), *cluster, "-cluster_group", name, "-allow_data_requests"),
        )
        nodes.append(running.enter_context(node))
    return nodes


@pytest.mark.spec("O476")
def test_channels_move_to_a_new_and_empty_cluster_group(tmp_path: Path, names: str) -> None:
    with ExitStack() as running:
        url = single_nodes(running, tmp_path, one='">": {}', two="")[0].url
        client = running.enter_context(ClientWorker(c_client(), names))
        client.connect(url, names, CLUSTER_ID)
        publish_all(client, "first", "one")
        move(url, "first", to="two")
        publish_all(client, "first", "two")
        publish_all(client, "second", "one")
        client.subscribe("all", "first", "first")
        assert data_of(client.wait_messages("all", 2)) == ["one", "two"]


@pytest.mark.spec("O616")
@pytest.mark.asyncio
async def test_move_is_refused_until_the_recipient_has_room(tmp_path: Path) -> None:
    with ExitStack() as running:
        disk = running.enter_context(volume(tmp_path / "two", 32))
        one, two = single_nodes(running, tmp_path, one='">": {}', two="")
        async with await RawClient.connect(one.url, "publisher", cluster_id=CLUSTER_ID) as publisher:
            for _ in range(100):
                assert (await publisher.publish("large", bytes(400_000))).error == ""
            for options in (("--dry-run",), ()):
                refused = await asyncio.to_thread(command, one.url, "large", *options, to="two", run=stan_admin)
                assert 'not enough disk space on node "a": the move needs 39 MiB' in refused.err
            assert (await publisher.publish("large", b"x")).error == ""
            remount(disk, "size=128m")
            assert (await asyncio.to_thread(command, one.url, "large", to="two", run=stan_admin)).status == 0
            assert "publishes are refused" not in two.log
            last = await publisher.subscribe("large", start=pb.LastReceived)
            assert [message.sequence for message in await last.take(1)] == [101]


@pytest.mark.spec("O1012")
@pytest.mark.asyncio
@pytest.mark.full
async def test_channel_moves_to_a_smaller_volume_of_a_recipient_that_compresses(tmp_path: Path) -> None:
    with ExitStack() as running:
        running.enter_context(volume(tmp_path / "two", 32))
        one, two = single_nodes(running, tmp_path, one='">": {}', two="")
        two.options += ("-file_compress",)
        two.restart()
        async with await RawClient.connect(one.url, "publisher", cluster_id=CLUSTER_ID) as publisher:
            for _ in range(100):
                assert (await publisher.publish("large", bytes(400_000))).error == ""
            done = await asyncio.to_thread(command, one.url, "large", to="two", run=stan_admin)
            assert done.status == 0, done
            assert "publishes are refused" not in two.log


@pytest.mark.spec("O476")
@pytest.mark.asyncio
async def test_channel_moves_even_if_limits_remove_messages_before_they_are_copied(tmp_path: Path) -> None:
    """The channels are at `max_msgs` during a move between cluster groups, and every publish succeeds."""
    limits, history = {"last": 1, "full": 1000}, History()
    with ExitStack() as running:
        entries = ", ".join(f"{channel}: {{ max_msgs: {count} }}" for channel, count in limits.items())
        one, two = single_nodes(running, tmp_path, one=entries, two="")
        url = one.url
        async with await RawClient.connect(url, "publisher", cluster_id=CLUSTER_ID) as publisher:
            await asyncio.gather(*(publisher.publish_nowait("full", b"") for _ in range(1000)))
            worker = Worker("many", tuple(limits), 16, history)
            task = asyncio.create_task(worker.run(publisher))
            await more_publishes(history)
            moved = await asyncio.to_thread(command, url, *limits, to="two", run=stan_admin)
            assert moved.status == 0, moved
            worker.stop()
            await task
            async with asyncio.timeout(30):
                while worker.outstanding:
                    await asyncio.sleep(0.1)
            assert history.count(Outcome.OK) == len(history.publishes)
            for channel, count in limits.items():
                found = await publisher.subscribe(channel, start=pb.First)
                sequences = [message.sequence for message in await found.take(count)]
                assert sequences == list(range(sequences[0], sequences[0] + count))
            assert (await publisher.publish("full", b"")).error == ""
            for options in (["--dry-run"], []):
                back = await asyncio.to_thread(command, url, "full", *options, to="one")
                assert (back.status, "pass --accept-settings" in back.err) == (1, True), back
            back = await asyncio.to_thread(command, url, "full", "--accept-settings", to="one")
            assert 'group "one" would remove messages of "full": its max_msgs is 1000' in back.err
        assert "Reached limits" in one.log
        assert "Reached limits" not in two.log
