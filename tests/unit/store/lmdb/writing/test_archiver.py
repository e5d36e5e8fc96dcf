"""Messages that limits remove from a real store are archived to files before they are deleted."""

import errno
import os
from unittest.mock import Mock, patch

import pytest

from server.protocol.stan_pb2 import MsgProto
from store.archive.files import INDEX, LENGTH, SliceWriter, unfinished_slices
from store.encryption.ciphers import Cipher
from store.encryption.operator_key import OperatorKey
from store.encryption.payloads import PayloadCipher
from store.entries import block
from store.entries.operations import CreateChannel, DeleteChannel, Expire, InitCluster, Limits, SetLimits
from store.errors import WriteError
from store.lmdb import layout
from store.lmdb.writing.archiver import Archiver
from tests.unit.store.builders import UNLIMITED, append, fill, log_entry, messages, opened
from tests.unit.store.lmdb.archived_store import Archived, content

MAX_MSGS = 25


def stored(store):
    """Return the first channel's sequences in LMDB, including those that limits have removed."""
    environment = store._backend._environment
    found = []
    with environment.handle.begin() as transaction:
        for key, data in transaction.cursor(environment.databases[layout.MESSAGES]):
            channel_id, first_seq = layout.MESSAGE_KEY.unpack(key)
            if channel_id == 1:
                found += range(first_seq, first_seq + block.count(data))
    return found


@pytest.fixture
def archived(tmp_path):
    with Archived(tmp_path) as archived:
        archived.apply(InitCluster("test-cluster", "t"), CreateChannel(1, "foo", Limits(MAX_MSGS, 0, 0)))
        yield archived


@pytest.mark.spec("O553")
def test_archived_payloads_of_an_encrypted_store_are_encrypted(tmp_path):
    key = OperatorKey(b"k", cipher=Cipher.AES)
    with Archived(tmp_path, payloads=PayloadCipher(b"k"), operator_key=key) as archived:
        archived.apply(InitCluster("test-cluster", "t"), CreateChannel(1, "foo", Limits(MAX_MSGS, 0, 0)))
        archived.fill(49, per_block=7)
        assert [content(unit) for unit in archived.units] == [list(range(1, 11)), list(range(11, 21))]
        data = archived.units[0].data_file.read_bytes()
        (size,) = LENGTH.unpack_from(data)
        sealed = MsgProto.FromString(data[LENGTH.size : LENGTH.size + size]).data
        assert PayloadCipher("k").open("foo", sealed) == MsgProto.FromString(messages(1, 1)[0]).data


@pytest.mark.spec("O574")
def test_recreated_channel_does_not_reuse_nonces(tmp_path):
    """A recreated channel restarts at sequence 1 with the same key, so nonces cannot derive from sequences."""
    key = OperatorKey(b"k", cipher=Cipher.AES)
    with Archived(tmp_path, payloads=PayloadCipher(b"k"), operator_key=key) as archived:
        archived.apply(InitCluster("test-cluster", "t"), CreateChannel(1, "foo", Limits(5, 0, 0)))
        archived.fill(20, per_block=7)
        archived.apply(DeleteChannel(1), CreateChannel(2, "foo", Limits(5, 0, 0)))
        fill(archived.store, 20, channel_id=2, per_block=7)
        archived.store.flush()
    ends = []
    for unit in archived.units:
        data = unit.data_file.read_bytes()
        for _, offset, _, size in INDEX.iter_unpack(unit.index_file.read_bytes()):
            begin = offset + LENGTH.size
            ends.append(MsgProto.FromString(data[begin : begin + size]).data[5:13])
    assert len(set(ends)) == len(ends) == 20


@pytest.mark.spec("O550", "O553")
def test_slice_is_archived_once_all_its_messages_are_removed(archived, tmp_path):
    archived.fill(49, per_block=7)
    assert [content(unit) for unit in archived.units] == [list(range(1, 11)), list(range(11, 21))]
    assert [unit.data_file.relative_to(tmp_path).as_posix() for unit in archived.units] == [
        "archive/foo/msgs.1.dat.bak",
        "archive/foo/msgs.11.dat.bak",
    ]
    assert set(range(21, 50)) <= set(stored(archived.store))
    archived.fill(7)
    assert content(archived.units[2]) == list(range(21, 31))


