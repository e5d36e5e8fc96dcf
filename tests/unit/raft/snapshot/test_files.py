"""Covers raft/snapshot/files.py: snapshots in files. Also checks that the fakes of other tests behave like them."""

import gc
import os
import resource
import shutil
import stat
import threading
from pathlib import Path

import pytest

from raft.snapshot.files import (
    COPY_FILE,
    REMOVAL_THREAD,
    WRITE_OUT_BYTES,
    FileSink,
    FileSnapshot,
    SnapshotFiles,
    bytes_in_transit,
)
from store.lmdb.environment import DATA_FILE
from tests.support.stores.snapshot_threads import at_once, await_removals
from tests.unit.raft.snapshot.fakes import MemorySink, MemorySnapshot

CONTENT = bytes(range(256)) * 40
ID = (7).to_bytes(16)


def write_copy(directory):
    """Write a copy of a store, as a state machine's `copy` does."""
    (directory / COPY_FILE).write_bytes(CONTENT)
    return 10, 2


def descriptors():
    await_removals()
    return len(list(Path("/dev/fd").iterdir()))


def mode(path):
    return stat.S_IMODE(path.stat().st_mode)


@pytest.fixture
def files(tmp_path):
    return SnapshotFiles(tmp_path / "snapshots")


@pytest.fixture
def limited():
    """Yield a function that limits the size of this process's files, to simulate a full disk."""
    soft, hard = resource.getrlimit(resource.RLIMIT_FSIZE)

    def limit(size):
        resource.setrlimit(resource.RLIMIT_FSIZE, (size, hard))

    yield limit
    resource.setrlimit(resource.RLIMIT_FSIZE, (soft, hard))


def created(files, copy=write_copy):
    results = []
    files.create(copy, at_once, results.append, copy_key=bytes)
    (result,) = results
    return result


@pytest.fixture(params=["file", "memory"])
def snapshot(request, files):
    snapshot = created(files) if request.param == "file" else MemorySnapshot(CONTENT, index=10, term=2)
    yield snapshot
    snapshot.close()


def test_snapshot_can_be_read_at_any_offset(snapshot):
    assert (snapshot.index, snapshot.term, snapshot.size, len(snapshot.snapshot_id)) == (10, 2, len(CONTENT), 16)
    for offset, length in ((0, 1), (5000, 3000), (0, len(CONTENT)), (len(CONTENT) - 1, 1)):
        assert snapshot.read(offset, length) == CONTENT[offset : offset + length]


@pytest.fixture(params=["file", "memory"])
def sink(request, files):
    return files.open_sink(1) if request.param == "file" else MemorySink()


def test_sink_accepts_chunks_in_any_order(sink):
    for offset in (4000, 0, 8000, 4000):
        sink.write(offset, memoryview(CONTENT)[offset : offset + 4000])
    sink.write(len(CONTENT), b"")
    directory = sink.finish()
    found = sink.content if isinstance(sink, MemorySink) else (directory / COPY_FILE).read_bytes()
    assert found[:8000] == CONTENT[:8000]
    assert found[8000:] == CONTENT[8000:]


def test_snapshot_file_has_the_name_of_the_stores_data_file():
    assert COPY_FILE == DATA_FILE


def test_snapshots_left_by_an_earlier_process_are_removed(tmp_path):
    for path in ("s/outgoing/1", "s/incoming/2/3"):
        (tmp_path / path).mkdir(parents=True)
        (tmp_path / path / COPY_FILE).write_bytes(CONTENT)
    (tmp_path / "s" / "other").write_bytes(b"")
    SnapshotFiles(tmp_path / "s")
    assert sorted(str(path.relative_to(tmp_path)) for path in (tmp_path / "s").rglob("*")) == [
        "s/incoming",
        "s/other",
        "s/outgoing",
    ]
    assert [mode(tmp_path / "s" / name) for name in ("incoming", "outgoing")] == [0o700] * 2


def test_each_snapshot_has_its_own_id_and_directory_until_it_is_closed(tmp_path, files):
    gc.collect()  # garbage from earlier tests may hold descriptors
    before = descriptors()
    one, other = created(files), created(files)
    assert one.snapshot_id != other.snapshot_id
    one.close()
    await_removals()
    assert other.read(0, 5) == CONTENT[:5]
    assert [path.name for path in (tmp_path / "snapshots/outgoing").iterdir()] == [other.snapshot_id.hex()]
    assert not os.get_inheritable(other._descriptor)
    other.close()
    assert descriptors() == before
    assert list((tmp_path / "snapshots/outgoing").iterdir()) == []


def test_snapshot_files_are_removed_in_a_background_thread(files, monkeypatch):
    """Removing a large file is slow, and the caller may be a leader's event loop."""
    removed_by, real = [], shutil.rmtree

    def recording(path):
        removed_by.append(threading.current_thread().name)
        real(path)

    monkeypatch.setattr(shutil, "rmtree", recording)
    created(files).close()
    files.open_sink(1).discard()
    await_removals()
    assert removed_by == [REMOVAL_THREAD] * 2


def test_snapshot_is_created_on_the_worker_thread(files):
    work, results = [], []
    files.create(write_copy, lambda make, done: work.append((make, done)), results.append, copy_key=bytes)
    assert (len(work), results) == (1, [])
    make, done = work.pop()
    done(make())
    assert isinstance(results[0], FileSnapshot)
    results[0].close()


