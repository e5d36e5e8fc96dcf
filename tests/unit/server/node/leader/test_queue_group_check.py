"""The leader reports a NATS queue group that keeps missing requests, but not a few late requests."""

import pytest

from server.node.leader.queue_group_check import QueueGroupCheck

ORDINARY, QUEUED = False, True


@pytest.mark.spec("O767")
@pytest.mark.parametrize(
    ("arrivals", "at_s", "is_failing"),
    [
        ([(0, b"a", ORDINARY), (5, b"a", ORDINARY), (10, b"a", ORDINARY), (15, b"b", ORDINARY)], 20, True),
        ([(0, b"a", ORDINARY), (5, b"b", ORDINARY), (7, b"c", ORDINARY), (7, b"c", QUEUED)], 65, True),
        ([(0, b"a", ORDINARY), (5, b"b", ORDINARY)], 66, False),
        ([(0, b"a", ORDINARY), (5, b"b", ORDINARY)], 5, False),  # the second copy may still arrive
        ([(0, b"a", ORDINARY), (1, b"b", ORDINARY), (2, b"c", ORDINARY)], 10, False),
        ([(0, b"a", ORDINARY), (70, b"b", ORDINARY)], 75, False),
        ([(0, b"a", QUEUED), (5, b"b", QUEUED)], 10, False),
        ([(0, b"a", ORDINARY), (5, b"b", QUEUED), (5, b"b", ORDINARY)], 10, False),
        ([(0, b"a", ORDINARY), (5, b"b", ORDINARY), (9, b"b", QUEUED)], 10, False),  # the process was paused
    ],
)
def test_blocked_nats_queue_groups_are_reported_only_while_requests_keep_being_missed(
    arrivals: list[tuple[int, bytes, bool]], at_s: int, is_failing: bool, caplog: pytest.LogCaptureFixture
) -> None:
    """Some NATS leaf nodes do not forward messages to queue subscriptions.

    To detect that, the server receives each connect request and ping on both an ordinary and a queue subscription, and
    compares what arrives.
    """
    times_s = iter([*(one[0] for one in arrivals), at_s])
    check = QueueGroupCheck(lambda: next(times_s) * 10**9)
    for _, reply, is_queued in arrivals:
        check.received(reply, is_queued=is_queued)
    assert check.is_failing() == is_failing
    assert is_failing <= len(caplog.records) <= 1
