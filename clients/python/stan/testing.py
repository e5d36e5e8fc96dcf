"""Runs a streaming server for an application's tests. `stan.pytest_plugin` offers it as a fixture.

The server is the installed command in a separate process, so it may have its own Python environment.
"""

from __future__ import annotations

import os
import shlex
import shutil
import socket
import subprocess
import sys
import sysconfig
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

__all__ = ["Server", "ServerError"]

_HOST = "127.0.0.1"
_COMMAND_VARIABLE = "STAN_SERVER_COMMAND"
_DIRECTORY_VARIABLE = "NATS_STREAMING_TEST_DIRECTORY"
"""Makes the server ignore the settings in a configuration file that would share anything with other servers."""
_READY_LINE = "Streaming Server is ready"
_OWN_OPTIONS = {"a", "addr", "net", "p", "port", "m", "http_port", "l", "log", "cid", "cluster_id"}
_POLL_S = 0.02


class ServerError(RuntimeError):
    """The server cannot be run, has exited unexpectedly or has timed out. The message includes its log, if any."""


class Server:
    """A server with a temporary file store on free loopback ports, which runs for the duration of a `with` block.

        with Server("--max_msgs", "100") as server:
            run_application(server.url, server.cluster_id)

    `options` are added to the command line. `command` is the path of nats-streaming-server. It defaults to the variable
    STAN_SERVER_COMMAND, and then to a search of this Python environment and of PATH. `timeout` limits each start and
    stop, in seconds. With `isolated=False`, a configuration file may share files and connections with other servers.
    """

    def __init__(
        self,
        *options: str | int | os.PathLike[str],
        cluster_id: str = "test-cluster",
        command: str | os.PathLike[str] | None = None,
        timeout: float = 60,
        isolated: bool = True,
    ) -> None:
        self._options = [str(option) if isinstance(option, int) else os.fspath(option) for option in options]
        for option in self._options:
            if option.startswith("-") and option.lstrip("-").partition("=")[0] in _OWN_OPTIONS:
                raise ValueError(
                    f"option {option} is not allowed: Server chooses the address, the ports and the log file, "
                    "and takes the cluster ID as cluster_id="
                )
        self.cluster_id = cluster_id
        self._command = _find_command(command)
        self._timeout = timeout
        self._is_isolated = isolated
        self._directory: Path | None = None
        self._process: subprocess.Popen[bytes] | None = None
        self._final_log = ""

    def __enter__(self) -> Server:
        if self._directory is not None:
            raise ServerError("the server is already in use by another `with` block")
        with ExitStack() as stack:
            self._directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="stan-")))
            (self._directory / "log").touch()
            stack.callback(self._keep_log)
            self.port = _reserve_port(stack)
            self._monitoring_port = _reserve_port(stack)
            self.url = f"nats://{_HOST}:{self.port}"
            self.monitoring_url = f"http://{_HOST}:{self._monitoring_port}"
            stack.callback(self.stop)
            self.start()
            self._cleanup = stack.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        self._cleanup.close()

    @property
    def log(self) -> str:
        """The server's output from all starts. It remains available after the `with` block."""
        if self._directory is None:
            return self._final_log
        return (self._directory / "log").read_text(encoding="utf-8", errors="replace")

    def start(self) -> None:
        """Start the server after `stop` or `kill`, with the same ports and data, and wait until it is ready."""
        if self._directory is None or self._process is not None:
            raise ServerError("start() requires a stopped server, inside its `with` block")
        earlier = len(self.log)
        process = self._process = self._spawn(self._directory)
        with ExitStack() as on_failure:
            on_failure.callback(self.kill)
            self._wait(lambda: _READY_LINE in self.log[earlier:] or process.poll() is not None, "become ready")
            self._check_running(process)
            if not _is_open(self.port, timeout=1):
                raise self._error(f"does not listen at {self.url}: it must use its embedded NATS server")
            on_failure.pop_all()

    def stop(self) -> None:
        """Shut the server down, unless it was stopped or killed. Raises ServerError if it had crashed, or hangs."""
        process = self._process
        if process is not None:
            try:
                self._check_running(process)
                process.terminate()
                self._wait(lambda: process.poll() is not None, "stop")
            finally:
                self.kill()

    def kill(self) -> None:
        """Kill the server, as in a crash, and wait until its NATS server has closed the port."""
        if self._process is not None:
            self._process = None
            self._killing.close()
            # macOS does not refuse a connection to a reserved port, but ignores it. The kernel accepts one to an open
            # port at once, however busy the server is.
            ports = (self.port, self._monitoring_port)
            self._wait(lambda: not any(_is_open(port, timeout=_POLL_S) for port in ports), "close its ports")

    def restart(self) -> None:
        """Stop the server if it is running, and start it with the same ports and data."""
        self.stop()
        self.start()

    def _spawn(self, directory: Path) -> subprocess.Popen[bytes]:
        arguments = [
            *(self._command, "--addr", _HOST, "--port", str(self.port), "--http_port", str(self._monitoring_port)),
            *("--cluster_id", self.cluster_id, "--store", "file", "--dir", str(directory / "data")),
            *("--log", str(directory / "log"), *self._options),
        ]
        environment = {**os.environ, "TMPDIR": str(directory)}  # a killed server leaves temporary files
        environment[_DIRECTORY_VARIABLE] = str(directory) if self._is_isolated else ""
        with (directory / "log").open("ab") as log, ExitStack() as stack:
            try:
                process = subprocess.Popen(  # noqa: S603  the caller's own command
                    arguments,
                    stdin=subprocess.DEVNULL,
                    stdout=log,
                    stderr=log,
                    env=environment,
                    start_new_session=True,
                )
            except OSError as error:
                raise ServerError(f"cannot run {self._command}: {error}") from error
            _kill_on_exit(process, stack)
            self._killing = stack.pop_all()
        return process

    def _wait(self, condition: Callable[[], bool], action: str) -> None:
        deadline = time.monotonic() + self._timeout
        while not condition():
            if time.monotonic() > deadline:
                raise self._error(f"did not {action} within {self._timeout} s")
            time.sleep(_POLL_S)

    def _check_running(self, process: subprocess.Popen[bytes]) -> None:
        if process.poll() is not None:
            raise self._error(f"exited with status {process.returncode}")

    def _error(self, problem: str) -> ServerError:
        log = self.log.partition("\n\nUsage: ")[0]  # the help text would bury the error about a wrong option
        return ServerError(f"{shlex.join([self._command, *self._options])} {problem}. Its log:\n{log}")

    def _keep_log(self) -> None:
        self._final_log = self.log
        self._directory = None


