"""Volumes that publishes fill: most of the space holds messages, and the server recovers without an operator's help."""

import asyncio
import json
import os
import re
import shutil
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from server.protocol import stan_pb2 as pb
from store.archive.files import INDEX
from tests.conformance.steps import Clients, until
from tests.support.clients.jetstream import ask
from tests.support.clients.raw_client import RawClient
from tests.support.commands.admin_process import in_process, stan_admin
from tests.support.disks.volumes import LOW_SPACE, MIB, fill, volume
from tests.support.monitoring.pages import fetch
from tests.support.network.ports import free_port
from tests.support.servers.server_process import INTERPRETER, ServerProcess
from tests.support.servers.three_nodes import CLUSTER_ID, ThreeNodes
from tests.support.stores.archives import SCRIPT, archived
from tests.support.tiers import full

pytestmark = [pytest.mark.asyncio, pytest.mark.slow]

BODY = os.urandom(500_000)
CHANNEL = "logs"
OPTIONS = ("-allow_data_requests",)


@contextmanager
def cluster(sizes_mib: Mapping[str, int], *options: str) -> Iterator[ThreeNodes]:
    """Run three nodes on volumes of the given sizes, with node `a` as the leader."""
    nodes = ThreeNodes(options=(*OPTIONS, *options))
    with ExitStack() as stack:
        stack.callback(nodes.close)  # removes the mount points
        for name, size_mib in sizes_mib.items():
            stack.enter_context(volume(nodes[name].home, size_mib))
            nodes[name].monitoring_port = free_port()
        stack.enter_context(nodes)
        if (leader := nodes.wait_leader()) is not nodes["a"]:
            done = in_process("cluster", "transfer", "a", "--server", nodes.url, "--cluster", CLUSTER_ID)
            assert done.status == 0, done
            assert nodes.wait_leader(other_than=leader) is nodes["a"]
        yield nodes


async def publish_until(client: RawClient, is_done: Callable[[], bool] = lambda: False, *, window: int = 4) -> int:
    """Publish until `is_done` or the first refusal. Returns the number of acknowledged messages."""
    acked = 0
    while not is_done():
        answers = await asyncio.gather(*(client.publish(CHANNEL, BODY, timeout_s=30) for _ in range(window)))
        errors = [answer.error for answer in answers]
        assert set(errors) <= {"", LOW_SPACE}
        acked += errors.count("")
        if LOW_SPACE in errors:
            break
    return acked


async def fill_up(client: RawClient, *, at_least_mib: float, window: int = 4) -> int:
    """Publish until a refusal arrives after the given number of MiB.

    An earlier refusal must clear once the store has caught up.
    """
    acked = 0

    async def is_filled() -> bool:
        nonlocal acked
        acked += await publish_until(client, window=window)
        return acked * len(BODY) >= at_least_mib * MIB

    await until(is_filled, f"{at_least_mib} MiB are stored")
    return acked


async def wait_accepted(client: RawClient, body: bytes = b"x") -> None:
    """Retry a publish until it is acknowledged."""

    async def is_accepted() -> bool:
        return not (await client.publish(CHANNEL, body)).error

    await until(is_accepted, "publishes are accepted again")


def health(server: ServerProcess, query: str = "") -> tuple[int, dict[str, str]]:
    """Return the HTTP status and the JSON body of /healthz."""
    reply = fetch(f"{server.monitoring_url}/healthz{query}")
    return reply.status, json.loads(reply.text)


async def change(server: ServerProcess, verb: str) -> None:
    """Delete or purge the channel, as an operator does."""
    arguments = ("channels", verb, CHANNEL, "--yes", "--server", server.url, "--cluster", server.cluster_id)
    done = await asyncio.to_thread(in_process, *arguments)
    assert done.status == 0, done


