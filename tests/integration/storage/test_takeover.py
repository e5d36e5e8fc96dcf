"""Servers start on the original's data directories and import them."""

import asyncio
import fcntl
import http.client
import json
import os
import re
import shutil
import urllib.request
from contextlib import suppress

import pytest

from server.errors import DataError
from server.nats.dial import Security
from server.nats.link import Link
from server.protocol import stan_pb2 as pb
from server.protocol.subjects import ORIGINAL_PING
from server.storage.new_directory import check_finished
from store.files.directory import STOP_FILE
from tests.support.clients.raw_client import RawClient
from tests.support.commands.migration_commands import export
from tests.support.monitoring.pages import fetch
from tests.support.network.nats_process import NatsProcess
from tests.support.network.ports import free_port
from tests.support.original.cluster import OriginalLog, publish, snapshot
from tests.support.original.store import OriginalStore
from tests.support.servers.server_process import READY_TEXT, ServerProcess
from tests.support.servers.three_nodes import ThreeNodes
from tests.support.servers.warm_python import run

pytestmark = pytest.mark.asyncio


async def stored_before(url, marker):
    """Publish `marker`, and return the payloads that precede it in its channel."""
    async with await RawClient.connect(url, "reader") as client:
        await client.publish("journal", marker)
        subscription, found = await client.subscribe("journal", start=pb.First), {}
        while (message := await subscription.next()).data != marker:
            found[message.sequence] = message.data
        return list(found.values())


@pytest.mark.spec("O531", "O806")
async def test_encrypted_import_export_and_reimport_keep_the_messages(tmp_path):
    (tmp_path / "key").write_text("secret")
    key, options = ("--key-file", str(tmp_path / "key")), ("-encryption_key", "secret")
    OriginalStore(tmp_path / "old").channel("journal").slice(1, seqs=range(1, 3), data=b"plaintext")
    with ServerProcess(directory=tmp_path / "old", options=options) as server:
        assert await stored_before(server.url, b"x") == [b"plaintext"] * 2
    assert export(tmp_path / "old", "--dir", tmp_path / "back", *key).returncode == 0
    assert "3 messages" in run("server", ["import", "stan-file", str(tmp_path / "back"), "--ahead", *key]).stdout
    with ServerProcess(directory=tmp_path / "back", options=options) as server:
        assert "copying all messages again" not in server.log
        server.restart()
        assert await stored_before(server.url, b"y") == [b"plaintext", b"plaintext", b"x"]
    assert not any(b"plaintext" in path.read_bytes() for path in (tmp_path / "back").rglob("*") if path.is_file())


@pytest.mark.spec("O894")
@pytest.mark.parametrize("is_imported", [False, True])
async def test_migration_keeps_messages_above_the_limits_with_refuse_when_full(tmp_path, is_imported):
    """The store of nats-streaming-server has more messages than `max_msgs` allows.

    With `refuse_when_full`, this server enforces the limit by refusing publishes, so it must not remove any of the
    imported messages.
    """
    directory = tmp_path / "old"
    OriginalStore(directory).channel("journal").slice(1, seqs=range(1, 6))
    if is_imported:
        assert run("server", ["import", "stan-file", str(directory), "--dir", str(tmp_path / "new")]).returncode == 0
        directory = tmp_path / "new"
    with ServerProcess(directory=directory, options=("-refuse_when_full", "-mm", "2", "-mb", "100")) as server:
        server.restart()
        async with await RawClient.connect(server.url, "me") as client:
            assert (await client.publish("journal", b"x")).error == "stan: publish refused, the channel is full"
    assert "1 channel, 5 messages" in export(directory, "--dir", tmp_path / "back").stdout


@pytest.mark.spec("O531")
@pytest.mark.parametrize("staging", [".data.importing", "data/.restoring"])
async def test_directory_is_taken_over_despite_an_abandoned_import_or_restore(tmp_path, staging):
    """The staging directory prevents only a start that would be empty."""
    (tmp_path / staging / "store").mkdir(parents=True)
    with pytest.raises(DataError, match="has not finished"):
        check_finished(tmp_path / "data")

    OriginalStore(tmp_path / "data").channel("journal").slice(1, seqs=range(1, 3))
    with ServerProcess(directory=tmp_path / "data") as server:
        server.restart()
        assert await stored_before(server.url, b"x") == [b"data"] * 2


