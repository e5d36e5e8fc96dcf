"""The lock of a data directory, as an FT group uses it."""

import os
import sys
from pathlib import Path

import pytest

from raft.journal.files import open_journal
from server.storage.directory.location import JOURNAL_DIRECTORY
from server.storage.lock import FileLock
from store.errors import LockLostError

if sys.platform == "linux":
    import fcntl


@pytest.mark.spec("O455")
def test_lock_is_exclusive_until_released(tmp_path):
    lock, other = FileLock(tmp_path), FileLock(tmp_path)
    assert lock.acquire()
    assert not other.acquire()
    lock.renew()
    lock.release()
    assert other.acquire()
    other.release()


@pytest.mark.spec("O460")
def test_acquiring_creates_only_the_lock_file(tmp_path):
    lock = FileLock(tmp_path / "new")
    assert lock.acquire()
    assert lock.store_id() == ""
    assert [path.name for path in (tmp_path / "new").iterdir()] == ["store.lock"]
    lock.release()


def test_store_id_is_the_journals_incarnation_or_none_if_unreadable(tmp_path):
    journal = tmp_path / JOURNAL_DIRECTORY
    journal.mkdir()
    opened = open_journal(journal, cluster_id="c", node_id="n", new_incarnation="a" * 32, is_synced=False)
    opened.files.close()
    assert FileLock(tmp_path).store_id() == "a" * 32
    (journal / "identity.json").write_text("{}")
    assert FileLock(tmp_path).store_id() is None


@pytest.mark.skipif(sys.platform != "linux", reason="the lock is taken away by way of /proc")
def test_renewal_fails_if_another_server_held_the_lock_meanwhile(tmp_path):
    lock, other = FileLock(tmp_path), FileLock(tmp_path)
    assert lock.acquire()
    (descriptor,) = [
        int(link.name) for link in Path("/proc/self/fd").iterdir() if os.path.realpath(link) == f"{tmp_path}/store.lock"
    ]
    fcntl.flock(descriptor, fcntl.LOCK_UN)
    assert other.acquire()
    other.release()
    with pytest.raises(LockLostError):
        lock.renew()


@pytest.mark.spec("O455")
def test_store_lock_is_verified_before_a_write_if_its_renewal_is_overdue(tmp_path, monkeypatch):
    """A server that hung may have been replaced in the meantime."""
    now_s = [0.0]
    monkeypatch.setattr("store.files.directory.uptime_ns", lambda: round(now_s[0] * 1e9))
    lock = FileLock(tmp_path)
    assert lock.acquire()
    (tmp_path / "store.lock").rename(tmp_path / "away")
    now_s[0] = 100
    lock.held.guard()
    (tmp_path / "away").rename(tmp_path / "store.lock")
    lock.renew()
    (tmp_path / "store.lock").unlink()
    now_s[0] = 102
    lock.held.guard()
    now_s[0] = 102.1
    with pytest.raises(LockLostError):
        lock.held.guard()


@pytest.mark.parametrize("is_replaced", [True, False])
def test_renewal_fails_if_the_lock_file_was_removed(tmp_path, is_replaced):
    lock, other = FileLock(tmp_path), FileLock(tmp_path)
    assert lock.acquire()
    (tmp_path / "store.lock").unlink()
    if is_replaced:
        assert other.acquire()
    with pytest.raises(LockLostError):
        lock.renew()