@pytest.mark.spec("O977")
@pytest.mark.full
async def test_large_messages_get_the_space_of_removed_small_ones(tmp_path: Path) -> None:
    """A third of the store becomes free, which is too little for a compaction."""
    with volume(tmp_path / "disk", 256) as disk, ServerProcess(directory=disk / "data", options=OPTIONS) as server:
        async with Clients(server.url) as clients:
            client = await clients.connect()
            names = [CHANNEL, "b", "c"]
            for _ in range(1000):
                answers = await asyncio.gather(*(client.publish(name, BODY[:60_000]) for name in names))
                assert not any(answer.error for answer in answers)
            free_bytes = shutil.disk_usage(disk).free
            await change(server, "purge")

            async def is_returned() -> bool:
                return shutil.disk_usage(disk).free > free_bytes + 30 * MIB

            await until(is_returned, "the free pages are returned")
            for _ in range(120):
                assert not (await client.publish(CHANNEL, BODY, timeout_s=30)).error
        server.wait_for_log("returning the store's free pages")
        assert "compacting the store" not in server.log


@pytest.mark.spec("O532", "O600", "O601")
@pytest.mark.parametrize("verb", [*full(["delete"]), "purge"])
async def test_volume_can_be_refilled_after_messages_are_removed(tmp_path: Path, verb: str) -> None:
    with volume(tmp_path / "disk", 64) as disk, ServerProcess(directory=disk / "data", options=OPTIONS) as server:
        async with Clients(server.url) as clients:
            client = await clients.connect()
            await fill_up(client, at_least_mib=36)
            await change(server, verb)
            await fill_up(client, at_least_mib=36)


@pytest.mark.spec("O614")
async def test_jetstream_streams_that_fill_the_volume_are_named(tmp_path: Path) -> None:
    with volume(tmp_path / "disk", 64) as disk:
        (tmp_path / "stan.conf").write_text(f'jetstream {{ store_dir: "{disk}/js", max_file: 1GB }}')
        options = ("-c", str(tmp_path / "stan.conf"))
        with ServerProcess(directory=disk / "data", options=options, monitoring=True) as server:
            count = (shutil.disk_usage(disk).free - 12 * MIB) // len(BODY)
            await asyncio.to_thread(ask, server.url, ("$JS.API.STREAM.CREATE.s", {"name": "s"}), *[("s", BODY)] * count)
            server.wait_for_log("nats stream purge")
            for text in (server.log, health(server)[1]["error"], in_process("status", "-m", server.monitoring_url).out):
                assert re.search(r'"s"\s+\([\d.]+\s+MB\)', text)
            await asyncio.to_thread(ask, server.url, ("$JS.API.STREAM.PURGE.s", {"keep": 1}))
            async with Clients(server.url) as clients:
                await wait_accepted(await clients.connect())


@pytest.mark.spec("O532", "O600")
async def test_expiry_after_a_restart_frees_space_without_compaction(tmp_path: Path) -> None:
    options = ("--file_compact_enabled=false",)
    with volume(tmp_path / "disk", 64) as disk, ServerProcess(directory=disk / "data", options=options) as server:
        async with Clients(server.url) as clients:
            await fill_up(await clients.connect(), at_least_mib=36)
        server.kill()
        server.options = (*options, "-ma", "1s")
        server.start()
        async with Clients(server.url) as clients:
            client = await clients.connect()
            for _ in range(20):  # more than the restart has freed
                await wait_accepted(client, BODY)


def archiving_server(disk: Path, script: Path, text: str) -> ServerProcess:
    """Create a server with the default slice size, which exceeds the volume.

    `SCRIPT` moves files to the directory of `script`.
    """
    script.write_text(text)
    script.chmod(0o700)
    return ServerProcess(
        directory=disk / "data",
        options=(*OPTIONS, "-file_slice_archive_script", str(script)),
        environment={**os.environ, "TARGET": str(script.parent)},
    )


