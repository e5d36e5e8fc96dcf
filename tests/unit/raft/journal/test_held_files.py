"""Covers raft/journal/held_files.py: a journal writes back the files that another program deletes (O920, O924)."""

import errno
import shutil
from pathlib import Path
from queue import SimpleQueue
from unittest.mock import Mock

import pytest

from raft.errors import JournalInUseError, SyncFailedError
from raft.journal import held_files
from raft.journal.extent import read_extent
from raft.journal.writer import FileWriter
from store.files.fence import Fence
from tests.unit.raft.journal.journals import append, command, open_small, segments, state


def watched(directory: Path, *, is_synced: bool = True):
    """Return a journal of three segments that has been checked once."""
    journal = open_small(directory, is_synced=is_synced)
    append(journal, 1, 20)
    journal.files.sync()
    while journal.files.can_prepare:
        journal.files.prepare()
    journal.files.rewrite_deleted()
    assert len(segments(directory)) == 3
    return journal


def assert_recovers(journal, directory: Path) -> None:
    with pytest.raises(JournalInUseError):
        open_small(directory)
    journal.files.close()
    reopened = open_small(directory)
    reopened.files.close()
    assert (state(reopened), reopened.identity) == (state(journal), journal.identity)


@pytest.mark.parametrize("is_synced", [True, False])
@pytest.mark.parametrize("pattern", ["identity.json", "lock", "*.extent", "*1.segment", "*3.segment", "*"])
def test_deleted_files_are_rewritten_and_receive_later_entries(tmp_path, pattern, is_synced):
    journal = watched(tmp_path, is_synced=is_synced)
    deleted = [file for file in tmp_path.glob(pattern) if file.suffix != ".spare"]
    for file in deleted:
        file.unlink()
    journal.files.rewrite_deleted()
    assert {file.suffix for file in journal.files.held.take_rewritten()} == {file.suffix for file in deleted}
    assert all(file.exists() for file in deleted if file.suffix != ".extent")
    assert read_extent(tmp_path).sequence
    append(journal, 21, 22)
    assert_recovers(journal, tmp_path)


@pytest.mark.parametrize("is_synced", [True, False])
@pytest.mark.parametrize("operation", ["roll", "recycle", "shrink", "prepare", "sync", "finish"])
def test_operation_that_meets_a_deleted_directory_does_not_fail(tmp_path, operation, is_synced):
    directory = tmp_path / "log" / "cluster"
    journal = watched(directory, is_synced=is_synced)
    shutil.rmtree(tmp_path / "log")
    if operation == "recycle":
        journal.log.trim(18)
        append(journal, 21, 21)
    getattr(journal.files, operation)()
    assert journal.files.disk_bytes() >= 0
    journal.files.rewrite_deleted()
    append(journal, journal.log[-1].index + 1, 40)
    assert_recovers(journal, directory)


def test_segment_is_removed_although_the_first_attempt_met_a_deleted_directory(tmp_path, monkeypatch):
    """On NFS, a removal goes through the fence's own directory, which is empty and so a target of cleanups."""
    journal, remove = watched(tmp_path), Fence.remove

    def fail_once(*_arguments):
        monkeypatch.setattr(Fence, "remove", remove)
        raise FileNotFoundError

    journal.files.shrink()
    journal.log.trim(18)
    monkeypatch.setattr(Fence, "remove", fail_once)
    append(journal, 21, 21)
    journal.files.recycle()
    assert Fence.remove is remove
    assert len(segments(tmp_path)) == 1
    assert_recovers(journal, tmp_path)


def test_writer_survives_a_deletion_between_its_first_entries_and_the_first_check(tmp_path):
    directory, posted = tmp_path / "j", SimpleQueue()
    journal = open_small(directory)
    writer = FileWriter(journal.files, post=lambda _callback, value: posted.put(value), on_failure=pytest.fail)
    for index in range(1, 20):
        journal.log.add(command(index), index, 1)
        writer.submit(group := journal.log.take(), print)
        assert posted.get(timeout=60) is group
        journal.log.done(group)
        if index == 2:
            shutil.rmtree(directory, ignore_errors=True)
    writer.rewrite_deleted().result(timeout=60)
    writer.close()
    reopened = open_small(directory)
    reopened.files.close()
    assert state(reopened) == state(journal)


def test_writer_that_has_failed_still_rewrites_its_files(tmp_path, monkeypatch):
    """O925."""
    directory, posted = tmp_path / "j", SimpleQueue()
    journal = watched(directory)
    written, error = state(journal), OSError(errno.EIO, "bad disk")
    monkeypatch.setattr(journal.files, "write", Mock(side_effect=error))
    writer = FileWriter(journal.files, post=lambda _callback, value: posted.put(value), on_failure=print)
    journal.log.add(command(21), 21, 1)
    writer.submit(journal.log.take(), print)
    assert posted.get(timeout=60) is error
    deleted = segments(directory)
    shutil.rmtree(directory)
    assert writer.held.unlinked() == deleted
    writer.rewrite_deleted().result(timeout=60)
    assert writer.held.unlinked() == []
    writer.close()
    reopened = open_small(directory)
    reopened.files.close()
    assert state(reopened) == written


def test_own_renames_and_a_deleted_spare_are_not_reported(tmp_path):
    journal = watched(tmp_path)
    for spare in tmp_path.glob("*.spare"):
        spare.unlink()
    for index in range(21, 60):
        journal.log.trim(index - 10)
        append(journal, index, index)
        journal.files.rewrite_deleted()
    assert journal.files.held.take_rewritten() == []
    assert_recovers(journal, tmp_path)


def test_moved_directory_is_not_recreated(tmp_path):
    """O924."""
    journal = watched(tmp_path / "parent" / "j")
    (tmp_path / "parent").rename(tmp_path / "moved")
    journal.files.rewrite_deleted()
    append(journal, 21, 21)
    with pytest.raises(SyncFailedError):
        journal.files.roll()
    assert not (tmp_path / "parent").exists()
    assert_recovers(journal, tmp_path / "moved" / "j")


def test_file_that_has_taken_a_segments_place_is_never_overwritten(tmp_path, monkeypatch):
    """O924."""
    journal = watched(tmp_path)
    file = segments(tmp_path)[-1]
    file.unlink()
    file.write_bytes(b"restored")

    def move_away(_delay_s: float) -> None:
        assert journal.files.held.unwritten[0] == [file]
        assert "another file has taken its place" in journal.files.held.unwritten[1]
        file.rename(tmp_path / "other")

    monkeypatch.setattr(held_files.time, "sleep", move_away)
    journal.files.rewrite_deleted()
    assert (tmp_path / "other").read_bytes() == b"restored"
    assert_recovers(journal, tmp_path)


@pytest.mark.parametrize("failing", range(4))
def test_rewrite_continues_after_a_full_disk(tmp_path, monkeypatch, failing):
    directory = tmp_path / "j"
    journal = watched(directory)
    shutil.rmtree(directory)
    calls, obstacles, write_back = iter(range(10)), [], held_files.write_back

    def write_or_fail(*arguments) -> None:
        if next(calls) == failing:
            raise OSError(errno.ENOSPC, "full")
        write_back(*arguments)

    monkeypatch.setattr(held_files, "write_back", write_or_fail)
    monkeypatch.setattr(held_files.time, "sleep", lambda _: obstacles.append(journal.files.held.unwritten[1]))
    journal.files.rewrite_deleted()
    assert (obstacles, journal.files.held.unwritten) == (["[Errno 28] full"], ((), ""))
    append(journal, 21, 22)
    assert_recovers(journal, directory)
