"""Covers raft/journal/files.py: creating, preallocating, reusing and rejecting segments."""

import errno
import os
from pathlib import Path
from unittest.mock import Mock

import pytest

from raft.errors import CorruptionError, IdentityError, JournalInUseError, SyncFailedError
from raft.journal import appender, reader
from raft.journal.files import open_journal
from store.files.system import next_data
from tests.unit.raft.journal.journals import (
    INCARNATION,
    SEGMENT_BYTES,
    append,
    command,
    open_small,
    segments,
    state,
    write,
)


def names(directory, pattern="*"):
    return sorted(file.name for file in directory.glob(pattern))


def reopened(directory, **options):
    """Reopen the journal, and return its entries, term and vote."""
    journal = open_small(directory, **options)
    found = state(journal)
    journal.files.close()
    return found


def test_new_journal_has_an_identity_and_an_empty_first_segment(tmp_path):
    journal = open_small(tmp_path / "deep" / "j")
    assert (journal.is_new, journal.identity.incarnation, journal.torn_bytes) == (True, INCARNATION, 0)
    assert state(journal) == ([], 0, None)
    journal.files.close()
    assert names(tmp_path / "deep" / "j") == ["0000000000000001.segment", "identity.json", "lock"]
    again = open_journal(tmp_path / "deep" / "j", cluster_id="c1", node_id="n1", new_incarnation="f" * 32)
    assert (again.is_new, again.identity.incarnation) == (False, INCARNATION)
    again.files.close()


def test_entries_term_and_vote_survive_reopening(tmp_path):
    for first in range(1, 40, 10):
        journal = open_small(tmp_path)
        journal.log.setCurrentTerm(first, f"n{first}")
        append(journal, first, first + 9, term=first)
        before = state(journal)
        journal.files.close()
        assert reopened(tmp_path) == before
    assert len(before[0]) == 40
    assert len(segments(tmp_path)) == 5


def test_journal_cannot_be_opened_twice_at_once(tmp_path):
    journal = open_small(tmp_path)
    with pytest.raises(JournalInUseError):
        open_small(tmp_path)
    journal.files.close()
    open_small(tmp_path).files.close()


def test_failed_open_releases_the_lock(tmp_path):
    open_small(tmp_path).files.close()
    for _ in range(2):
        with pytest.raises(IdentityError):
            open_small(tmp_path, node_id="n2")


@pytest.mark.usefixtures("unpadded")
def test_write_group_that_does_not_fit_starts_a_new_segment(tmp_path):
    journal = open_small(tmp_path)
    append(journal, 1, 7)
    journal.log.add(command(8, size=600), 8, 1)
    write(journal)
    assert journal.files.position == (tmp_path / "0000000000000002.segment", 1024)
    journal.files.close()
    assert segments(tmp_path)[0].read_bytes()[7 * 512 :] == bytes(512)


@pytest.mark.usefixtures("unpadded")
def test_write_group_larger_than_a_segment_gets_a_file_that_is_not_reused(tmp_path):
    journal = open_small(tmp_path)
    append(journal, 1, 2)
    append(journal, 3, 3, size=3 * SEGMENT_BYTES)
    append(journal, 4, 5)
    assert [file.stat().st_size for file in segments(tmp_path)] == [4096, 3 * SEGMENT_BYTES + 512, 4096]
    before = state(journal)
    journal.files.close()
    assert reopened(tmp_path) == before
    journal = open_small(tmp_path)
    append(journal, 6, 7)
    journal.log.trim(6)
    append(journal, 8, 8)
    assert names(tmp_path, "*.s[ep]*") == ["0000000000000003.segment", "1.spare"]
    assert (tmp_path / "1.spare").stat().st_size == 1024
    journal.files.close()


def test_write_group_with_more_buffers_than_one_system_call_takes_is_recovered(tmp_path):
    journal = open_small(tmp_path, segment_bytes=1 << 26)
    for index in range(1, 1501):
        journal.log.add(command(index, size=8200), index, 1)
    write(journal)
    before = state(journal)
    journal.files.close()
    assert reopened(tmp_path) == before


