"""Compaction never changes the store's contents, even with concurrent writes, reads, copies, snapshots and faults."""

import os
import re
import shutil
import subprocess
import sys
from contextlib import closing
from pathlib import Path
from random import Random
from unittest.mock import patch

import pytest

from store.encryption.ciphers import Cipher
from store.encryption.operator_key import OperatorKey
from store.entries import block
from store.entries.operations import CreateChannel, DeleteChannel, Expire, InitCluster, Limits
from store.lmdb import layout
from store.lmdb.backend import LmdbBackend
from store.lmdb.environment import StoreIdentity, open_environment
from store.lmdb.reading.check import check_file
from store.lmdb.reading.tree import Tree
from store.lmdb.writing import compaction
from store.lmdb.writing.compaction import TRUNCATE_STEP_BYTES, close_gradually
from store.lmdb.writing.transaction import write
from tests.support.effort import sized
from tests.support.stores.store_digest import digest
from tests.support.tiers import slow
from tests.unit.store.builders import IDENTITY, SETUP, UNLIMITED, Machine, fill, messages, opened
from tests.unit.store.crash_child import FATAL_STATUS, log
from tests.unit.store.damaged_pair import PAGE, Pair
from tests.unit.store.lmdb.archived_store import Archived, content
from tests.unit.store.lmdb.compaction_steps import MB, apply, file_names, finish, mostly_deleted
from tests.unit.store.lmdb.live_readers import answer, child
from tests.unit.store.random_log import RandomLog

pytestmark = pytest.mark.linux

REPOSITORY = Path(__file__).resolve().parents[5]
OWNER = StoreIdentity(**IDENTITY)

REPLACED_BYTES = 3 * TRUNCATE_STEP_BYTES + 1


def everything(environment, state):
    """Return all records and retained messages, whatever the boundaries of their blocks."""
    with environment.handle.begin() as transaction:
        found = {name: list(transaction.cursor(database)) for name, database in environment.databases.items()}
    found[layout.MESSAGES] = [
        (channel_id, seq, message)
        for key, value in found[layout.MESSAGES]
        for channel_id, first_seq in [layout.MESSAGE_KEY.unpack(key)]
        for seq, message in enumerate(block.split(value), first_seq)
        if seq >= state.channels_by_id[channel_id].first_seq
    ]
    return found


@pytest.mark.spec("O540")
@pytest.mark.parametrize("seed", [0, *slow(range(1, sized(routine=3, full=12)))])
def test_compacted_store_equals_an_uncompacted_one_after_each_transaction(tmp_path, seed):
    random = Random(seed)
    history = RandomLog(random, message_max_bytes=3000)
    backends = []
    for name in ("compacted", "plain"):
        (tmp_path / name).mkdir()
        backends.append(LmdbBackend(open_environment(tmp_path / name, OWNER, is_synced=False), tmp_path / name))
    compacted, plain = backends
    state, replaced = history.machine.state, 0
    for index in range(1, 250):
        history.extend(random.randint(0, 3))
        compacted.compact(0, random.choice([1, 5000]))
        before = compacted._environment
        batch = plain._collector.collect(state, index, 1)
        compacted._collector.collect = lambda *_, batch=batch: batch
        compacted.collect(state, index, 1).commit()
        write(plain._environment, batch)
        replaced += compacted._environment is not before
        assert everything(compacted._environment, state) == everything(plain._environment, state)
        assert not compacted.space().has_failed
    for backend in backends:
        backend.close()
    assert replaced >= 3
    assert check_file(tmp_path / "compacted" / "data.mdb").index == 249


