"""Writes log lines to a file in a thread, so that a hung or frozen disk does not stop the server.

The caller waits for its line, so the log is complete after a crash. Once a line takes too long, callers stop waiting
until the thread has caught up.
"""

import logging
import threading
from collections.abc import Callable
from functools import partial
from queue import SimpleQueue
from typing import Final

from server.runtime.logs.pipe import CLOSE_WAIT_S

WAIT_MAX_S: Final = 0.1
WAITING_MAX: Final = 10_000
"""The most records that wait for the disk. Further ones are dropped, and a later line reports how many."""


class DiskThread(logging.Handler):
    """A log handler that passes its records to `target`, which it owns."""

    def __init__(self, target: logging.Handler) -> None:
        super().__init__()
        self.target = target
        self._jobs: SimpleQueue[tuple[Callable[[], object], threading.Event] | None] = SimpleQueue()
        self._latest = threading.Event()
        """The event that is set when the latest job is done."""
        self._latest.set()
        self._dropped_count = 0
        self._thread = threading.Thread(target=self._run, name="log file", daemon=True)
        self._thread.start()

    def setFormatter(self, fmt: logging.Formatter | None) -> None:  # noqa: N802  the name in `logging`
        super().setFormatter(fmt)
        self.target.setFormatter(fmt)

    def handle(self, record: logging.LogRecord) -> bool:
        """Handle a record without the handler's lock if it comes from a job, for which the lock's holder is waiting."""
        if threading.current_thread() is self._thread:
            return bool(self.target.handle(record))
        return bool(super().handle(record))

    def emit(self, record: logging.LogRecord) -> None:
        if self._jobs.qsize() >= (WAITING_MAX // 2 if self._dropped_count else WAITING_MAX):
            self._dropped_count += 1
            return
        if count := self._dropped_count:
            self._dropped_count, text = 0, "%d log lines were dropped: the disk did not keep up"
            self.emit(logging.LogRecord(__name__, logging.WARNING, __file__, 0, text, (count,), None))
        self.call(partial(self.target.handle, record))

    def call(self, job: Callable[[], object]) -> None:
        """Run `job`, which must not raise, after the lines that are waiting."""
        is_keeping_up, done = self._latest.is_set(), threading.Event()
        self._latest = done
        self._jobs.put((job, done))
        if is_keeping_up:
            done.wait(WAIT_MAX_S)

    def close(self) -> None:
        self._jobs.put(None)
        self._thread.join(CLOSE_WAIT_S)
        super().close()

    def _run(self) -> None:
        for job, done in iter(self._jobs.get, None):
            job()
            done.set()
        self.target.close()
