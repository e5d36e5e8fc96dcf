"""How a standby waits for the store, and what it logs."""

import asyncio
import logging
from types import SimpleNamespace

import pytest

from server.cluster.ft import standby as module
from server.cluster.ft.election import Heartbeat
from server.cluster.ft.standby import Standby
from tests.support.moved_loop import MovedLoop
from tests.unit.server.cluster.ft.stub_lock import StubLock, Threads

BEAT = Heartbeat(server_id="a", activated_ns=1, store_id="x")


class Waiting:
    """A standby whose `win` runs."""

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
        """In the loop, as the connection does it."""
        self.loop.call_soon(self.standby.on_heartbeat, heartbeat)
        self.loop.run()


@pytest.fixture
def waiting(monkeypatch, caplog):
    """Makes one for a lock."""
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


def test_wins_after_silence(waiting):
    """O452: not before."""
    server = waiting(StubLock(answer=True))
    server.loop.move(1.2)
    assert server.lock.tries == 0
    server.loop.move(0.1)
    assert server.won.result() is True


def test_heartbeats_keep_it_waiting(waiting):
    """O452: as long as the active server is heard, the lock is not tried."""
    server = waiting(StubLock(answer=True))
    for _ in range(20):
        server.loop.move(1)
        server.heard(BEAT)
        assert server.standby.has_active
    assert server.lock.tries == 0
    server.loop.move(1.3)
    assert server.won.result() is True


def test_taken_lock(waiting, caplog):
    """O452: it tries on at each interval; the line comes at growing ones, up to a minute."""
    server = waiting(StubLock())
    server.loop.move(100)
    assert server.lock.tries == 80
    assert [record.message for record in caplog.records] == [
        "ft: unable to get store lock at this time, going back to standby"
    ] * 7
    server.lock.answer = True
    server.loop.move(1.3)
    assert server.won.result() is True


def test_lock_that_cannot_be_tried(waiting, caplog):
    """O453: told as an error, and tried again."""
    server = waiting(StubLock(answer=PermissionError("not yours")))
    server.loop.move(1.3)
    assert [(record.levelname, record.message) for record in caplog.records] == [
        ("ERROR", "ft: error attempting to get the store lock: not yours")
    ]
    server.lock.answer = True
    server.loop.move(1.3)
    assert server.won.result() is True


def test_without_nats_it_does_not_try(waiting):
    """Without NATS a standby could serve no clients. After it reconnects, it first listens for heartbeats."""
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


def test_orderly_end_of_the_active_server(waiting):
    """The lock is tried at once."""
    server = waiting(StubLock(answer=True))
    server.heard(BEAT)
    server.heard(Heartbeat(server_id="a", activated_ns=1, is_last=True))
    assert server.won.result() is True


def test_faster_standby(waiting, caplog):
    """A standby that receives the new active server's heartbeat while it tries the lock logs nothing."""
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


@pytest.mark.parametrize(("answer", "releases"), [(True, 1), (False, 0)])
def test_gives_up_while_the_share_hangs(waiting, answer, releases):
    """O458: at once; a lock that still comes is given back."""
    server = waiting(StubLock(answer=answer))
    server.threads.hangs = True
    server.loop.move(1.3)
    assert not server.won.done()
    server.loop.call_soon(server.standby.cancel)
    server.loop.run()
    assert server.won.result() is False
    server.threads.go_on()
    assert server.lock.releases == releases


def test_share_that_is_not_mounted(waiting, caplog):
    """O460: the problem is logged while the active server is still serving.

    The empty mount point is never served, but the mounted share is.
    """
    server = waiting(StubLock(answer=True, store_id=""))
    server.heard(BEAT)
    assert [record.levelname for record in caplog.records] == ["ERROR"]
    assert "server a was using: is the shared file system mounted?" in caplog.text
    server.loop.move(60)
    assert not server.won.done()
    assert server.lock.releases == server.lock.tries > 0
    server.lock.data = "x"
    server.loop.move(1.3)
    assert server.won.result() is True
