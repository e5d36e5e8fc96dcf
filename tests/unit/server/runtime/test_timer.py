"""The repeating timer."""

from itertools import pairwise

import pytest

from server.runtime.timer import RepeatingTimer, aligned_delay
from tests.support.clocks.moved_loop import MovedLoop


@pytest.mark.parametrize(
    ("begin", "expected"),
    [(RepeatingTimer.start, [2, 4]), (RepeatingTimer.run_now, [0, 2, 4]), (lambda timer: timer.start(1), [1, 3, 5])],
)
def test_restart_replaces_the_schedule_and_stop_is_idempotent(begin, expected):
    loop, times = MovedLoop(0), []
    timer = RepeatingTimer(loop, 2, lambda: times.append(loop.time()))
    timer.start(0.5)
    begin(timer)
    loop.move(5)
    timer.stop()
    timer.stop()
    assert (times, loop.timers()) == (expected, [])


def test_exception_does_not_end_the_repetition():
    loop = MovedLoop()
    RepeatingTimer(loop, 1, lambda: 1 / 0).start()
    loop.move(3)
    assert [type(error["exception"]) for error in loop.errors] == [ZeroDivisionError] * 3


def test_action_can_stop_its_timer():
    def stop():
        timer.stop()

    loop = MovedLoop()
    timer = RepeatingTimer(loop, 1, stop)
    timer.run_now()
    assert loop.timers() == []


@pytest.mark.parametrize("interval_s", [1, 2, 5, 10])
@pytest.mark.parametrize("start_ms", [0, 1, 499, 501, 999])
def test_runs_move_to_whole_seconds_and_are_never_late_or_much_too_early(interval_s, start_ms):
    loop, times_ms = MovedLoop(start_ms * 1_000_000), []
    RepeatingTimer(loop, interval_s, lambda: times_ms.append(round(loop.time() * 1000))).run_now()
    loop.move(30)
    assert all(900 <= (later - earlier) / interval_s <= 1000 for earlier, later in pairwise(times_ms))
    assert {time_ms % 1000 for time_ms in times_ms if time_ms >= 10_000} == {0}


@pytest.mark.parametrize("delay_s", [0, 0.25, 1.01])
def test_other_delays_are_exact(delay_s):
    assert aligned_delay(7.3, delay_s) == delay_s
