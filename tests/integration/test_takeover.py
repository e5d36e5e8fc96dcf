"""Servers that start on the directories of the original."""

import fcntl
import urllib.request

import pytest

from server.protocol import stan_pb2 as pb
from server.storage.migrate.takeover import FENCE_FILE
from tests.integration.test_export import export
from tests.support.original_cluster import OriginalLog, snapshot
from tests.support.original_store import OriginalStore
from tests.support.ports import free_port
from tests.support.raw_client import RawClient
from tests.support.server_process import ServerProcess
from tests.support.three_nodes import ThreeNodes
from tests.support.warm_python import run
from tests.unit.server.storage.migrate.test_clustered_source import publish

pytestmark = pytest.mark.asyncio


async def stored_before(url, marker):
    """Publish `marker`, and return the payloads that precede it in its channel."""
    async with await RawClient.connect(url, "reader") as client:
        await client.publish("journal", marker)
        subscription, found = await client.subscribe("journal", start=pb.First), {}
        while (message := await subscription.next()).data != marker:
            found[message.sequence] = message.data
        return list(found.values())


async def test_encrypted_data_there_and_back(tmp_path):
    """O531, O806."""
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


async def test_a_standby_waits_for_the_lock_of_the_original(tmp_path):
    """O531."""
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
    assert (tmp_path / "stan..data" / FENCE_FILE).exists()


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


async def test_rolling_replacement(cluster):
    """O807: the first node is behind, and the last has an entry that was never committed."""
    port = free_port()
    first = original_node(cluster, "c", 1, "-cluster_bootstrap", "-m", str(port))
    second, last = original_node(cluster, "b", 3), original_node(cluster, "a", 4)
    first.spawn()
    first.wait_for_log("nodes is replaced; missing: a, b")
    with urllib.request.urlopen(f"http://127.0.0.1:{port}/healthz?kind=ready") as response:
        assert response.status == 200
    empty = cluster.make("d", extra=["-cluster_bootstrap"])
    empty.spawn()
    empty.wait_for_log("a cluster exists")
    empty.stop()
    second.start()
    assert await stored_before(cluster.url, b"x") == [b"data"] * 3
    assert all((node.directory / "stan..data" / FENCE_FILE).exists() for node in (first, second))
    last.spawn()
    cluster.wait_leader().wait_for_log('node "a" has caught up')
    second.stop()
    cluster.wait_leader()
    assert await stored_before(cluster.url, b"y") == [b"data"] * 3 + [b"x"]


async def test_a_damaged_winner_yields_to_an_equal_log(cluster):
    """O807."""
    damaged, intact = original_node(cluster, "c", 3), original_node(cluster, "b", 3)
    OriginalStore(damaged.directory, node_id="c").channel("journal").slice(2, seqs=range(3, 4))
    damaged.spawn()
    intact.start()
    damaged.wait_for_log("This node cannot import its data")
    assert await stored_before(cluster.url, b"x") == [b"data"] * 3