@pytest.mark.spec("O606")
async def test_purged_messages_go_to_the_archive_script_early_if_disk_space_is_low(tmp_path: Path) -> None:
    """The server does not wait for a full archive file, and each message reaches the script once."""
    with volume(tmp_path / "disk", 64) as disk, archiving_server(disk, tmp_path / "script", SCRIPT) as server:
        async with Clients(server.url) as clients:
            client = await clients.connect()
            acked = await fill_up(client, at_least_mib=36)
            await change(server, "purge")

            async def is_archived() -> bool:
                await client.ping()
                return sum(file.stat().st_size for file in tmp_path.glob("logs/*.idx.bak")) >= acked * INDEX.size

            await until(is_archived, "all purged messages are archived")
            await fill_up(client, at_least_mib=30)
        server.stop()
    assert archived(tmp_path / CHANNEL) == [(seq, BODY) for seq in range(1, acked + 1)]


@pytest.mark.spec("O607")
async def test_archive_files_that_fill_the_disk_are_reported(tmp_path: Path) -> None:
    with volume(tmp_path / "disk", 64) as disk, archiving_server(disk, tmp_path / "script", "#!/bin/sh\n") as server:
        async with Clients(server.url) as clients:
            await fill_up(await clients.connect(), at_least_mib=36)
            await change(server, "purge")
        server.wait_for_log(f"until the archive script moves or removes them: directory={disk}/data/archive ")


@pytest.mark.spec("O600", "O541")
async def test_deleting_a_channel_on_a_full_disk_lets_publishes_resume(tmp_path: Path) -> None:
    """The channel holds less than half of the data, which would not normally trigger a compaction.

    Messages that the store has not written yet count twice, so the volume has room for two copies of all of them.
    """
    with (
        volume(tmp_path / "disk", 256) as disk,
        ServerProcess(directory=disk / "data", options=OPTIONS, monitoring=True) as server,
    ):
        async with Clients(server.url) as clients:
            client = await clients.connect()
            for channel in ["kept"] * 90 + [CHANNEL] * 70:
                assert (await client.publish(channel, BODY, timeout_s=30)).error == ""
            await asyncio.to_thread(server.wait_stored)
            with (disk / "filler").open("wb") as filler:
                os.posix_fallocate(filler.fileno(), 0, shutil.disk_usage(disk).free - 12 * MIB)
            server.wait_for_log("disk space is low, publishes are refused")
            await change(server, "delete")
            await wait_accepted(client)
            kept = await client.subscribe("kept", start=pb.First)
            await kept.wait_count(90)


@pytest.mark.spec("O600")
async def test_bursts_larger_than_the_disk_reserve_fill_the_volume_safely(tmp_path: Path) -> None:
    with volume(tmp_path / "disk", 256) as disk, ServerProcess(directory=disk / "data", command=INTERPRETER) as server:
        async with Clients(server.url) as clients:
            client = await clients.connect()
            acked = await fill_up(client, at_least_mib=192, window=100)
            reader = await client.subscribe(CHANNEL, start=pb.LastReceived)
            await reader.wait_count(1)
            assert reader.sequences == [acked]


@pytest.mark.spec("O602", "O601", "O532")
async def test_server_reports_a_full_disk_restarts_on_it_and_recovers(tmp_path: Path) -> None:
    with (
        volume(tmp_path / "disk", 128) as disk,
        ServerProcess(
            directory=disk / "data", monitoring=True, command=INTERPRETER
        ) as server,  # a pre-started server preallocates its journal late
    ):
        async with Clients(server.url) as clients:
            client = await clients.connect()
            for _ in range(3):
                assert (await client.publish(CHANNEL, b"x")).error == ""

            async def has_ballast() -> bool:
                await client.ping()
                return any(file.stat().st_size for file in disk.glob("data/journal/*.spare"))

            await until(has_ballast, "the journal is preallocated")
        server.stop()
        fill(disk)
        server.start()
        reason = f"publishes are refused: disk space is low in {disk}/data"
        assert health(server) == health(server, "?kind=ready") == (200, {"status": "degraded", "error": reason})
        assert health(server, "?kind=writable") == (503, {"status": "unavailable", "error": reason})
        assert health(server, "?kind=live") == (200, {"status": "ok"})
        assert {"stan_disk_low 1", "stan_ready 1"} <= set(fetch(f"{server.monitoring_url}/metrics").text.splitlines())
        status = in_process("status", "-m", server.monitoring_url, "--json")
        (node,) = json.loads(status.out)
        assert (status.status, node["health"], node["error"]) == (1, "degraded", reason)
        async with Clients(server.url) as clients:
            client = await clients.connect()
            assert (await client.publish(CHANNEL, b"x")).error == LOW_SPACE
            await (await client.subscribe(CHANNEL, start=pb.First)).wait_count(3)
            (disk / "filler").unlink()
            await wait_accepted(client)
        assert health(server) == health(server, "?kind=writable") == (200, {"status": "ok"})
        assert in_process("status", "-m", server.monitoring_url).status == 0


