"""How a standby waits for the store, and what it logs."""

import asyncio
import logging
from types import SimpleNamespace

import pytest

from server.cluster.ft import standby as module
from server.cluster.ft.election import Heartbeat
from server.cluster.ft.standby import Standby
from tests.support.clocks.moved_loop import MovedLoop
from tests.unit.server.cluster.ft.stub_lock import StubLock, Threads

BEAT = Heartbeat(server_id="a", activated_ns=1, store_id="x")


class Waiting:
    """A standby that is waiting for the store lock."""

    def __init__(self, lock, monkeypatch):
        self.loop, self.lock, self.threads = MovedLoop(), lock, Threads()
        self.is_connected = True
        monkeypatch.setattr(module, "start_in_thread", self.threads.begin)
        clock = SimpleNamespace(monotonic_ns=lambda: self.loop.now_ns)
        self.standby = Standby(lock, clock, lambda: 0.5, connection=self)
        self.standby.connected()
        self.won = asyncio.Task(self.standby.acquire_lock(), loop=self.loop)
        self.loop.run()

    def heard(self, heartbeat):
        """Deliver a heartbeat on the event loop, as the NATS connection does."""
        self.loop.call_soon(self.standby.on_heartbeat, heartbeat)
        self.loop.run()


@pytest.fixture
def waiting(monkeypatch, caplog):
    """Yield a function that creates a waiting standby for a lock."""
    caplog.set_level(logging.INFO)
    made = []

    def make(lock):
        made.append(Waiting(lock, monkeypatch))
        return made[-1]

    yield make
    for server in made:
        server.loop.call_soon(server.standby.cancel)
        server.loop.run()
        assert server.won.done()
        assert server.loop.errors == []


@pytest.mark.spec("O452")
def test_standby_takes_the_lock_only_after_the_heartbeat_timeout(waiting):
    server = waiting(StubLock(answer=True))
    server.loop.move(1.2)
    assert server.lock.tries == 0
    server.loop.move(0.1)
    assert server.won.result() is True


@pytest.mark.spec("O452")
def test_standby_does_not_try_the_lock_while_heartbeats_arrive(waiting):
    server = waiting(StubLock(answer=True))
    for _ in range(20):
        server.loop.move(1)
        server.heard(BEAT)
        assert server.standby.has_active
    assert server.lock.tries == 0
    server.loop.move(1.3)
    assert server.won.result() is True


@pytest.mark.spec("O452")
def test_held_lock_is_retried_at_every_interval_and_logged_with_backoff(waiting, caplog):
    server = waiting(StubLock())
    server.loop.move(100)
    assert server.lock.tries == 80
    assert [record.message for record in caplog.records] == [
        "ft: unable to get store lock at this time, going back to standby"
    ] * 7
    server.lock.answer = True
    server.loop.move(1.3)
    assert server.won.result() is True


@pytest.mark.spec("O453")
def test_lock_error_is_logged_and_retried(waiting, caplog):
    server = waiting(StubLock(answer=PermissionError("not yours")))
    server.loop.move(1.3)
    assert [(record.levelname, record.message) for record in caplog.records] == [
        ("ERROR", "ft: error attempting to get the store lock: not yours")
    ]
    server.lock.answer = True
    server.loop.move(1.3)
    assert server.won.result() is True


def test_standby_does_not_try_the_lock_while_nats_is_unreachable(waiting):
    """Without NATS the standby could serve no clients. After a reconnect, it first listens for heartbeats."""
    server = waiting(StubLock(answer=True))
    server.is_connected = False
    server.loop.move(60)
    assert server.lock.tries == 0
    server.is_connected = True
    server.loop.call_soon(server.standby.connected)
    server.loop.move(1.2)
    assert server.lock.tries == 0
    server.loop.move(0.1)
    assert server.won.result() is True


def test_standby_takes_over_immediately_after_a_graceful_stop(waiting):
    server = waiting(StubLock(answer=True))
    server.heard(BEAT)
    server.heard(Heartbeat(server_id="a", activated_ns=1, is_last=True))
    assert server.won.result() is True


def test_losing_the_lock_to_a_faster_standby_is_not_logged(waiting, caplog):
    server = waiting(StubLock())
    server.threads.hangs = True
    server.loop.move(1.3)
    server.heard(Heartbeat(server_id="b", activated_ns=2))
    server.threads.hangs = False
    server.threads.go_on()
    server.loop.run()
    assert server.lock.tries == 1
    assert server.standby.has_active
    assert caplog.records == []


@pytest.mark.spec("O458")
@pytest.mark.parametrize(("answer", "releases"), [(True, 1), (False, 0)])
def test_cancel_returns_while_the_lock_attempt_hangs_and_releases_a_late_lock(waiting, answer, releases):
    server = waiting(StubLock(answer=answer))
    server.threads.hangs = True
    server.loop.move(1.3)
    assert not server.won.done()
    server.loop.call_soon(server.standby.cancel)
    server.loop.run()
    assert server.won.result() is False
    server.threads.go_on()
    assert server.lock.releases == releases


@pytest.mark.spec("O460", "O928")
def test_standby_does_not_activate_on_an_unmounted_share(waiting, caplog):
    """It logs an error at the first heartbeat, and activates once the shared file system is mounted."""
    server = waiting(StubLock(answer=True, store_id=""))
    server.heard(BEAT)
    assert [record.levelname for record in caplog.records] == ["ERROR"]
    assert "server a was using: is the shared file system mounted?" in caplog.text
    server.loop.move(60)
    assert not server.won.done()
    assert server.lock.tries == 0  # that would create a lock file
    server.lock.data = "x"
    server.loop.move(1.3)
    assert server.won.result() is True


@pytest.mark.spec("O460")
def test_standby_knows_of_another_store_until_the_share_is_mounted(waiting):
    server = waiting(StubLock(answer=True, store_id=""))
    assert not server.standby.has_other_store
    server.heard(BEAT)
    assert server.standby.has_other_store

    server.lock.data = "x"
    server.heard(BEAT)
    assert not server.standby.has_other_store

    # A share that is unmounted later is noticed only by an attempt to take over.
    server.lock.data = ""
    server.loop.move(1.3)
    assert server.standby.has_other_store
    server.lock.data = "x"
    server.heard(BEAT)
    assert not server.standby.has_other_store
