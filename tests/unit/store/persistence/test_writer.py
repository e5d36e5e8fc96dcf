"""The writer thread: writing a batch, signalling, pausing, and exiting after a failure."""

import threading
from types import SimpleNamespace

import lmdb
import pytest

from store.errors import LockLostError, WriteError
from store.lmdb.backend import LmdbBackend
from store.lmdb.environment import StoreIdentity, open_environment
from store.persistence import writer as writer_module
from store.persistence.writer import Writer
from tests.unit.store.builders import SETUP, Machine, messages

DEADLINE_S = 20
LONG_PAUSE_S = 3600
NOTHING_S = 0.1
"""How long a test waits to confirm that nothing happens."""


@pytest.fixture
def backend(tmp_path):
    backend = LmdbBackend(open_environment(tmp_path, StoreIdentity("c", "n", "i"), is_synced=False), tmp_path)
    yield backend
    backend.close()


def transaction(backend, index):
    return backend.collect(Machine(*SETUP).state, index, 1)


@pytest.mark.timeout(60)
def test_writer_pauses_after_a_transaction_unless_a_caller_waits(backend, monkeypatch):
    monkeypatch.setattr(writer_module, "WRITE_PAUSE_S", LONG_PAUSE_S)
    woken = threading.Semaphore(0)
    writer = Writer(backend.place, woken.release)
    for index in (1, 2):
        assert writer.is_idle
        writer.submit(transaction(backend, index))
        assert not writer.is_idle
        assert woken.acquire(timeout=DEADLINE_S)
        assert [committed.index for committed in writer.take_events()] == [index]
        assert not woken.acquire(timeout=NOTHING_S)
        assert not writer.is_idle
        writer.wait()
        assert writer.take_events() == []
        assert woken.acquire(timeout=DEADLINE_S)
    assert writer.is_idle
    writer.submit(transaction(backend, 3))
    writer.stop()
    assert backend.load()[1] == 3


@pytest.mark.spec("O455")
def test_nothing_is_written_after_the_store_lock_is_lost(backend):

    def refuse() -> None:
        raise LockLostError("/d")

    writer = Writer(backend.place, lambda: None, directory=SimpleNamespace(guard=refuse))
    writer.submit(transaction(backend, 1))
    writer.wait()
    assert writer.take_events() == []
    assert isinstance(writer.failure.reason, LockLostError)
    assert backend.load()[1] == 0
    writer.stop()


def test_failure_is_reported_and_stops_the_writer_thread(tmp_path, monkeypatch):
    monkeypatch.setattr("store.lmdb.environment.MAP_MAX_BYTES", 1 << 20)
    environment = open_environment(tmp_path, StoreIdentity("c", "n", "i"), is_synced=False)
    backend = LmdbBackend(environment, tmp_path)
    writer = Writer(backend.place, lambda: None)
    machine = Machine(*SETUP)
    machine.publish(1, messages(1, 1, size=2 << 20))
    writer.submit(backend.collect(machine.state, 1, 1))
    writer.wait()
    assert writer.take_events() == []
    assert isinstance(writer.failure, WriteError)
    assert isinstance(writer.failure.reason, lmdb.MapFullError)
    assert writer.failure.path == str(tmp_path / "data.mdb")
    assert not writer.is_idle
    writer.stop()
    backend.close()