def test_trimmed_segments_are_reused_and_at_most_two_are_kept(tmp_path):
    journal = open_small(tmp_path)
    append(journal, 1, 40)
    inodes = {file.stat().st_ino for file in segments(tmp_path)}
    assert len(inodes) == 5
    journal.log.trim(37)
    append(journal, 41, 41)
    kept = ["0000000000000005.segment", "0000000000000006.segment", "1.spare", "2.spare"]
    assert names(tmp_path, "*.s[ep]*") == kept
    assert {file.stat().st_ino for file in tmp_path.glob("*.spare")} <= inodes
    for index in range(42, 100):
        journal.log.trim(index - 3)
        append(journal, index, index)
        assert len(names(tmp_path, "*.spare")) <= 2
        assert len(segments(tmp_path)) <= 2
    before = state(journal)
    journal.files.close()
    assert reopened(tmp_path) == before


def test_segment_is_kept_until_its_last_entry_is_trimmed(tmp_path):
    journal = open_small(tmp_path)
    append(journal, 1, 20)
    journal.log.trim(8)
    append(journal, 21, 21)
    assert len(segments(tmp_path)) == 3
    journal.log.trim(9)
    append(journal, 22, 22)
    assert len(segments(tmp_path)) == 2
    journal.files.close()
    assert reopened(tmp_path)[0][0] == (command(9), 9, 1)


def test_reset_frees_all_earlier_segments(tmp_path):
    journal = open_small(tmp_path)
    journal.log.setCurrentTerm(3, "n2")
    append(journal, 1, 30)
    journal.log.reset(20, 3, 2)
    write(journal)
    assert len(segments(tmp_path)) == 1
    append(journal, 21, 24, term=3)
    before = state(journal)
    journal.files.close()
    assert reopened(tmp_path) == before
    assert before[1:] == (3, "n2")


def test_segments_made_obsolete_by_a_reset_are_freed_after_reopening(tmp_path):
    journal = open_small(tmp_path)
    append(journal, 1, 20)
    group_file = journal.files.position[0]
    journal.log.reset(15, 2, 1)
    group = journal.log.take()
    journal.files.write(group)  # the process ends before it recycles
    journal.files.close()
    assert group_file in segments(tmp_path)
    journal = open_small(tmp_path)
    journal.files.recycle()
    assert segments(tmp_path) == [group_file]
    assert [entry[1] for entry in journal.log[:]] == [14, 15]
    journal.files.close()


@pytest.mark.spec("O418")
@pytest.mark.parametrize("is_synced", [True, False])
def test_writes_are_synchronous_unless_the_operator_disables_fsync(tmp_path, monkeypatch, is_synced):
    opened, open_ = [], os.open

    def recorded(path, flags, *args, **options):
        is_written = flags & (os.O_WRONLY | os.O_RDWR) and not flags & os.O_CREAT  # an empty file has nothing to sync
        if str(path).endswith((".segment", ".spare")) and is_written:
            opened.append(bool(flags & os.O_DSYNC))
        return open_(path, flags, *args, **options)

    monkeypatch.setattr(os, "open", recorded)
    journal = open_journal(
        tmp_path,
        cluster_id="c1",
        node_id="n1",
        new_incarnation=INCARNATION,
        segment_bytes=SEGMENT_BYTES,
        **({} if is_synced else {"is_synced": False}),
    )
    append(journal, 1, 3)
    while journal.files.can_prepare:
        journal.files.prepare()
    append(journal, 4, 20)
    before = state(journal)
    journal.files.close()
    assert len(opened) >= 4
    assert set(opened) == {is_synced}
    assert reopened(tmp_path) == before


