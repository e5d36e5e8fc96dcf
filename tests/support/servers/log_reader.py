"""Collects a child's output line by line and lets a test wait for a line, with a deadline."""

import threading
import time
from dataclasses import dataclass
from typing import IO


class WaitError(Exception):
    """An awaited event did not occur. The message names the event, and ends with the output in `log`."""

    def __init__(self, what: str, log: str) -> None:
        super().__init__(f"{what}\n--- log ---\n{log[-20_000:]}")
        self.log = log


@dataclass(frozen=True, slots=True)
class Line:
    """One line of output, and the monotonic time at which it was read."""

    at_ns: int
    text: str


class LogReader:
    """Collects the lines of `stream` in a thread, and closes the stream at its end."""

    def __init__(self, stream: IO[str]) -> None:
        self.records: list[Line] = []
        self.ended_ns: int | None = None
        self._stream = stream
        self._changed = threading.Condition()
        self._thread = threading.Thread(target=self._read, name="log-reader", daemon=True)
        self._thread.start()

    @property
    def lines(self) -> list[str]:
        """The lines so far, without line ends."""
        return [line.text for line in self.records]

    @property
    def text(self) -> str:
        return "\n".join(self.lines)

    def wait_for(self, text: str, *, timeout_s: float, start: int = 0) -> str:
        """Wait for a line that contains `text`, from index `start` on. Raises WaitError on timeout or end of output."""
        deadline = time.monotonic() + timeout_s
        with self._changed:
            while True:
                for line in self.records[start:]:
                    if text in line.text:
                        return line.text
                start = max(start, len(self.records))
                if self.ended_ns is not None:
                    raise WaitError(f"no line with {text!r} before the process closed its output", self.text)
                if time.monotonic() >= deadline:
                    raise WaitError(f"no line with {text!r} within {timeout_s} s", self.text)
                self._changed.wait(deadline - time.monotonic())

    def join(self, timeout_s: float) -> None:
        """Wait for the end of the output."""
        self._thread.join(timeout_s)

    def _read(self) -> None:
        with self._stream:
            for line in self._stream:
                with self._changed:
                    self.records.append(Line(time.monotonic_ns(), line.rstrip("\n")))
                    self._changed.notify_all()
        with self._changed:
            self.ended_ns = time.monotonic_ns()
            self._changed.notify_all()
