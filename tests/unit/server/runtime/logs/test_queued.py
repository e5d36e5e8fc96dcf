"""A log file on a hung disk does not block the callers."""

import logging
import threading

import pytest

from server.runtime.logs import queued
from server.runtime.logs.output import TRACE

DEADLINE_S = 60


class Disk(queued.QueuedHandler):
    def __init__(self, destination="disk"):
        super().__init__(destination)
        self.lines, self.is_thawed = [], threading.Event()

    def _write(self, line, _level):
        assert self.is_thawed.wait(DEADLINE_S)
        self.lines.append(line.decode("ascii").strip())

    def _close_destination(self):
        self.lines.append("closed")

    def log(self, *texts, level=logging.INFO):
        for text in texts:
            self.handle(queued.make_record(level, text))


@pytest.mark.usefixtures("patient_callers")
def test_a_line_is_written_when_the_call_returns_even_after_a_failed_write(capsys):
    disk = Disk()
    disk.is_thawed.set()
    disk.log("a", "é", "b")
    assert disk.lines == ["a", "b"]
    assert "UnicodeDecodeError" in capsys.readouterr().err
    disk.close()


@pytest.mark.spec("O885")
def test_lines_wait_for_a_frozen_disk_and_an_overflow_is_reported(monkeypatch):
    monkeypatch.setattr(queued, "MAX_BYTES", 7)
    monkeypatch.setattr(queued, "CLOSE_WAIT_S", DEADLINE_S)
    disk = Disk()
    disk.log(*"abcde", "f\ng")
    disk.is_thawed.set()
    disk.close()
    assert disk.lines == [*"abcd", "3 log lines were dropped: the disk did not keep up", "closed"]


@pytest.mark.spec("O1199")
def test_trace_lines_take_no_room_from_other_levels_and_close_writes_the_full_queue(monkeypatch):
    monkeypatch.setattr(queued, "MAX_BYTES", 1000)
    monkeypatch.setattr(queued, "CLOSE_WAIT_S", DEADLINE_S)
    first, trace, second = "a" * 599, "t" * 599, "b" * 599
    gap = "2 log lines were dropped: the disk did not keep up"
    disk = Disk()
    disk.log(first)
    disk.log(trace, "dropped", level=TRACE)
    disk.log(second, "dropped")
    disk.is_thawed.set()
    disk.close()
    assert disk.lines == [first, trace, second, gap, "closed"]


@pytest.mark.spec("O1197")
def test_error_follows_the_trace_lines_before_it_without_waiting_for_a_pipe(monkeypatch):
    """With a slow but steady reader, such waits would add up, and stall the event loop."""
    monkeypatch.setattr(queued, "WAIT_MAX_S", 2 * DEADLINE_S)
    pipe = Disk("reader")
    pipe.log("trace", level=TRACE)
    pipe.log("the cause", level=logging.ERROR)
    assert pipe.lines == []
    pipe.is_thawed.set()
    pipe.close()
    assert pipe.lines == ["trace", "the cause", "closed"]
