"""The result of a restore, and what a failed or killed restore leaves behind."""

import asyncio
import json
import os
import shutil
import stat
import subprocess
import sys
from pathlib import Path

import pytest

from raft.errors import RecoveryError
from raft.journal.alignment import align_journal
from raft.membership import Member, decode_configuration
from server.config.models.cluster import ClusterOptions
from server.config.models.model import Options
from server.errors import BackupError, DataError, OptionError
from server.extensions.jetstream.records.binding import BINDING_KEY
from server.storage.backup.restore import restore
from server.storage.backup.verify import verify
from server.storage.new_directory import RESTORE_SUFFIX, Clustered, NewDirectory
from server.storage.opening import open_data
from store.entries.operations import SetExtensionState
from store.errors import DirectoryInUseError
from store.machine.owners import mark_restored
from tests.support.commands.admin_process import in_process
from tests.support.servers.failed_starts import fatal_line, refused_start
from tests.support.servers.server_process import ServerProcess
from tests.support.stores.store_digest import digest_state
from tests.support.tiers import full
from tests.unit.server.storage.backup.backups import GENESIS, INDEX, SOURCE, TERM, machine, make_backup


@pytest.fixture(scope="module", params=[1, 2])
def backup(request, tmp_path_factory):
    """Create a backup of one member of a three-node cluster."""
    return make_backup(tmp_path_factory.mktemp("backup"), version=request.param)


def opened(directory, cluster=None):
    """Open the directory as a starting server does, and return its data, Raft configuration and state."""
    loop = asyncio.new_event_loop()
    try:
        options = Options(cluster_id="test-cluster", store="FILE", dir=str(directory), cluster=cluster)
        data = open_data(options, loop=loop, on_durable=lambda index: None, on_fatal=lambda error: None)
        try:
            state = data.store.state
            encoded = data.store.configuration()
            return data, decode_configuration(encoded) if encoded else None, state
        finally:
            data.close()
    finally:
        loop.close()


@pytest.mark.parametrize("clustered", [None, Clustered(), Clustered(node_id="new")])
def test_restored_node_has_the_old_state_but_a_new_incarnation_and_genesis(backup, tmp_path, monkeypatch, clustered):
    monkeypatch.chdir(tmp_path)
    made = restore(backup, tmp_path / "data", clustered)
    cluster = None if clustered is None else ClusterOptions(log_path=made.log_path)
    data, configuration, state = opened(tmp_path / "data", cluster)
    assert configuration.members == (Member(data.node_id, data.incarnation),)
    assert data.incarnation != SOURCE.incarnation
    assert configuration.genesis != GENESIS
    assert data.node_id == made.node_id
    assert (data.log[-1][1:], data.log.getCurrentTerm()) == ((INDEX, TERM), TERM)
    expected = machine().state
    mark_restored(expected)
    expected.configuration = state.configuration
    assert digest_state(state) == digest_state(expected)
    if clustered is not None:
        assert made.node_id == clustered.node_id or SOURCE.node_id
        assert Path(made.log_path) == tmp_path / "test-cluster" / made.node_id
        assert data.has_joined
    assert verify(tmp_path / "data").messages == 30


@pytest.mark.parametrize("is_empty", [True, False])
def test_non_empty_target_is_refused(backup, tmp_path, is_empty):
    (tmp_path / "data").mkdir()
    if is_empty:
        restore(backup, tmp_path / "data")
        return
    (tmp_path / "data" / "precious").write_text("x")
    with pytest.raises(DataError, match="expected an empty or nonexistent directory, found precious"):
        restore(backup, tmp_path / "data")
    assert [path.name for path in tmp_path.rglob("*")] == ["data", "precious"]


def test_log_path_in_use_is_refused(backup, tmp_path):
    log = tmp_path / "log"
    restore(backup, tmp_path / "one", Clustered(log_path=str(log)))
    before = sorted(tmp_path.rglob("*"))
    with pytest.raises(
        DataError, match=r"journal directory: expected an empty or nonexistent directory, found .*segment"
    ):
        restore(backup, tmp_path / "two", Clustered(log_path=str(log)))
    with pytest.raises(DataError, match="cannot be inside the journal directory"):
        restore(backup, tmp_path / "l" / "test-cluster" / "data", Clustered(log_path=str(tmp_path / "l")))
    with pytest.raises(OptionError, match="node ID"):
        restore(backup, tmp_path / "two", Clustered(node_id="join", log_path=str(tmp_path / "l")))
    assert sorted(tmp_path.rglob("*")) == before


def test_log_path_may_be_inside_the_data_directory(backup, tmp_path):
    made = restore(backup, tmp_path / "data", Clustered(log_path=str(tmp_path / "data" / "log")))
    _, configuration, _ = opened(tmp_path / "data", ClusterOptions(log_path=made.log_path))
    assert configuration.node_ids == (SOURCE.node_id,)


def test_data_directory_may_be_a_symlink(backup, tmp_path):
    (tmp_path / "disk").mkdir()
    (tmp_path / "data").symlink_to("disk")
    made = restore(backup, tmp_path / "data", Clustered(log_path=str(tmp_path / "data" / "log")))
    assert (tmp_path / "data").is_symlink()
    _, configuration, _ = opened(tmp_path / "data", ClusterOptions(log_path=made.log_path))
    assert configuration.node_ids == (SOURCE.node_id,)


