"""The check for deleted files lets a node stop, and leaves another server's directory alone (O920 to O925)."""

import asyncio
import shutil
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from pathlib import Path

import pytest

from raft.journal.files import JournalFiles
from server.config.model import Options
from server.storage import file_watch
from server.storage.file_watch import FileWatch, SmallFiles
from server.storage.opening import Data, open_data
from store.files.directory import DirectoryLock

pytestmark = pytest.mark.asyncio

DEADLINE_S = 20


@asynccontextmanager
async def opened(directory: Path, on_fatal=pytest.fail) -> AsyncIterator[Data]:
    options, loop = Options(store="FILE", dir=str(directory)), asyncio.get_running_loop()
    with closing(open_data(options, loop=loop, on_durable=lambda _index: None, on_fatal=on_fatal)) as data:
        data.has_joined = True  # the files of an empty node are not checked
        yield data


async def test_shutdown_ends_although_every_check_of_the_journal_is_slow(tmp_path, monkeypatch):
    """O922."""

    def slowed(function, seconds: float):
        return lambda self: (time.sleep(seconds), function(self))[1]

    monkeypatch.setattr(file_watch, "SHORT_INTERVAL_S", 0.01)
    monkeypatch.setattr(JournalFiles, "rewrite_deleted", slowed(JournalFiles.rewrite_deleted, 0.1))
    monkeypatch.setattr(SmallFiles, "check", slowed(SmallFiles.check, 0.2))
    async with opened(tmp_path) as data:
        watch = FileWatch(data, lambda _is_deleted: None)
        watch.start(pytest.fail)
        await asyncio.wait_for(watch.finish(), DEADLINE_S)


async def test_deleted_working_directory_is_recreated_for_a_relative_path(tmp_path, monkeypatch):
    """O920, O922: nothing can be created in a deleted directory, so the shutdown would wait forever."""
    home = tmp_path / "home"
    home.mkdir()
    monkeypatch.chdir(home)
    async with opened(Path("data")) as data:
        small = SmallFiles(data.store.directory, data.journal_directory)
        small.check()
        shutil.rmtree(home)
        assert not small.check().obstacle
        assert (home / "data" / "store.lock").exists()


async def test_nothing_of_the_store_is_rewritten_into_a_directory_that_another_server_has_locked(tmp_path):
    """O924: that server is still starting, so it has no data file yet that would be in the way."""
    directory = tmp_path / "data"
    async with opened(directory) as data:
        watch, small = FileWatch(data, lambda _is_deleted: None), SmallFiles(data.store.directory, directory)
        small.check()
        shutil.rmtree(directory / "store")
        (directory / "store.lock").unlink()
        other = DirectoryLock(directory)
        try:
            await watch._round(data.writer, small)
            assert "another file has taken the place of store.lock" in watch.damage
            assert not data.store.space().is_compacting
            assert not (directory / "store").exists()
        finally:
            other.release()


@pytest.mark.parametrize("failing", ["store", "journal", "watch"])
async def test_failed_node_rewrites_its_files_before_it_exits(tmp_path, monkeypatch, failing):
    """O925."""

    def fail_once(*_arguments):
        monkeypatch.undo()
        raise ZeroDivisionError

    directory, failed = tmp_path / "data", asyncio.Event()
    async with opened(directory, lambda _error: failed.set()) as data:
        watch = FileWatch(data, lambda _is_deleted: None)
        if failing == "store":
            with pytest.raises(ZeroDivisionError):
                data.store.apply(map(fail_once, [None]))
            monkeypatch.setattr(FileWatch, "_report", lambda *_arguments: failed.set())
        elif failing == "journal":
            monkeypatch.setattr(JournalFiles, "rewrite_deleted", fail_once)
        else:
            monkeypatch.setattr(FileWatch, "_report", fail_once)
        watch.start(lambda _error: failed.set())
        await asyncio.wait_for(failed.wait(), DEADLINE_S)
        shutil.rmtree(directory)
        await asyncio.wait_for(watch.finish(), DEADLINE_S)
        assert (directory / "store" / "data.mdb").exists()
    async with opened(directory) as reopened:
        assert reopened.incarnation == data.incarnation