def _find_command(command: str | os.PathLike[str] | None) -> str:
    name = os.fspath(command or os.environ.get(_COMMAND_VARIABLE) or "nats-streaming-server")
    found = shutil.which(name, path=sysconfig.get_path("scripts")) or shutil.which(name)
    if found is None:
        raise ServerError(
            f"cannot find the executable {name!r}: install the server in this Python environment or on PATH, "
            f"or give its path in {_COMMAND_VARIABLE} or as command="
        )
    return str(Path(found).absolute())


def _reserve_port(stack: ExitStack) -> int:
    """Return a free port, which the system assigns to no other socket until `stack` closes, even during a restart.

    The reserving socket never listens, so the server can bind the port too. On macOS and Windows, that also requires
    the two addresses to differ.
    """
    holder = stack.enter_context(socket.socket())
    holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    holder.bind(("", 0))
    return int(holder.getsockname()[1])


def _is_open(port: int, timeout: float) -> bool:
    with socket.socket() as probe:
        probe.settimeout(timeout)
        return probe.connect_ex((_HOST, port)) == 0


def _kill_on_exit(process: subprocess.Popen[bytes], stack: ExitStack) -> None:
    """Kill `process` when `stack` closes or, except on Windows, when this process dies. NATS dies with the server."""
    stack.callback(process.wait)
    stack.callback(process.kill)
    if sys.platform != "win32":
        # The shell reads a line from us, or the end of its input if we die. It kills the whole process group, because
        # the command may be a wrapper script.
        guard = subprocess.Popen(  # noqa: S603  a fixed command
            ["/bin/sh", "-c", f"read line; kill -s KILL -- -{process.pid}"],
            stdin=subprocess.PIPE,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            start_new_session=True,
        )
        stack.callback(guard.communicate, b"\n")
