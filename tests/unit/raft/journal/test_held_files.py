"""Covers raft/journal/held_files.py: a journal writes back only its small files (O920, O924)."""

import shutil
from pathlib import Path

import pytest

from raft.errors import JournalInUseError, SyncFailedError
from raft.journal.appender import PAGE_BYTES
from raft.journal.extent import read_extent
from raft.journal.reader import UNSYNCED_FILE
from store.files.system import open_file
from tests.unit.raft.journal.journals import append, open_small, segments, state


def watched(directory: Path, *, is_synced: bool = True):
    """Return a journal of three segments and a spare."""
    journal = open_small(directory, is_synced=is_synced)
    append(journal, 1, 20)
    journal.files.sync()
    while journal.files.can_prepare:
        journal.files.prepare()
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
@pytest.mark.parametrize("pattern", ["identity.json", "lock", "*.extent"])
def test_deleted_files_are_rewritten_and_receive_later_entries(tmp_path, pattern, is_synced):
    journal = watched(tmp_path, is_synced=is_synced)
    deleted = [file for file in tmp_path.glob(pattern) if file.suffix != ".spare"]
    for file in deleted:
        file.unlink()
    assert not journal.files.has_small_files()
    assert {file.suffix for file in journal.files.rewrite_small_files()} == {file.suffix for file in deleted}
    assert journal.files.has_small_files()
    assert all(file.exists() for file in deleted if file.suffix != ".extent")
    assert read_extent(tmp_path).sequence
    append(journal, 21, 22)
    assert_recovers(journal, tmp_path)


@pytest.mark.spec("O921")
@pytest.mark.parametrize("is_synced", [True, False])
@pytest.mark.parametrize("operation", ["roll", "recycle", "shrink", "prepare", "sync", "finish"])
@pytest.mark.parametrize("keeps_directory", [True, False])
def test_wiped_journal_neither_fails_nor_creates_files(tmp_path, operation, is_synced, keeps_directory):
    """A failure would end the process before an operator could save its open files."""
    directory = tmp_path / "log"
    journal = watched(directory, is_synced=is_synced)
    shutil.rmtree(directory)
    if keeps_directory:
        directory.mkdir()
    journal.log.trim(18)
    append(journal, 21, 40)
    getattr(journal.files, operation)()
    assert journal.files.rewrite_small_files() == []
    assert journal.files.deleted_segments().has_active
    journal.files.close()
    assert list(tmp_path.rglob("*")) == [directory] * keeps_directory


@pytest.mark.parametrize("is_within_a_step", [False, True])
@pytest.mark.parametrize("is_wipe_complete", [False, True])
def test_spare_that_is_deleted_while_it_is_prepared_is_not_replaced(
    tmp_path, monkeypatch, is_within_a_step, is_wipe_complete
):
    """O924: `rm -rf` cannot remove a directory in which a new file has appeared."""
    directory = tmp_path / "log"
    spare = directory / "1.spare"
    monkeypatch.setattr("raft.journal.files._ZEROS", bytes(PAGE_BYTES))
    files = open_small(directory, segment_bytes=4 * PAGE_BYTES).files
    while not spare.exists():
        files.prepare()
    assert files.can_prepare

    def wipe():
        spare.unlink()
        if is_wipe_complete:
            shutil.rmtree(directory)

    def wipe_and_open(*arguments, **keywords):
        monkeypatch.undo()
        wipe()
        return open_file(*arguments, **keywords)

    if is_within_a_step:
        monkeypatch.setattr("raft.journal.files.open_file", wipe_and_open)
    else:
        wipe()
    while files.can_prepare:
        files.prepare()
    files.close()
    assert not list(tmp_path.rglob("*.spare"))
    assert directory.exists() != is_wipe_complete


def test_own_renames_and_a_deleted_spare_are_not_reported(tmp_path):
    journal = watched(tmp_path)
    for spare in tmp_path.glob("*.spare"):
        spare.unlink()
    for index in range(21, 60):
        journal.log.trim(index - 10)
        append(journal, index, index)
        assert not journal.files.deleted_segments().files
    assert journal.files.rewrite_small_files() == []
    assert_recovers(journal, tmp_path)


@pytest.mark.spec("O924")
def test_moved_directory_is_not_recreated(tmp_path):
    journal = watched(tmp_path / "parent" / "j")
    (tmp_path / "parent").rename(tmp_path / "moved")
    journal.files.rewrite_small_files()
    append(journal, 21, 21)
    with pytest.raises(SyncFailedError):
        journal.files.roll()
    assert not (tmp_path / "parent").exists()
    assert_recovers(journal, tmp_path / "moved" / "j")


@pytest.mark.spec("O924")
def test_file_that_has_taken_a_segments_place_is_never_overwritten(tmp_path, monkeypatch):
    journal = watched(tmp_path)
    file = segments(tmp_path)[-1]
    file.unlink()
    file.write_bytes(b"restored")

    append(journal, 21, 40)
    assert journal.files.deleted_segments().has_active
    journal.files.close()
    assert file.read_bytes() == b"restored"


def test_deleted_marker_of_a_journal_without_fsync_is_rewritten(tmp_path):
    journal = watched(tmp_path, is_synced=False)
    (tmp_path / UNSYNCED_FILE).unlink()
    assert journal.files.rewrite_small_files() == [tmp_path / UNSYNCED_FILE]
    assert_recovers(journal, tmp_path)