class TestPreallocation:
    """The journal preallocates files with zeros: first the active segment, then one spare."""

    @pytest.mark.usefixtures("unpadded")
    def test_active_segment_and_spare_are_preallocated_in_steps(self, tmp_path):
        size, step = 2_500_000, 1 << 20
        journal = open_small(tmp_path, segment_bytes=size)
        append(journal, 1, 1)
        active = segments(tmp_path)[0]
        sizes = []
        while journal.files.can_prepare:
            journal.files.prepare()
            spare = tmp_path / "1.spare"
            with active.open("rb") as opened:
                hole = next_data(opened.fileno(), 0).stop
            sizes.append((hole if hole == size else hole // step * step, spare.stat().st_size if spare.exists() else 0))
        assert sizes == [
            (step, 0),
            (2 * step, 0),
            (size, 0),
            (size, step),
            (size, 2 * step),
            (size, size),
        ]
        append(journal, 2, 3)
        assert active.stat().st_size == size
        before = state(journal)
        journal.files.close()
        assert reopened(tmp_path, segment_bytes=size) == before

    def test_prepared_spare_becomes_the_next_segment(self, tmp_path):
        journal = open_small(tmp_path)
        while journal.files.can_prepare:
            journal.files.prepare()
        spare = (tmp_path / "1.spare").stat().st_ino
        append(journal, 1, 9)
        assert segments(tmp_path)[-1].stat().st_ino == spare
        assert segments(tmp_path)[-1].stat().st_size == SEGMENT_BYTES
        assert names(tmp_path, "*.spare") == []
        assert journal.files.can_prepare
        before = state(journal)
        journal.files.close()
        assert reopened(tmp_path) == before


class TestOpening:
    """The journal opens the files that a crash leaves, and refuses those that the server would never write."""

    def test_interrupted_creation_is_finished(self, tmp_path):
        tmp_path.joinpath("0000000000000001.segment").touch()
        tmp_path.joinpath("identity.tmp").write_bytes(b"half")
        journal = open_small(tmp_path)
        assert journal.is_new
        journal.files.close()

    @pytest.mark.parametrize("left", ["segment", "spare"])
    def test_segments_without_an_identity_file_are_refused(self, tmp_path, left):
        journal = open_small(tmp_path)
        append(journal, 1, 1)
        journal.files.close()
        (tmp_path / "identity.json").unlink()
        if left == "spare":
            segments(tmp_path)[0].rename(tmp_path / "1.spare")
        with pytest.raises(CorruptionError, match="an identity file for the existing segments") as raised:
            open_small(tmp_path)
        assert raised.value.file == tmp_path / "identity.json"

    def test_journal_whose_segment_files_are_missing_is_refused(self, tmp_path):
        """The identity file shows that a journal existed. It may have held a vote, so it must not be treated as new."""
        open_small(tmp_path).files.close()
        segments(tmp_path)[0].unlink()
        with pytest.raises(CorruptionError) as raised:
            open_small(tmp_path)
        assert raised.value.file == tmp_path / "0000000000000001.segment"

    def test_error_names_a_missing_segment_in_the_middle(self, tmp_path):
        journal = open_small(tmp_path)
        append(journal, 1, 20)
        journal.files.close()
        segments(tmp_path)[1].unlink()
        with pytest.raises(CorruptionError) as raised:
            open_small(tmp_path)
        assert raised.value.file == tmp_path / "0000000000000002.segment"
        assert raised.value.found == "no file"

    def test_segment_left_unwritten_by_an_interrupted_roll_becomes_a_spare(self, tmp_path):
        journal = open_small(tmp_path)
        append(journal, 1, 3)
        journal.files.close()
        (first,) = segments(tmp_path)
        for number in (2, 3):
            (tmp_path / f"{number:016d}.segment").write_bytes(first.read_bytes()[: 2 * 512])
        journal = open_small(tmp_path)
        assert segments(tmp_path) == [first]
        assert names(tmp_path, "*.spare") == ["1.spare", "2.spare"]
        append(journal, 4, 12)
        before = state(journal)
        journal.files.close()
        assert reopened(tmp_path) == before

    def test_torn_last_frame_is_overwritten(self, tmp_path, caplog):
        journal = open_small(tmp_path)
        append(journal, 1, 2)
        append(journal, 3, 3, size=1500)
        journal.files.close()
        (file,) = segments(tmp_path)
        data = file.read_bytes()
        file.write_bytes(data[: 2 * 512 + 600] + b"?" + data[2 * 512 + 601 :])
        journal = open_small(tmp_path)
        assert journal.torn_bytes == 4 * 512
        assert "incomplete write at the end of the journal bytes=2048 last_index=2" in caplog.text
        append(journal, 3, 4, term=2)
        before = state(journal)
        journal.files.close()
        assert reopened(tmp_path) == before
        assert [entry[1:] for entry in before[0]] == [(1, 1), (2, 1), (3, 2), (4, 2)]

    def test_surplus_spares_are_deleted(self, tmp_path):
        open_small(tmp_path).files.close()
        for number in range(1, 6):
            (tmp_path / f"{number}.spare").write_bytes(bytes(100))
        open_small(tmp_path).files.close()
        assert names(tmp_path, "*.spare") == ["1.spare", "2.spare"]

    def test_too_small_segment_size_is_refused(self, tmp_path):
        with pytest.raises(ValueError, match="segment_bytes=4095: allowed: at least 4096"):
            open_small(tmp_path, segment_bytes=4095)

    def test_files_are_accessible_only_to_their_owner(self, tmp_path):
        journal = open_small(tmp_path / "j")
        append(journal, 1, 9)
        journal.files.close()
        private = [tmp_path / "j", *segments(tmp_path / "j")]
        assert [file.stat().st_mode & 0o077 for file in private] == [0, 0, 0]


@pytest.mark.spec("O549")
@pytest.mark.linux
def test_explicit_sync_flushes_every_segment_written_without_fsync(tmp_path, monkeypatch):
    journal = open_journal(
        tmp_path,
        cluster_id="c1",
        node_id="n1",
        new_incarnation=INCARNATION,
        segment_bytes=SEGMENT_BYTES,
        is_synced=False,
    )
    append(journal, 1, 40)
    written = {file.name for file in segments(tmp_path)}
    assert len(written) > 2
    synced, fdatasync = [], os.fdatasync

    def recorded(descriptor):
        synced.append(Path(f"/proc/self/fd/{descriptor}").readlink().name)
        fdatasync(descriptor)

    monkeypatch.setattr(os, "fdatasync", recorded)
    journal.files.sync()
    assert set(synced) == written
    synced.clear()
    journal.files.sync()
    assert synced == [max(written)]
    journal.files.close()


class TestPowerFailure:
    """O418, O549: without fsync, the kernel writes pages at any time and in any order.

    A power failure loses the unwritten pages.
    """

    @pytest.mark.parametrize("lost", [1, 5, 17, 39])
    def test_journal_is_truncated_at_a_missing_frame(self, tmp_path, caplog, lost):
        journal = open_small(tmp_path, is_synced=False)
        places = {}
        for index in range(1, 41):
            append(journal, index, index)
            file, end = journal.files.position
            places[index] = (file, end - 512)
        journal.files.close()
        file, at = places[lost]
        content = bytearray(file.read_bytes())
        content[at : at + 512] = bytes(512)
        file.write_bytes(content)
        for is_synced in (False, True):
            journal = open_small(tmp_path, is_synced=is_synced)
            assert [index for _, index, _ in journal.log] == list(range(1, lost))
            journal.files.close()
            assert not names(tmp_path, "*.spare"), "reusing a discarded segment would bring back its newer frames"
        assert caplog.text.count("truncated the journal") == 1
        journal = open_small(tmp_path)
        append(journal, lost, lost + 3)
        before = state(journal)
        journal.files.close()
        assert reopened(tmp_path) == before
        assert len(before[0]) == lost + 3

    @pytest.mark.linux
    def test_segment_is_recycled_only_after_the_later_ones_are_durable(self, tmp_path, monkeypatch):
        """The journal reuses its oldest segment file once the entries in it have been trimmed.

        If the later files were not fsynced first, a power failure could leave the journal without a readable beginning.
        """
        journal = open_small(tmp_path, is_synced=False)
        append(journal, 1, 40)
        unsynced = {file.name for file in segments(tmp_path)}
        fdatasync, rename = os.fdatasync, Path.replace

        def synced(descriptor):
            unsynced.discard(Path(f"/proc/self/fd/{descriptor}").readlink().name)
            fdatasync(descriptor)

        def renamed(file, target):
            if target.suffix == ".spare":
                assert not unsynced
            return rename(file, target)

        monkeypatch.setattr(os, "fdatasync", synced)
        monkeypatch.setattr(Path, "replace", renamed)
        journal.log.trim(38)
        append(journal, 41, 41)
        assert not unsynced
        assert names(tmp_path, "*.spare")
        journal.files.close()

    def test_missing_frame_in_an_fsynced_journal_is_reported_as_corruption(self, tmp_path):
        """With fsync, a power failure cannot explain the gap, even if the journal was first created without fsync."""
        open_small(tmp_path, is_synced=False).files.close()
        journal = open_small(tmp_path)
        append(journal, 1, 5)
        journal.files.close()
        content = bytearray(segments(tmp_path)[0].read_bytes())
        content[1024:1536] = bytes(512)
        segments(tmp_path)[0].write_bytes(content)
        with pytest.raises(CorruptionError):
            open_small(tmp_path)


@pytest.mark.spec("O418")
@pytest.mark.linux
def test_sync_does_nothing_if_writes_are_synchronous(tmp_path, monkeypatch):
    journal = open_small(tmp_path)
    append(journal, 1, 40)
    monkeypatch.setattr(os, "fdatasync", lambda _descriptor: pytest.fail("synced again"))
    journal.files.sync()
    journal.files.close()


def test_size_on_disk_includes_spares(tmp_path):
    journal = open_small(tmp_path)
    append(journal, 1, 20)
    while journal.files.can_prepare:
        journal.files.prepare()
    assert journal.files.disk_bytes() == sum(file.stat().st_size for file in tmp_path.iterdir())
    journal.files.close()


@pytest.mark.parametrize(
    ("method", "failing", "code"),
    [
        ("prepare", "write_at", errno.EIO),
        ("sync", "record_extent", errno.EIO),
        ("recycle", "JournalFiles._remove", errno.ENOENT),
    ],
)
def test_unexpected_error_during_maintenance_is_fatal(tmp_path, monkeypatch, method, failing, code):
    journal = open_small(tmp_path, is_synced=False)
    append(journal, 1, 20)
    journal.log.trim(19)
    journal.log.add(b"entry", 21, 1)
    journal.files.write(journal.log.take())
    monkeypatch.setattr(f"raft.journal.files.{failing}", Mock(side_effect=OSError(code, os.strerror(code))))
    with pytest.raises(SyncFailedError):
        getattr(journal.files, method)()
    journal.files.close()


def test_partial_writes_are_continued_where_they_ended(tmp_path, monkeypatch):
    write_at = appender.write_at

    def write_a_little(descriptor, buffers, offset):
        return write_at(descriptor, [b"".join(buffers)[:100]], offset)

    monkeypatch.setattr(appender, "write_at", write_a_little)
    journal = open_small(tmp_path, is_synced=False)
    append(journal, 1, 3, size=300)
    journal.files.close()
    assert reopened(tmp_path) == state(journal)


def test_substitute_replaces_the_command_of_only_the_next_entry(tmp_path):
    journal = open_small(tmp_path)
    journal.log.substitute_next(b"\0substitute")
    append(journal, 1, 2)
    journal.files.close()
    entries, *_ = reopened(tmp_path)
    assert [entry[0] == b"\0substitute" for entry in entries] == [True, False]


@pytest.mark.linux
def test_start_without_fsync_makes_the_recovered_frames_durable(tmp_path, monkeypatch):
    journal = open_small(tmp_path)
    append(journal, 1, 3)
    journal.files.close()
    synced = []
    monkeypatch.setattr(os, "fdatasync", lambda descriptor: synced.append(os.fstat(descriptor).st_ino))
    reopened(tmp_path, is_synced=False)
    assert segments(tmp_path)[-1].stat().st_ino in synced


def test_interrupted_changes_of_the_fsync_mode_do_not_look_like_damage(tmp_path, monkeypatch):
    """The first start records the new mode, and the second truncates the segment, whose size was fixed."""
    journal = open_small(tmp_path)
    append(journal, 1, 3)
    journal.files.close()
    before = reopened(tmp_path)
    with monkeypatch.context() as patch:
        patch.setattr("raft.journal.files.JournalFiles", Mock(side_effect=InterruptedError))
        for is_synced in (False, True):
            with pytest.raises(InterruptedError):
                open_small(tmp_path, is_synced=is_synced)
    assert reopened(tmp_path) == before


@pytest.mark.parametrize(("size", "is_copied"), [(100, True), (101, False)])
def test_segment_is_copied_into_memory_only_within_the_budget(tmp_path, monkeypatch, size, is_copied):
    monkeypatch.setattr(reader, "COPY_MAX_BYTES", 100)
    (tmp_path / "segment").write_bytes(b"x" * size)
    data = reader.read_segment(tmp_path / "segment")
    assert (data[:], isinstance(data, bytes)) == (b"x" * size, is_copied)
