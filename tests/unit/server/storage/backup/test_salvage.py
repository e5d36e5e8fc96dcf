"""Covers server/storage/backup/salvage.py: the backup has all of a stopped node's data, and the node is unchanged."""

import os
import shutil
from pathlib import Path

import pytest

from raft.errors import JournalInUseError
from raft.journal.files import open_journal
from raft.journal.identity import lock_directory, read_identity
from raft.journal.log import LogEntry
from server.errors import DataError
from server.storage.backup.reencryption import reencrypt
from server.storage.backup.restore import restore
from server.storage.backup.salvage import back_up_survivor, consistent_prefix
from server.storage.backup.verify import verify
from server.storage.new_directory import Clustered
from store.encryption.ciphers import Cipher
from store.encryption.key_file import open_key_file
from store.encryption.operator_key import OperatorKey
from store.entries import entry
from store.errors import DirectoryInUseError, EncryptionKeyError
from store.files.directory import DataDirectory
from store.lmdb.check import check_file
from tests.unit.server.storage.backup.backups import INDEX, TERM, make_backup
from tests.unit.store.builders import append, messages

NO_OP, REGULAR = b"\x01", b"\x00"


def key(text: bytes = b"secret") -> OperatorKey:
    """An operator's key; it is for one use."""
    return OperatorKey(text, cipher=Cipher.AES, must_encrypt=None)


def published(first: int, count: int) -> bytes:
    """The command of an entry with messages of channel foo."""
    operation, block = append(1, first, messages(first, count, size=500))
    return REGULAR + b"".join(entry.encode([operation], [block], time_ns=1))


@pytest.fixture
def folder(tmp_path):
    """A member of a cluster, which was killed: its store has 30 messages."""
    restore(make_backup(tmp_path), tmp_path / "data", Clustered(log_path=str(tmp_path / "log")))
    return tmp_path / "data"


def journal(folder: Path) -> Path:
    """Where the fixture's log is."""
    return folder.parent / "log" / "test-cluster"


def log(folder: Path, *commands: bytes, term: int = TERM, operator_key: OperatorKey | None = None) -> None:
    """Add entries to its log, each written on its own."""
    identity = read_identity(journal(folder))
    assert identity is not None
    opened = open_journal(
        journal(folder),
        cluster_id=identity.cluster_id,
        node_id=identity.node_id,
        new_incarnation="0" * 32,
        cipher=open_key_file(journal(folder), operator_key),
    )
    for command in commands:
        opened.log.add(command, opened.log[-1][1] + 1, term)
        group = opened.log.take()
        assert group is not None
        opened.files.write(group)
        opened.log.done(group)
    opened.files.close()


def contents(*folders: Path) -> dict[Path, bytes]:
    """All files."""
    return {path: path.read_bytes() for folder in folders for path in folder.rglob("*") if path.is_file()}


def test_entries_that_only_the_log_has_are_applied(folder, tmp_path):
    """The backup has them, says how many they are, and is one like any other; nothing of the node is changed."""
    log(folder, published(31, 10), NO_OP, published(41, 5))
    before = contents(folder, tmp_path / "log")
    made = back_up_survivor(folder, tmp_path / "new")
    assert (made.index, made.messages) == (INDEX + 3, 45)
    assert (made.uncertain_from_index, made.uncertain_entries, made.uncertain_messages) == (INDEX + 1, 3, 15)
    assert contents(folder, tmp_path / "log") == before
    restore(tmp_path / "new", tmp_path / "alone")
    assert verify(tmp_path / "alone").messages == 45
    assert sorted(path.name for path in tmp_path.iterdir() if path.name.startswith(".")) == []


def test_node_that_ended_in_order_has_nothing_uncertain(folder, tmp_path):
    """Its store has all that its log has."""
    made = back_up_survivor(folder, tmp_path / "new")
    assert (made.messages, made.uncertain_from_index, made.uncertain_entries, made.uncertain_messages) == (
        30,
        None,
        0,
        0,
    )


