"""Messages that limits remove from a real store are archived to files before they are deleted."""

import errno
import os

import pytest

from server.protocol.stan_pb2 import MsgProto
from store.archive.files import INDEX, LENGTH, unfinished_slices
from store.archive.slices import SliceBounds
from store.encryption.ciphers import Cipher
from store.encryption.operator_key import OperatorKey
from store.encryption.payloads import PayloadCipher
from store.entries import block
from store.entries.operations import CreateChannel, DeleteChannel, Expire, InitCluster, Limits, SetLimits
from store.errors import WriteError
from store.lmdb import layout
from store.lmdb.archiver import Archiver
from tests.unit.store.builders import UNLIMITED, fill, log_entry, messages, opened

BOUNDS = SliceBounds(max_msgs=10)
MAX_MSGS = 25


class Archived:
    """A store with an archiver, whose reports are collected in `units`."""

    def __init__(self, directory, bounds=BOUNDS, payloads=None, **options):
        self.units = []
        self.archiver = Archiver(directory, lambda _name: bounds, self.units.append, payloads)
        self.opened = opened(directory, archiver=self.archiver, **options)

    def __enter__(self):
        self.store, self.host = self.opened.__enter__()
        return self

    def __exit__(self, *error):
        return self.opened.__exit__(*error)

    def apply(self, *operations):
        self.store.apply([log_entry(self.store.last_applied()[0] + 1, operations)])

    def fill(self, count, **options):
        fill(self.store, count, **options)
        self.store.flush()


def content(unit):
    """Sequences of a unit, after both files were compared."""
    data, index = unit.data_file.read_bytes(), unit.index_file.read_bytes()
    found = []
    for seq, offset, timestamp_ns, size in INDEX.iter_unpack(index):
        assert LENGTH.unpack_from(data, offset) == (size,)
        message = MsgProto.FromString(data[offset + LENGTH.size : offset + LENGTH.size + size])
        assert (message.sequence, message.timestamp) == (seq, timestamp_ns)
        found.append(seq)
    assert len(data) == sum(LENGTH.size + size for *_, size in INDEX.iter_unpack(index))
    return found


def stored(store):
    """Sequences of the first channel in LMDB, dead ones too."""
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


def test_encrypted_store(tmp_path):
    """O553: payloads are encrypted in the files, too, each for itself; everything else is as ever."""
    key = OperatorKey(b"k", cipher=Cipher.AES)
    with Archived(tmp_path, payloads=PayloadCipher(b"k"), operator_key=key) as archived:
        archived.apply(InitCluster("test-cluster", "t"), CreateChannel(1, "foo", Limits(MAX_MSGS, 0, 0)))
        archived.fill(49, per_block=7)
        assert [content(unit) for unit in archived.units] == [list(range(1, 11)), list(range(11, 21))]
        data = archived.units[0].data_file.read_bytes()
        (size,) = LENGTH.unpack_from(data)
        sealed = MsgProto.FromString(data[LENGTH.size : LENGTH.size + size]).data
        assert PayloadCipher("k").open("foo", sealed) == MsgProto.FromString(messages(1, 1)[0]).data


def test_nonces_of_archived_payloads(tmp_path):
    """O574: a recreated channel restarts at sequence 1 with the same key, so nonces must not derive from these."""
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


def test_units_are_written_when_all_of_them_is_removed(archived, tmp_path):
    """O550, O553: by count; what is removed of a unit that still has messages waits in the store."""
    archived.fill(49, per_block=7)
    assert [content(unit) for unit in archived.units] == [list(range(1, 11)), list(range(11, 21))]
    assert [unit.data_file.relative_to(tmp_path).as_posix() for unit in archived.units] == [
        "archive/foo/msgs.1.dat.bak",
        "archive/foo/msgs.11.dat.bak",
    ]
    assert set(range(21, 50)) <= set(stored(archived.store))
    archived.fill(7)
    assert content(archived.units[2]) == list(range(21, 31))


def test_messages_that_die_before_they_are_stored_are_archived(archived):
    """O553: a hundred messages come and go within one transaction."""
    archived.fill(1)  # the writer pauses behind it, and has all that follows at once
    archived.fill(300, per_block=100)
    assert [seq for unit in archived.units for seq in content(unit)] == list(range(1, 271))


def test_many_units_take_several_transactions(archived, monkeypatch):
    """Others become durable in between, and nothing else has to happen for the rest to follow."""
    monkeypatch.setattr("store.lmdb.archiver.TIME_BUDGET_S", 0)
    monkeypatch.setattr("store.archive.files.SLICES_MAX", 3)
    archived.apply(SetLimits(1, UNLIMITED))
    archived.fill(101, per_block=33)
    archived.apply(Expire(1, 102))
    archived.store.flush()
    assert len(archived.units) == 3
    archived.host.run_until(lambda: len(archived.units) == 10)
    assert [seq for unit in archived.units for seq in content(unit)] == list(range(1, 101))


def test_newest_unit_waits_for_its_successor(archived):
    """O550: a channel that is empty still has its newest unit; the next message ends it."""
    archived.fill(10)
    archived.apply(Expire(1, 11))
    archived.store.flush()
    assert archived.units == []
    assert stored(archived.store) == list(range(1, 11))
    archived.fill(1)
    assert [content(unit) for unit in archived.units] == [list(range(1, 11))]


def test_deletion_of_a_channel_archives_nothing_but_what_limits_took(archived, tmp_path):
    """O552: also when both come within one transaction."""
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


