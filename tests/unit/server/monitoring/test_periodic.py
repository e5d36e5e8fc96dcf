"""The periodic background jobs of monitoring."""

from server.monitoring.periodic import RETRY_S, Periodic
from tests.support.clocks.moved_loop import MovedLoop


def test_job_that_fails_is_logged_and_retried(caplog):
    loop, times = MovedLoop(0), []

    async def job():
        times.append(loop.time())
        if len(times) == 1:
            raise ZeroDivisionError
        return 2.0

    periodic = Periodic("sampling", job)
    loop.call_soon(periodic.start, 1.0)
    loop.move(RETRY_S + 4)
    loop.run_task(periodic.stop())
    assert (times, loop.errors) == ([1, RETRY_S + 1, RETRY_S + 3], [])
    assert caplog.messages == ["the sampling failed, retrying in 10s"]


def test_job_moves_to_whole_seconds():
    loop, times = MovedLoop(750_000_000), []

    async def job():
        times.append(loop.time())
        return 5.0

    periodic = Periodic("sampling", job)
    loop.call_soon(periodic.start, 0)
    loop.move(15)
    loop.run_task(periodic.stop())
    assert times == [0.75, 5.25, 10, 15]