@pytest.mark.spec("O553")
def test_messages_added_and_removed_in_one_transaction_are_archived(archived):
    archived.fill(1)  # the writer pauses after this, so the rest shares one transaction
    archived.fill(300, per_block=100)
    assert [seq for unit in archived.units for seq in content(unit)] == list(range(1, 271))


def test_many_slices_are_archived_over_several_transactions(archived, monkeypatch):
    monkeypatch.setattr("store.lmdb.writing.archiver.TIME_BUDGET_S", 0)
    monkeypatch.setattr("store.archive.files.SLICES_MAX", 3)
    archived.apply(SetLimits(1, UNLIMITED))
    archived.fill(101, per_block=33)
    archived.apply(Expire(1, 102))
    archived.store.flush()
    assert len(archived.units) == 3
    archived.host.run_until(lambda: len(archived.units) == 10)
    assert [seq for unit in archived.units for seq in content(unit)] == list(range(1, 101))


@pytest.mark.spec("O550")
def test_newest_slice_is_archived_only_when_the_next_message_arrives(archived):
    archived.fill(10)
    archived.apply(Expire(1, 11))
    archived.store.flush()
    assert archived.units == []
    assert stored(archived.store) == list(range(1, 11))
    archived.fill(1)
    assert [content(unit) for unit in archived.units] == [list(range(1, 11))]


@pytest.mark.spec("O552")
def test_deleting_a_channel_archives_only_what_limits_removed(archived, tmp_path):
    archived.fill(20)
    archived.apply(DeleteChannel(1))
    archived.store.flush()
    assert archived.units == []
    assert stored(archived.store) == []
    archived.apply(CreateChannel(2, "foo", UNLIMITED))
    fill(archived.store, 30, channel_id=2)
    archived.apply(SetLimits(2, Limits(15, 0, 0)), DeleteChannel(2))
    archived.store.flush()
    assert [content(unit) for unit in archived.units] == [list(range(1, 11))]


def test_recreated_channel_does_not_overwrite_earlier_archive_files(archived):
    for channel_id in (1, 2):
        archived.apply(SetLimits(channel_id, Limits(5, 0, 0)))
        fill(archived.store, 20, channel_id=channel_id)
        archived.apply(DeleteChannel(channel_id), CreateChannel(channel_id + 1, "foo", UNLIMITED))
        archived.store.flush()
    assert [unit.data_file.name for unit in archived.units] == ["msgs.1.dat.bak", "msgs.2.dat.bak"]


@pytest.mark.spec("O553")
def test_slices_and_file_names_continue_after_a_restart(tmp_path):
    with Archived(tmp_path) as archived:
        archived.apply(InitCluster("test-cluster", "t"), CreateChannel(1, "foo", Limits(5, 0, 0)))
        archived.fill(24, per_block=8)
    with Archived(tmp_path) as again:
        again.fill(24, per_block=8)
    units = archived.units + again.units
    assert [content(unit) for unit in units] == [list(range(first, first + 10)) for first in (1, 11, 21, 31)]
    assert [unit.data_file.name for unit in units] == [f"msgs.{first}.dat.bak" for first in (1, 11, 21, 31)]


def test_removed_messages_are_archived_when_archiving_is_turned_on_later(tmp_path):
    with opened(tmp_path) as (store, _):
        store.apply([log_entry(1, [InitCluster("test-cluster", "t"), CreateChannel(1, "foo", Limits(5, 0, 0))])])
        fill(store, 300, per_block=100, size=100)
        store.flush()
        first = stored(store)[0]
    with Archived(tmp_path) as archived:
        archived.fill(1)
    assert [seq for unit in archived.units for seq in content(unit)] == list(
        range(first, first + len(archived.units) * 10)
    )


@pytest.mark.spec("O552")
def test_slices_that_the_script_has_not_removed_are_found_after_a_crash(tmp_path):
    with Archived(tmp_path) as archived:
        archived.apply(InitCluster("test-cluster", "t"), CreateChannel(1, "foo", Limits(5, 0, 0)))
        archived.fill(46)
    first, second, third, fourth = archived.units
    first.done()
    second.data_file.unlink()
    third.data_file.rename(f"{third.data_file}.tmp")  # simulates a crash between the two renames
    assert unfinished_slices(tmp_path) == [third, fourth]
    assert content(third) == list(range(21, 31))
    assert not second.marker.is_symlink()


