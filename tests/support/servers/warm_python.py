"""Starts `python -m MODULE` without the second of CPU time that an interpreter needs to import the server.

A helper process imports the server once and forks for each start. The child runs the module with its own arguments,
environment and standard streams, and behaves like any other process: it receives signals, `kill -9` kills it, and its
threads and exit functions finish normally.

Use `subprocess` instead to test /proc/PID/cmdline, or anything before the module's first line or after its last.
"""

import atexit
import contextlib
import functools
import json
import os
import select
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import weakref
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import IO, Final

ROOT: Final = Path(__file__).resolve().parents[3]
READ_AT_START: Final = ("PYTHON", "LD_", "MALLOC_", "LC_", "LANG")
"""Prefixes of environment variables that are read at startup, and would have no effect in a forked child."""
SERVER: Final = "tests.support.servers.warm_server"


class WarmProcess:
    """A forked process with the subset of the `subprocess.Popen` interface that tests use.

    `module` may also be the path of a script. The standard streams are given as for `Popen`, and pipes are text
    streams. A terminal as `stdin` becomes the controlling terminal. `namespace` names a network namespace; if it is
    empty, the process runs in that of the tests. `host` is the fork server, by default the one that has the server.
    """

    def __init__(
        self,
        module: str,
        words: Sequence[str],
        *,
        environment: Mapping[str, str] | None = None,
        namespace: str = "",
        stdin: int = subprocess.DEVNULL,
        stdout: int = subprocess.PIPE,
        stderr: int = subprocess.STDOUT,
        host: Host | None = None,
    ) -> None:
        host = host or host_for(SERVER)
        variables = {**(os.environ if environment is None else environment), **host.variables}
        started_with = {**os.environ, **host.variables}
        early = {name for name in {*variables, *started_with} if name.startswith(READ_AT_START)}
        assert all(variables.get(name) == started_with.get(name) for name in early), early
        self.returncode: int | None = None
        self._answers, its_answers = os.pipe()
        weakref.finalize(self, os.close, self._answers)
        self._reading = threading.Lock()
        self.stdin, its_input = _connect(stdin, "w")
        self.stdout, its_output = _connect(stdout, "r")
        self.stderr, its_errors = _connect(its_output if stderr == subprocess.STDOUT else stderr, "r")
        descriptors = [its_input, its_output, its_errors, its_answers]
        try:
            request = {"module": module, "words": list(words), "environment": variables, "namespace": namespace}
            host.send(request, descriptors)
        finally:
            for descriptor in descriptors:
                os.close(descriptor)
        self.pid = self._answer()

    def poll(self) -> int | None:
        """Return the exit status, or None while the process runs."""
        with contextlib.suppress(subprocess.TimeoutExpired):
            return self.wait(0)
        return None

    def wait(self, timeout: float | None = None) -> int:
        """Wait for the exit status, which is negative after a signal. Raises TimeoutExpired."""
        if self.returncode is None:
            poller = select.poll()
            poller.register(self._answers, select.POLLIN)
            if not poller.poll(None if timeout is None else timeout * 1000):
                raise subprocess.TimeoutExpired(str(self.pid), timeout or 0)
            with self._reading:  # another thread may have been first
                if self.returncode is None:
                    self.returncode = self._answer()
        return self.returncode

    def _answer(self) -> int:
        """Read the fork server's next line, which is first the process ID and then the exit status."""
        text = b""
        while not text.endswith(b"\n"):
            part = os.read(self._answers, 1)
            assert part, "the process that starts others has ended"
            text += part
        return int(text)

    def send_signal(self, number: int) -> None:
        """Send a signal, unless the process has exited."""
        if self.poll() is None:
            with contextlib.suppress(ProcessLookupError):  # it ended just now
                os.kill(self.pid, number)

    def terminate(self) -> None:
        self.send_signal(signal.SIGTERM)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)


def _connect(wanted: int, mode: str) -> tuple[IO[str] | None, int]:
    """Return our end of a standard stream if it is a pipe, and a new descriptor for the child's end."""
    if wanted != subprocess.PIPE:
        return None, os.open(os.devnull, os.O_RDWR) if wanted == subprocess.DEVNULL else os.dup(wanted)
    ours, its = os.pipe() if mode == "r" else reversed(os.pipe())
    return open(ours, mode, errors="replace"), its  # noqa: PTH123  a descriptor


def run(
    module: str, words: Sequence[str], *, environment: Mapping[str, str] | None = None, timeout_s: float = 60.0
) -> subprocess.CompletedProcess[str]:
    """Run a module in a forked process, like `subprocess.run` with captured output."""
    with tempfile.TemporaryFile("w+", errors="replace") as errors:
        process = WarmProcess(module, words, environment=environment, stderr=errors.fileno())
        timer = threading.Timer(timeout_s, process.kill)
        timer.start()
        with process.stdout:
            output = process.stdout.read()
        status = process.wait(timeout_s)
        timer.cancel()
        errors.seek(0)
        return subprocess.CompletedProcess([module, *words], status, output, errors.read())


class Host:
    """A fork server that has run the module `preload`. It exits with the process that owns this object."""

    def __init__(self, preload: str, **variables: str) -> None:
        self.variables = variables
        self._requests, its_requests = socket.socketpair()
        with its_requests:
            self._process = subprocess.Popen(
                [sys.executable, "-m", "tests.support.servers.warm_host", str(its_requests.fileno()), preload],
                cwd=ROOT,
                env={**os.environ, **variables},
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                pass_fds=[its_requests.fileno()],
            )
        atexit.register(self._close)

    def send(self, request: object, descriptors: Sequence[int]) -> None:
        """Ask the fork server to start a process. Each request has its own pipe, as macOS lacks SOCK_SEQPACKET."""
        reading, writing = os.pipe()
        with os.fdopen(writing, "w") as pipe:
            with os.fdopen(reading):
                socket.send_fds(self._requests, [b"!"], [*descriptors, reading])
            print(json.dumps(request), file=pipe)

    def _close(self) -> None:
        self._requests.close()
        self._process.wait()


_first: Final = threading.Lock()
_only_host: Final = functools.cache(Host)


def host_for(preload: str, **variables: str) -> Host:
    """Return the one fork server that runs `preload` with these additional environment variables."""
    with _first:
        return _only_host(preload, **variables)