def fail(directory):
    (directory / COPY_FILE).write_bytes(b"half")
    raise OSError(28, "No space left on device")


@pytest.mark.parametrize("copy", [fail, lambda directory: (1, 1)])
def test_failed_copy_is_reported_and_leaves_no_files(tmp_path, files, copy):
    gc.collect()  # garbage from earlier tests may hold descriptors
    before = descriptors()
    assert isinstance(created(files, copy), OSError)
    assert list((tmp_path / "snapshots/outgoing").iterdir()) == []
    assert descriptors() == before


def test_reading_a_truncated_snapshot_fails(files):
    snapshot = created(files)
    os.truncate(snapshot._directory / COPY_FILE, 100)
    assert snapshot.read(90, 10) == CONTENT[90:100]
    with pytest.raises(OSError, match=f"{COPY_FILE} ends at byte 100, expected {len(CONTENT)}"):
        snapshot.read(90, 11)
    snapshot.close()


def test_received_copy_is_private_and_leaks_no_descriptor(tmp_path, files):
    gc.collect()  # garbage from earlier tests may hold descriptors
    before = descriptors()
    one, other = files.open_sink(1), files.open_sink(1)
    assert not os.get_inheritable(one._descriptor)
    one.write(0, CONTENT)
    directory = one.finish()
    assert directory.parent == tmp_path / "snapshots" / "incoming"
    assert (mode(directory), mode(directory / COPY_FILE)) == (0o700, 0o600)
    assert (directory / COPY_FILE).read_bytes() == CONTENT
    other.write(0, b"x")
    other.discard()
    assert descriptors() == before
    assert list(directory.parent.iterdir()) == [directory]


@pytest.mark.linux
def test_received_copy_and_its_directories_are_fsynced(files, monkeypatch):
    synced, real = [], os.fsync

    def recording(descriptor):
        real(descriptor)
        synced.append(os.fstat(descriptor).st_ino)

    monkeypatch.setattr(os, "fsync", recording)
    sink = files.open_sink(1)
    sink.write(0, CONTENT)
    directory = sink.finish()
    assert synced == [path.stat().st_ino for path in (directory / COPY_FILE, directory, directory.parent)]


@pytest.mark.linux
def test_large_copy_is_flushed_while_it_is_received(files, monkeypatch):
    sent, real = [], os.posix_fadvise

    def recording(descriptor, offset, length, advice):
        real(descriptor, offset, length, advice)
        sent.append((offset, length))

    monkeypatch.setattr(os, "posix_fadvise", recording)
    sink, piece = files.open_sink(1), CONTENT * 25
    count = 2 * WRITE_OUT_BYTES // len(piece) + 2
    for number in reversed(range(count)):
        sink.write(number * len(piece), piece)
    assert (sink.finish() / COPY_FILE).read_bytes() == piece * count
    assert [length for _, length in sent] == [-(-WRITE_OUT_BYTES // len(piece)) * len(piece)] * 2
    assert sent[0][0] == sent[1][0] + sent[1][1]


def test_full_disk_fails_the_write_and_discarding_cleans_up(files, limited):
    sink = files.open_sink(1)
    limited(6000)
    sink.write(0, CONTENT[:5000])
    with pytest.raises(OSError, match="File too large"):
        sink.write(5000, CONTENT[:5000])
    sink.discard()
    await_removals()
    assert list(sink._directory.parent.iterdir()) == []
    limited(resource.RLIM_INFINITY)
    files.open_sink(1).discard()


def test_sink_that_cannot_be_opened_leaves_no_files(tmp_path):
    (tmp_path / "1").mkdir()
    with pytest.raises(FileExistsError):
        FileSink(tmp_path / "1")
    assert list(tmp_path.iterdir()) == [tmp_path / "1"]
    (tmp_path / "2").touch()
    with pytest.raises(NotADirectoryError):
        FileSink(tmp_path / "2" / "3")


@pytest.mark.spec("O924")
def test_sink_does_not_recreate_a_wiped_directory(tmp_path):
    with pytest.raises(FileNotFoundError):
        FileSink(tmp_path / "deleted" / "1")


def test_failed_removal_only_logs_a_warning(files, caplog):
    sink = files.open_sink(1)
    (sink._directory / COPY_FILE).unlink()
    sink._directory.rmdir()
    sink.discard()
    await_removals()
    assert [record.levelname for record in caplog.records] == ["WARNING"]


def test_transfers_work_after_a_cleanup_has_removed_their_empty_directories(files, tmp_path):
    shutil.rmtree(tmp_path / "snapshots")
    results = []
    files.create(write_copy, at_once, results.append, bytes)
    assert results[0].size == len(CONTENT)
    results[0].close()
    files.open_sink(100).discard()
    await_removals()


def test_a_transfer_does_not_recreate_a_wiped_data_directory(tmp_path):
    files = SnapshotFiles(tmp_path / "data" / "snapshots")
    shutil.rmtree(tmp_path / "data")
    with pytest.raises(FileNotFoundError):
        files.open_sink(100)
    assert not (tmp_path / "data").exists()


def test_a_snapshot_counts_as_in_transit_until_it_is_discarded(files, tmp_path):
    sink = files.open_sink(len(CONTENT))
    sink.write(0, CONTENT)
    assert bytes_in_transit(tmp_path) == len(CONTENT)
    sink.discard()
    await_removals()
    assert bytes_in_transit(tmp_path) == 0