def test_corrupt_backup_is_refused_before_anything_is_created(backup, tmp_path):
    damaged = tmp_path / "damaged"
    content = bytearray(backup.read_bytes())
    content[len(content) // 2] ^= 1
    damaged.write_bytes(content)
    with pytest.raises(BackupError, match="checksum"):
        restore(damaged, tmp_path / "deep" / "data", Clustered(log_path=str(tmp_path / "log")))
    assert [path.name for path in tmp_path.iterdir()] == ["damaged"]


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["standalone", "clustered", "volume"])
@pytest.mark.parametrize("backup", [*full([1]), 2], indirect=True)
def test_killed_restore_never_leaves_a_store_without_its_other_files(backup, tmp_path, kind):
    """A restore writes to a temporary directory, and moves the store into place last.

    A separate journal directory or a mount point needs several renames. After a kill between those, the next restore
    refuses the leftover files. After any earlier kill, it succeeds. No server starts empty in the meantime.
    """
    home = tmp_path / "home"
    home.mkdir()
    command = [sys.executable, "-m", "tests.unit.server.storage.backup.restore_child", str(backup), str(home), kind]
    output = subprocess.run(command, check=True, capture_output=True, text=True, timeout=120).stdout
    ends = [json.loads(line) for line in output.splitlines()]
    assert len(ends) > 15
    interrupted = 0
    for was_killed, names, has_data, may_start, again, left in ends:
        if has_data:
            assert may_start == ("store" in names)
        if "store" in names:
            assert {"cluster.json" if kind == "clustered" else "journal"} < set(names)
            assert "found" in again or not was_killed
        elif again:
            interrupted += 1
            assert "segment" in again if kind == "clustered" else "expected an empty or nonexistent" in again
        else:
            assert names in ([], [".restoring"])
            assert left == (["data", "log"] if kind == "clustered" else ["data"])
    assert interrupted <= {"standalone": 0, "clustered": 1, "volume": 2}[kind]


@pytest.mark.slow
@pytest.mark.parametrize("staging", ["data/.restoring", ".data.restoring", ".data.importing"])
def test_server_does_not_start_empty_beside_an_unfinished_restore_or_import(backup, tmp_path, staging):
    (tmp_path / staging / "store").mkdir(parents=True)
    before = set(tmp_path.rglob("*"))
    server = ServerProcess(directory=tmp_path / "data")
    assert f'run it again, or delete "{tmp_path / staging}"' in fatal_line(refused_start(server))
    assert set(tmp_path.rglob("*")) == before

    shutil.rmtree(tmp_path / staging)
    with server:
        pass
    (tmp_path / staging / "store").mkdir(parents=True)  # it does not matter beside a store
    with server:
        pass


def test_restore_counts_what_it_has_restored(backup, tmp_path):
    verified = in_process("verify", str(backup), "--json").document
    for words in (["--dry-run"], []):
        done = in_process("restore", str(backup), "--dir", str(tmp_path / "data"), "--json", *words).document
        for name in ("channels", "messages", "subscriptions"):
            assert done[name] == verified[name] > 0


def test_restore_warns_of_mirrored_channels(backup, tmp_path, monkeypatch):
    assert in_process("restore", str(backup), "--dir", str(tmp_path / "plain")).err == ""
    mirrored = machine()
    mirrored.apply(SetExtensionState(1, BINDING_KEY, b"record"))
    monkeypatch.setattr(f"{machine.__module__}.machine", lambda: mirrored)
    file = make_backup(tmp_path)
    for words in (["--dry-run"], []):
        done = in_process("restore", str(file), "--dir", str(tmp_path / "data"), "--json", *words)
        assert "survive only if they had reached the stream" in done.err
        assert done.document["mirrored_channels"] == 1


@pytest.mark.linux
@pytest.mark.parametrize("log", ["logs/of/node", "deep/er/data/logs/node"])
def test_restore_fsyncs_every_directory_on_the_way_to_its_files(backup, tmp_path, monkeypatch, log):
    durable = {}

    def fsync(descriptor):
        status = os.fstat(descriptor)
        if stat.S_ISDIR(status.st_mode):
            durable[status.st_ino] = [entry.name for entry in os.scandir(descriptor)]

    monkeypatch.setattr(os, "fsync", fsync)
    restore(backup, tmp_path / "deep/er/data", Clustered(log_path=str(tmp_path / log)))
    assert [path for path in tmp_path.rglob("*") if path.name not in durable.get(path.parent.stat().st_ino, ())] == []


@pytest.mark.parametrize("is_clustered", [False, True])
def test_restored_journal_without_its_store_lacks_entries(backup, tmp_path, is_clustered):
    made = restore(backup, tmp_path / "data", Clustered(log_path=str(tmp_path / "log")) if is_clustered else None)
    shutil.rmtree(tmp_path / ("data" if is_clustered else "data/store"))
    data, _, _ = opened(tmp_path / "data", ClusterOptions(log_path=made.log_path) if is_clustered else None)
    if is_clustered:
        assert align_journal(data.log, *data.store.last_applied(), can_fetch=True) == INDEX
    else:
        with pytest.raises(RecoveryError, match="cannot start without a store"):
            align_journal(data.log, *data.store.last_applied(), can_fetch=False)


@pytest.mark.slow
def test_unfinished_restore_excludes_another_one_but_not_a_server(backup, tmp_path):
    target = NewDirectory.at(tmp_path / "data", RESTORE_SUFFIX)
    lock = target.lock()
    try:
        with pytest.raises(DirectoryInUseError):
            restore(backup, target.directory)
        assert target.staging.exists()
        data, _, _ = opened(target.directory)
        assert data.recovered_channels is None
    finally:
        lock.unlock()
