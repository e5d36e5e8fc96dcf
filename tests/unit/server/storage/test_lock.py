"""The lock of a data directory, as an FT group uses it."""

import os
import sys
from pathlib import Path

import pytest

from raft.journal.files import open_journal
from server.storage.location import JOURNAL_DIRECTORY
from server.storage.lock import FileLock
from store.errors import LockLostError

if sys.platform == "linux":
    import fcntl


def test_one_has_it(tmp_path):
    """O455: the other one gets it when it is free."""
    lock, other = FileLock(tmp_path), FileLock(tmp_path)
    assert lock.acquire()
    assert not other.acquire()
    lock.renew()
    lock.release()
    assert other.acquire()
    other.release()


def test_standby_opens_nothing_else(tmp_path):
    """O460: after tries there is only the file of the lock."""
    lock = FileLock(tmp_path / "new")
    assert lock.acquire()
    assert lock.store_id() == ""
    assert [path.name for path in (tmp_path / "new").iterdir()] == ["store.lock"]
    lock.release()


def test_id_of_the_data(tmp_path):
    """The journal's; one that cannot be read is for the recovery to explain."""
    journal = tmp_path / JOURNAL_DIRECTORY
    journal.mkdir()
    opened = open_journal(journal, cluster_id="c", node_id="n", new_incarnation="a" * 32, is_synced=False)
    opened.files.close()
    assert FileLock(tmp_path).store_id() == "a" * 32
    (journal / "identity.json").write_text("{}")
    assert FileLock(tmp_path).store_id() is None


@pytest.mark.skipif(sys.platform != "linux", reason="the lock is taken away by way of /proc")
def test_another_server_had_the_lock_meanwhile(tmp_path):
    """A file server gave the lock to another server during an outage.

    Reacquiring the lock does not help, because the data has changed.
    """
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


def test_lock_is_looked_at_before_a_write_that_comes_late(tmp_path, monkeypatch):
    """O455: a server that hung may have been replaced, so it checks the lock before it writes.

    A server that renews the lock in time, or is not in an FT group, skips the check.
    """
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
def test_file_of_the_lock_is_removed(tmp_path, is_replaced):
    """Without its file, the lock no longer excludes other servers."""
    lock, other = FileLock(tmp_path), FileLock(tmp_path)
    assert lock.acquire()
    (tmp_path / "store.lock").unlink()
    if is_replaced:
        assert other.acquire()
    with pytest.raises(LockLostError):
        lock.renew()
