"""When heartbeats are due, and how they are sent."""

import pytest

from server.broker.heartbeats import Heartbeats
from tests.support.leader.harness import Client, leading

S = 10**9


def due(beats, now_ns):
    return [session.client_id for session in beats.take_due(now_ns)]


@pytest.mark.spec("B74")
def test_a_ping_triggers_an_immediate_heartbeat_only_for_a_failing_client():
    beats = Heartbeats(interval_ns=1000, fail_count=5)
    beats.start("a", 0)
    assert not beats.expedite("a", 10)
    (session,) = beats.take_due(1000)
    beats.failed(session, 1000)
    assert beats.is_failing("a")
    assert beats.expedite("a", 1001)
    assert due(beats, 1001) == ["a"]


def test_closed_and_replaced_clients_are_not_due():
    beats = Heartbeats(interval_ns=100, fail_count=2)
    beats.start("a", 0)
    beats.start("b", 0)
    beats.stop("a")
    beats.start("a", 50)
    assert due(beats, 149) == ["b"]
    assert due(beats, 150) == ["a"]


@pytest.fixture
def leader():
    """Yield a leader that sends a heartbeat every second, waits 1 s for the answer, and tolerates two failures."""
    with leading(hb_interval_ns=S, hb_timeout_ns=S, hb_fail_count=2) as leader:
        yield leader


def heartbeats(leader, client_id="me"):
    return leader.take(f"hb.{client_id}")


def timers(leader):
    """The number of timers apart from those of the watchdog, the publish rates and the limits, which always run."""
    return len(leader.loop.timers()) - 3 * leader.leadership.is_serving


def beat(leader, seconds, *, answers=True, step_s=0.1):
    """Advance the clock, answer the heartbeats of client `me`, and return their number."""
    count = 0
    for _ in range(round(seconds / step_s)):
        leader.loop.move(step_s)
        for frame in heartbeats(leader):
            count += 1
            if answers:
                leader.answer_request(frame)
    return count


@pytest.mark.spec("B74")
def test_many_pings_of_a_failing_client_trigger_one_heartbeat():
    with leading(hb_interval_ns=100 * S, hb_timeout_ns=S) as leader:
        me = leader.client()
        leader.loop.move(101.5)
        heartbeats(leader)
        leader.feed(me.ping_bytes() * 50)
        leader.loop.move(0.01)
        leader.feed(me.ping_bytes() * 50)
        leader.loop.move(0.5)
        assert len(heartbeats(leader)) == 1


def test_all_clients_share_one_heartbeat_timer(leader):
    for number in range(40):
        leader.client(f"c{number}")
    assert timers(leader) == 1


@pytest.mark.spec("B345")
def test_a_heartbeat_result_that_arrives_after_the_close_is_ignored(leader):
    me = leader.client()
    leader.loop.move(1)
    (frame,) = heartbeats(leader)
    me.close()
    Client(leader, "me", "hb.me").connect()
    leader.answer_request(frame, status="503")
    leader.loop.move(0.5)
    assert not leader.leadership.components.heartbeats.is_failing("me")
    assert heartbeats(leader) == []


@pytest.mark.spec("B344", "B396")
def test_a_new_leader_resets_heartbeat_intervals_and_failure_counts(leader):
    leader.client()
    leader.loop.move(5.5)
    leader.crash()
    assert timers(leader) == 0
    leader.restart()
    leader.take()
    leader.loop.move(5.5)
    assert "me" in leader.store.state.clients
    leader.loop.move(0.7)
    assert leader.store.state.clients == {}


def test_answered_heartbeats_leave_no_timer(leader):
    leader.client()
    assert beat(leader, 30) in range(25, 31)
    assert timers(leader) == 1