@pytest.mark.spec("O540")
@pytest.mark.parametrize("kind", ["MEMORY", *slow(["FILE", "encrypted"])])
def test_idle_store_shrinks_to_its_live_data(tmp_path, kind):

    def options():
        return {"operator_key": OperatorKey(b"k", cipher=Cipher.AES)} if kind == "encrypted" else {}

    with opened(None if kind == "MEMORY" else tmp_path, tail_max_bytes=0, **options()) as (store, host):
        mostly_deleted(store)
        expected = digest(store)
        assert store.maintenance.space().file_bytes - store.maintenance.space().live_bytes > 17 * MB
        store.maintenance.compact(0)
        finish(store, host)
        space = store.maintenance.space()
        assert 2_000_000 < space.live_bytes == space.peak_bytes < space.file_bytes < 2.3 * MB
        assert digest(store) == expected
    if kind != "MEMORY":
        data = (tmp_path / "store" / "data.mdb").read_bytes()
        assert len(data) < 2.3 * MB
        assert (messages(2000, 1, size=10_000)[0] in data) == (kind == "FILE")
        assert file_names(tmp_path) == ["data.mdb", "lock.mdb"]
        with opened(tmp_path, **options()) as (store, _):
            assert digest(store) == expected


@pytest.mark.slow
def test_compacted_memory_store_stays_on_its_file_system(tmp_path, monkeypatch):
    """The server monitors free space only where the store was created, so compaction must not move the file."""
    with opened(None) as (store, host):
        mostly_deleted(store)
        parent = Path(store._backend.place).parents[1]
        monkeypatch.setattr("store.files.directory._is_usable_tmpfs", lambda _: False)
        monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
        store.maintenance.compact(0)
        finish(store, host)
        assert store.maintenance.space().file_bytes < 2.3 * MB
        assert Path(os.fsdecode(store._backend._environment.handle.path())).parents[1] == parent


@pytest.mark.slow
def test_compaction_finishes_despite_heavy_writes(tmp_path):
    backend = LmdbBackend(open_environment(tmp_path, OWNER, is_synced=False), tmp_path)
    machine = Machine(*SETUP)
    for number in range(40):
        if number == 2:
            backend.compact(0, 10_000)
        for _ in range(20):
            machine.publish(1, messages(machine.state.channels_by_id[1].last_seq + 1, 1, size=50_000))
        backend.collect(machine.state, machine.index, 1).commit()
        if number > 2 and not backend.space().is_compacting:
            break
    assert number < 39
    backend.close()


@pytest.mark.spec("O553")
def test_archive_position_survives_compaction(tmp_path):
    with Archived(tmp_path) as archived:
        archived.apply(InitCluster("test-cluster", "t"), CreateChannel(1, "foo", Limits(25, 0, 0)))
        archived.apply(CreateChannel(2, "large", UNLIMITED))
        archived.fill(20, per_block=1, size=50_000, channel_id=2)
        archived.store.maintenance.compact(0, 1)
        while archived.store.maintenance.space().is_compacting:
            archived.fill(7, per_block=7)
        units = [content(unit) for unit in archived.units]
        assert len(units) > 1
    with Archived(tmp_path) as archived:
        archived.fill(30, per_block=7)
        units += [content(unit) for unit in archived.units]
    assert units == [list(range(first, first + 10)) for first in range(1, 10 * len(units), 10)]


def test_change_that_the_copy_missed_is_detected(tmp_path, monkeypatch, caplog):
    monkeypatch.setattr(compaction, "_changed_keys", lambda *_: {name: [] for name in layout.DATABASES})
    with opened(tmp_path) as (store, host):
        mostly_deleted(store)
        store.maintenance.compact(0, 200_000)
        apply(store)
        store.flush()
        apply(store, DeleteChannel(1))
        finish(store, host)
        assert store.maintenance.space().file_bytes > 19 * MB
    assert "store compaction failed, the store is unchanged: the copy has" in caplog.text
    assert file_names(tmp_path) == ["data.mdb", "lock.mdb"]


@pytest.mark.parametrize("ending", ["close", *slow(["install"])])
def test_unfinished_copy_is_removed_on_close_or_snapshot_installation(tmp_path, ending):
    snapshot = tmp_path / "snapshot"
    snapshot.mkdir()
    with opened(tmp_path) as (store, _):
        mostly_deleted(store)
        expected = digest(store)
        store.maintenance.compact(0, 1)
        apply(store)
        store.flush()
        assert "compact.mdb" in file_names(tmp_path)
        if ending == "install":
            store.copy(snapshot)
            store.install(store.prepare(snapshot))
            assert file_names(tmp_path) == ["data.mdb", "lock.mdb"]
    assert file_names(tmp_path) == ["data.mdb", "lock.mdb"]
    with opened(tmp_path) as (store, _):
        assert digest(store) == expected


