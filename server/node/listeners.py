"""Opens the client port and the monitoring port so that clients are not refused during startup (O611, O612).

The order is: bind the monitoring port, start the NATS server, open the lobby, listen on the monitoring port. The module
takes plain values instead of `Options`, because it may run before pydantic is imported (O610).

The *lobby* is a temporary NATS connection that holds clients' requests until the server can serve them. The *child* is
the embedded NATS server.
"""

import asyncio
import logging
from collections.abc import Callable, Coroutine
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Final

from server.errors import ChildError
from server.monitoring.http.binding import MonitorPortError
from server.monitoring.http.listener import MonitoringPort
from server.nats.address import Address
from server.nats.embedded.command import ChildConfig
from server.nats.embedded.starting import EarlyChild
from server.nats.embedded.supervisor import Supervisor
from server.nats.lobby import Lobby
from server.runtime.logs import output

logger = logging.getLogger(__name__)

HOLD_MAX_S: Final = 1.0
"""The longest time that a startup step may keep the monitoring port from answering HTTP requests, in seconds.

If a step such as recovery takes longer, monitoring starts without waiting, to answer health checks (O612).
"""


class Listeners:
    """Starts and stops the embedded NATS server, the lobby and the monitoring socket.

    Call `start_child` or `use_external`, then `opened`, `report`, `started` and `stop`. Call `attach` before `report`.
    """

    def __init__(self, lobby: Lobby | None, monitoring: MonitoringPort | None) -> None:
        self.lobby = lobby
        self.monitoring = monitoring
        self.child: Supervisor | None = None
        """The supervisor of the embedded NATS server, or None if the NATS server is external."""
        self._loop = asyncio.get_running_loop()
        self._starting: asyncio.Task[object] | None = None
        self._lobby_tried: asyncio.Future[None] = self._loop.create_future()
        """Completes when the attempt to open the lobby has ended, whether or not it succeeded."""
        self._abandoned: asyncio.Future[None] = self._loop.create_future()
        """Completes when a shutdown has been requested."""
        self._on_fatal: Callable[[ChildError], None] | None = None
        self._buffered_lines: list[tuple[str, str]] | None = []
        """The NATS server's log lines as (level, text), buffered until `report` because logging may not be set up."""

    def start_child(self, config: ChildConfig, program: Path, early: EarlyChild | None = None) -> None:
        """Start the embedded NATS server in the background, or adopt `early`, which is already running."""
        self.child = Supervisor(config, program, self)
        address = Address(config.connect_host, config.port)
        start = self.child.start(self._abandoned, lambda port: self._open_lobby(replace(address, port=port)), early)
        self._begin(start)

    def use_external(self, address: Address) -> None:
        """Open the lobby on an external NATS server, in the background."""
        self._begin(self._open_lobby(address))

    async def opened(self, timeout_s: float | None = None) -> None:
        """Wait until the attempt to open the lobby has ended or startup has failed, but no longer than `timeout_s`."""
        assert self._starting is not None
        await asyncio.wait((self._starting, self._lobby_tried), timeout=timeout_s, return_when=asyncio.FIRST_COMPLETED)

    def attach(self, status: asyncio.Future[int], on_fatal: Callable[[ChildError], None]) -> None:
        """Report fatal errors to `on_fatal`, and abandon the NATS server's startup once the exit `status` is set."""
        status.add_done_callback(lambda _status: self._abandoned.set_result(None))
        self._on_fatal = on_fatal

    def report(self) -> None:
        """Log the monitoring port and the buffered output of the embedded NATS server, once logging is set up (O204).

        This also starts listening on the monitoring port. Raises ChildStartError or MonitorPortError.
        """
        try:
            if self._starting is not None and self._starting.done():
                self._starting.result()
            self._open_monitoring()  # even without a lobby: health checks need answers while NATS recovers
            if self.monitoring is not None:
                output.log_child_line("INF", self.monitoring.startup_log_line)
        finally:
            for level, text in self._buffered_lines or ():
                output.log_child_line(level, text)
            self._buffered_lines = None

    async def started(self) -> None:
        """Wait until NATS accepts connections or a shutdown has been requested. Raises ChildStartError."""
        assert self._starting is not None
        await asyncio.wait((self._starting, self._abandoned), return_when=asyncio.FIRST_COMPLETED)
        if self._starting.done():
            self._starting.result()

    async def stop(self) -> None:
        """Stop the embedded NATS server and close the sockets. Idempotent."""
        if self._starting is not None:
            self._starting.cancel()
            await asyncio.gather(self._starting, return_exceptions=True)
        if self.monitoring is not None:
            self.monitoring.socket.close()
        if self.lobby is not None:
            self.lobby.abort()
        if self.child is not None:
            await self.child.stop()

    def _begin(self, start: Coroutine[object, object, object]) -> None:
        self._starting = self._loop.create_task(start, name="start of NATS")
        if self.lobby is None:
            self._open_monitoring()

    async def _open_lobby(self, address: Address) -> None:
        if self.lobby is not None:
            await self.lobby.open(address)
            if self.lobby.is_open:
                with suppress(MonitorPortError):  # `report` retries, and raises the error
                    self._open_monitoring()
        self._lobby_tried.set_result(None)

    def _open_monitoring(self) -> None:
        """Listen on the monitoring socket, so that the kernel queues HTTP connections until they are accepted."""
        if self.monitoring is not None and not self.monitoring.is_listening:
            self.monitoring.listen()

    # ---- events from the supervisor of the embedded NATS server

    def child_logged(self, level: str, text: str) -> None:
        if self._buffered_lines is None:
            output.log_child_line(level, text)
        else:
            self._buffered_lines.append((level, text))

    def child_exited(self, text: str) -> None:
        logger.error("NATS server: %s", text)

    def child_failed(self, error: ChildError) -> None:
        assert self._on_fatal is not None, "the supervisor stops restarting the NATS server only long after `attach`"
        self._on_fatal(error)
