"""What a node does when its files are deleted, and whether it can start afterwards (O920, O921, O924, O979)."""

import asyncio
import os
import shutil
import threading
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing, suppress
from itertools import compress, product
from pathlib import Path
from unittest.mock import Mock

import pytest

from raft.journal.alignment import align_journal
from server.config.models.model import Options
from server.storage import file_watch
from server.storage.file_watch import FileLoss, FileWatch, loss_of
from server.storage.opening import NodeStorage, open_data
from store.files import volume
from store.files.deleted import Fate
from store.files.directory import DirectoryLock
from tests.unit.raft.journal.journals import append, open_small, segments, write


@asynccontextmanager
async def opened(directory: Path) -> AsyncIterator[NodeStorage]:
    options, loop = Options(store="FILE", dir=str(directory)), asyncio.get_running_loop()
    with closing(open_data(options, loop=loop, on_durable=lambda _index: None, on_fatal=pytest.fail)) as data:
        yield data


def names(directory: Path) -> set[Path]:
    return {file for file in directory.rglob("*") if file.suffix != ".spare"}


@pytest.mark.spec("O920", "O921")
@pytest.mark.parametrize("stored_index", [3, 12, 20])
@pytest.mark.parametrize("deleted", list(product([False, True], repeat=3)))
def test_node_continues_exactly_if_a_restart_would_have_every_entry(tmp_path, deleted, stored_index):
    """The three segments end with the entries 8, 16 and 20."""
    journal = open_small(tmp_path)
    append(journal, 1, 20)
    for file in compress(segments(tmp_path), deleted):
        file.unlink()
    found = journal.files.deleted_segments()
    is_needed = deleted[2] or any(last > stored_index for last in compress([8, 16], deleted))
    for store in Fate:
        loss = loss_of(store, found, stored_index)
        assert (loss is FileLoss.NONE) == (not is_needed and not store.is_gone)
        assert (loss is FileLoss.STORE) == (store.is_gone and not any(deleted))

    if any(deleted) and not is_needed:
        journal.log.trim(found.last_index + 1)
        journal.log.record_trim()
        write(journal)
    journal.files.close()
    if not is_needed:
        reopened = open_small(tmp_path)
        reopened.files.close()
        align_journal(reopened.log, stored_index, 1, can_fetch=False)
        assert reopened.log[-1].index == 20


@pytest.mark.spec("O921")
@pytest.mark.asyncio
@pytest.mark.parametrize(("pattern", "loss"), [("data.mdb", FileLoss.STORE), ("*.segment", FileLoss.JOURNAL)])
async def test_nothing_is_written_back_without_the_store_or_the_journal(tmp_path, pattern, loss):
    async with opened(tmp_path) as data:
        listener = Mock()
        watch = FileWatch(data, Mock(), listener)
        await watch.check()
        for name in (pattern, "identity.json", "store.lock"):
            next(tmp_path.rglob(name)).unlink()
        left = names(tmp_path)
        await watch.check()
        listener.on_files_checked.assert_called_once_with(loss)
        assert "acknowledges no messages" in watch.damage
    assert names(tmp_path) == left


@pytest.mark.spec("O924")
@pytest.mark.asyncio
@pytest.mark.parametrize("pattern", ["data.mdb", "*.segment"])
async def test_irreplaceable_files_of_an_idle_node_do_not_grow_old(tmp_path, monkeypatch, pattern):
    """O920."""
    monkeypatch.setattr("raft.journal.files.may_preallocate", lambda _volume: False)
    async with opened(tmp_path) as data:
        file = next(tmp_path.rglob(pattern))
        os.utime(file, (0, 0))
        await FileWatch(data, Mock(), Mock()).check()
        assert file.stat().st_mtime > 0


@pytest.mark.spec("O920")
@pytest.mark.linux
@pytest.mark.asyncio
async def test_workspace_of_an_idle_node_on_nfs_does_not_grow_old(tmp_path, monkeypatch):
    (tmp_path / "mounts").write_text("x / nfs4 rw 0 0\n")
    monkeypatch.setattr(volume, "MOUNTS", tmp_path / "mounts")
    monkeypatch.setattr("raft.journal.files.may_preallocate", lambda _volume: False)
    async with opened(tmp_path / "data") as data:
        workspace = data.store.directory.fence.workspace(data.directory)
        os.utime(workspace, (0, 0))
        await FileWatch(data, Mock(), Mock()).check()
        assert workspace.stat().st_mtime > 0