@pytest.mark.slow
def test_backup_works_during_and_after_compaction(tmp_path):
    (tmp_path / "copy").mkdir()
    with opened(tmp_path) as (store, host), child(tmp_path / "store", "hold") as reader:
        try:
            assert reader.stdout.readline() == "reading\n"
            mostly_deleted(store)
            store.maintenance.compact(0)
            finish(store, host)
            assert answer(child(tmp_path / "store", "copy", tmp_path / "copy"))[0] == str(store.last_applied()[0])
        finally:
            reader.kill()
    assert check_file(tmp_path / "copy" / "data.mdb").state.channels["foo"].first_seq == 1801


SEED, BEFORE, COUNT = 4, 40, 60
CALLS = "rename,renameat,renameat2,fsync,fdatasync,pwrite64,writev,unlink,unlinkat"
RENAMES = "rename,renameat,renameat2"


@pytest.fixture
def traced(tmp_path):
    """Run `compaction_child` under strace on a store of BEFORE entries. Return its status, output and system calls."""
    if shutil.which("strace") is None:
        pytest.skip("strace is not installed")
    with opened(tmp_path) as (store, _):
        store.apply(log(SEED, COUNT)[:BEFORE])

    def run(*options):
        trace = ["strace", "-f", "-qq", "-y", "-o", str(tmp_path / "calls"), "-e", f"trace={CALLS}", *options]
        module = [sys.executable, "-B", "-m", "tests.unit.store.lmdb.compaction_child"]
        command = [*trace, *module, str(tmp_path), str(SEED), str(COUNT)]
        done = subprocess.run(command, cwd=REPOSITORY, capture_output=True, text=True, timeout=120, check=False)
        if "ptrace" in done.stderr:
            pytest.skip(f"strace may not trace here: {done.stderr.strip()}")
        return done.returncode, done.stdout, (tmp_path / "calls").read_text()

    return run


def check_recovery(directory, output):
    """Check that the store has every entry that was reported durable, and equals a replay of the log."""
    reported = max(map(int, re.findall(r"durable (\d+)", output)), default=BEFORE)
    with opened(directory) as (store, _), opened(None) as (model, _):
        assert store.last_applied()[0] >= reported
        model.apply(log(SEED, COUNT)[: store.last_applied()[0]])
        assert digest(store) == digest(model)
    assert file_names(directory) == ["data.mdb", "lock.mdb"]
    check_file(directory / "store" / "data.mdb")


@pytest.mark.spec("R8")
@pytest.mark.slow
def test_copy_is_fsynced_before_the_rename_and_the_rename_before_any_write(traced, tmp_path):
    status, output, calls = traced()
    assert status == 0
    assert "store compacted" in output
    events = re.findall(r"(\w+)\((?:\d+<|\")[^>\"]*/([\w.-]+)", calls)
    at = events.index(("rename", "compact.mdb"))
    assert events[at - 3 : at + 3] == [
        ("fdatasync", "compact.mdb"),
        ("pwrite64", "compact.mdb"),  # the meta page, through a descriptor with O_DSYNC
        ("unlink", "lock.mdb"),
        ("rename", "compact.mdb"),
        ("rename", "compact.mdb-lock"),
        ("fsync", "store"),
    ]
    check_recovery(tmp_path, output)


@pytest.mark.spec("R1")
@pytest.mark.parametrize(
    ("name", "calls", "number"),
    [
        *(("compact.mdb", calls, number) for calls in ("pwrite64", "fdatasync") for number in (1, 2, 3)),
        ("lock.mdb", "unlink,unlinkat", 1),
        ("compact.mdb", RENAMES, 1),
        ("compact.mdb-lock", RENAMES, 1),
        ("", "fsync", 1),
    ],
)
@pytest.mark.slow
def test_store_recovers_from_a_kill_at_any_step_of_compaction(traced, tmp_path, name, calls, number):
    status, output, _ = traced("-P", str(tmp_path / "store" / name), "-e", f"inject={calls}:signal=KILL:when={number}")
    assert status != 0
    assert "compacting the store" in output
    assert "store compacted" not in output
    check_recovery(tmp_path, output)


