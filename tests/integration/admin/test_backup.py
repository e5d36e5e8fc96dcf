"""Runs `stan-admin backup`, `verify` and `restore` against real servers under load."""

import asyncio
import json
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import lmdb
import pytest

from raft.journal.reader import read_last_index
from server.protocol import stan_pb2 as pb
from server.storage.backup.restore import restore
from server.storage.new_directory import Clustered
from store.files.directory import STORE_DIRECTORY
from store.lmdb.reading.check import check_file
from tests.support.checkers.history import History, Outcome
from tests.support.clients.load import Worker, id_of
from tests.support.clients.raw_client import RawClient
from tests.support.network.nats_process import NatsProcess
from tests.support.network.ports import HOST, free_port
from tests.support.servers.server_process import REPOSITORY, SIGTERM_STATUS, ServerProcess
from tests.support.servers.three_nodes import CLUSTER_ID, ThreeNodes, bad_lines
from tests.support.servers.warm_python import run
from tests.unit.server.storage.backup.backups import make_backup

DEADLINE_S = 90.0


async def admin(*arguments: object, status: int = 0) -> tuple[str, str]:
    """Run `stan-admin` and return its stdout and stderr."""
    done = await asyncio.to_thread(run, "server.admin", list(map(str, arguments)), timeout_s=DEADLINE_S)
    assert done.returncode == status, done.stderr
    return done.stdout, done.stderr


async def read(url: str, cluster_id: str, last: int, **options: str) -> dict[int, str]:
    """Return the IDs of the channel's messages up to sequence `last`, by sequence."""
    async with await RawClient.connect(url, "reader", cluster_id=cluster_id) as client:
        subscription = await client.subscribe("orders", start=pb.First, **options)
        await subscription.wait_until(lambda: last in subscription.sequences, timeout_s=DEADLINE_S)
        return {message.sequence: id_of(message.data) for message in subscription.received}


@pytest.mark.asyncio
async def test_backup_under_load_contains_every_message_acked_before_it_started(tmp_path: Path) -> None:
    """The restored server also has the same sequence numbers, and its durables resume with their unacked messages."""
    history, file = History(), tmp_path / "backup"
    with ServerProcess() as server:
        async with await RawClient.connect(server.url, "app") as app, await RawClient.connect(server.url, "p") as p:
            worker = Worker("w", ["orders"], 64, history)
            load = asyncio.create_task(worker.run(p))
            live = await app.subscribe("orders", start=pb.First, durable_name="live")
            await live.wait_count(500, timeout_s=DEADLINE_S)
            pending = await app.subscribe(
                "orders", start=pb.First, durable_name="pending", max_in_flight=4, auto_ack=False
            )
            await pending.wait_count(4)
            pending.ack(1)
            pending.ack(3)
            await pending.wait_count(6)
            await app.close_subscription(pending)
            acked = {publish.unique_id for publish in history.publishes.values() if publish.outcome is Outcome.OK}
            seen = len(live.received)
            made = json.loads((await admin("backup", "--dir", server.directory, file, "--json"))[0])
            await live.wait_count(seen + 1)  # the load continued
            worker.stop()
            await load
            server.kill()
            original = {message.sequence: id_of(message.data) for message in live.received}
        assert json.loads((await admin("verify", file, "--json"))[0]) == made
        await admin("restore", file, "--dir", tmp_path / "data")
    with ServerProcess(directory=tmp_path / "data") as restored:
        found = await read(restored.url, restored.cluster_id, made["messages"])
        assert acked <= set(found.values())
        assert list(found) == list(range(1, made["messages"] + 1))
        assert all(original.get(sequence, unique_id) == unique_id for sequence, unique_id in found.items())
        async with asyncio.timeout(DEADLINE_S):  # until the server has found out that the application is gone
            app = await RawClient.connect(restored.url, "app", timeout_s=DEADLINE_S)
        async with app:
            pending = await app.subscribe("orders", durable_name="pending", auto_ack=False, max_in_flight=4)
            await pending.wait_count(4)
            assert pending.sequences == [2, 4, 5, 6]
            assert all(message.redelivered for message in pending.received)
            live = await app.subscribe("orders", durable_name="live", start=pb.First)
            await app.publish("orders", b"new")
            await live.wait_until(lambda: live.received and live.received[-1].data == b"new", timeout_s=DEADLINE_S)
            assert min(live.sequences) > 1, "the durable began anew"


