"""Covers store/sql/lock_keeper.py: one server per database (O459, O524), and a quick start after one was killed."""

import subprocess
import sys
import threading

import pytest

from store.errors import DirectoryInUseError, LockLostError
from store.sql.lock_keeper import LockKeeper, has_exited, process_name
from store.sql.lock_row import LockRow
from tests.support.stores.databases import created
from tests.unit.store.builders import opened
from tests.unit.store.places import Tables

DEADLINE_S = 20.0


@pytest.fixture
def child():
    """Yield a running child process."""
    with subprocess.Popen([sys.executable, "-c", "input()"], stdin=subprocess.PIPE) as process:
        yield process
        process.kill()


@pytest.mark.linux
def test_process_name_shows_whether_its_process_is_alive(child):
    name = process_name(child.pid)
    assert 0 < len(name) <= 30
    assert not has_exited(name)
    assert not has_exited(process_name())
    child.kill()
    child.wait()
    assert has_exited(name)
    assert not has_exited("elsewhere.1.1")
    assert not has_exited("owner of the original")


@pytest.mark.slow
def test_lock_of_a_dead_local_process_is_taken_at_once(child, monkeypatch):
    monkeypatch.setattr("store.sql.lock_row.LOCK_POLL_INTERVAL_S", 1000.0)
    tables = Tables("postgres", created("postgres"))
    database = tables.connect()
    assert LockRow(database, process_name(child.pid)).acquire()
    child.kill()
    child.wait()
    with opened(tables) as (store, _):
        assert store.last_applied() == (0, 0)
    database.close()


@pytest.mark.slow
def test_lock_of_a_running_server_is_respected():
    tables = Tables("postgres", created("postgres"))
    database = tables.connect()
    other = LockRow(database, "other")
    assert other.acquire()
    is_over = threading.Event()

    def renew():
        while not is_over.wait(0.05):
            other.renew()

    thread = threading.Thread(target=renew)
    thread.start()
    try:
        with (
            pytest.raises(DirectoryInUseError, match=r'^store \w+ database "\w+" at \S+ is in use by another process$'),
            opened(tables),
        ):
            pass
    finally:
        is_over.set()
        thread.join()
        database.close()


@pytest.mark.spec("O459")
@pytest.mark.slow
def test_store_lock_is_exclusive_on_systems_without_proc(monkeypatch):
    """Windows and macOS have no /proc from which to identify a process."""
    monkeypatch.setattr("store.sql.lock_keeper.process_name", lambda _pid=None: "")
    tables = Tables("postgres", created("postgres"))
    database = tables.connect()
    first, other = (LockKeeper(database, lambda _error: None) for _ in range(2))
    first.take()
    with pytest.raises(DirectoryInUseError):
        other.take()
    first.release()
    other.take()
    other.release()
    database.close()


@pytest.mark.slow
def test_server_that_lost_the_lock_is_notified(monkeypatch):
    monkeypatch.setattr("store.sql.lock_keeper.RENEWAL_S", 0.01)
    tables = Tables("postgres", created("postgres"))
    database = tables.connect()
    told, errors = threading.Event(), []

    def lost(error):
        errors.append(error)
        told.set()

    keeper = LockKeeper(database, lost)
    keeper.take()
    with database.transaction() as connection:
        connection.execute("UPDATE StoreLock SET id='other'")
    assert told.wait(DEADLINE_S)
    assert isinstance(errors[0], LockLostError)
    keeper.release()
    with database.transaction() as connection:
        assert connection.rows("SELECT id FROM StoreLock") == [("other",)]
    database.close()
