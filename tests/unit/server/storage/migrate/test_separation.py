"""A crash during `migrate finish` or `migrate undo`."""

import os
import shutil
from contextlib import suppress
from itertools import count
from pathlib import Path

import pytest

from server.errors import DataError
from server.storage.migrate import separation
from server.storage.migrate.importing import examine
from server.storage.migrate.source import ReadOptions, opened
from store.errors import DirectoryInUseError
from store.files.directory import OWN_DIRECTORY, DirectoryLock
from tests.support.imported_data import QUIET, imported
from tests.support.original_store import OriginalStore
from tests.unit.server.storage.migrate.starting import start

pytestmark = pytest.mark.linux

SERVED = {"orders": [1, 2]}


@pytest.fixture
def directory(tmp_path):
    original = OriginalStore(tmp_path / "data").client("me")
    original.channel("orders").slice(1, seqs=range(1, 3))
    start(original.directory)
    return original.directory


def crashes(directory, command, call):
    """Yield a copy of `directory` and the target of `command`, which was interrupted at each `call` of `os` in turn."""
    real = getattr(os, call)
    for limit in count():
        copy = shutil.copytree(directory, directory.parent / str(limit) / "data")
        calls = count()

        def crash(*arguments, calls=calls, limit=limit, **options):
            if next(calls) >= limit:
                raise KeyboardInterrupt
            real(*arguments, **options)

        with pytest.MonkeyPatch.context() as patch, suppress(KeyboardInterrupt):
            patch.setattr(os, call, crash)
            command(copy, None, copy.parent / "to")
            break
        yield copy, copy.parent / "to"
    assert limit > 1


@pytest.mark.parametrize("call", ["fsync", "unlink"])
def test_interrupted_finish_leaves_a_whole_copy_and_can_be_completed(directory, call):
    for copy, target in crashes(directory, separation.finish, call):
        assert examine(opened(target if target.exists() else copy, ReadOptions()), QUIET).messages == 2
        assert start(copy) == SERVED
        if not (copy / "clients.dat").exists():
            with pytest.raises(DataError, match="no longer has the original's data"):
                separation.undo(copy, None, copy.parent / "other")
        separation.finish(copy, None, None)
        assert all("stan..data" in path.parts for path in copy.rglob("*") if path.is_file())


@pytest.mark.parametrize("call", ["rename", "rmdir"])
def test_interrupted_undo_leaves_a_whole_copy_and_can_be_completed(directory, call):
    for copy, target in crashes(directory, separation.undo, call):
        places = [place for place in (copy / "stan..data", target) if place.exists()]
        assert {tuple(imported(place)[1]["orders"]) for place in places} == {(1, 2)}
        separation.undo(copy, None, copy.parent / "other")
        assert not list(copy.glob("stan..data*"))


def test_finish_durably_rules_out_an_undo_before_it_deletes_messages(directory, monkeypatch):
    synced = []
    monkeypatch.setattr(separation, "sync_directory", lambda path: synced.append({f.name for f in path.rglob("*")}))
    separation.finish(directory, None, None)
    assert {"msgs.1.dat"} in [names & {"server.dat", "clients.dat", "msgs.1.dat"} for names in synced]


@pytest.mark.parametrize("command", [separation.finish, separation.undo])
def test_new_parents_of_the_target_are_durable_before_anything_is_removed(directory, tmp_path, monkeypatch, command):
    files = set(directory.rglob("*"))
    synced = set()

    def sync_directory(path):
        if set(directory.rglob("*")) == files:
            synced.update(path.iterdir())

    monkeypatch.setattr(separation, "sync_directory", sync_directory)
    monkeypatch.setattr("store.files.durable.sync_directory", sync_directory)
    command(directory, None, tmp_path / "a/b/to")
    assert {tmp_path / "a", tmp_path / "a/b", tmp_path / "a/b/to"} <= synced


@pytest.mark.parametrize("moves_open_files", [True, False])
def test_no_server_can_start_before_undo_renames_its_directory(directory, tmp_path, monkeypatch, moves_open_files):
    real, could_start = Path.rename, []

    def rename(source, target):
        if source.name == OWN_DIRECTORY:
            try:
                DirectoryLock(source).release()
                could_start.append(True)
            except DirectoryInUseError:
                could_start.append(False)
                if not moves_open_files:
                    raise PermissionError from None
        return real(source, target)

    monkeypatch.setattr(Path, "rename", rename)
    separation.undo(directory, None, tmp_path / "to")
    assert could_start == ([False] if moves_open_files else [False, True])
    assert not list(directory.glob(f"{OWN_DIRECTORY}*"))