def test_running_node_is_refused(folder, tmp_path):
    """A running node is detected by the lock on its data directory or on its log."""
    lock = DataDirectory(folder)
    with pytest.raises(DirectoryInUseError):
        back_up_survivor(folder, tmp_path / "new")
    lock.unlock()
    descriptor = lock_directory(journal(folder))
    with pytest.raises(JournalInUseError):
        back_up_survivor(folder, tmp_path / "new")
    os.close(descriptor)
    back_up_survivor(folder, tmp_path / "new")


def test_log_that_lies_elsewhere(folder, tmp_path):
    """The disk is in another machine; without its log the store alone would lack what was acknowledged last."""
    log(folder, published(31, 10))
    shutil.move(tmp_path / "log", tmp_path / "mounted")
    with pytest.raises(DataError, match="which does not exist"):
        back_up_survivor(folder, tmp_path / "new")
    assert back_up_survivor(folder, tmp_path / "new", log_path=tmp_path / "mounted").messages == 40


def test_log_of_another_node_is_refused(folder, tmp_path):
    """Its entries may follow those of the store, and be others."""
    restore(tmp_path / "backup", tmp_path / "other", Clustered(log_path=str(tmp_path / "foreign")))
    with pytest.raises(DataError, match="does not belong to the store"):
        back_up_survivor(folder, tmp_path / "new", log_path=tmp_path / "foreign")


def test_encrypted_node(folder, tmp_path):
    """It needs the key, and what is added to the store is encrypted, too."""
    reencrypt(folder, OperatorKey(b"secret", cipher=Cipher.AES))
    log(folder, published(31, 10), operator_key=key())
    with pytest.raises(EncryptionKeyError, match="key required"):
        back_up_survivor(folder, tmp_path / "new")
    with pytest.raises(EncryptionKeyError, match="does not match"):
        back_up_survivor(folder, tmp_path / "new", operator_key=key(b"other"))
    assert back_up_survivor(folder, tmp_path / "new", operator_key=key()).messages == 40
    assert bytes([35]) * 500 not in (tmp_path / "new").read_bytes()
    assert verify(tmp_path / "new", key()).messages == 40


def test_damage_costs_only_what_it_hit(folder, tmp_path, caplog):
    """A block of the store, and the last entry but one: each loss is logged, and the rest is there."""
    log(folder, published(31, 10), published(41, 10), published(51, 10))
    for file, text in (
        (folder / "store" / "data.mdb", bytes([15]) * 400),
        (next(journal(folder).glob("*.segment")), bytes([45]) * 400),
    ):
        content = file.read_bytes()
        file.write_bytes(content.replace(text, b"x" + text[1:], 1))
    made = back_up_survivor(folder, tmp_path / "new")
    assert (made.messages, made.uncertain_messages) == (40, 10)
    assert "messages 1 to 30 of channel foo are lost" in caplog.text  # they are one block
    assert f"dropped entries {INDEX + 2} to {INDEX + 3} of the journal" in caplog.text
    assert check_file(tmp_path / "new").state.channels["foo"].last_seq == 40


@pytest.mark.parametrize(
    ("entries", "kept"),
    [
        ([(REGULAR, 5), (REGULAR, 5)], 2),
        ([(REGULAR, 5), (NO_OP, 6), (REGULAR, 6)], 3),
        ([(REGULAR, 5), (REGULAR, 6)], 1),  # the leader of term 6 had another entry before this one
        ([(REGULAR, 4)], 0),  # the store got a copy of a later state
    ],
)
def test_entries_of_another_log_are_left_out(entries, kept):
    """Where damage hides that entries were replaced, their terms reveal it."""
    given = [LogEntry(command, 10 + place, term) for place, (command, term) in enumerate(entries)]
    assert list(consistent_prefix(given, 5)) == given[:kept]
