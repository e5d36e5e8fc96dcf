"""Heartbeats on the wire: when they are sent, what counts as an answer, and when a client is closed."""

import pytest

from tests.support.leader_harness import Client, leading

S = 10**9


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
    assert not leader.leadership.components.heartbeat_sender.heartbeats.is_failing("me")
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
