"""Covers server/monitoring/status/stuck.py."""

from server.config.units import SECOND_NS
from server.monitoring.status.stuck import NOTHING, Excuse, Pending, observe


def online(seq, deliveries=1, excuse=None):
    return Pending(seq, deliveries, 30 * SECOND_NS, excuse)


def offline(seq, deliveries):
    return Pending(seq, deliveries, None)


def listed(*phases):
    """Survey once a second, and return the seconds at which the consumer is stuck. A phase is (seconds, *messages)."""
    sighting, found = NOTHING, []
    for second, messages in enumerate(messages for seconds, *messages in phases for _ in range(seconds)):
        sighting = observe(sighting, messages, second * SECOND_NS)
        if sighting.is_stuck(second * SECOND_NS):
            found.append(second)
    return found


def test_overdue_message():
    """O850: only the time online counts, and only that of one message."""
    assert listed((42, online(1))) == [40, 41]
    assert listed((100, offline(1, 2)), (41, online(1, 3))) == [140]
    assert listed((39, online(1)), (39, online(2, 2))) == []


def test_repeated_failures():
    """O850: also if all of them happen between two surveys, and whether or not the consumer is online."""
    assert listed((11, offline(1, 5))) == [10]
    assert listed((20, online(1, 3)), (1, offline(1, 3)), (1, online(1, 4))) == [20, 21]


def test_failures_in_the_buffer_do_not_count():
    """O850: behind a slow job, or behind a message that crashed the worker and has been skipped."""
    assert listed(*((25, online(seq, seq)) for seq in range(1, 9)), (100, offline(8, 8))) == []
    assert listed((11, offline(1, 20)), (100, offline(2, 20)), (1, offline(2, 23))) == [10, 111]


def test_an_excuse_restarts_the_clock():
    """O850."""
    assert listed((39, online(1)), (100, online(1, 9, Excuse.IN_PROGRESS)), (9, online(1, 9))) == []


def test_scheduled_retries_are_forgiven_but_crashes_during_a_job_are_not():
    """O850."""
    retries = [(60, online(1, count, Excuse.WAITING)) for count in range(1, 6)]
    assert listed(*retries, (39, online(1, 6))) == []
    jobs = [(60, online(1, count, Excuse.IN_PROGRESS)) for count in range(1, 4)]
    assert listed(*jobs, (11, offline(1, 3))) == [190]


def test_an_excused_message_hides_no_other():
    """O850."""
    assert listed((41, online(1, 1, Excuse.WAITING), online(2))) == [40]