def test_files_of_an_earlier_channel_are_not_replaced(archived):
    """A script may have left them, or not be done with them."""
    for channel_id in (1, 2):
        archived.apply(SetLimits(channel_id, Limits(5, 0, 0)))
        fill(archived.store, 20, channel_id=channel_id)
        archived.apply(DeleteChannel(channel_id), CreateChannel(channel_id + 1, "foo", UNLIMITED))
        archived.store.flush()
    assert [unit.data_file.name for unit in archived.units] == ["msgs.1.dat.bak", "msgs.2.dat.bak"]


def test_units_are_the_same_after_a_restart(tmp_path):
    """O553: what is stored decides; names go on, too."""
    with Archived(tmp_path) as archived:
        archived.apply(InitCluster("test-cluster", "t"), CreateChannel(1, "foo", Limits(5, 0, 0)))
        archived.fill(24, per_block=8)
    with Archived(tmp_path) as again:
        again.fill(24, per_block=8)
    units = archived.units + again.units
    assert [content(unit) for unit in units] == [list(range(first, first + 10)) for first in (1, 11, 21, 31)]
    assert [unit.data_file.name for unit in units] == [f"msgs.{first}.dat.bak" for first in (1, 11, 21, 31)]


def test_removed_messages_are_archived_when_archiving_is_turned_on_later(tmp_path):
    """Messages still in the store are archived. Those already deleted leave no gap that blocks the archiver."""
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


def test_left_over_units_are_found_once_they_are_complete(tmp_path):
    """O552: a unit whose script has not ended is found after a crash, one that its script took away is not."""
    with Archived(tmp_path) as archived:
        archived.apply(InitCluster("test-cluster", "t"), CreateChannel(1, "foo", Limits(5, 0, 0)))
        archived.fill(46)
    first, second, third, fourth = archived.units
    first.done()
    second.data_file.unlink()
    third.data_file.rename(f"{third.data_file}.tmp")  # as between the two steps of giving names
    assert unfinished_slices(tmp_path) == [third, fourth]
    assert content(third) == list(range(21, 31))
    assert not second.mark.is_symlink()


def test_unit_that_was_written_before_a_crash_is_not_written_again(tmp_path, monkeypatch):
    """The files exist, but the transaction that deletes the messages was lost.

    Replaying the log produces the same unit.
    """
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


def test_full_disk_keeps_the_messages(archived, monkeypatch, caplog):
    """Messages that cannot be archived stay in the store until there is disk space. One line is logged."""
    real = os.statvfs
    monkeypatch.setattr(os, "statvfs", lambda path: os.statvfs_result((512, 512, 2**20, *([0] * 7))))
    archived.fill(49, per_block=7)
    archived.fill(10)
    assert archived.units == []
    assert stored(archived.store) == list(range(1, 60))
    monkeypatch.setattr("store.lmdb.archiver.ARCHIVE_RETRY_S", 0)
    archived.fill(1)
    monkeypatch.setattr(os, "statvfs", real)
    archived.apply()
    archived.store.flush()
    assert [seq for unit in archived.units for seq in content(unit)] == list(range(1, 31))
    assert caplog.text.count("No space left on device") == 1


def test_drain_archives_only_dead_messages_and_survives_a_restart(tmp_path):
    """O606: the next unit begins after the part."""
    with Archived(tmp_path) as archived:
        archived.apply(InitCluster("test-cluster", "t"), CreateChannel(1, "foo", Limits(5, 0, 0)))
        archived.fill(8)
        archived.archiver.drain(archived.store.state)
        archived.store.resume_work()
        archived.host.run_until(lambda: archived.units)
    with Archived(tmp_path) as again:
        again.fill(10)
    assert [content(unit) for unit in archived.units + again.units] == [[1, 2, 3], list(range(4, 14))]


def test_unit_that_does_not_fit_is_written_in_parts(archived, monkeypatch):
    """O606: each part waits for the script of the previous one. Deleting the channel writes the rest of the unit."""
    monkeypatch.setattr("store.lmdb.archiver.fits", lambda _directory, _size: False)
    monkeypatch.setattr("store.lmdb.archiver.ARCHIVE_RETRY_S", float("inf"))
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


def test_deletion_on_a_full_disk_reports_what_is_not_archived(archived, monkeypatch, caplog):
    """O607: the delete does not wait for room."""
    monkeypatch.setattr(os, "statvfs", lambda path: os.statvfs_result((512, 512, 2**20, *([0] * 7))))
    archived.fill(35)
    archived.apply(DeleteChannel(1))
    archived.store.flush()
    assert "are deleted with their channel: channel=foo first_seq=1 " in caplog.text


def test_disk_error_keeps_the_messages(archived, tmp_path, monkeypatch, caplog):
    """Files that did not become durable are removed, and made anew later."""

    def failing(_descriptor):
        raise OSError(errno.EIO, "Input/output error")

    with monkeypatch.context() as patched:
        patched.setattr(os, "fsync", failing)
        archived.fill(49, per_block=7)
    assert archived.units == []
    assert not [path for path in (tmp_path / "archive").rglob("*") if not path.is_dir()]
    assert caplog.text.count("channel=foo first_seq=1 last_seq=10 error=[Errno 5]") == 1
    monkeypatch.setattr("store.lmdb.archiver.ARCHIVE_RETRY_S", 0)
    archived.fill(1)
    assert [seq for unit in archived.units for seq in content(unit)] == list(range(1, 21))


def test_damaged_block_is_left_out(tmp_path, caplog):
    """The rest of the unit is archived, and nothing stops."""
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