@pytest.mark.spec("O416", "O426")
@pytest.mark.parametrize("index", [1, 2])
def test_node_that_joins_a_cluster_restored_from_a_backup_gets_the_restored_data(index: int, tmp_path: Path) -> None:
    """The backup is at Raft index 1 or 2, which an empty node's log also reaches without that data."""
    backup = make_backup(tmp_path, index=index)
    restore(backup, tmp_path / "a", Clustered(node_id="a", log_path=str(tmp_path / "log-a")))
    with NatsProcess() as nats_server:
        first, second = (
            ServerProcess(
                directory=tmp_path / name,
                nats_url=nats_server.url,
                options=("-clustered", "-cluster_node_id", name, "-cluster_log_path", str(tmp_path / f"log-{name}")),
            )
            for name in "ab"
        )
        try:
            first.start()
            second.spawn()
            second.wait_for_log("configuration members=a, b")
        finally:
            second.stop()
            first.stop()
    joined = check_file(tmp_path / "b" / "store" / "data.mdb").state
    assert joined.channels["foo"].last_seq == 30
    assert [one.durable_name for one in joined.subscriptions.values()] == ["d"]


@pytest.mark.slow
@pytest.mark.timeout(300)
@pytest.mark.asyncio
async def test_backup_of_a_follower_can_bootstrap_a_new_cluster() -> None:
    """The backup is restored as a single node. Two empty nodes join it, and then serve all data without it."""
    ports = [free_port() for _ in range(3)]
    with ThreeNodes(()) as old:
        for node_id, port in zip("abc", ports, strict=True):
            old.make(node_id, extra=("-cluster_peers", "a,b,c", "-m", str(port), "-a", HOST)).spawn()
        await asyncio.to_thread(old.wait_leader, timeout_s=DEADLINE_S)
        async with await RawClient.connect(old.url, "p", cluster_id=CLUSTER_ID) as client:
            for number in range(50):
                await client.publish("orders", b"%d|" % number)
        follower = old.followers()[0]
        file = follower.home / "backup"
        urls = [
            "--monitoring",
            f"http://{HOST}:{free_port()}",
            "--monitor",
            ",".join(f"{HOST}:{port}" for port in ports),
        ]
        made = json.loads((await admin("backup", "--dir", follower.directory, file, "--json", *urls))[0])
        assert made["messages"] == 50
        for node in old.nodes.values():
            node.kill()
        with ThreeNodes((), peers=False, nats=old.nats) as new:
            first = new.make("first", extra=("-cluster_bootstrap",))
            await admin(
                "restore",
                file,
                "--dir",
                first.directory,
                "--clustered",
                "--node-id",
                "first",
                "--log-path",
                first.log_path,
            )
            first.spawn()
            await asyncio.to_thread(new.wait_leader, timeout_s=DEADLINE_S)
            assert bad_lines([first]) == []
            for node_id in ("second", "third"):
                new.make(node_id).spawn()
                await asyncio.to_thread(new[node_id].wait_for_log, "done restoring from snapshot", timeout_s=DEADLINE_S)
            assert len(await read(new.url, CLUSTER_ID, 50)) == 50
            members = "configuration members=first, second, third"  # until then, the quorum needs the first node
            await asyncio.to_thread(new["third"].wait_for_log, members, timeout_s=DEADLINE_S)
            first.kill()
            await asyncio.to_thread(new.wait_leader, other_than=first, timeout_s=DEADLINE_S)
            assert len(await read(new.url, CLUSTER_ID, 50)) == 50


