"""Creating a backup: it contains everything that was acknowledged, or it fails with a reason."""

import os

import pytest

from raft.journal.files import open_journal
from raft.journal.identity import read_identity
from raft.journal.reader import read_last_index
from server.errors import DataError, UnavailableError
from server.storage.backup import create
from server.storage.backup.restore import restore
from server.storage.backup.verify import verify
from store.errors import CorruptionError, ForeignDirectoryError
from store.files.directory import DataDirectory
from tests.unit.server.storage.backup import backups
from tests.unit.server.storage.backup.log_entries import log_one_more


@pytest.fixture
def folder(tmp_path):
    """The data directory of a server that shut down cleanly."""
    restore(backups.make_backup(tmp_path), tmp_path / "data")
    return tmp_path / "data"


def test_stopped_server_is_backed_up_completely(folder, tmp_path):
    file = tmp_path / "new"
    file.write_text("old")
    made = backups.back_up(folder, file)
    assert (made.index, made.messages, made.created[-1]) == (backups.INDEX, 30, "Z")
    assert verify(file) == made
    assert file.stat().st_mode & 0o777 == 0o600
    assert sorted(path.name for path in tmp_path.iterdir()) == ["backup", "copied", "data", "new", "source"]


def test_killed_server_whose_store_is_behind_its_journal_is_refused(folder, tmp_path):
    log_one_more(folder)
    file = tmp_path / "new"
    file.write_text("old")
    with pytest.raises(DataError, match=r"entry 77 in its store and needs entry 78.*: start the server.*is ready$"):
        backups.back_up(folder, file)
    assert file.read_text() == "old"
    assert verify(folder).journal_last_index == backups.INDEX + 1


@pytest.mark.spec("O975")
def test_pause_between_transactions_does_not_count_towards_the_timeout(folder, tmp_path, monkeypatch):
    indexes = [backups.INDEX, backups.INDEX - 1, backups.INDEX - 1]
    monkeypatch.setattr(create, "read_applied", lambda _, _user: (None, indexes.pop()))
    lock = DataDirectory(folder)
    assert backups.back_up(folder, tmp_path / "new").index == backups.INDEX
    assert not indexes
    lock.unlock()


def test_backup_times_out_if_the_last_entry_is_never_committed(folder, tmp_path, monkeypatch):
    monkeypatch.setattr(create, "POSTPONED_MAX_S", 0)
    log_one_more(folder)
    lock = DataDirectory(folder)
    with pytest.raises(UnavailableError, match=r"needs entry 78, which was not committed within 0 s"):
        backups.back_up(folder, tmp_path / "new")
    lock.unlock()


def test_backup_does_not_wait_for_an_entry_that_a_new_leader_truncated(folder, tmp_path, monkeypatch):
    log_one_more(folder)
    lock = DataDirectory(folder)
    found = []

    def read_and_cut_off(directory):
        found.append(read_last_index(directory))
        if len(found) == 1:
            identity = read_identity(directory)
            opened = open_journal(
                directory, cluster_id=identity.cluster_id, node_id=identity.node_id, new_incarnation="0" * 32
            )
            opened.log.deleteEntriesFrom(len(opened.log) - 1)
            opened.files.write(opened.log.take())
            opened.files.close()
        return found[-1]

    monkeypatch.setattr(create, "read_last_index", read_and_cut_off)
    monkeypatch.setattr(create, "JOURNAL_INTERVAL_S", 0)
    monkeypatch.setattr(create, "POSTPONED_MAX_S", 0)
    assert backups.back_up(folder, tmp_path / "new", wait_s=60).index == backups.INDEX
    assert found == [backups.INDEX + 1, backups.INDEX]
    lock.unlock()


def test_directory_without_a_store_is_refused(tmp_path):
    for path in (tmp_path, tmp_path / "absent"):
        with pytest.raises(DataError, match="MEMORY"):
            backups.back_up(path, tmp_path / "new")
    (tmp_path / "server.dat").touch()
    with pytest.raises(ForeignDirectoryError):
        backups.back_up(tmp_path, tmp_path / "new")


def test_truncated_or_corrupt_store_is_refused(folder, tmp_path):
    data = folder / "store" / "data.mdb"
    content = data.read_bytes()
    os.truncate(data, 5 * 4096)
    with pytest.raises(CorruptionError):
        backups.back_up(folder, tmp_path / "new")
    at = content.index(bytes([15]) * 400)
    data.write_bytes(content[:at] + b"x" + content[at + 1 :])
    for act in (verify, lambda path: backups.back_up(path, tmp_path / "new")):
        with pytest.raises(CorruptionError, match="checksum") as caught:
            act(folder)
        assert str(folder) in str(caught.value)
    assert not (tmp_path / "new").exists()
