"""Writes log lines to a pipe, a terminal or a socket without ever blocking on the reader.

While the reader keeps up, the caller writes each line synchronously, so the log is complete after a crash. Once a line
would block, that line and all later ones are queued for a writer thread. A terminal uses the thread from the start,
because it may accept part of a line and then block.
"""

import logging
import os
import select
import socket
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from server.runtime.logs.backlog import Backlog

CLOSE_WAIT_S: Final = 2

_POLL_MS: Final = 200


if sys.platform == "win32":
    PIPE_BYTES: Final = 512
    """The number of bytes that can be written without blocking once a pipe is writable."""

    CAN_POLL_PIPES: Final = False
    """Whether pipes and terminals can be polled for writability. If not, only a writer thread may write to them."""

    def watch_descriptor(_descriptor: int) -> Callable[[int], bool]:
        """Return a function that always reports the descriptor as writable, because Windows cannot poll it."""
        return lambda _timeout_ms: True

    def watch_socket(connection: socket.socket) -> Callable[[int], bool]:
        """Return a function that waits up to the given milliseconds and returns whether the socket is writable."""
        return lambda timeout_ms: bool(select.select((), (connection,), (), timeout_ms / 1000)[1])

else:
    PIPE_BYTES: Final = select.PIPE_BUF
    CAN_POLL_PIPES: Final = True

    def watch_descriptor(descriptor: int) -> Callable[[int], bool]:
        """Return a function that waits up to the given milliseconds and returns whether `descriptor` is writable."""
        poll = select.poll()
        poll.register(descriptor, select.POLLOUT)
        return lambda timeout_ms: bool(poll.poll(timeout_ms))

    def watch_socket(connection: socket.socket) -> Callable[[int], bool]:
        """Return a function that waits up to the given milliseconds and returns whether the socket is writable."""
        return watch_descriptor(connection.fileno())


class PipeHandler(logging.Handler):
    """A log handler that writes to a duplicate of `descriptor` without blocking. The caller still owns `descriptor`."""

    def __init__(self, descriptor: int) -> None:
        super().__init__()
        self._descriptor = os.dup(descriptor)
        self._wait_writable = watch_descriptor(self._descriptor)
        self._backlog = Backlog(self._describe_gap)
        self._abandoned = threading.Event()
        self._is_keeping_up = CAN_POLL_PIPES and not os.isatty(descriptor)
        self._thread = threading.Thread(target=self._run, name="log stream", daemon=True)
        self._thread.start()

    def emit(self, record: logging.LogRecord) -> None:
        """Write a line, or queue it for the writer thread. Never blocks and never raises."""
        try:
            line = self._line(record)
        except Exception:  # noqa: BLE001  a logging error must not reach the caller
            self.handleError(record)
            return
        if self._is_keeping_up:
            line = self._write(line, wait_ms=0)
            if not line:
                return
            self._is_keeping_up = False
        self._backlog.put([line])

    def close(self) -> None:
        self._backlog.close()
        self._thread.join(CLOSE_WAIT_S)
        self._abandoned.set()
        self._thread.join(2 * _POLL_MS / 1000)
        if self._descriptor >= 0 and not self._thread.is_alive():  # the thread may be blocked on a terminal
            os.close(self._descriptor)
            self._descriptor = -1
        super().close()

    def _run(self) -> None:
        while (line := self._backlog.take()) is not None:
            while line and not self._abandoned.is_set():
                line = self._write(line, wait_ms=_POLL_MS)

    def _write(self, line: bytes, *, wait_ms: int) -> bytes:
        """Write as much of `line` as fits, and return the remainder. If the reader is gone, discard the line."""
        try:
            while line and self._wait_writable(wait_ms):
                # After a successful poll, a write of up to PIPE_BYTES does not block.
                line = line[os.write(self._descriptor, line[:PIPE_BYTES]) :]
        except OSError:
            return b""
        return line

    def _line(self, record: logging.LogRecord) -> bytes:
        return f"{self.format(record)}\n".encode("utf-8", "backslashreplace")

    def _describe_gap(self, count: int) -> list[bytes]:
        text = "%d log lines were dropped: the reader did not keep up"
        return [self._line(logging.LogRecord(__name__, logging.WARNING, __file__, 0, text, (count,), None))]


def write_stderr(line: bytes) -> None:
    """Write a line that could not be logged to stderr. The line is dropped if stderr is closed or full."""
    with suppress(OSError, ValueError, AttributeError):  # stderr is closed, or has no file descriptor
        descriptor = sys.stderr.fileno()
        if watch_descriptor(descriptor)(0):
            os.write(descriptor, line[:PIPE_BYTES])
