"""A log file on a hung disk does not block the callers."""

import logging
import threading

from server.runtime.logs import disk_thread
from server.runtime.logs.disk_thread import DiskThread

DEADLINE_S = 60


class Disk(logging.Handler):
    def __init__(self):
        super().__init__()
        self.lines, self.is_thawed = [], threading.Event()

    def emit(self, record):
        assert self.is_thawed.wait(DEADLINE_S)
        self.lines.append(record.getMessage())


def log(handler, *texts):
    for text in texts:
        handler.handle(logging.makeLogRecord({"msg": text}))


def test_a_line_is_written_when_the_call_returns(monkeypatch):
    monkeypatch.setattr(disk_thread, "WAIT_MAX_S", DEADLINE_S)
    handler = DiskThread(disk := Disk())
    disk.is_thawed.set()
    log(handler, "a", "b")
    handler.call(lambda: log(handler, "from a job"))
    assert disk.lines == ["a", "b", "from a job"]
    handler.close()


def test_lines_wait_for_a_frozen_disk_and_an_overflow_is_reported(monkeypatch):
    """O885."""
    monkeypatch.setattr(disk_thread, "WAITING_MAX", 4)
    handler, started, written = DiskThread(disk := Disk()), threading.Event(), threading.Event()
    handler.call(lambda: (started.set(), disk.is_thawed.wait(DEADLINE_S)))
    assert started.wait(DEADLINE_S)
    log(handler, *"abcdefg")
    disk.is_thawed.set()
    handler.call(written.set)
    assert written.wait(DEADLINE_S)
    log(handler, "h")
    handler.close()
    assert disk.lines == [*"abcd", "3 log lines were dropped: the disk did not keep up", "h"]
