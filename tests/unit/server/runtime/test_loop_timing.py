"""Timing of loop iterations, with real sockets in the selector."""

import logging
import socket
import time
from types import SimpleNamespace

import pytest

from server.runtime import loop_timing
from server.runtime.loop_timing import BLOCKED_TEXT, STALLED_TEXT, TimedSelector


def compute(seconds: float) -> None:
    """Use the processor for so long."""
    end_s = time.thread_time() + seconds
    while time.thread_time() < end_s:
        pass


def test_longest_turn() -> None:
    """`longest_s` reports the duration of the longest recent loop iteration."""
    turn = TimedSelector()
    turn.watch()
    turn.select(0)
    compute(0.02)
    turn.select(0)
    assert turn.longest_s > 0.02


def test_all_turns(monkeypatch: pytest.MonkeyPatch) -> None:
    """The times of all loop iterations are summed, excluding the waits for sockets."""
    readings = iter([0.0, 3.0, 10.0, 12.0, 12.0])
    monkeypatch.setattr(
        loop_timing, "time", SimpleNamespace(monotonic=lambda: next(readings), thread_time=time.thread_time)
    )
    turn = TimedSelector()
    turn.select(0)  # after a turn of 3 s; it waits for 7 s
    turn.select(0)
    assert turn.busy_s == 3 + 2


def test_selector_selects() -> None:
    """It is one, after all."""
    ours, theirs = socket.socketpair()
    with ours, theirs, TimedSelector() as turn:
        key = turn.register(ours, 1)
        assert turn.select(0) == []
        theirs.send(b"x")
        assert turn.select(None) == [(key, 1)]


@pytest.mark.parametrize(("work", "text"), [(compute, BLOCKED_TEXT), (time.sleep, STALLED_TEXT)])
def test_long_turns_are_reported_once_in_a_while(
    caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch, work: object, text: str
) -> None:
    """The report distinguishes the causes, and nothing is logged before anything depends on the process."""
    monkeypatch.setattr(loop_timing, "ITERATION_MAX_S", 0.02)
    caplog.set_level(logging.INFO)
    turn = TimedSelector()
    assert callable(work)
    work(0.03)
    turn.select(0)
    assert caplog.messages == []
    turn.watch()
    for _ in range(3):
        work(0.03)
        turn.select(0)
    assert [message.split(":")[0] for message in caplog.messages] == [text]