@pytest.mark.parametrize(("calls", "error"), [("pwrite64", "ENOSPC"), ("fdatasync", "EIO")])
@pytest.mark.slow
def test_failure_to_write_the_copy_loses_nothing(traced, tmp_path, calls, error):
    status, output, _ = traced("-P", f"{tmp_path}/store/compact.mdb", "-e", f"inject={calls}:error={error}:when=3+")
    assert status == 0
    assert "store compaction failed, the store is unchanged" in output
    assert file_names(tmp_path) == ["data.mdb", "lock.mdb"]
    check_recovery(tmp_path, output)


@pytest.mark.slow
def test_failed_rename_of_the_compacted_file_stops_the_server(traced, tmp_path):
    """The server must not continue with a file that a restart might not find."""
    status, output, _ = traced("-e", f"inject={RENAMES}:error=EIO")
    assert status == FATAL_STATUS
    assert re.search(r"fatal .*data\.mdb.*Input/output error", output)
    check_recovery(tmp_path, output)


@pytest.fixture
def sizes(monkeypatch):
    """Record the sizes to which files are truncated."""
    found, truncate = [], os.ftruncate
    monkeypatch.setattr(os, "ftruncate", lambda descriptor, size: (found.append(size), truncate(descriptor, size)))
    return found


@pytest.mark.parametrize("user", ["none", "descriptor", "hard link"])
def test_file_replaced_by_compaction_is_truncated_only_if_it_has_no_other_users(tmp_path, sizes, user):
    """Truncating the old file in steps frees its space without stalling the file system.

    However, a backup that has mapped it would crash, and an operator's hard link would lose its content.
    """
    path = tmp_path / "file"
    path.touch()
    os.truncate(path, REPLACED_BYTES)
    descriptor = os.open(path, os.O_RDWR)
    with (path if user == "descriptor" else tmp_path / "other").open("rb" if user == "descriptor" else "wb"):
        if user == "hard link":
            (tmp_path / "link").hardlink_to(path)
        path.unlink()
        close_gradually(descriptor)
    assert sizes == ([2 * TRUNCATE_STEP_BYTES + 1, TRUNCATE_STEP_BYTES + 1, 1] if user == "none" else [])
    with pytest.raises(OSError, match="Bad file descriptor"):
        os.fstat(descriptor)


@pytest.mark.parametrize("method", ["prefetch", "prefetch_pages"])
def test_compaction_reads_blocks_and_other_records_ahead(tmp_path, method):
    """Otherwise a cold file is read with one page fault at a time."""
    with opened(tmp_path) as (store, host):
        apply(store, *SETUP)
        fill(store, 10)
        store.flush()
        with patch.object(Tree, method, autospec=True, side_effect=getattr(Tree, method)) as read_ahead:
            store.maintenance.compact(0)
            finish(store, host)
        assert read_ahead.called


@pytest.mark.parametrize("byte", [0, 255])
def test_compaction_copies_the_blocks_after_a_damaged_page(tmp_path, byte):
    pair = Pair(tmp_path)
    pair.damage(21, None, page=bytes([byte]) * PAGE)
    with closing(pair.store) as store:
        pair.apply(Expire(1, 25))
        store.maintenance.compact(0, 20_000)
        finish(store, pair.host)
        assert not store.maintenance.space().has_failed
        assert store.reads.read_messages(pair.channel, 55, 1, 1) == (55, messages(55, 1, size=1005))


def test_compaction_is_refused_if_the_copy_would_have_no_address_space_to_grow(tmp_path, monkeypatch, caplog):
    open_handle = compaction.open_handle

    def open_small(*arguments, **options):
        handle = open_handle(*arguments, **options)
        handle.set_mapsize(4 * MB)
        return handle

    monkeypatch.setattr(compaction, "open_handle", open_small)
    with opened(tmp_path) as (store, host):
        mostly_deleted(store)
        store.maintenance.compact(0)
        finish(store, host)
    assert "not enough virtual address space" in caplog.text