@pytest.mark.spec("O600", "O601")
async def test_separate_journal_volume_is_reused_and_checked_for_free_space(tmp_path: Path) -> None:
    with volume(tmp_path / "log", 64) as log:
        options = ("-clustered", "-cluster_node_id", "a", "-cluster_peers", "a", "-cluster_log_path", str(log))
        with volume(tmp_path / "data", 512) as data, ServerProcess(directory=data, options=options) as server:
            async with Clients(server.url) as clients:
                client = await clients.connect()
                await publish_until(client, lambda: shutil.disk_usage(data).used > 70 * MIB)
                assert shutil.disk_usage(data).used > 70 * MIB
                with (log / "filler").open("wb") as filler:
                    os.posix_fallocate(filler.fileno(), 0, shutil.disk_usage(log).free - 4 * MIB)
                server.wait_for_log(f"disk space is low, publishes are refused: directory={log}/")
                (log / "filler").unlink()
                await wait_accepted(client)


@pytest.mark.spec("O600", "O601")
async def test_cluster_survives_full_volumes_and_recovers_after_a_delete() -> None:
    with cluster({"a": 128, "b": 128, "c": 128}) as nodes:
        async with Clients(nodes.url) as clients:
            client = await clients.connect(cluster_id=CLUSTER_ID)
            await fill_up(client, at_least_mib=72)
            await change(nodes["a"], "delete")
            await wait_accepted(client)
            nodes.wait_until(lambda: all(health(one)[1] == {"status": "ok"} for one in nodes.nodes.values()), "room")


@pytest.mark.spec("O962")
async def test_leader_whose_volume_is_filled_by_other_files_transfers_leadership_once_a_quorum_has_room() -> None:
    with cluster({"a": 128, "b": 128, "c": 128}) as nodes:
        async with Clients(nodes.url) as clients:
            client = await clients.connect(cluster_id=CLUSTER_ID)
            for name in "ca":
                with (nodes[name].home / "filler").open("wb") as filler:  # freeing the spare journal files cannot help
                    os.posix_fallocate(filler.fileno(), 0, shutil.disk_usage(nodes[name].home).free - 20 * MIB)
                nodes[name].wait_for_log("disk space is low, publishes are refused")
            assert (await client.publish(CHANNEL, b"x")).error == LOW_SPACE
            (nodes["c"].home / "filler").unlink()
            successor = nodes.wait_leader(other_than=nodes["a"])
            nodes["a"].wait_for_log("transferring leadership because disk space is low in ")
            await wait_accepted(client)
            assert nodes.wait_leader() is successor
            assert len(nodes.running) == 3


@pytest.mark.spec("O603")
async def test_publishes_are_refused_before_followers_with_smaller_disks_are_full() -> None:
    """Even after a large burst, the followers keep enough space to commit the deletion of a channel."""
    with cluster({"a": 512, "b": 128, "c": 128}) as nodes:
        async with Clients(nodes.url) as clients:
            client = await clients.connect(cluster_id=CLUSTER_ID)
            await fill_up(client, at_least_mib=64, window=100)
            nodes["a"].wait_for_log("no quorum has free space, publishes are refused: disk space is low on ")
            await change(nodes["a"], "delete")
            await wait_accepted(client)
            assert len(nodes.running) == 3


