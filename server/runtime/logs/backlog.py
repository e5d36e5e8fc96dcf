"""A bounded queue of log lines for a writer thread, which ensures that logging never blocks the caller.

When the queue is full, lines are dropped, and a later line reports how many. Dropping continues until the queue is half
empty, so that the log has one gap instead of many small ones.
"""

import threading
from collections import deque
from collections.abc import Callable, Iterable
from typing import Final

MAX_BYTES: Final = 4 * 1024 * 1024

LOW_BYTES: Final = MAX_BYTES // 2
"""The low-water mark, in bytes. After an overflow, lines are dropped until the queue has drained to this size."""


class Backlog:
    """A queue of log lines with any number of producer threads and one consumer thread.

    `describe_gap` receives the number of dropped lines, and returns the lines that report the loss.
    """

    def __init__(self, describe_gap: Callable[[int], Iterable[bytes]]) -> None:
        self._describe_gap = describe_gap
        self._changed = threading.Condition()
        self._lines: deque[bytes] = deque()
        self._waiting_bytes = 0
        self._dropped_count = 0
        self._is_closing = False

    def put(self, lines: Iterable[bytes]) -> None:
        """Queue `lines`, dropping those that do not fit. Never waits for the consumer."""
        with self._changed:
            for line in lines:
                self._put(line)
            self._changed.notify()

    def take(self) -> bytes | None:
        """Wait for the next line and return it. Return None once the queue is closed and empty."""
        with self._changed:
            while True:
                if self._dropped_count and not self._lines:
                    self._report_dropped()
                if self._lines:
                    line = self._lines.popleft()
                    self._waiting_bytes -= len(line)
                    return line
                if self._is_closing:
                    return None
                self._changed.wait()

    def close(self) -> None:
        """Mark the end of the input, so that `take` returns None after the last line."""
        with self._changed:
            self._is_closing = True
            self._changed.notify()

    def _put(self, line: bytes) -> None:
        free_bytes = (LOW_BYTES if self._dropped_count else MAX_BYTES) - self._waiting_bytes
        if len(line) > free_bytes:
            self._dropped_count += 1
            return
        if self._dropped_count:
            self._report_dropped()
        self._append(line)

    def _append(self, line: bytes) -> None:
        self._lines.append(line)
        self._waiting_bytes += len(line)

    def _report_dropped(self) -> None:
        count, self._dropped_count = self._dropped_count, 0
        for line in self._describe_gap(count):
            self._append(line)