@pytest.mark.spec("O531")
async def test_a_standby_waits_for_the_lock_of_the_original(tmp_path):
    channel = OriginalStore(tmp_path).channel("journal")
    with (tmp_path / ".rootdir.lck").open("wb") as lock:
        fcntl.lockf(lock, fcntl.LOCK_EX)
        with ServerProcess(directory=tmp_path, options=("-ft_group", "g")).spawned() as server:
            server.wait_for_log("unable to get store lock")
            assert not (tmp_path / "stan..data").exists()
            channel.slice(1, seqs=range(1, 2))
            lock.close()
            server.wait_ready()
            assert await stored_before(server.url, b"x") == [b"data"]
    assert (tmp_path / "stan..data" / STOP_FILE).exists()


@pytest.mark.spec("O1086", "O611")
async def test_directory_is_taken_over_only_once_nats_accepts_the_server(tmp_path):
    """The check must not need a connection of its own, because NATS may allow only one."""
    OriginalStore(tmp_path).channel("journal").slice(1, seqs=range(1, 3))
    before = set(tmp_path.rglob("*"))
    with NatsProcess(configuration="max_connections: 1, authorization { token: secret }") as nats:
        failed = run("server", ["-ns", nats.url, "-st", "FILE", "-dir", str(tmp_path)])
        assert "Failed to start: nats: Authorization Violation" in failed.stderr
        assert set(tmp_path.rglob("*")) == before

        with ServerProcess(directory=tmp_path, nats_url=nats.url.replace("//", "//secret@")).spawned() as server:
            server.wait_for_log(READY_TEXT)
            assert "Imported 2 messages" in server.log


@pytest.fixture
def cluster():
    nodes = ThreeNodes((), cluster_id="test-cluster", peers=False)
    with nodes:
        yield nodes


def original_node(cluster, name, last_seq, *options):
    node = cluster.make(name, extra=options)
    OriginalStore(node.directory, node_id=name).channel("journal").slice(1, seqs=range(1, 2))
    log = OriginalLog(node.log_path).snapshot(1, snapshot([], []), node_ids="abc").entry(b"old")
    for seq in range(1, last_seq + 1):
        log.entry(publish("journal", seq))
    log.write()
    return node


@pytest.mark.spec("O807")
async def test_cluster_of_the_original_is_replaced_node_by_node(cluster):
    """The committed messages of a nats-streaming-server cluster survive a rolling migration.

    The first replaced node lags behind the others, and the last has an entry that was never committed.
    """
    port = free_port()
    first = original_node(cluster, "c", 1, "-cluster_bootstrap", "-m", str(port))
    second, last = original_node(cluster, "b", 3), original_node(cluster, "a", 4)
    first.spawn()
    first.wait_for_log("nodes is replaced; missing: a, b")
    with urllib.request.urlopen(f"http://127.0.0.1:{port}/healthz?kind=ready") as response:
        assert response.status == 200
    with urllib.request.urlopen(f"http://127.0.0.1:{port}/streaming/serverz") as response:
        assert json.load(response)["role"] == "Follower"
    empty = cluster.make("d", extra=["-cluster_bootstrap"])
    empty.spawn()
    empty.wait_for_log("a cluster exists")
    empty.stop()
    second.start()
    assert await stored_before(cluster.url, b"x") == [b"data"] * 3
    assert all((node.directory / "stan..data" / STOP_FILE).exists() for node in (first, second))
    last.spawn()
    cluster.wait_leader().wait_for_log('node "a" has caught up')
    second.stop()
    cluster.wait_leader()
    assert await stored_before(cluster.url, b"y") == [b"data"] * 3 + [b"x"]


@pytest.mark.spec("O810")
async def test_nodes_keep_what_they_have_imported_ahead(cluster):
    """The data of node "b" is imported. The others differ in the middle, and "a" has found fewer channels.

    Node "c" has a longer log, and is replaced while the new cluster has no leader. That is no reason to undo anything.
    """
    payload, nodes = bytes(20_000), {name: original_node(cluster, name, seq) for seq, name in enumerate("abc", 2)}
    for name, node in nodes.items():
        store = OriginalStore(node.directory, node_id=name)
        large = store.channel("large").slice(1, seqs=range(1, 150), data=payload)
        large.slice(1, seqs=[150], data=payload if name == "b" else b"other")
        large.slice(2, seqs=range(151, 301), data=payload)
        if name != "a":
            store.channel("added").slice(1, seqs=[1])
        assert run("server", ["import", "stan-file", str(node.directory), "--ahead"]).returncode == 0
    nodes["a"].spawn()
    nodes["b"].spawn()
    assert int(re.findall(r"kept (\d+)", nodes["a"].wait_for_log("imported ahead"))[0]) > 250
    assert 'differs from the imported one in channel "large"' in nodes["a"].log
    cluster.wait_leader()
    assert await stored_before(cluster.url, b"x") == [b"data"] * 3
    for name in "ab":
        nodes[name].stop()
    nodes["a"].spawn()
    nodes["c"].spawn()
    nodes["c"].wait_for_log("Waiting until the imported cluster serves")
    nodes["b"].spawn()
    nodes["c"].wait_for_log("differs from the imported one")
    nodes["c"].wait_for_log("done restoring")
    assert not any("migrate undo" in node.log for node in nodes.values())
    assert migrate("finish", nodes["a"], "--yes").returncode == 0
    assert not list(nodes["a"].directory.rglob("digests.*"))
    nodes["b"].stop()
    cluster.wait_leader()
    async with await RawClient.connect(cluster.url, "reader") as client:
        subscription = await client.subscribe("large", start=pb.First)
        assert all(message.data == payload for message in await subscription.take(300))


