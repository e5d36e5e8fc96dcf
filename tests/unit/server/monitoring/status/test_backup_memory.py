"""What a node remembers of its cluster's newest backup."""

from dataclasses import replace

import pytest

from server.config.models.model import Options
from server.monitoring.source import StorageLayout
from server.monitoring.status.backup_memory import BackupMemory
from server.monitoring.status.backup_time import ClusterBackup
from server.monitoring.status.facts import NodeFacts
from server.storage.directory.last_backup import CLUSTER_BACKUP_FILE
from tests.support.monitoring.source import GROUPED, NOW_NS, MonitoringSource

TAG = "5ca1ab1e"
FUTURE_S = NOW_NS // 10**9 + 7200
OWN = NodeFacts(id="a", version="1")


def peer(node_id, last_backup_s=None, newest=None, **more):
    """Return the facts of a node, which always names its cluster if it has a backup."""
    if newest is None and last_backup_s:
        newest = ClusterBackup(TAG, node_id, last_backup_s)
    return NodeFacts(id=node_id, version="1", last_backup_s=last_backup_s, newest_backup=newest, **more)


def memory_in(directory):
    return BackupMemory(MonitoringSource(None, GROUPED, layout=StorageLayout(journal=directory)))


def shown(memory):
    return tuple(memory.fields().values())


@pytest.mark.spec("O1455")
def test_backup_is_remembered_when_its_node_is_down_or_replaced():
    memory, own = memory_in(None), replace(OWN, last_backup_s=5)
    for peers in ([peer("b", 9)], [], [peer("b")], [peer("c", 7)]):
        memory.update(own, peers)
        assert shown(memory) == (9, "b")

    memory.update(own, [peer("c", 7, ClusterBackup(TAG, "d", 11))])
    assert shown(memory) == (11, "d")


@pytest.mark.spec("O1456")
@pytest.mark.parametrize(
    "foreign",
    [
        peer("b", 9, ClusterBackup("0ther", "b", 9)),
        peer("b", 9, is_diverged=True),
        peer("b", 9, is_member=False),
        NodeFacts(id="b", version="1", last_backup_s=9),
    ],
)
def test_backup_of_other_data_does_not_count(foreign):
    memory = memory_in(None)
    memory.update(replace(OWN, last_backup_s=5), [foreign])
    assert shown(memory) == (5, "a")


@pytest.mark.spec("O1457")
def test_future_time_hides_no_other_backup_and_is_corrected_by_its_node():
    memory, repeating = memory_in(None), peer("c", newest=ClusterBackup(TAG, "b", FUTURE_S))
    memory.update(OWN, [repeating])
    assert shown(memory) == (FUTURE_S, "b")
    memory.update(replace(OWN, last_backup_s=5), [repeating, peer("b", FUTURE_S)])
    assert shown(memory) == (5, "a")

    slightly_ahead = peer("c", newest=ClusterBackup(TAG, "b", FUTURE_S - 6000))
    memory.update(OWN, [slightly_ahead])
    memory.update(OWN, [slightly_ahead, peer("b", 9)])
    assert shown(memory) == (9, "b")


@pytest.mark.spec("O1455", "O1456")
@pytest.mark.asyncio
@pytest.mark.parametrize(("tag", "expected"), [(TAG, (9, "b")), ("0ther", (0, None))])
async def test_next_start_reads_the_backup_of_its_own_cluster(tmp_path, monkeypatch, tag, expected):
    memory = memory_in(tmp_path)
    await memory.synchronize()
    memory.update(OWN, [peer("b", 9)])
    await memory.synchronize()

    monkeypatch.setattr(MonitoringSource, "cluster_tag", lambda _: tag)
    restarted = memory_in(tmp_path)
    assert shown(restarted) == (None, None)
    await restarted.synchronize()
    assert shown(restarted) == expected


@pytest.mark.asyncio
@pytest.mark.parametrize("contents", [b"", b"[]", b'{"cluster": "5ca1ab1e", "node": "b", "time": "9"}'])
async def test_invalid_file_is_ignored(tmp_path, contents):
    (tmp_path / CLUSTER_BACKUP_FILE).write_bytes(contents)
    memory = memory_in(tmp_path)
    await memory.synchronize()
    assert shown(memory) == (0, None)


@pytest.mark.asyncio
async def test_file_is_written_later_if_the_directory_is_damaged_or_the_write_fails(tmp_path):
    directory = tmp_path / "data"
    source = MonitoringSource(None, GROUPED, layout=StorageLayout(journal=directory))
    memory, healthy = BackupMemory(source), source.process
    await memory.synchronize()
    memory.update(OWN, [peer("b", 9)])
    await memory.synchronize()

    directory.mkdir()
    source.process = replace(healthy, damage="its files were deleted")
    await memory.synchronize()
    assert list(directory.iterdir()) == []

    source.process = healthy
    await memory.synchronize()
    assert list(directory.iterdir()) == [directory / CLUSTER_BACKUP_FILE]


@pytest.mark.parametrize(("options", "time_s"), [(Options(store="FILE", dir="data"), 0), (Options(), None)])
def test_only_a_file_store_has_never_been_backed_up(options, time_s):
    assert shown(BackupMemory(MonitoringSource(None, options))) == (time_s, None)
