"""Reports the server's lifecycle to the outside: to systemd, in the ports file and in warnings for the operator."""

import asyncio
import logging
import os
from collections.abc import Callable, Sequence

from server.errors import ConfigError
from server.runtime import descriptors, systemd
from server.runtime.orphans import INIT_PID, orphan_reaper
from server.runtime.ports_file import PortsFile

logger = logging.getLogger(__name__)


class Notifications:
    """Announces the startup, reloads and shutdown of the server process.

    Keep-alive pings are sent to the systemd watchdog only while `is_healthy` returns True.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, *, ports_file_dir: str, is_healthy: Callable[[], bool]) -> None:
        self._notifier = systemd.Notifier.from_environment(os.environ, loop)
        self._is_healthy = is_healthy
        self._ports_file = PortsFile(ports_file_dir, os.getpid()) if ports_file_dir else None
        self._is_ready = False
        self._orphans = orphan_reaper(loop)

    def starting(self) -> None:
        """Start the systemd watchdog pings and the reaping of orphaned child processes, and warn of a low file limit.

        The systemd variables are removed from the environment, so that child processes do not inherit them.
        """
        for name in systemd.VARIABLES:
            os.environ.pop(name, None)
        self._notifier.start_watchdog(self._is_healthy)
        if os.getpid() == INIT_PID:
            self._orphans.run_now()
        warning = descriptors.warning(descriptors.soft_limit())
        if warning is not None:
            logger.warning("%s", warning)

    def listening(self, *, nats: Sequence[str], monitoring: Sequence[str]) -> None:
        """Write the server's URLs to the ports file (O121). A failure is logged and does not stop the server."""
        if self._ports_file is not None:
            try:
                self._ports_file.write(nats=nats, monitoring=monitoring)
            except ConfigError as error:
                logger.error("%s", error)  # noqa: TRY400  a configuration error needs no traceback

    def ready(self) -> None:
        self._is_ready = True
        self._notifier.ready()

    def reloading(self) -> None:
        if self._is_ready:
            self._notifier.reloading()

    def reloaded(self) -> None:
        if self._is_ready:
            self._notifier.ready()

    def stopping(self) -> None:
        """Notify systemd of the shutdown, and stop the watchdog so that the shutdown is not reported as a failure."""
        self._is_ready = False
        self._notifier.stop_watchdog()
        self._notifier.stopping()

    def close(self) -> None:
        self._notifier.close()
        self._orphans.stop()
        if self._ports_file is not None:
            try:
                self._ports_file.remove()
            except ConfigError as error:
                logger.error("%s", error)  # noqa: TRY400  a configuration error needs no traceback
