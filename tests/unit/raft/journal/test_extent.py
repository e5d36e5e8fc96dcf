"""O557: a journal that has lost its end is refused and can be repaired, and the remains of a crash are accepted."""

import errno
import os
import shutil

import pytest

from raft.errors import CorruptionError
from raft.journal.extent import Extent, read_extent
from raft.journal.identity import read_identity
from raft.journal.journal_repair import repair_identity, repair_journal
from raft.journal.reader import read_journal
from raft.journal.writer import FileWriter
from store.files.fence import Fence
from tests.unit.raft.journal.journals import append, open_small, segments


def stop(journal):
    FileWriter(journal.files, post=pytest.fail, on_failure=pytest.fail, guard=lambda: None).close()


def filled(directory, last, *, is_stopped=False, **options):
    """Write frames of 1024 bytes, twelve to a segment. Return the newest segment and the end of its frames."""
    journal = open_small(directory, segment_bytes=12 * 1024, **options)
    append(journal, 1, last, size=600)
    if is_stopped:
        stop(journal)
    else:
        journal.files.close()
    return journal.files.position


def last_index(directory):
    return read_journal(directory).log.next_index - 1


def check_refused_and_repaired(directory, file, kept):
    before = {path: path.read_bytes() for path in directory.iterdir()}
    with pytest.raises(CorruptionError) as raised:
        open_small(directory)
    assert raised.value.file == file
    assert {path: path.read_bytes() for path in directory.iterdir()} == before
    assert repair_journal(directory, 0, 0)
    journal = open_small(directory)
    append(journal, kept + 1, kept + 9)
    journal.files.close()
    assert last_index(directory) == kept + 9


@pytest.mark.spec("O557")
@pytest.mark.parametrize("is_stopped", [False, True])
@pytest.mark.parametrize("older", [0, 12])
def test_segment_that_was_cut_short_is_detected(tmp_path, older, is_stopped):
    file, end = filled(tmp_path, older + 6, is_stopped=is_stopped)
    for size in reversed([start + rest for start in range(0, end, 512) for rest in (0, 1, 31, 32, 33, 511)]):
        os.truncate(file, size)
        with pytest.raises(CorruptionError) as raised:
            read_journal(tmp_path)
        assert (raised.value.file, raised.value.offset) == (file, size // 1024 * 1024)
    check_refused_and_repaired(tmp_path, file, older)


@pytest.mark.spec("O557")
@pytest.mark.parametrize("older", [0, 12])
def test_missing_newest_segment_is_detected(tmp_path, older):
    file, _ = filled(tmp_path, older + 1)
    file.unlink()
    check_refused_and_repaired(tmp_path, file, older)


@pytest.mark.spec("O557")
@pytest.mark.parametrize("is_synced", [False, True])
@pytest.mark.parametrize(
    ("at", "damage", "kept"),
    [(4096, bytes(2048), 4), (5700, b"y", 5), (1600, b"y", 1)],
    ids=["page", "last bit", "early bit"],
)
def test_nothing_is_torn_after_an_orderly_stop(tmp_path, is_synced, at, damage, kept):
    file, _ = filled(tmp_path, 6, is_stopped=True, is_synced=is_synced)
    with file.open("r+b") as output:
        output.seek(at)
        output.write(damage)
    check_refused_and_repaired(tmp_path, file, kept)


@pytest.mark.spec("O557")
def test_lost_identity_file_is_restored(tmp_path):
    filled(tmp_path, 3)
    identity = read_identity(tmp_path)
    (tmp_path / "identity.json").unlink()
    with pytest.raises(CorruptionError, match="an identity file"):
        read_identity(tmp_path)
    repair_identity(tmp_path, identity)
    assert last_index(tmp_path) == 3


@pytest.mark.linux
def test_journal_is_intact_before_every_change_of_its_files(tmp_path, monkeypatch):
    """The restarts change the segment size and turn fsync off and on, each of which shortens a file."""
    open_small(tmp_path).files.close()
    acked = 0

    def checked(call):
        def check(*arguments, **options):
            assert last_index(tmp_path) in (acked, acked + 1)
            return call(*arguments, **options)

        return check

    for name in ("replace", "unlink", "truncate", "ftruncate", "pwritev", "fsync", "fdatasync"):
        monkeypatch.setattr(os, name, checked(getattr(os, name)))
    for size, is_synced in [(8192, True), (4096, True), (8192, False), (8192, True)] * 2:
        journal = open_small(tmp_path, segment_bytes=size, is_synced=is_synced)
        for _ in range(10):
            journal.log.trim(acked - 2)
            append(journal, acked + 1, acked + 1)
            acked += 1
        if acked > 40:
            journal.files.prepare()
            journal.files.finish()
        journal.files.close()
    assert last_index(tmp_path) == 80


@pytest.mark.parametrize("count", [1, 30])
@pytest.mark.parametrize("options", [{}, {"is_synced": False}])
def test_outdated_extent_is_accepted(tmp_path, count, options):
    """Release 0.7.0 shortens, continues and recycles segments without updating the extent."""
    filled(tmp_path, 5)
    (outdated,) = tmp_path.glob("*.extent")
    journal = open_small(tmp_path, **options)
    for index in range(6, 6 + count):
        journal.log.trim(index - 2)
        append(journal, index, index)
    journal.files.close()
    next(tmp_path.glob("*.extent")).rename(outdated)
    open_small(tmp_path).files.close()
    assert last_index(tmp_path) == 5 + count


def test_copy_can_be_restored_over_the_directory(tmp_path):
    directory = tmp_path / "journal"
    filled(directory, 2, is_stopped=True)
    shutil.copytree(directory, tmp_path / "copy")
    journal = open_small(directory)
    append(journal, 3, 4)
    stop(journal)
    shutil.copytree(tmp_path / "copy", directory, dirs_exist_ok=True)
    open_small(directory).files.close()
    assert [file.name for file in directory.glob("*.extent")] == ["01-2-4096.extent"]


@pytest.mark.parametrize("code", [errno.ENOSPC, errno.EIO])
def test_stop_succeeds_if_the_extent_cannot_be_recorded(tmp_path, monkeypatch, caplog, code):
    def fail(*_):
        raise OSError(code, os.strerror(code))

    journal = open_small(tmp_path)
    append(journal, 1, 3)
    monkeypatch.setattr(Fence, "rename", fail)
    stop(journal)
    assert "cannot record the extent" in caplog.text
    assert read_extent(tmp_path) == Extent(1, 1, segments(tmp_path)[0].stat().st_size)
    assert last_index(tmp_path) == 3


def test_copy_of_a_running_node_can_be_updated_after_it_has_stopped(tmp_path):
    source, copy = tmp_path / "source", tmp_path / "copy"
    source.mkdir()
    journal = open_small(source, segment_bytes=1024 * 1024)
    append(journal, 1, 1)
    shutil.copytree(source, copy)
    append(journal, 2, 2)
    stop(journal)
    shutil.copytree(source, copy, dirs_exist_ok=True)
    assert last_index(copy) == 2
