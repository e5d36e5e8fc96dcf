"""Backing up a surviving node: the backup has all of its data, and the node is unchanged."""

import json
import os
import shutil
from pathlib import Path

import pytest

from raft.errors import JournalInUseError, RaftError
from raft.journal.files import open_journal
from raft.journal.identity import lock_directory, read_identity
from server.errors import DataError
from server.storage.backup.restore import restore
from server.storage.backup.salvage import back_up_survivor
from server.storage.backup.verify import verify
from server.storage.directory.release import record_release
from server.storage.new_directory import Clustered
from server.storage.reencryption import reencrypt
from server.version import VERSION
from store.encryption.ciphers import Cipher
from store.encryption.key_file import open_key_file
from store.encryption.operator_key import OperatorKey
from store.errors import DirectoryInUseError, EncryptionKeyError, StoreError
from store.files.directory import DataDirectory
from store.lmdb.reading.check import check_file
from tests.support.commands.admin_process import in_process
from tests.unit.server.storage.backup.backups import INDEX, TERM, make_backup
from tests.unit.server.storage.backup.log_entries import NO_OP, published


def key(text: bytes = b"secret") -> OperatorKey:
    """Return a new operator key. Each key object can be used only once."""
    return OperatorKey(text, cipher=Cipher.AES, must_encrypt=None)


@pytest.fixture
def folder(tmp_path):
    """The data directory of a killed cluster member, with 30 messages in its store."""
    restore(make_backup(tmp_path), tmp_path / "data", Clustered(log_path=str(tmp_path / "log")))
    return tmp_path / "data"


def journal(folder: Path) -> Path:
    """Return the journal directory that belongs to the data directory."""
    return folder.parent / "log" / "test-cluster"


