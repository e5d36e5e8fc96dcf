"""Which clean closes count towards `max_deliveries`, in simulated time."""

from contextlib import contextmanager

import pytest

from tests.support.leader.delivery_attempts import NEVER_NS, attempts, given_up, limits
from tests.support.leader.harness import Client, leading

pytestmark = pytest.mark.parametrize("single_active", [False, True])


@contextmanager
def pool(size, single_active):
    """Yield a leader with a queue group of `size` workers, one of which has a job."""
    with leading(limits=limits(3, single_active=single_active), hb_interval_ns=NEVER_NS) as leader:
        for number in range(size):
            join(leader, f"w{number}")
        leader.client("app").publish("foo")
        yield leader


def join(leader, name):
    leader.client(name).subscribe("foo", name, durable="d", group="g", ack_wait_s=60)


def holder(leader):
    """Wait for the job's next delivery, and return its client."""
    leader.loop.move(1)
    names = [frame.subject for frame in leader.take() if frame.subject.startswith("w")]
    return Client(leader, names[-1])


@pytest.mark.spec("B455")
@pytest.mark.parametrize("verb", ["close", "subclose", "unsub"])
def test_scaling_down_costs_a_job_no_attempt(single_active, verb):
    with pool(7, single_active) as leader:
        for _ in range(6):
            worker = holder(leader)
            if verb == "close":
                worker.close()
            else:
                worker.end(verb, "foo", worker.client_id)
        assert holder(leader).client_id in leader.store.state.clients
        assert attempts(leader, 1) == 0


@pytest.mark.spec("B455")
@pytest.mark.parametrize(("is_restarted", "expected"), [(False, 1), (True, 0)])
def test_scaling_up_and_down_costs_a_suspect_at_most_one_attempt(single_active, is_restarted, expected):
    with pool(2, single_active) as leader:
        for _ in range(2):
            holder(leader).close()
        for number in range(7):
            join(leader, f"w{number}")
        if is_restarted:
            leader.loop.move(0.1)
            leader.crash()
            leader.restart()
            leader.loop.move(60)
        for _ in range(6):
            holder(leader).close()
        assert given_up(leader) == []
        assert attempts(leader, 1) == expected


@pytest.mark.spec("B455")
def test_crashes_of_old_members_count(single_active):
    with pool(7, single_active) as leader:
        for _ in range(5):
            leader.leadership.components.clients.time_out(holder(leader).client_id)
        leader.loop.move(1)
        assert given_up(leader) == [1]


@pytest.mark.spec("B455")
@pytest.mark.parametrize(("size", "closes"), [(1, 5), (2, 8), (7, 8)])
def test_workers_that_fail_close_and_restart_reach_max_deliveries(single_active, size, closes):
    """In a pool, the job has always moved on by the time that its worker is back."""
    with pool(size, single_active) as leader:
        for _ in range(closes):
            worker = holder(leader)
            worker.close()
            leader.loop.move(1)
            join(leader, worker.client_id)
        leader.loop.move(1)
        assert given_up(leader) == [1]
