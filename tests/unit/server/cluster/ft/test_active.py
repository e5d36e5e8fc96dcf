"""What the active server of an FT group announces, and when it exits."""

from types import SimpleNamespace

import pytest

from server.cluster.ft import active as module
from server.cluster.ft.active import Active
from server.cluster.ft.election import Heartbeat
from store.errors import LockLostError
from tests.support.clocks.moved_loop import MovedLoop
from tests.unit.server.cluster.ft.stub_lock import StubLock, Threads

LOST = "lost store lock, aborting"


class Serving:
    """An active server of an FT group that is sending heartbeats."""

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
    """Yield an active server whose lock does not expire."""
    server = Serving(StubLock(), monkeypatch)
    yield server
    assert server.loop.errors == []


@pytest.mark.spec("O452")
def test_active_server_sends_a_heartbeat_every_second_until_it_stops(serving):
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


@pytest.mark.spec("O457")
def test_failure_to_send_a_heartbeat_is_logged_with_backoff_and_is_not_fatal(serving, caplog):
    serving.is_connected = False
    serving.loop.move(100)
    assert {record.message for record in caplog.records} == {
        "Unable to send FT heartbeat: not connected to the NATS server"
    }
    assert len(caplog.records) == 7
    assert serving.lost == []


@pytest.mark.spec("O456")
def test_later_of_two_active_servers_exits_and_the_earlier_one_logs_an_error(serving, caplog):
    serving.active.on_heartbeat(Heartbeat(server_id="other", activated_ns=6))
    assert serving.lost == []
    assert [(record.levelname, record.message) for record in caplog.records] == [
        ("ERROR", 'ft: serverID "other" claims to be active')
    ]
    serving.active.on_heartbeat(Heartbeat(server_id="other", activated_ns=4, rival_id="me"))
    assert serving.lost == ['ft: serverID "other" claims to be active, aborting']


@pytest.mark.spec("O456")
def test_active_server_keeps_running_after_a_late_heartbeat_of_its_dead_predecessor(serving, caplog):
    """NATS may deliver the old server's last heartbeat after the failover.

    The new active server therefore answers the heartbeat, and assumes a conflict only if the sender responds.
    """
    serving.active.on_heartbeat(Heartbeat(server_id="other", activated_ns=4))
    serving.active.on_heartbeat(Heartbeat(server_id="other", activated_ns=4, rival_id="third"))
    assert [heartbeat.rival_id for heartbeat in serving.sent] == ["", "other"]
    serving.loop.move(10)
    assert serving.lost == []
    assert caplog.records == []


@pytest.mark.spec("O456", "O458")
def test_stopping_server_does_not_answer_the_heartbeat_of_the_new_active_server(serving, caplog):
    """An answer would look like a second active server, and make the new one exit."""
    serving.active.stop_heartbeats()
    serving.active.on_heartbeat(Heartbeat(server_id="next", activated_ns=6))
    assert [heartbeat.rival_id for heartbeat in serving.sent] == [""]
    assert not serving.active.is_certain
    assert caplog.records == []


@pytest.mark.spec("O566")
def test_lease_holder_keeps_running_when_its_predecessor_claims_to_be_active(serving, caplog):
    """If two FT servers are active, the newer one normally exits.

    If it holds a lease on the store, however, its predecessor's lease must have expired, so it only logs the conflict.
    """
    serving.lock.expires = True
    serving.active.on_heartbeat(Heartbeat(server_id="other", activated_ns=4, rival_id="me"))
    assert serving.lost == []
    assert caplog.messages == ['ft: serverID "other" claims to be active']


@pytest.mark.parametrize(
    "heartbeat",
    [None, Heartbeat(server_id="me", activated_ns=1), Heartbeat(server_id="b", activated_ns=1, is_last=True)],
    ids=["unreadable", "own", "last"],
)
def test_own_heartbeats_and_those_of_a_leaving_server_are_ignored(serving, heartbeat, caplog):
    serving.active.on_heartbeat(heartbeat)
    assert serving.lost == []
    assert caplog.records == []