def log(folder: Path, *commands: bytes, term: int = TERM, operator_key: OperatorKey | None = None) -> None:
    """Append entries to the node's journal, each in a separate write."""
    identity = read_identity(journal(folder))
    assert identity is not None
    opened = open_journal(
        journal(folder),
        cluster_id=identity.cluster_id,
        node_id=identity.node_id,
        new_incarnation="0" * 32,
        segment_bytes=1 << 16,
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
    """Return the content of every file in the directories."""
    return {path: path.read_bytes() for folder in folders for path in folder.rglob("*") if path.is_file()}


def test_entries_only_in_the_journal_are_applied_and_reported_as_uncertain(folder, tmp_path):
    log(folder, published(31, 10), NO_OP, published(41, 5))
    before = contents(folder, tmp_path / "log")
    made = back_up_survivor(folder, tmp_path / "new")
    assert (made.index, made.messages) == (INDEX + 3, 45)
    assert (made.uncertain_from_index, made.uncertain_entries, made.uncertain_messages) == (INDEX + 1, 3, 15)
    assert contents(folder, tmp_path / "log") == before
    restore(tmp_path / "new", tmp_path / "alone")
    assert verify(tmp_path / "alone").messages == 45
    assert sorted(path.name for path in tmp_path.iterdir() if path.name.startswith(".")) == []


def test_cleanly_stopped_node_has_no_uncertain_entries(folder, tmp_path):
    made = back_up_survivor(folder, tmp_path / "new")
    assert (made.messages, made.uncertain_from_index, made.uncertain_entries, made.uncertain_messages) == (
        30,
        None,
        0,
        0,
    )


def test_running_node_is_refused(folder, tmp_path):
    lock = DataDirectory(folder)
    with pytest.raises(DirectoryInUseError):
        back_up_survivor(folder, tmp_path / "new")
    lock.unlock()
    descriptor = lock_directory(journal(folder))
    with pytest.raises(JournalInUseError):
        back_up_survivor(folder, tmp_path / "new")
    os.close(descriptor)
    back_up_survivor(folder, tmp_path / "new")


def test_moved_journal_must_be_given_as_log_path(folder, tmp_path):
    log(folder, published(31, 10))
    shutil.move(tmp_path / "log", tmp_path / "mounted")
    with pytest.raises(DataError, match="which does not exist"):
        back_up_survivor(folder, tmp_path / "new")
    assert back_up_survivor(folder, tmp_path / "new", log_path=tmp_path / "mounted").messages == 40


def test_journal_of_another_node_is_refused(folder, tmp_path):
    restore(tmp_path / "backup", tmp_path / "other", Clustered(log_path=str(tmp_path / "foreign")))
    with pytest.raises(DataError, match="does not belong to the store"):
        back_up_survivor(folder, tmp_path / "new", log_path=tmp_path / "foreign")


def test_encrypted_node_needs_its_key_and_the_backup_stays_encrypted(folder, tmp_path):
    reencrypt(folder, OperatorKey(b"secret", cipher=Cipher.AES), log_path=journal(folder).parent)
    log(folder, published(31, 10), operator_key=key())
    with pytest.raises(EncryptionKeyError, match="key required"):
        back_up_survivor(folder, tmp_path / "new")
    with pytest.raises(EncryptionKeyError, match="does not match"):
        back_up_survivor(folder, tmp_path / "new", operator_key=key(b"other"))
    assert back_up_survivor(folder, tmp_path / "new", operator_key=key()).messages == 40
    assert bytes([35]) * 500 not in (tmp_path / "new").read_bytes()
    assert verify(tmp_path / "new", key()).messages == 40


def test_corrupt_data_is_reported_as_lost_and_the_rest_is_kept(folder, tmp_path):
    log(folder, published(31, 10), published(41, 10), published(51, 10))
    for file, text in (
        (folder / "store" / "data.mdb", bytes([15]) * 400),
        (next(journal(folder).glob("*.segment")), bytes([45]) * 400),
    ):
        content = file.read_bytes()
        file.write_bytes(content.replace(text, b"x" + text[1:], 1))
    made = back_up_survivor(folder, tmp_path / "new")
    assert (made.messages, made.uncertain_messages) == (60, 20)
    assert "messages 41 to 50 of channel foo are lost" in str(made.losses)
    assert "messages 1 to 30 of channel foo are lost" in str(made.losses)  # they are one block
    assert f"dropped entries {INDEX + 2} to {INDEX + 3} of the journal" in str(made.losses)
    restore(tmp_path / "new", tmp_path / "salvaged")
    assert check_file(tmp_path / "salvaged/store/data.mdb").state.channels["foo"].last_seq == 60


def test_messages_of_a_later_leader_are_not_saved_across_a_lost_entry(folder, tmp_path):
    """The lost write may have replaced the entries before it."""
    log(folder, published(31, 10))
    log(folder, published(41, 10), published(51, 10), term=TERM + 1)
    file = next(journal(folder).glob("*.segment"))
    file.write_bytes(file.read_bytes().replace(bytes([45]) * 400, bytes(400), 1))
    assert back_up_survivor(folder, tmp_path / "new").messages == 40


def admin(*words):
    """Run a command that must succeed, and return its JSON and its stderr."""
    done = in_process(*map(str, words), "--json")
    assert done.status == 0, done.err
    return json.loads(done.out), done.err


@pytest.mark.spec("O557")
@pytest.mark.parametrize(("pattern", "kept"), [("*.segment", 30), ("identity.json", 40), ("encryption.keys", 30)])
@pytest.mark.parametrize("damage", [Path.unlink, lambda file: os.truncate(file, 0)], ids=["missing", "empty"])
def test_lost_journal_file_fails_verify_and_is_listed_by_a_salvage(folder, tmp_path, pattern, kept, damage):
    reencrypt(folder, OperatorKey(b"secret", cipher=Cipher.AES), log_path=journal(folder).parent)
    log(folder, published(31, 10), operator_key=key())
    damage(*journal(folder).glob(pattern))
    with pytest.raises((RaftError, StoreError), match="is damaged"):
        verify(folder, key())
    made = back_up_survivor(folder, tmp_path / "new", operator_key=key())
    assert made.messages == kept
    assert str(journal(folder)) in made.losses[0]


@pytest.mark.spec("O557", "O656")
@pytest.mark.parametrize(("name", "field"), [("diverged", "warnings"), ("0000000000000001.segment", "losses")])
def test_diverged_or_damaged_node_is_backed_up_only_as_a_survivor(folder, tmp_path, name, field):
    (journal(folder) / name).write_bytes(b"")
    words = ("backup", str(tmp_path / "new"), "--dir", str(folder))
    refused = in_process(*words)
    assert (refused.status, "use --survivor" in refused.err) == (1, True)
    report, complaints = admin(*words, "--survivor")
    assert report[field][0] in complaints


@pytest.mark.spec("O558")
def test_tools_warn_about_data_of_a_newer_release_until_a_rollback(folder, tmp_path):
    (journal(folder) / f"{VERSION}.release").rename(journal(folder) / "10.0.0.release")
    for words in (
        ("verify", folder),
        ("backup", tmp_path / "salvaged", "--dir", folder, "--survivor"),
        ("backup", tmp_path / "new", "--dir", folder),
        ("verify", tmp_path / "new"),
        ("restore", tmp_path / "new", "--dir", tmp_path / "restored"),
    ):
        report, complaints = admin(*words)
        assert "was written by release 10.0.0" in report["warnings"][0]
        assert report["warnings"][0] in complaints
    with pytest.raises(DataError, match="use the commands of release 10"):
        reencrypt(folder, OperatorKey(b"secret", cipher=Cipher.AES))
    record_release(journal(folder))
    assert verify(folder).warnings == []
