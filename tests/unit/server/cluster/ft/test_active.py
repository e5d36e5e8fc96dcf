"""What the active server of an FT group announces, and when it exits."""

from types import SimpleNamespace

import pytest

from server.cluster.ft import active as module
from server.cluster.ft.active import Active
from server.cluster.ft.election import Heartbeat
from store.errors import LockLostError
from tests.support.moved_loop import MovedLoop
from tests.unit.server.cluster.ft.stub_lock import StubLock, Threads

LOST = "lost store lock, aborting"


class Serving:
    """An active server that beats."""

    def __init__(self, lock, monkeypatch):
        self.loop, self.lock, self.threads = MovedLoop(), lock, Threads()
        self.sent, self.lost = [], []
        self.is_connected = True
        monkeypatch.setattr(module, "start_in_thread", self.threads.begin)
        self.suspended_ns = 0
        clock = SimpleNamespace(
            monotonic_ns=lambda: self.loop.now_ns,
            uptime_ns=lambda: self.loop.now_ns + self.suspended_ns,
            now_ns=lambda: 5,
        )
        self.active = Active(lock, clock, lambda: 0.5, self.loop, server_id="me", group=self)
        self.loop.call_soon(self.active.beat)
        self.loop.run()

    def send(self, heartbeat):
        self.sent.append(heartbeat)
        return self.is_connected

    def abort(self, error):
        self.lost.append(str(error))
        self.active.stop_heartbeats()  # the process ends there


@pytest.fixture
def serving(monkeypatch):
    """One with a lock that stays."""
    server = Serving(StubLock(), monkeypatch)
    yield server
    assert server.loop.errors == []


def test_beats_each_second(serving):
    """O452: at once, then every second; with the id of the data as soon as they are open; never again after `rest`."""
    serving.loop.move(2)
    serving.active.serve("x")
    serving.loop.move(1)
    assert [heartbeat.store_id for heartbeat in serving.sent] == ["", "", "", "x"]
    assert {(heartbeat.server_id, heartbeat.activated_ns) for heartbeat in serving.sent} == {("me", 5)}
    serving.active.stop_heartbeats()
    serving.loop.move(10)
    assert len(serving.sent) == 4
    serving.active.leave()
    assert serving.sent[-1] == Heartbeat(server_id="me", activated_ns=5, store_id="x", is_last=True)


def test_heartbeat_that_cannot_be_sent(serving, caplog):
    """O457: told at growing intervals, and the server stays."""
    serving.is_connected = False
    serving.loop.move(100)
    assert {record.message for record in caplog.records} == {
        "Unable to send FT heartbeat: not connected to the NATS server"
    }
    assert len(caplog.records) == 7
    assert serving.lost == []


def test_later_of_two_active_servers_ends(serving, caplog):
    """O456: it says whose fault it was; the earlier one only complains."""
    serving.active.on_heartbeat(Heartbeat(server_id="other", activated_ns=6))
    assert serving.lost == []
    assert [(record.levelname, record.message) for record in caplog.records] == [
        ("ERROR", 'ft: serverID "other" claims to be active')
    ]
    serving.active.on_heartbeat(Heartbeat(server_id="other", activated_ns=4, rival_id="me"))
    assert serving.lost == ['ft: serverID "other" claims to be active, aborting']


def test_late_heartbeat_of_a_dead_server(serving, caplog):
    """O456: NATS may deliver a dead server's heartbeat after this server has taken the lock.

    A live server is queried immediately, and names this server.
    """
    serving.active.on_heartbeat(Heartbeat(server_id="other", activated_ns=4))
    serving.active.on_heartbeat(Heartbeat(server_id="other", activated_ns=4, rival_id="third"))
    assert [heartbeat.rival_id for heartbeat in serving.sent] == ["", "other"]
    serving.loop.move(10)
    assert serving.lost == []
    assert caplog.records == []


def test_successor_is_not_contradicted(serving, caplog):
    """O456, O458: a server that is closing its store does not contradict its successor, which would then exit."""
    serving.active.stop_heartbeats()
    serving.active.on_heartbeat(Heartbeat(server_id="next", activated_ns=6))
    assert [heartbeat.rival_id for heartbeat in serving.sent] == [""]
    assert not serving.active.is_certain
    assert caplog.records == []


