"""Opening a node's data: the journal and the store share one identity, and ambiguous states are refused."""

import asyncio
import os
import shutil
from pathlib import Path
from types import SimpleNamespace

import pytest

from raft.errors import RaftError
from server.config.models.cluster import ClusterOptions
from server.config.models.file_store import FileOptions
from server.config.models.model import Options
from server.errors import DataError
from server.storage.directory.location import JOURNAL_DIRECTORY
from server.storage.opening import auto_sync, is_synced, open_data
from store.errors import DirectoryInUseError, IdentityError
from store.files.directory import STORE_DIRECTORY
from tests.support.clocks.moved_loop import MovedLoop

DEADLINE_S = 20


@pytest.fixture
def loop():
    loop = asyncio.new_event_loop()
    yield loop
    loop.close()


def opened(loop, directory=None, cluster_id="test-cluster"):
    options = Options(
        cluster_id=cluster_id, store="FILE" if directory else "MEMORY", dir=str(directory) if directory else ""
    )
    return open_data(options, loop=loop, on_durable=lambda index: None, on_fatal=lambda error: None)


@pytest.mark.spec("O22")
@pytest.mark.linux
def test_directory_name_need_not_be_utf8(loop, tmp_path):
    directory = tmp_path / os.fsdecode(b"a\xff")
    for recovered in (None, 0):
        data = opened(loop, directory)
        assert data.recovered_channels == recovered
        data.close()


@pytest.mark.spec("O22")
@pytest.mark.linux
def test_error_names_the_part_of_the_path_that_cannot_be_created(loop, tmp_path):
    (tmp_path / "file").touch()
    for name in ("file", "file/a"):
        with pytest.raises(DataError) as caught:
            opened(loop, tmp_path / name)
        assert str(caught.value) == f'"{tmp_path / name}" cannot hold data: "{tmp_path / "file"}" is not a directory'
    with pytest.raises(DataError) as caught:
        opened(loop, "/proc/x")
    assert str(caught.value) == '"/proc/x" cannot hold data: "/proc/x" cannot be created: No such file or directory'


def test_memory_store_leaves_no_files(loop, tmp_path):
    data = opened(loop)
    assert (data.directory, data.recovered_channels) == (None, None)
    data.close()
    assert list(tmp_path.iterdir()) == []


@pytest.mark.spec("O41")
def test_second_start_has_the_same_identity(loop, tmp_path):
    first = opened(loop, tmp_path / "data")
    assert first.recovered_channels is None
    first.close()
    second = opened(loop, tmp_path / "data")
    assert second.node_id == first.node_id
    assert second.recovered_channels == 0
    second.close()


def test_store_without_its_journal_is_refused(loop, tmp_path):
    """Acknowledged messages may be missing, so the operator must decide how to proceed."""
    opened(loop, tmp_path).close()
    shutil.move(tmp_path / JOURNAL_DIRECTORY, tmp_path / "away")
    with pytest.raises(DataError, match="without its journal"):
        opened(loop, tmp_path)
    assert not (tmp_path / JOURNAL_DIRECTORY).exists()
    shutil.move(tmp_path / "away", tmp_path / JOURNAL_DIRECTORY)
    opened(loop, tmp_path).close()


def test_journal_without_a_store_gets_a_new_store(loop, tmp_path):
    first = opened(loop, tmp_path)
    first.close()
    shutil.rmtree(tmp_path / STORE_DIRECTORY)
    second = opened(loop, tmp_path)
    assert second.node_id == first.node_id
    second.close()


def test_directory_of_another_cluster_is_refused(loop, tmp_path):
    opened(loop, tmp_path).close()
    with pytest.raises(IdentityError):
        opened(loop, tmp_path, "other")
    opened(loop, tmp_path).close()