@pytest.mark.spec("O811")
@pytest.mark.parametrize("mode", [(), ("-ft_group", "g"), ("-clustered",)])
async def test_node_without_room_never_passes_the_former_charts_probe(cluster, mode):
    node, port = original_node(cluster, "a", 1), free_port()
    sparse = node.directory / "journal/msgs.1.dat"
    os.truncate(sparse, shutil.disk_usage(sparse).total)
    options = (*mode, "-m", str(port), *(("-cluster_log_path", str(node.log_path)) if "-clustered" in mode else ()))
    tested = run("server", ["-t", "-st", "FILE", "-dir", str(node.directory), *options])
    ahead = run("server", ["import", "stan-file", str(node.directory), "--ahead"])
    server = ServerProcess(directory=node.directory, options=options)
    server.spawn()
    try:
        server.expect_end()
        while server.is_running:
            with suppress(OSError, http.client.HTTPException):
                assert fetch(f"http://127.0.0.1:{port}/streaming/serverz").status == 503
            await asyncio.sleep(0.02)
        assert (tested.returncode, ahead.returncode, server.wait_end()) == (1, 1, 1)
        for text in (tested.stderr, ahead.stderr, server.lines[-1]):
            assert "MiB are missing): enlarge the volume" in text
    finally:
        server.kill()
    assert not (node.directory / "stan..data").exists()


@pytest.mark.spec("O807")
async def test_node_with_damaged_data_yields_to_a_node_with_an_equal_log(cluster):
    damaged, intact = original_node(cluster, "c", 3), original_node(cluster, "b", 3)
    OriginalStore(damaged.directory, node_id="c").channel("journal").slice(2, seqs=range(3, 4))
    damaged.spawn()
    intact.start()
    damaged.wait_for_log("This node cannot import its data")
    assert await stored_before(cluster.url, b"x") == [b"data"] * 3


def migrate(verb, node, *words):
    return run("server.admin", ["migrate", verb, "--dir", str(node.directory), *map(str, words)])


def imported_node(cluster, last_seq):
    """Import an original node with that many messages into new directories, and start it as node a."""
    old, new = original_node(cluster, "a", last_seq), cluster.make("a", name="new")
    source = [str(old.directory), "--source-log-path", str(old.log_path)]
    target = ["--dir", str(new.directory), "--clustered", "--log-path", str(new.log_path)]
    assert run("server", ["import", "stan-file", *source, *target]).returncode == 0
    new.start()
    return new


@pytest.mark.spec("O807")
async def test_nodes_with_old_files_join_the_cluster_that_has_their_data(cluster):
    """Nodes that still have nats-streaming-server files join an already migrated cluster, and import nothing.

    The cluster imported 3 Raft entries, but node "c" has a fourth. It joins only after node "b" has, because a quorum
    without that entry proves that it was never committed.
    """
    leader = imported_node(cluster, 3)
    assert await stored_before(cluster.url, b"x") == [b"data"] * 3
    ahead, covered = original_node(cluster, "c", 4), original_node(cluster, "b", 3)
    ahead.spawn()
    ahead.wait_for_log('not joining yet: the cluster of node "a" may lack messages')
    assert "has not taken over" in migrate("finish", ahead, "--yes").stderr
    covered.spawn()
    leader.wait_for_log('node "c" has caught up')
    assert not any("Imported" in node.log for node in (ahead, covered))