@pytest.mark.spec("O603")
async def test_follower_without_space_for_a_snapshot_does_not_count_towards_the_quorum_with_free_space() -> None:
    """The leader accepts publishes only while a quorum of nodes has free disk space.

    Follower b cannot store a snapshot, so publishes are refused as soon as follower c runs low.
    """
    with cluster({"a": 512, "b": 32, "c": 96}, "-cluster_trailing_logs", "10") as nodes:
        async with Clients(nodes.url) as clients:
            client = await clients.connect(cluster_id=CLUSTER_ID)
            nodes["b"].stop()
            for _ in range(80):
                assert (await client.publish(CHANNEL, BODY, timeout_s=30)).error == ""
            nodes["b"].spawn()
            nodes["b"].wait_for_log("cannot copy the missing messages yet, because its volume has no room for them")
            await publish_until(client)
            nodes["a"].wait_for_log('no quorum has free space, publishes are refused: disk space is low on "c"')
            await change(nodes["a"], "delete")
            await wait_accepted(client)


@pytest.mark.spec("O603")
async def test_one_full_follower_pauses_and_catches_up_after_a_delete() -> None:
    with cluster({"a": 512, "b": 512, "c": 64}, "-cluster_trailing_logs", "100") as nodes:
        small = nodes["c"]
        async with Clients(nodes.url) as clients:
            client = await clients.connect(cluster_id=CLUSTER_ID)
            for _ in range(140):  # more than its volume holds
                assert (await client.publish(CHANNEL, BODY, timeout_s=30)).error == ""
            small.wait_for_log("replication to this node is paused")
            # The first pause may end when the follower trims its log. It then fills the freed space and pauses again.
            paused = "replication to this node is paused: disk space is low in "
            nodes.wait_until(lambda: health(small)[1].get("error", "").startswith(paused), "/healthz shows the pause")
            assert health(nodes["a"]) == (200, {"status": "ok"})
            await change(nodes["a"], "delete")
            for _ in range(110):
                assert (await client.publish(CHANNEL, b"x")).error == ""
            nodes.wait_until(lambda: health(small) == (200, {"status": "ok"}), "the follower has room")


@pytest.mark.spec("O603")
async def test_follower_with_a_full_disk_keeps_running_when_the_quorum_needs_it() -> None:
    """Replication to a follower that is low on disk space pauses while the other nodes form a quorum.

    It resumes while the second follower is down, and pauses again when that follower returns.
    """
    with cluster({"a": 512, "b": 512, "c": 64}) as nodes:
        small = nodes["c"]
        async with Clients(nodes.url) as clients:
            client = await clients.connect(cluster_id=CLUSTER_ID)
            for _ in range(140):
                assert (await client.publish(CHANNEL, BODY, timeout_s=30)).error == ""
            small.wait_for_log("replication to this node is paused")
            nodes["b"].stop()
            small.wait_for_log("replication to this node resumes")
            mark = small.mark()
            nodes["b"].spawn()
            small.wait_for_log("replication to this node is paused", since=mark)
            await wait_accepted(client)  # the leader may hear from b later than c does, and refuses until then
            assert small in nodes.running


@pytest.mark.spec("O616", "O617")
@pytest.mark.full
async def test_copy_that_does_not_fit_on_one_follower_is_refused() -> None:
    with cluster({"a": 256, "b": 256, "c": 64}) as nodes:
        async with await RawClient.connect(nodes.url, "me", cluster_id=CLUSTER_ID) as client:
            for _ in range(100):
                assert (await client.publish(CHANNEL, BODY)).error == ""
        words = ("messages", "copy", CHANNEL, "copy", "--server", nodes.url, "--cluster", CLUSTER_ID)
        for options in (("--dry-run",), ()):
            done = await asyncio.to_thread(stan_admin, *words, *options)
            assert 'not enough disk space on node "c": the copy needs 48 MiB' in done.err
