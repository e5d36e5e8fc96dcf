"""Covers server/runtime/loop_load.py."""

import pytest

from server.runtime.loop_load import SPAN_S, LoopLoad


def busy(load: LoopLoad, begin_s: int, end_s: int, share: float, turns_s: float = 0.0) -> float:
    """Sample every second while loop iterations take this share of the time, and return their total time."""
    for now_s in range(begin_s, end_s):
        turns_s += share
        load.sample(now_s, turns_s)
    return turns_s


def test_share_of_the_last_minute() -> None:
    """What was before that is forgotten."""
    load = LoopLoad()
    turns_s = busy(load, 0, 200, 0.9)
    assert load.share == pytest.approx(0.9)
    turns_s = busy(load, 200, 230, 0.1, turns_s)
    assert load.share == pytest.approx(0.5)
    busy(load, 230, 300, 0.1, turns_s)
    assert load.share == pytest.approx(0.1)


def test_a_busy_start_is_no_load() -> None:
    """Two seconds of work are two seconds of a minute, though nothing else is known."""
    load = LoopLoad()
    assert load.share == 0
    load.sample(5.0, 1.0)
    assert load.share == 0
    load.sample(7.0, 3.0)
    assert load.share == pytest.approx(2 / SPAN_S)


def test_a_late_look() -> None:
    """Two minutes of loop iterations without a sample count as a load of 100 %, not more."""
    load = LoopLoad()
    load.sample(0.0, 0.0)
    load.sample(2 * SPAN_S, 2 * SPAN_S)
    assert load.share == 1
