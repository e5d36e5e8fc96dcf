"""When heartbeats are due, and how they are sent."""

import pytest

from server.broker.heartbeats import Heartbeats
from tests.support.leader_harness import Client, leading

S = 10**9


def due(beats, now_ns):
    return [session.client_id for session in beats.take_due(now_ns)]


def test_ping_hastens_only_a_failing_client():
    """B74: the next heartbeat of a client with failures is sent at once after its ping; others keep their interval."""
    beats = Heartbeats(interval_ns=1000, fail_count=5)
    beats.start("a", 0)
    assert not beats.expedite("a", 10)
    (session,) = beats.take_due(1000)
    beats.failed(session, 1000)
    assert beats.is_failing("a")
    assert beats.expedite("a", 1001)
    assert due(beats, 1001) == ["a"]


def test_gone_and_replaced_clients_are_not_due():
    """A stale heap entry costs one look."""
    beats = Heartbeats(interval_ns=100, fail_count=2)
    beats.start("a", 0)
    beats.start("b", 0)
    beats.stop("a")
    beats.start("a", 50)
    assert due(beats, 149) == ["b"]
    assert due(beats, 150) == ["a"]


@pytest.fixture
def leader():
    """Heartbeats every second, one second to answer, closed after more than two failures."""
    with leading(hb_interval_ns=S, hb_timeout_ns=S, hb_fail_count=2) as leader:
        yield leader


def heartbeats(leader, client_id="me"):
    return leader.take(f"hb.{client_id}")


def timers(leader):
    """The number of timers apart from that of the watchdog, which always runs."""
    return len(leader.loop.timers()) - leader.leadership.is_serving


def beat(leader, seconds, *, answers=True, step_s=0.1):
    """Let time pass, answering heartbeats of `me` as they come; how many came."""
    count = 0
    for _ in range(round(seconds / step_s)):
        leader.loop.move(step_s)
        for frame in heartbeats(leader):
            count += 1
            if answers:
                leader.answer_request(frame)
    return count


def test_many_pings_give_one_heartbeat():
    """B74: a failing client that pings in a loop gets one hastened heartbeat, not one for each ping."""
    with leading(hb_interval_ns=100 * S, hb_timeout_ns=S) as leader:
        me = leader.client()
        leader.loop.move(101.5)
        heartbeats(leader)
        leader.feed(me.ping_bytes() * 50)
        leader.loop.move(0.01)
        leader.feed(me.ping_bytes() * 50)
        leader.loop.move(0.5)
        assert len(heartbeats(leader)) == 1


def test_one_timer_for_all_clients(leader):
    """Idle clients cost a heap entry, not a timer each."""
    for number in range(40):
        leader.client(f"c{number}")
    assert timers(leader) == 1


def test_closed_client_is_not_asked_and_not_closed_again(leader):
    """B345: a reply or a timeout that arrives after the close is ignored."""
    me = leader.client()
    leader.loop.move(1)
    (frame,) = heartbeats(leader)
    me.close()
    Client(leader, "me", "hb.me").connect()
    leader.answer_request(frame, status="503")
    leader.loop.move(0.5)
    assert not leader.leadership.components.heartbeats.is_failing("me")
    assert heartbeats(leader) == []


def test_new_leader_starts_anew(leader):
    """B344: counts are 0 and the interval begins with the leadership; the old one's heartbeats are over (B396)."""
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


def test_answered_heartbeats_leave_nothing(leader):
    """Long life: requests that were answered or timed out leave no timer."""
    leader.client()
    assert beat(leader, 30) in range(25, 31)
    assert timers(leader) == 1