def test_messages_archived_just_before_a_crash_are_not_archived_again(tmp_path, monkeypatch):
    """The archive files were written, but the transaction that deletes the messages from the store was lost."""
    with Archived(tmp_path) as archived:
        archived.apply(InitCluster("test-cluster", "t"), CreateChannel(1, "foo", Limits(5, 0, 0)))
    real = Archiver.archive
    monkeypatch.setattr(Archiver, "archive", lambda *arguments: real(*arguments) and 1 // 0)
    with pytest.raises(WriteError, match="division"), Archived(tmp_path) as crashed:
        crashed.fill(16, per_block=16)
    monkeypatch.undo()
    (unit,) = unfinished_slices(tmp_path)
    assert content(unit) == list(range(1, 11))
    with Archived(tmp_path) as again:
        again.fill(26, per_block=26)
    assert [content(unit) for unit in again.units] == [list(range(11, 21))]


def test_messages_stay_in_the_store_while_the_disk_is_full(archived, monkeypatch, caplog):
    real = os.statvfs
    monkeypatch.setattr(os, "statvfs", lambda path: os.statvfs_result((512, 512, 2**20, *([0] * 7))))
    archived.fill(49, per_block=7)
    archived.fill(10)
    assert archived.units == []
    assert stored(archived.store) == list(range(1, 60))
    monkeypatch.setattr("store.lmdb.writing.archiver.ARCHIVE_RETRY_S", 0)
    archived.fill(1)
    monkeypatch.setattr(os, "statvfs", real)
    archived.apply()
    archived.store.flush()
    assert [seq for unit in archived.units for seq in content(unit)] == list(range(1, 31))
    assert caplog.text.count("not enough disk space") == 1


@pytest.mark.spec("O606")
def test_drain_archives_only_removed_messages_and_survives_a_restart(tmp_path):
    with Archived(tmp_path) as archived:
        archived.apply(InitCluster("test-cluster", "t"), CreateChannel(1, "foo", Limits(5, 0, 0)))
        archived.fill(8)
        archived.archiver.drain(archived.store.state)
        archived.store.resume_work()
        archived.host.run_until(lambda: archived.units)
    with Archived(tmp_path) as again:
        again.fill(10)
    assert [content(unit) for unit in archived.units + again.units] == [[1, 2, 3], list(range(4, 14))]


@pytest.mark.spec("O606")
def test_archive_file_that_does_not_fit_on_the_disk_is_written_in_parts(archived, monkeypatch):
    """Each part waits until the operator's archive script has moved the previous one off the disk.

    Deleting the channel writes the remainder at once.
    """
    monkeypatch.setattr("store.lmdb.writing.archiver.fits", lambda _directory, _size: False)
    monkeypatch.setattr("store.lmdb.writing.archiver.ARCHIVE_RETRY_S", float("inf"))
    monkeypatch.setattr("store.archive.files.PART_MAX_BYTES", 1)
    archived.fill(35)
    archived.fill(1)
    assert [content(unit) for unit in archived.units] == [[1]]
    archived.units[0].done()
    archived.store.resume_work()
    archived.host.run_until(lambda: len(archived.units) == 2)
    archived.apply(DeleteChannel(1))
    archived.store.flush()
    assert [content(unit) for unit in archived.units] == [[1], [2], list(range(3, 11))]


@pytest.mark.spec("O607")
def test_deleting_a_channel_on_a_full_disk_logs_the_unarchived_messages(archived, monkeypatch, caplog):
    monkeypatch.setattr(os, "statvfs", lambda path: os.statvfs_result((512, 512, 2**20, *([0] * 7))))
    archived.fill(35)
    archived.apply(DeleteChannel(1))
    archived.store.flush()
    assert "are deleted with their channel: channel=foo first_seq=1 " in caplog.text


@pytest.mark.linux
def test_messages_are_kept_and_archived_later_after_a_disk_error(archived, tmp_path, monkeypatch, caplog):

    def failing(_descriptor):
        raise OSError(errno.EIO, "Input/output error")

    with monkeypatch.context() as patched:
        patched.setattr(os, "fsync", failing)
        archived.fill(49, per_block=7)
    assert archived.units == []
    assert not [path for path in (tmp_path / "archive").rglob("*") if not path.is_dir()]
    assert caplog.text.count("channel=foo first_seq=1 last_seq=10 error=[Errno 5]") == 1
    monkeypatch.setattr("store.lmdb.writing.archiver.ARCHIVE_RETRY_S", 0)
    archived.fill(1)
    assert [seq for unit in archived.units for seq in content(unit)] == list(range(1, 21))


def test_damaged_block_is_skipped_and_the_rest_is_archived(tmp_path, caplog):
    with Archived(tmp_path) as archived:
        archived.apply(InitCluster("test-cluster", "t"), CreateChannel(1, "foo", Limits(300, 0, 0)))
        for _ in range(3):
            archived.fill(100, per_block=100, size=100)
        environment = archived.store._backend._environment
        with environment.handle.begin(write=True) as transaction:
            database = environment.databases[layout.MESSAGES]
            key = layout.MESSAGE_KEY.pack(1, 101)
            data = bytearray(transaction.get(key, db=database))
            data[5000] ^= 1
            transaction.put(key, bytes(data), db=database)
        archived.fill(300, per_block=100, size=100)
        assert [seq for unit in archived.units for seq in content(unit)] == [*range(1, 101), *range(201, 301)]
    assert "damaged messages are not archived: store, channel 1, sequence 101 is damaged" in caplog.text


def test_deleted_channel_leaves_no_archive_position(archived):
    def position():
        environment = archived.store._backend._environment
        with environment.handle.begin(environment.databases[layout.META]) as transaction:
            return transaction.get(layout.archived_key(1))

    archived.fill(49)
    assert position() is not None
    archived.apply(DeleteChannel(1))
    archived.store.flush()
    assert position() is None


def test_failed_slice_waits_for_its_retry_or_a_restart(tmp_path, monkeypatch):
    monkeypatch.setattr("store.lmdb.writing.archiver.ARCHIVE_RETRY_S", 10**9)
    with monkeypatch.context() as broken, Archived(tmp_path) as archived:
        add = Mock(side_effect=OSError(errno.EIO, "Input/output error"))
        broken.setattr(SliceWriter, "add", add)
        archived.apply(InitCluster("test-cluster", "t"), CreateChannel(1, "foo", Limits(MAX_MSGS, 0, 0)))
        archived.fill(40)
        archived.fill(1)
        assert add.call_count == 1

    with Archived(tmp_path) as again:
        again.apply()
        again.store.flush()
    assert [content(unit) for unit in again.units] == [list(range(1, 11))]


def test_further_channels_wait_for_the_next_transaction_once_the_time_is_used_up(archived, monkeypatch):
    monkeypatch.setattr("store.lmdb.writing.archiver.TIME_BUDGET_S", 0)
    archived.fill(11)
    operation, data = append(2, 1, messages(1, 11))
    store = archived.store
    store.apply([log_entry(store.last_applied()[0] + 1, [CreateChannel(2, "bar", UNLIMITED), operation], [data])])
    store.flush()
    archived.apply(Expire(1, 12), Expire(2, 12))
    store.flush()
    assert len(archived.units) == 1
    archived.host.run_until(lambda: len(archived.units) == 2)


def test_later_slices_do_not_overtake_those_whose_fsync_failed(archived, monkeypatch):
    monkeypatch.setattr("store.lmdb.writing.archiver.TIME_BUDGET_S", 3600)
    monkeypatch.setattr("store.archive.files.SLICES_MAX", 3)
    archived.apply(SetLimits(1, UNLIMITED))
    archived.fill(101, per_block=33)
    archived.store.flush()
    finish = SliceWriter.finish
    errors = [OSError(errno.EIO, "failing disk")] * 2  # the first attempt and its retry

    def failing_finish(writer):
        if not (errors and writer.is_full):
            return finish(writer)
        with patch("store.archive.files.sync_directory", side_effect=errors.pop()):
            return finish(writer)

    monkeypatch.setattr(SliceWriter, "finish", failing_finish)
    monkeypatch.setattr("store.lmdb.writing.archiver.ARCHIVE_RETRY_S", -1)
    for _ in range(3):
        archived.apply(Expire(1, 102))
        archived.store.flush()
    assert not errors
    assert [seq for unit in archived.units for seq in content(unit)] == list(range(1, 101))
