"""O557: a copy that is restored over the journal's directory is not damage, and damage is not taken for such a copy."""

import errno
import os
import shutil
import stat
from unittest.mock import Mock

import pytest

from raft.errors import CorruptionError
from raft.journal import overlay
from raft.journal.extent import Extent, is_paired, read_extent, write_extent
from raft.journal.files import open_journal
from raft.journal.identity import read_identity, write_identity
from raft.journal.journal_repair import repair_identity
from raft.journal.reader import read_journal
from store.files.fence import NO_FENCE
from tests.unit.raft.journal.journals import append, open_small, segments


def last_index(directory):
    return read_journal(directory).log.next_index - 1


def run(directory, count, *, is_stopped=True):
    journal = open_small(directory)
    first = last_index(directory) + 1
    for index in range(first, first + count):
        journal.log.trim(index - 6)
        append(journal, index, index)
    if is_stopped:
        journal.files.finish()
    journal.files.close()


def copied(tmp_path, count=11):
    run(tmp_path / "journal", count)
    return tmp_path / "journal", shutil.copytree(tmp_path / "journal", tmp_path / "copy")


@pytest.mark.spec("O557")
@pytest.mark.parametrize("is_stopped", [False, True])
@pytest.mark.parametrize("newer", [2, 8, 30])
@pytest.mark.parametrize("has_extent_file", [False, True])
@pytest.mark.parametrize("is_earlier_release", [False, True])
def test_older_copy_is_restored_over_the_directory(tmp_path, is_earlier_release, has_extent_file, newer, is_stopped):
    directory, copy = copied(tmp_path)
    if is_earlier_release:
        write_identity(copy, read_identity(copy))
        write_extent(copy, read_extent(copy), NO_FENCE, has_pair=False)
    if not has_extent_file:
        next(copy.glob("*.extent")).unlink()
    run(directory, newer, is_stopped=is_stopped)
    shutil.copytree(copy, directory, dirs_exist_ok=True)
    assert last_index(directory) == 11
    run(directory, 7)  # reaches a segment for which a leftover spare would be used
    assert last_index(directory) == 18


def test_segments_that_a_restore_discards_are_kept(tmp_path, caplog):
    directory, copy = copied(tmp_path)
    run(directory, 30)
    newest = segments(directory)[-1]
    content = newest.read_bytes()
    shutil.copytree(copy, directory, dirs_exist_ok=True)
    (directory / "9.spare").touch()
    discarded = {file.stem for file in segments(directory)} - {file.stem for file in segments(copy)}
    run(directory, 1)
    assert {file.stem for file in directory.glob("*.leftover")} == discarded, "spares are not kept"
    assert newest.with_suffix(".leftover").read_bytes() == content
    assert "a copy was restored over the journal" in caplog.text


def test_newer_copy_without_an_extent_is_not_taken_for_the_leftovers(tmp_path):
    newer, directory = copied(tmp_path, 3)
    run(newer, 40)
    write_identity(newer, read_identity(newer))
    shutil.copytree(newer, directory, dirs_exist_ok=True, ignore=shutil.ignore_patterns("*.extent"))
    assert last_index(directory) == 43


def test_copy_is_restored_over_a_rebuilt_node(tmp_path):
    directory, copy = copied(tmp_path, 35)
    shutil.rmtree(directory)
    journal = open_journal(directory, cluster_id="c1", node_id="n1", new_incarnation="f" * 32, segment_bytes=4096)
    append(journal, 1, 3)
    journal.files.close()
    shutil.copytree(copy, directory, dirs_exist_ok=True)
    run(directory, 1)
    assert last_index(directory) == 36


@pytest.mark.parametrize("position", [0, 1])
def test_truncated_copy_is_damage(tmp_path, position):
    directory, copy = copied(tmp_path)
    run(directory, 30)
    os.truncate(segments(copy)[position], 512)
    shutil.copytree(copy, directory, dirs_exist_ok=True)
    with pytest.raises(CorruptionError):
        read_journal(directory)


def test_repaired_identity_file_does_not_hide_a_lost_segment(tmp_path):
    run(tmp_path, 11)
    identity = read_identity(tmp_path)
    (tmp_path / "identity.json").unlink()
    segments(tmp_path)[-1].unlink()
    repair_identity(tmp_path, identity)
    with pytest.raises(CorruptionError):
        read_journal(tmp_path)


def test_extent_is_recorded_on_a_full_disk(tmp_path, monkeypatch):
    def fail(*_):
        raise OSError(errno.ENOSPC, "full")

    run(tmp_path, 2)
    monkeypatch.setattr(overlay, "write_identity", fail)
    run(tmp_path, 9)
    segments(tmp_path)[-1].unlink()
    with pytest.raises(CorruptionError):
        read_journal(tmp_path)


@pytest.mark.parametrize("count", [2, 8])
@pytest.mark.parametrize("lost", ["identity.json", "*.extent"])
def test_either_rename_can_be_lost_in_a_power_failure(tmp_path, lost, count):
    directory, copy = copied(tmp_path)
    run(directory, count)
    next(directory.glob(lost)).unlink()
    shutil.copy(next(copy.glob(lost)), directory)
    run(directory, 1)
    assert last_index(directory) == 12 + count
    assert not list(directory.glob("*.leftover"))


@pytest.mark.linux
@pytest.mark.parametrize(("is_new", "expected"), [(True, ["directory", "file"]), (False, ["file"])])
def test_start_ends_with_a_single_fsync_of_the_directory(tmp_path, monkeypatch, is_new, expected):
    def fsync(descriptor):
        synced.append("directory" if stat.S_ISDIR(os.fstat(descriptor).st_mode) else "file")

    if not is_new:
        run(tmp_path, 2)
    synced = []
    monkeypatch.setattr(os, "fsync", fsync)
    open_small(tmp_path).files.close()
    assert synced == [*expected, "directory"]


def test_extent_is_unpaired_without_an_identity_file(tmp_path):
    overlay.record_extent(tmp_path, Extent(1, 2), NO_FENCE)
    assert [is_paired(file) for file in tmp_path.iterdir()] == [False]


def test_io_error_is_not_taken_for_a_full_disk(tmp_path, monkeypatch):
    run(tmp_path, 2)
    monkeypatch.setattr(overlay, "write_identity", Mock(side_effect=OSError(errno.EIO, "failing disk")))
    with pytest.raises(OSError, match="failing disk"):
        overlay.record_extent(tmp_path, Extent(1, 2), NO_FENCE)


def test_outdated_extent_file_does_not_hide_a_lost_segment(tmp_path):
    run(tmp_path, 11)
    write_extent(tmp_path, Extent(1, 1), NO_FENCE, has_pair=False)
    assert last_index(tmp_path) == 11
    segments(tmp_path)[-1].unlink()
    with pytest.raises(CorruptionError):
        read_journal(tmp_path)