@pytest.mark.spec("O808", "O1075")
async def test_finish_and_undo_in_a_cluster(cluster, tmp_path):
    first, second = original_node(cluster, "a", 3), original_node(cluster, "b", 3)
    first.spawn()
    second.spawn()
    cluster.wait_leader()
    await stored_before(cluster.url, b"x")
    assert "is in use" in migrate("undo", first, "--to", tmp_path / "ours", "--yes").stderr
    copy = cluster.make("a", name="copy")
    shutil.copytree(first.directory, copy.directory)
    for verb in ("undo", "finish"):
        assert "may be a copy" in migrate(verb, copy, "--to", tmp_path / "ours", "--yes").stderr
    assert "in use" in migrate("undo", copy, "--to", tmp_path / "ours", "--log-path", first.log_path, "--yes").stderr
    other_log = "--log-path", second.log_path
    refusal = migrate("undo", copy, "--to", tmp_path / "ours", *other_log, "--yes").stderr
    assert f'is in use by the data in "{second.directory}' in refusal
    assert "no server has recorded" not in migrate("finish", second, "--dry-run").stderr

    assert json.loads(migrate("finish", second, "--yes", "--json").stdout)["files"] == 9
    assert [path.name for path in (*second.directory.iterdir(), *second.log_path.glob("*/*"))] == ["stan..data"] * 2
    second.stop()
    second.spawn()
    cluster.wait_leader()
    assert await stored_before(cluster.url, b"y") == [b"data"] * 3 + [b"x"]
    for node in (first, second):
        node.stop()

    (record,) = first.log_path.glob("*/*/data.path")
    record.unlink()  # as after releases up to 0.11.0; a running server would write it again
    for words in (("finish",), ("undo", "--to", tmp_path / "ours")):
        refused = migrate(words[0], first, *words[1:], "--yes")
        assert (refused.returncode, "no server has recorded" in refused.stderr) == (1, True)
    assert "no server has recorded" not in migrate("finish", first, "--log-path", first.log_path, "--dry-run").stderr

    assert "export stan-file" in migrate("undo", second, "--to", tmp_path / "ours", "--yes").stderr
    named = ("--log-path", first.log_path, "--yes")
    assert "must be outside" in migrate("undo", first, "--to", first.directory / "ours", *named).stderr
    assert f"-dir {tmp_path}/ours/store" in migrate("undo", first, "--to", tmp_path / "ours", *named).stdout
    assert not list(first.home.rglob("stan..data*"))
    assert "5 messages" in export(tmp_path / "ours/store", second.directory, "--dir", tmp_path / "back").stdout


@pytest.mark.spec("O808", "O930")
async def test_undo_accepts_a_node_that_was_rebuilt(cluster, tmp_path):
    nodes = [original_node(cluster, name, 3) for name in "abc"]
    for node in nodes:
        node.spawn()
    leader = cluster.wait_leader()
    followers = [node for node in nodes if node is not leader]
    for node in followers:
        node.wait_for_log("configuration members=")
    assert await stored_before(cluster.url, b"x") == [b"data"] * 3
    node.stop()
    next(node.log_path.rglob("identity.json")).write_text("{")
    node.spawn()
    node.wait_for_log("this node has been rebuilt")
    node.stop()
    assert f"-dir {tmp_path}/ours/store" in migrate("undo", node, "--to", tmp_path / "ours", "--yes").stdout


@pytest.mark.spec("O809")
async def test_leader_of_a_second_cluster_exits(cluster):
    """Two nodes import their nats-streaming-server files and form a second cluster with the same ID.

    The first cluster is paused meanwhile, and continues to serve when it resumes.
    """
    first = imported_node(cluster, 3)
    first.pause()
    rivals = [original_node(cluster, name, 3) for name in "bc"]
    for node in rivals:
        node.spawn()
    rival = cluster.wait_leader()
    rival.expect_end()
    first.resume()
    assert rival.wait_end() == 1
    assert 'cluster ID "test-cluster": node "a" leads a cluster with other data' in rival.log
    assert await stored_before(cluster.url, b"x") == [b"data"] * 3


async def answer_pings_like_the_original(cluster):
    link = Link(name="original", servers=[cluster.url], security=Security(), on_closed=None)
    await link.connect()
    link.listen(
        "_STAN.discover.test-cluster.pings", lambda ping, reply: ping == ORIGINAL_PING and link.publish(reply, b"\n\1x")
    )
    await link.connection.barrier()
    return link


@pytest.mark.spec("O809")
async def test_leader_reports_an_original_that_starts_later(cluster):
    node = cluster.make("a", extra=["-cluster_bootstrap"])
    node.spawn()
    cluster.wait_leader()
    link = await answer_pings_like_the_original(cluster)
    await asyncio.to_thread(node.wait_for_log, "Two servers answer the clients of this cluster ID")
    await link.close()
    assert await stored_before(cluster.url, b"x") == []


@pytest.mark.spec("O809")
async def test_leader_exits_if_the_original_serves(cluster):
    node = cluster.make("a", extra=["-cluster_bootstrap"])
    link = await answer_pings_like_the_original(cluster)
    node.spawn()
    node.expect_end()
    assert await asyncio.to_thread(node.wait_end) == 1
    await link.close()
    assert "the original server is running" in node.log
