"""Finds free loopback ports at run time, and waits with a deadline until a port is open or closed."""

import fcntl
import os
import random
import socket
import threading
import time
from functools import cache

HOST = "127.0.0.1"
POLL_S = 0.01
"""The pause between two connection attempts while waiting for a port."""

FIRST_PORT, LAST_PORT = 10_000, 32_000
"""The range of ports to allocate. Linux may assign a higher port to an outgoing connection before the test binds it."""

_given: set[int] = set()


def free_port() -> int:
    """Return a free TCP port, and reserve it against all other tests for the lifetime of this process."""
    while True:
        port = random.randint(FIRST_PORT, LAST_PORT)
        if port not in _given and _reserve(port) and _is_free(port):
            _given.add(port)
            return port


def _reserve(port: int) -> bool:
    """Lock the byte for `port` for the lifetime of this process. Return False if another process holds the lock."""
    try:
        fcntl.lockf(_reservations(), fcntl.LOCK_EX | fcntl.LOCK_NB, 1, port)
    except OSError:
        return False
    return True


@cache
def _reservations() -> int:
    """Return the lock file, which has one byte per port. It stays open, because closing it would release the locks."""
    path = f"/tmp/streaming-test-ports-{os.getuid()}"  # not TMPDIR, which differs between runs that share the ports
    return os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)


def _is_free(port: int) -> bool:
    with socket.socket() as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)  # as servers do, so that TIME_WAIT does not count
        try:
            probe.bind((HOST, port))
        except OSError:
            return False
        return True


def is_served(port: int) -> bool:
    """Whether a process accepts connections on `port`."""
    with socket.socket() as probe:
        probe.settimeout(1)
        return probe.connect_ex((HOST, port)) == 0


def wait_served(port: int, *, served: bool, timeout_s: float) -> None:
    """Wait until `port` is open, or closed if `served` is false. Raises TimeoutError at the deadline."""
    deadline = time.monotonic() + timeout_s
    pause = threading.Event()
    while is_served(port) is not served:
        if time.monotonic() > deadline:
            state = "served" if served else "free"
            raise TimeoutError(f"port {port} is not {state} after {timeout_s} s")
        pause.wait(POLL_S)
