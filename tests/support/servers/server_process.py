"""Runs this server as a real process on free ports: start, kill -9, restart on the same directory, and shutdown."""

import os
import re
import shutil
import sys
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from types import TracebackType
from typing import Literal, Self

from server.broker.delivery.watchdog import STUCK_TEXT
from server.runtime.loop_timing import BLOCKED_TEXT
from tests.support import environments
from tests.support.monitoring.pages import fetch
from tests.support.network.ports import HOST, free_port, wait_served
from tests.support.servers.processes import START_TIMEOUT_S, STOP_TIMEOUT_S, LoggedProcess, wait_until
from tests.support.servers.warm_python import WarmProcess

READY_TEXT = "Streaming Server is ready"
"""The log line at the end of startup (O211)."""

SIGTERM_STATUS = 143
"""The exit status of a graceful shutdown by SIGTERM (O225)."""

REPOSITORY = Path(__file__).resolve().parents[3]

INTERPRETER = (sys.executable, "-m", "server")
"""The command as operators start it."""

StoreType = Literal["FILE", "MEMORY", "SQL"]


class ServerProcess(LoggedProcess):
    """One server, whose cluster ID, directory and ports stay the same across restarts.

    Without `nats_url`, the server starts its own nats-server on `port`. With it, the server uses that NATS server
    (option -ns). Unless a directory is given, a temporary one is created and removed at the end. `options` are appended
    to the command line. If interpreter startup matters to the test, set `command` to INTERPRETER or to a command that
    starts it; otherwise `WarmProcess` avoids the startup time. A `command` that begins with a Python script is
    forked too.
    """

    def __init__(
        self,
        *,
        store: StoreType = "FILE",
        directory: Path | None = None,
        nats_url: str | None = None,
        cluster_id: str = "test-cluster",
        monitoring: bool = False,
        options: Sequence[str] = (),
        command: Sequence[str] = (),
        environment: Mapping[str, str] | None = None,
    ) -> None:
        super().__init__("server")
        self._owns_directory = directory is None
        self.directory = directory if directory is not None else Path(tempfile.mkdtemp(prefix="streaming-test-"))
        self.store = store
        self.nats_url = nats_url
        self.cluster_id = cluster_id
        self.port = free_port()
        self.monitoring_port = free_port() if monitoring else None
        self.options = tuple(options)
        self.command = tuple(command)
        self.environment = environment

    def __enter__(self) -> Self:
        try:
            self.start()
        except BaseException:
            self.remove()
            raise
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        try:
            self.stop()
        finally:
            self.remove()

    @property
    def url(self) -> str:
        """The URL at which clients reach the NATS server in use."""
        return self.nats_url if self.nats_url is not None else f"nats://{HOST}:{self.port}"

    @property
    def monitoring_url(self) -> str:
        """The base URL of the monitoring endpoints, which requires `monitoring`."""
        assert self.monitoring_port is not None
        return f"http://{HOST}:{self.monitoring_port}"

    def start(self) -> None:
        """Start the server and wait until it is ready. Raises WaitError with its output otherwise."""
        self.spawn()
        self.wait_ready()

    def arguments(self) -> list[str]:
        """Return the command-line arguments that precede `options`."""
        arguments = ["-a", HOST, "-p", str(self.port), "-cid", self.cluster_id, "-st", self.store]
        if self.store == "FILE":
            arguments += ["-dir", str(self.directory)]
        if self.nats_url is not None:
            arguments += ["-ns", self.nats_url]
        if self.monitoring_port is not None:
            arguments += ["-m", str(self.monitoring_port)]
        return arguments

    def spawn(self) -> None:
        """Start the server without waiting."""
        words = [*self.arguments(), *self.options]
        if self.command and self.command[0].endswith(".py"):
            self._begin(lambda: WarmProcess(self.command[0], [*self.command[1:], *words], environment=self.environment))
        elif self.command:
            self.execute([*self.command, *words], environment=self.environment, directory=REPOSITORY)
        else:
            self.fork_server(words, environment=self.environment)

    @contextmanager
    def spawned(self) -> Iterator[Self]:
        """Run a process that need not become ready, but must still shut down gracefully."""
        self.spawn()
        try:
            yield self
            assert self.stop() == SIGTERM_STATUS
        finally:
            self.kill()
            self.remove()

    def wait_ready(self, *, timeout_s: float = START_TIMEOUT_S) -> None:
        """Wait until the server logs that it is ready, and kill it if it does not in time."""
        try:
            self.wait_for_log(READY_TEXT, timeout_s=timeout_s)
        except BaseException:
            self.kill()
            raise

    def metric(self, name: str) -> float:
        """Return the value of a metric, or 0 if the server does not report it now."""
        with suppress(OSError):
            if found := re.search(rf"^{name}\b.* (\S+)$", fetch(f"{self.monitoring_url}/metrics").text, re.MULTILINE):
                return float(found[1])
        return 0

    def wait_stored(self) -> None:
        """Wait until the store has written the whole log, which also trims the log. The server needs a monitoring port.

        Until then, a member that rejoins can catch up from the log, or copy a store that lacks the newest messages.
        """
        last_index = self.metric("stan_raft_last_index")
        assert last_index, "the server does not report its log"
        wait_until(lambda: self.metric("stan_store_durable_index") >= last_index, "the store's write", self)

    def kill(self) -> None:
        """Send SIGKILL, and wait until the process has exited and its nats-server has released the port (O119)."""
        had_nats = self._process is not None and self.nats_url is None
        super().kill()
        if had_nats:
            wait_served(self.port, served=False, timeout_s=STOP_TIMEOUT_S)

    def restart(self) -> None:
        """Kill the server with SIGKILL, and start it again on the same directory and ports."""
        self.kill()
        self.start()

    def remove(self) -> None:
        """Remove the data directory if this object created it."""
        assert self._process is None
        if self._owns_directory:
            shutil.rmtree(self.directory, ignore_errors=True)

    def _ended(self) -> None:
        # The loop's CPU time includes an emulator's work, and under a memory limit, the kernel's reclaiming of pages.
        is_inflated = "TEST_EMULATED" in os.environ or environments.selected().has_memory_limit
        texts = (STUCK_TEXT,) if is_inflated else (STUCK_TEXT, BLOCKED_TEXT)
        reports = [line for line in self.lines if any(text in line for text in texts)]
        assert not reports, reports
