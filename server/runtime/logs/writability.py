"""Checks whether a pipe, a terminal or a socket can be written to without blocking, where the platform supports it."""

import select
import socket
import sys
from collections.abc import Callable
from typing import Final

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