def test_store_of_another_journal_is_refused(loop, tmp_path):
    opened(loop, tmp_path / "a").close()
    opened(loop, tmp_path / "b").close()
    shutil.rmtree(tmp_path / "a" / STORE_DIRECTORY)
    shutil.copytree(tmp_path / "b" / STORE_DIRECTORY, tmp_path / "a" / STORE_DIRECTORY)
    for _ in range(2):
        with pytest.raises(IdentityError):
            opened(loop, tmp_path / "a")


def test_directory_in_use_is_refused(loop, tmp_path):
    data = opened(loop, tmp_path)
    with pytest.raises(DirectoryInUseError):
        opened(loop, tmp_path)
    data.close()


def test_store_is_closed_although_the_journal_fails(loop, tmp_path):
    data = opened(loop, tmp_path)
    close = data.writer.close

    class Writer:
        def close(self):
            close()
            raise RaftError("disk")

    data.writer = Writer()
    with pytest.raises(RaftError):
        data.close()
    opened(loop, tmp_path).close()


@pytest.mark.spec("O48", "O418", "O548")
@pytest.mark.parametrize("is_clustered", [False, True])
@pytest.mark.parametrize("wants", [False, True])
def test_only_the_sync_option_of_the_servers_mode_disables_fsync(loop, tmp_path, monkeypatch, is_clustered, wants):
    opened_files, open_ = [], os.open

    def recorded(path, flags, *args, **options):
        if str(path).endswith(".segment") and flags & os.O_RDWR:
            opened_files.append(bool(flags & os.O_DSYNC))
        return open_(path, flags, *args, **options)

    monkeypatch.setattr(os, "open", recorded)
    cluster = None
    if is_clustered:
        cluster = ClusterOptions(node_id="a", bootstrap=True, log_path=str(tmp_path / "log"), sync=wants)
    options = Options(
        store="FILE",
        dir=str(tmp_path / "d"),
        cluster=cluster,
        file=FileOptions(sync=not wants if is_clustered else wants),
    )
    data = open_data(options, loop=loop, on_durable=lambda index: None, on_fatal=lambda error: None)
    data.close()
    assert is_synced(options) is wants
    assert set(opened_files) == {wants}
    assert is_synced(Options(store="FILE", dir="d"))
    assert is_synced(Options(store="FILE", dir="d", cluster=ClusterOptions()))


@pytest.mark.spec("O549")
def test_auto_sync_runs_only_after_writes() -> None:
    loop = MovedLoop()
    log, synced = SimpleNamespace(synced=0), []
    timer = auto_sync(loop, 60, log, SimpleNamespace(sync=lambda: synced.append(log.synced)))  # type: ignore[arg-type]
    timer.start()
    loop.move(59)
    assert synced == []
    loop.move(2)
    assert synced == [0]  # what an earlier process left
    loop.move(600)
    assert synced == [0]
    log.synced = 7
    loop.move(61)
    assert synced == [0, 7]
    log.synced = 8
    timer.stop()
    loop.move(600)
    assert synced == [0, 7]


@pytest.mark.spec("O549")
@pytest.mark.asyncio
async def test_auto_sync_later_covers_entries_that_were_not_written_yet(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    options = Options(store="FILE", dir=str(tmp_path), file=FileOptions(sync=False))
    loop = asyncio.get_running_loop()
    data = open_data(options, loop=loop, on_durable=lambda _index: None, on_fatal=pytest.fail)
    syncs: asyncio.Queue[int] = asyncio.Queue()
    monkeypatch.setattr(data.writer, "sync", lambda: syncs.put_nowait(data.log.synced))
    timer = auto_sync(loop, 0.001, data.log, data.writer)
    try:
        data.log.add(b"\0x", 1, 1)
        timer.start()
        async with asyncio.timeout(DEADLINE_S):
            assert await syncs.get() == 0
            group = data.log.take()
            assert group is not None
            written = loop.create_future()
            data.writer.submit(group, written.set_result)
            data.log.done(await written)
            assert await syncs.get() == group.lsn
    finally:
        timer.stop()
        data.close()