def test_server_that_was_replaced_while_it_hung(serving, caplog):
    """O566: the other server claims to have been active first, but this server holds the lease, so the other exits."""
    serving.lock.expires = True
    serving.active.on_heartbeat(Heartbeat(server_id="other", activated_ns=4, rival_id="me"))
    assert serving.lost == []
    assert caplog.messages == ['ft: serverID "other" claims to be active']


@pytest.mark.parametrize(
    "heartbeat",
    [None, Heartbeat(server_id="me", activated_ns=1), Heartbeat(server_id="b", activated_ns=1, is_last=True)],
    ids=["unreadable", "own", "last"],
)
def test_heartbeats_that_claim_nothing(serving, heartbeat, caplog):
    """A server's own heartbeat comes back to it, and a server that is leaving is no longer active."""
    serving.active.on_heartbeat(heartbeat)
    assert serving.lost == []
    assert caplog.records == []


def test_lock_that_another_server_has(serving, caplog):
    """O566: the end, at once."""
    serving.lock.renewal = LockLostError("/d")
    serving.loop.move(1)
    assert serving.lost == [LOST]
    assert caplog.messages == ['lost the lock on store "/d"']


def test_renewals_that_fail(serving, caplog):
    """O566: the third consecutive failure stops the server, and a success resets the count."""
    serving.lock.renewal = OSError("gone away")
    serving.loop.move(2)
    serving.lock.renewal = None
    serving.loop.move(1)
    assert serving.lost == []
    serving.lock.renewal = OSError("gone away")
    serving.loop.move(3)
    assert serving.lost == [LOST]
    assert caplog.messages == [
        f"Unable to update store lock (failed={count} err=gone away)" for count in (1, 2, 1, 2, 3)
    ]


@pytest.mark.parametrize(("expires", "lost"), [(True, [LOST]), (False, [])], ids=["lease", "kernel's lock"])
def test_renewal_that_hangs(serving, expires, lost):
    """O566: a lease runs out meanwhile. A lock of the kernel does not, and a share that is back serves on."""
    serving.lock.expires = expires
    serving.threads.hangs = True
    serving.loop.move(10)
    assert serving.lost == lost
    serving.threads.go_on()
    serving.loop.run()


def test_renewal_whose_end_was_not_noticed(serving, caplog):
    """The loop was busy for a while, and not the database."""
    serving.lock.expires = True
    serving.threads.hangs = True
    serving.loop.move(1)
    serving.threads.go_on()
    serving.loop.now_ns += 2_000_000_000
    serving.loop.run()
    assert caplog.records == []


def test_lock_that_is_given_back_is_not_lost(serving, caplog):
    """The store is closed while a renewal is under way."""
    serving.threads.hangs = True
    serving.loop.move(1)
    serving.active.stop_heartbeats()
    serving.lock.renewal = LockLostError("/d")
    serving.threads.go_on()
    serving.loop.run()
    assert serving.lost == []
    assert caplog.records == []


def test_server_that_hung_is_silent(serving):
    """O566: until it has renewed the lock, which another server may have taken meanwhile."""
    serving.loop.move(3)
    assert serving.active.is_certain
    serving.loop.now_ns += 4_000_000_000  # and no timer has run yet
    assert not serving.active.is_certain
    serving.loop.run()
    assert serving.active.is_certain


def test_server_on_a_machine_that_was_suspended_is_silent(serving):
    """O566: the clock of the timers stood still, and those who took the lock did not."""
    serving.loop.move(3)
    serving.suspended_ns = 60_000_000_000
    assert not serving.active.is_certain
    serving.loop.move(1)
    assert serving.active.is_certain


def test_server_that_hung_ends_nobody(serving, caplog):
    """O456: another one may have its lock. It claims nothing against that one before it has looked."""
    serving.loop.move(1)
    sent = len(serving.sent)
    serving.loop.now_ns += 10_000_000_000
    serving.active.on_heartbeat(Heartbeat(server_id="other", activated_ns=6))
    assert len(serving.sent) == sent
    assert caplog.records == []


def test_lease_counts_from_the_begin_of_its_renewal(serving):
    """O566: when the database or file server did it is not known."""
    serving.threads.hangs = True
    serving.loop.move(1)
    serving.loop.now_ns += 2_500_000_000
    serving.threads.go_on()
    serving.loop.run()
    assert serving.active.is_certain
    serving.loop.now_ns += 1_500_000_000
    assert not serving.active.is_certain