@pytest.mark.asyncio
async def test_nothing_is_written_into_a_directory_that_another_server_has_locked(tmp_path):
    async with opened(tmp_path) as data:
        watch = FileWatch(data, Mock(), Mock())
        await watch.check()
        for name in ("*.dat", "store.lock"):
            next(tmp_path.glob(name)).unlink()
        DirectoryLock(tmp_path).release()
        await watch.check()
        assert not list(tmp_path.glob("*.dat"))


@pytest.mark.spec("O922")
@pytest.mark.asyncio
async def test_shutdown_does_not_wait_for_a_check_that_never_ends(tmp_path, monkeypatch):
    monkeypatch.setattr(file_watch, "LAST_CHECK_MAX_S", 0.01)
    async with opened(tmp_path) as data:
        data.writer.close()
        await FileWatch(data, Mock(), Mock()).finish()


@pytest.mark.spec("O922")
@pytest.mark.asyncio
async def test_check_of_a_shutdown_rewrites_everything_although_a_periodic_check_overlaps_it(tmp_path, monkeypatch):
    async with opened(tmp_path) as data:
        watch = FileWatch(data, Mock(), Mock())
        await watch.check()
        deleted = [next(tmp_path.rglob(name)) for name in ("*.dat", "identity.json")]
        for file in deleted:
            file.unlink()

        fence, both_have_written = data.store.directory.fence, threading.Barrier(2, timeout=0.5)
        rename = fence.rename

        def rename_together(source, target):
            with suppress(threading.BrokenBarrierError):
                both_have_written.wait()
            both_have_written.abort()
            rename(source, target)

        async def check():
            await watch.check()
            assert all(file.exists() for file in deleted), watch.damage
            assert not watch.damage

        monkeypatch.setattr(fence, "rename", rename_together)
        await asyncio.gather(check(), check())


@pytest.mark.spec("O979")
@pytest.mark.asyncio
@pytest.mark.parametrize("missed", list(product([False, True], repeat=4)))
async def test_node_starts_empty_whichever_small_files_a_wipe_has_missed(tmp_path, missed):
    async with opened(tmp_path) as data:
        journal = data.journal_directory
    small = [journal / "identity.json", journal / "01-5-0.extent", journal / "1.spare", tmp_path / "store.lock"]
    for file, is_missed in zip(small, missed, strict=True):
        file.touch()
        if not is_missed:
            file.unlink()
    shutil.rmtree(tmp_path / "store")
    segments(journal)[0].unlink()
    async with opened(tmp_path) as reopened:
        assert reopened.incarnation != data.incarnation


@pytest.mark.spec("O920")
@pytest.mark.asyncio
@pytest.mark.parametrize("pattern", ["*.dat", "*.lock", "identity.json", "*.release"])
async def test_next_check_writes_back_a_single_small_file(tmp_path, pattern):
    async with opened(tmp_path) as data:
        watch = FileWatch(data, Mock(), Mock())
        await watch.check()
        files = list(tmp_path.rglob(pattern))
        assert files
        for file in files:
            file.unlink()
            await watch.check()
            assert len(list(tmp_path.rglob(pattern))) == len(files)


@pytest.mark.spec("O922")
@pytest.mark.asyncio
async def test_checks_share_one_thread_that_delays_no_shutdown_if_it_hangs(tmp_path, monkeypatch):
    loop, threads = asyncio.get_running_loop(), []
    hanging, released = asyncio.Event(), threading.Event()
    check = file_watch.SmallFiles.check

    def hang_in_third_check(small):
        threads.append(threading.current_thread())
        if len(threads) == 3:
            loop.call_soon_threadsafe(hanging.set)
            released.wait()
        return check(small)

    monkeypatch.setattr(file_watch, "CHECK_INTERVAL_S", 0)
    monkeypatch.setattr(file_watch.SmallFiles, "check", hang_in_third_check)
    monkeypatch.setattr(file_watch, "start_in_thread", start := Mock(wraps=file_watch.start_in_thread))
    async with opened(tmp_path) as data, asyncio.timeout(60):
        watch = FileWatch(data, Mock(), Mock())
        task = asyncio.create_task(watch.run())
        await hanging.wait()
        (thread,) = set(threads)
        assert thread.daemon
        start.assert_not_called()

        task.cancel()
        await asyncio.wait([task])
        await watch.finish()
        released.set()
        thread.join(60)
        assert not thread.is_alive()
