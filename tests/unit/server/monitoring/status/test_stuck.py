"""The rule that decides when a consumer is stuck on a message."""

import pytest

from server.config.units import SECOND_NS
from server.monitoring.status.stuck import Excuse, Pending, Sighting


def online(seq, deliveries=1, excuse=None):
    return Pending(seq, deliveries, 30 * SECOND_NS, excuse)


def offline(seq, deliveries):
    return Pending(seq, deliveries, None)


def listed(*phases):
    """Survey once a second, and return the seconds at which the consumer is stuck. A phase is (seconds, *messages)."""
    sighting, found = Sighting(), []
    for second, messages in enumerate(messages for seconds, *messages in phases for _ in range(seconds)):
        sighting.observe(messages, second * SECOND_NS)
        if sighting.is_stuck(second * SECOND_NS):
            found.append(second)
    return found


@pytest.mark.spec("O850")
def test_consumer_is_stuck_after_40_s_online_on_one_message():
    assert listed((42, online(1))) == [40, 41]
    assert listed((100, offline(1, 2)), (41, online(1, 3))) == [140]
    assert listed((39, online(1)), (39, online(2, 2))) == []


@pytest.mark.spec("O850")
def test_consumer_is_stuck_after_repeated_failures_even_while_offline():
    assert listed((11, offline(1, 5))) == [10]
    assert listed((20, online(1, 3)), (1, offline(1, 3)), (1, online(1, 4))) == [20, 21]


@pytest.mark.spec("O850")
def test_redeliveries_while_queued_behind_another_message_do_not_count():
    assert listed(*((25, online(seq, seq)) for seq in range(1, 9)), (100, offline(8, 8))) == []
    assert listed((11, offline(1, 20)), (100, offline(2, 20)), (1, offline(2, 23))) == [10, 111]


@pytest.mark.spec("O850")
def test_in_progress_request_restarts_the_timer():
    assert listed((39, online(1)), (100, online(1, 9, Excuse.IN_PROGRESS)), (9, online(1, 9))) == []


@pytest.mark.spec("O850")
def test_scheduled_retries_do_not_count_but_crashes_during_a_job_do():
    retries = [(60, online(1, count, Excuse.WAITING)) for count in range(1, 6)]
    assert listed(*retries, (39, online(1, 6))) == []
    jobs = [(60, online(1, count, Excuse.IN_PROGRESS)) for count in range(1, 4)]
    assert listed(*jobs, (11, offline(1, 3))) == [190]


@pytest.mark.spec("O850")
def test_message_awaiting_a_retry_does_not_hide_a_stuck_one():
    assert listed((41, online(1, 1, Excuse.WAITING), online(2))) == [40]
