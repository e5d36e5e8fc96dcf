"""Election decisions of a server in an FT group."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from server.cluster.ft.election import (
    HEARTBEAT_NS,
    HEARTBEAT_TIMEOUT_NS,
    SECOND_NS,
    Heartbeat,
    LogBackoff,
    Watch,
    is_later,
    jittered,
)

ALMOST_ONE = 1 - 2**-53
HEARTBEATS = st.builds(Heartbeat, server_id=st.sampled_from("abc"), activated_ns=st.integers(0, 3))


def beat(**fields):
    return Heartbeat(**{"server_id": "a", "activated_ns": 1, **fields})


@pytest.mark.spec("O452")
def test_longest_heartbeat_interval_is_shorter_than_the_shortest_timeout():
    """The interval is 1 s and the timeout 1.25 s, each with 10 % jitter."""
    assert [jittered(HEARTBEAT_NS, chance) / SECOND_NS for chance in (0, 0.5, ALMOST_ONE)] == [0.9, 1.0, 1.1]
    assert [jittered(HEARTBEAT_TIMEOUT_NS, chance) / SECOND_NS for chance in (0, 0.5, ALMOST_ONE)] == [
        1.125,
        1.25,
        1.375,
    ]
    assert jittered(HEARTBEAT_NS, ALMOST_ONE) < jittered(HEARTBEAT_TIMEOUT_NS, 0)


@pytest.mark.spec("O456")
@given(HEARTBEATS, HEARTBEATS)
def test_exactly_one_of_two_active_servers_exits(own, other):
    """The server that became active later exits, and the server IDs break a tie."""
    if own.server_id != other.server_id:
        assert is_later(own, other) is not is_later(other, own)
    if own.activated_ns > other.activated_ns:
        assert is_later(own, other)


@pytest.mark.spec("O452")
def test_standby_tries_the_lock_1250_ms_after_the_last_heartbeat():
    watch = Watch(due_ns=0)
    for heartbeat in (beat(), None):
        watch.on_heartbeat(heartbeat, 10 * SECOND_NS, 0.5)
        assert watch.has_active
        assert not watch.is_due(10 * SECOND_NS + HEARTBEAT_TIMEOUT_NS - 1)
        assert watch.is_due(10 * SECOND_NS + HEARTBEAT_TIMEOUT_NS)


def test_standby_tries_the_lock_immediately_after_a_final_heartbeat():
    watch = Watch(due_ns=0)
    watch.on_heartbeat(beat(is_last=True), 10 * SECOND_NS, 0.5)
    assert not watch.has_active
    assert watch.is_due(10 * SECOND_NS)


@pytest.mark.spec("O460")
@pytest.mark.parametrize(
    ("told", "seen", "is_other"),
    [
        (["x"], "x", False),
        (["x"], "y", True),
        (["x"], "", True),
        (["x", ""], "y", True),
        ([""], "y", False),
        ([], "", False),
        (["x"], None, False),
    ],
)
def test_standby_detects_a_store_that_differs_from_that_of_the_active_server(told, seen, is_other):
    """An unmounted share looks like an empty store, so the standby compares the store ID in the heartbeats."""
    watch = Watch(due_ns=0)
    for store_id in told:
        watch.on_heartbeat(beat(store_id=store_id), 0, 0.5)
    assert watch.is_other_store(seen) is is_other


@pytest.mark.spec("O452")
def test_repeated_log_line_backs_off_from_one_second_to_one_minute():
    repeats = LogBackoff()
    moments = [second for second in range(200) if repeats.admit("x", second * SECOND_NS)]
    assert moments == [0, 1, 3, 7, 15, 31, 63, 123, 183]
    assert repeats.admit("y", 200 * SECOND_NS)
    assert not repeats.admit("y", 200 * SECOND_NS)
    repeats.reset()
    assert repeats.admit("y", 200 * SECOND_NS)
