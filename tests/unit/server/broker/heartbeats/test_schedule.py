"""Which clients are due for a heartbeat, and which have failed too many."""

from server.broker.heartbeats.schedule import Heartbeats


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
