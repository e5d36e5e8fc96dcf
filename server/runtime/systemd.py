"""Sends state changes and watchdog pings to systemd or a compatible service manager, one datagram per event.

Source: sd_notify(3), sd_watchdog_enabled(3). Nothing is sent unless `NOTIFY_SOCKET` is set. No call blocks or raises,
because an unresponsive service manager must not affect the server. If the manager's queue is full, a ping is dropped,
but a state change is sent again later: without `READY=1`, systemd would kill the server at its start timeout.
"""

import asyncio
import logging
import os
import re
import socket
import sys
from collections import deque
from collections.abc import Callable, Mapping
from typing import Final, Self

from server.clock import monotonic_ns
from server.runtime.timer import RepeatingTimer

logger = logging.getLogger(__name__)

SOCKET_VARIABLE: Final = "NOTIFY_SOCKET"
"""The environment variable with the notification socket: a path, or `@` followed by an abstract socket name."""
WATCHDOG_VARIABLE: Final = "WATCHDOG_USEC"
"""The environment variable with the watchdog timeout, in microseconds."""
WATCHDOG_PID_VARIABLE: Final = "WATCHDOG_PID"
"""The environment variable with the PID of the process that must send the watchdog pings."""

VARIABLES: Final = (SOCKET_VARIABLE, WATCHDOG_VARIABLE, WATCHDOG_PID_VARIABLE)
"""The systemd environment variables. They apply to this process only, so child processes must not inherit them."""

RESEND_S: Final = 0.1
"""The interval in seconds between attempts to send a state change while the manager's queue is full."""


class Notifier:
    """The sd_notify socket to the service manager. Create it with `from_environment`, and `close` it at exit."""

    __slots__ = ("_address", "_loop", "_socket", "_unsent", "_watchdog", "watchdog_interval_s")

    watchdog_interval_s: float | None
    """The interval between watchdog pings in seconds, which is half of the timeout. None if the watchdog is off."""

    def __init__(self, address: str, loop: asyncio.AbstractEventLoop, *, watchdog_interval_s: float | None) -> None:
        self._loop = loop
        self._unsent: deque[str] = deque()
        self._address = b"\0" + os.fsencode(address[1:]) if address.startswith("@") else os.fsencode(address)
        self._socket: socket.socket | None = None
        self._watchdog: RepeatingTimer | None = None
        self.watchdog_interval_s = None
        if sys.platform == "win32" or not address.startswith(("/", "@")):
            return
        try:
            # The socket stays open, so that a server that has run out of descriptors can still send pings.
            self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        except OSError as error:
            logger.warning("cannot create the sd_notify socket: %s; systemd will not be notified", error.strerror)
            return
        self._socket.setblocking(False)
        self.watchdog_interval_s = watchdog_interval_s

    @classmethod
    def from_environment(
        cls, environ: Mapping[str, str], loop: asyncio.AbstractEventLoop, *, pid: int | None = None
    ) -> Self:
        """Create a notifier from the systemd variables in `environ`. `pid` defaults to this process's PID."""
        interval_s = _watchdog_interval_s(environ, os.getpid() if pid is None else pid)
        return cls(environ.get(SOCKET_VARIABLE, ""), loop, watchdog_interval_s=interval_s)

    def ready(self) -> None:
        self._report("READY=1")

    def reloading(self) -> None:
        """Report that a reload has started. `ready` reports its completion."""
        self._report(f"RELOADING=1\nMONOTONIC_USEC={monotonic_ns() // 1000}")

    def stopping(self) -> None:
        self._report("STOPPING=1")

    def watchdog(self) -> None:
        self._send("WATCHDOG=1")

    def start_watchdog(self, is_healthy: Callable[[], bool]) -> None:
        """Send a watchdog ping now and at every interval, while the server is healthy and if systemd expects pings.

        The pings are sent from the event loop, so they also cease if the loop hangs.
        """
        was_healthy = True

        def check() -> None:
            nonlocal was_healthy
            if is_now_healthy := is_healthy():
                self.watchdog()
                if not was_healthy:
                    logger.info("healthy again: resuming systemd watchdog pings")
            elif was_healthy:
                logger.error("not healthy: suspending systemd watchdog pings until the server recovers")
            was_healthy = is_now_healthy

        if self.watchdog_interval_s is not None:
            self._watchdog = RepeatingTimer(self._loop, self.watchdog_interval_s, check)
            self._watchdog.run_now()

    def stop_watchdog(self) -> None:
        if self._watchdog is not None:
            self._watchdog.stop()

    def close(self) -> None:
        """Close the socket. Later notifications are dropped. Idempotent."""
        if self._socket is not None:
            self._socket.close()
            self._socket = None

    def _report(self, state: str) -> None:
        self._unsent.append(state)
        if len(self._unsent) == 1:
            self._send_unsent()

    def _send_unsent(self) -> None:
        while self._unsent:
            if not self._send(self._unsent[0]):
                self._loop.call_later(RESEND_S, self._send_unsent)
                return
            self._unsent.popleft()

    def _send(self, text: str) -> bool:
        """Send a datagram. Return False if the manager's queue is full, so that another attempt may succeed."""
        if self._socket is not None:
            try:
                self._socket.sendto(text.encode(), self._address)
            except BlockingIOError:
                return False
            except OSError as error:
                logger.debug("sd_notify %s failed: %s", text.partition("\n")[0], error.strerror or error)
        return True


def _watchdog_interval_s(environ: Mapping[str, str], pid: int) -> float | None:
    if environ.get(WATCHDOG_PID_VARIABLE, str(pid)) != str(pid):
        return None
    if not re.fullmatch("[0-9]{1,19}", environ.get(WATCHDOG_VARIABLE, "")):
        return None
    return int(environ[WATCHDOG_VARIABLE]) / 2 / 1_000_000 or None