@pytest.mark.slow
@pytest.mark.timeout(300)
@pytest.mark.asyncio
async def test_survivor_backup_of_the_last_node_contains_every_acked_message(tmp_path: Path) -> None:
    """`backup --survivor` backs up a cluster's only remaining node, including entries that may be uncommitted.

    Here all three nodes are killed under load, and only the one with the longest Raft log keeps its disk.
    """
    history, file = History(), tmp_path / "backup"
    with ThreeNodes() as nodes:
        async with await RawClient.connect(nodes.url, "p", cluster_id=CLUSTER_ID) as client:
            worker = Worker("w", ["orders"], 64, history)
            load = asyncio.create_task(worker.run(client))
            live = await client.subscribe("orders", start=pb.First)
            await live.wait_count(1000, timeout_s=DEADLINE_S)
            with ExitStack() as stack:  # holding the write locks keeps every store behind its journal
                for node in nodes.nodes.values():
                    store = stack.enter_context(lmdb.open(str(node.directory / STORE_DIRECTORY), map_size=0))
                    stack.callback(store.begin(write=True).abort)
                await live.wait_count(len(history.publishes) + 1000, timeout_s=DEADLINE_S)
                for node in nodes.nodes.values():
                    node.kill()
            worker.stop()
            await load
        acked = {publish.unique_id for publish in history.publishes.values() if publish.outcome is Outcome.OK}
        # Each acknowledged message is on two disks, so the longest log of this single term has them all.
        survivor = max(nodes.nodes.values(), key=lambda node: read_last_index(node.log_path / CLUSTER_ID))
        for node in nodes.nodes.values():
            if node is not survivor:
                node.wipe()
        places = ("--dir", survivor.directory, "--log-path", survivor.log_path)
        _, refusal = await admin("backup", "--dir", survivor.directory, file, status=1)
        assert "if no other node is left, use --survivor" in refusal
        output, warning = await admin("backup", "--survivor", *places, file, "--json")
        made = json.loads(output)
        assert made["uncertain_entries"] > 0
        assert f"from index {made['uncertain_from_index']:,} on; they are in the backup" in warning
        await admin("restore", file, "--dir", tmp_path / "data")
    with ServerProcess(directory=tmp_path / "data", cluster_id=CLUSTER_ID) as restored:
        found = await read(restored.url, CLUSTER_ID, made["messages"])
    assert list(found) == list(range(1, made["messages"] + 1))
    assert acked <= set(found.values())


def in_container(process_id: int) -> tuple[str, ...]:
    """The beginning of a command that runs Python in a new PID namespace, as process 1 or 2."""
    shell = ("sh", "-c", '"$@"; exit $?', "sh") if process_id == 2 else ()
    return ("unshare", "--pid", "--fork", "--kill-child", "--mount-proc", *shell, sys.executable, "-m")


@contextmanager
def server_in_container(directory: Path, process_id: int) -> Iterator[ServerProcess]:
    server = ServerProcess(directory=directory, command=(*in_container(process_id), "server"))
    try:
        server.start()
        yield server
    finally:
        server.kill()  # `unshare` does not pass SIGTERM on


needs_namespaces = pytest.mark.skipif(
    sys.platform != "linux" or os.geteuid() != 0, reason="namespaces of processes need Linux and root"
)


@needs_namespaces
@pytest.mark.spec("O1185")
@pytest.mark.asyncio
@pytest.mark.parametrize("server_id", [1, 2])
async def test_backup_works_beside_a_server_with_the_same_process_id(tmp_path: Path, server_id: int) -> None:
    """A server is process 2 below an init process, which is also the ID of the first child of a backup."""
    with server_in_container(tmp_path / "data", server_id) as server:
        async with await RawClient.connect(server.url, "shop") as client:
            assert not (await client.publish("orders", b"one tea")).error

        for own_id in {1, server_id}:
            words = ("backup", "--dir", server.directory, "--into", tmp_path, "--prefix", str(own_id), "--json")
            command = [*in_container(own_id), "server.admin", *words]
            done = await asyncio.to_thread(subprocess.run, command, cwd=REPOSITORY, capture_output=True, check=False)
            assert done.returncode == 0, done.stderr
            assert json.loads(done.stdout)["messages"] == 1


@needs_namespaces
@pytest.mark.spec("O1185")
@pytest.mark.asyncio
async def test_backup_as_process_1_lets_its_server_start_and_obeys_sigterm(tmp_path: Path) -> None:
    directory = tmp_path / "data"
    with ServerProcess(directory=directory) as first:
        async with await RawClient.connect(first.url, "shop") as client:
            for _ in range(6):  # more than the backup buffers
                assert not (await client.publish("orders", bytes(500_000))).error

    command = [*in_container(1), "server.admin", "backup", "--dir", directory, "-"]
    with subprocess.Popen(command, cwd=REPOSITORY, stdout=subprocess.PIPE) as backup:
        assert await asyncio.to_thread(backup.stdout.read, 1)
        with server_in_container(directory, 1) as server:
            assert "Recovered 1 channel(s)" in server.log

        (process_1,) = Path(f"/proc/{backup.pid}/task/{backup.pid}/children").read_text().split()
        os.kill(int(process_1), signal.SIGTERM)
        assert await asyncio.to_thread(backup.wait, DEADLINE_S) == SIGTERM_STATUS