@pytest.mark.spec("O566")
def test_losing_the_lock_stops_the_server_immediately(serving, caplog):
    serving.lock.renewal = LockLostError("/d")
    serving.loop.move(1)
    assert serving.lost == [LOST]
    assert caplog.messages == ['lost the lock on store "/d"']


@pytest.mark.spec("O566")
def test_third_consecutive_failed_renewal_stops_the_server(serving, caplog):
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


@pytest.mark.spec("O566")
@pytest.mark.parametrize(("expires", "lost"), [(True, [LOST]), (False, [])], ids=["lease", "kernel's lock"])
def test_hanging_lock_renewal_stops_the_server_only_if_the_lock_can_expire(serving, expires, lost):
    """A database lease expires, but a file lock does not, so the server can wait for the shared file system."""
    serving.lock.expires = expires
    serving.threads.hangs = True
    serving.loop.move(10)
    assert serving.lost == lost
    serving.threads.go_on()
    serving.loop.run()


@pytest.mark.spec("O566")
@pytest.mark.parametrize("then", ["unlocked", "taken", "failing", "unreachable", "hung"])
def test_server_waits_without_serving_only_while_the_database_reports_locked_tables(serving, then):
    lock = serving.lock
    lock.expires, lock.blocked, lock.renewal = True, True, OSError("timed out")
    serving.loop.move(600)
    assert (serving.lost, serving.active.is_certain) == ([], False)
    lock.renewal = {"unlocked": None, "taken": LockLostError("/d")}.get(then, lock.renewal)
    lock.blocked = {"failing": False, "unreachable": OSError("refused")}.get(then, True)
    serving.threads.hangs = then == "hung"
    serving.loop.move(1 if then in ("unlocked", "taken") else 5)
    assert (serving.lost, serving.active.is_certain) == (([], True) if then == "unlocked" else ([LOST], False))


def test_renewal_that_finished_while_the_loop_was_busy_is_not_a_failure(serving, caplog):
    serving.lock.expires = True
    serving.threads.hangs = True
    serving.loop.move(1)
    serving.threads.go_on()
    serving.loop.now_ns += 2_000_000_000
    serving.loop.run()
    assert caplog.records == []


def test_failed_renewal_is_ignored_while_the_store_is_being_closed(serving, caplog):
    serving.threads.hangs = True
    serving.loop.move(1)
    serving.active.stop_heartbeats()
    serving.lock.renewal = LockLostError("/d")
    serving.threads.go_on()
    serving.loop.run()
    assert serving.lost == []
    assert caplog.records == []


@pytest.mark.spec("O566")
def test_server_that_hung_does_not_serve_until_it_has_renewed_the_lock(serving):
    """Another server may have taken the lock in the meantime."""
    serving.loop.move(3)
    assert serving.active.is_certain
    serving.loop.now_ns += 4_000_000_000  # and no timer has run yet
    assert not serving.active.is_certain
    serving.loop.run()
    assert serving.active.is_certain


@pytest.mark.spec("O566")
def test_server_does_not_serve_after_a_machine_suspend_until_it_has_renewed_the_lock(serving):
    """The monotonic clock stops during a suspend, but the lock can still expire."""
    serving.loop.move(3)
    serving.suspended_ns = 60_000_000_000
    assert not serving.active.is_certain
    serving.loop.move(1)
    assert serving.active.is_certain


@pytest.mark.spec("O456")
def test_server_that_hung_does_not_challenge_a_rival_before_it_has_checked_its_lock(serving, caplog):
    serving.loop.move(1)
    sent = len(serving.sent)
    serving.loop.now_ns += 10_000_000_000
    serving.active.on_heartbeat(Heartbeat(server_id="other", activated_ns=6))
    assert len(serving.sent) == sent
    assert caplog.records == []


@pytest.mark.spec("O566")
def test_lease_counts_from_the_start_of_its_renewal(serving):
    """The server cannot know at which moment the database or file server performed the renewal."""
    serving.threads.hangs = True
    serving.loop.move(1)
    serving.loop.now_ns += 2_500_000_000
    serving.threads.go_on()
    serving.loop.run()
    assert serving.active.is_certain
    serving.loop.now_ns += 1_500_000_000
    assert not serving.active.is_certain
