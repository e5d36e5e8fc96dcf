"""Runs a restartable process: starts, signals and pauses it, and keeps the output and the outcome of every run."""

import os
import signal
import subprocess
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import ClassVar, Final, Protocol

from tests.support.cluster.namespaces import entering
from tests.support.servers.log_reader import Line, LogReader, WaitError
from tests.support.servers.warm_python import Host, WarmProcess

START_TIMEOUT_S: Final = 30.0
STOP_TIMEOUT_S: Final = 20.0
POLL_S: Final = 0.01
POLL_MAX_S: Final = 0.2


@dataclass(slots=True)
class Run:
    """One run of a process. `first_line` is the index of its first log line, and `ended_ns` is None while it runs."""

    pid: int
    first_line: int
    started_ns: int
    ended_ns: int | None = None
    status: int | None = None
    is_expected_end: bool = False
    """Whether the test stopped the process, or declared that a fault may stop it."""


class LoggedProcess:
    """A program that can run several times, one run after the other. All times are monotonic nanoseconds."""

    server_command: ClassVar[Callable[[Sequence[str]], Sequence[str]] | None] = None
    """Set by an active `Environment`. It turns arguments into the command that `fork_server` runs instead of a fork."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.fork_host: Host | None = None
        """The fork server that `fork_server` uses, if it is not the one with the server of this checkout."""
        self.runs: list[Run] = []
        self.pauses: list[tuple[int, int | None]] = []
        """The times of each SIGSTOP and its SIGCONT, which is None while the process is paused."""
        self._process: subprocess.Popen[str] | WarmProcess | None = None
        """The latest process, until its exit has been collected."""
        self._readers: list[LogReader] = []

    @property
    def pid(self) -> int:
        """The ID of the latest process."""
        return self.runs[-1].pid

    @property
    def is_running(self) -> bool:
        """Whether the process is running. It is also False after the process has exited by itself."""
        process = self._process  # another thread may be stopping it
        return process is not None and process.poll() is None

    @property
    def is_paused(self) -> bool:
        return bool(self.pauses) and self.pauses[-1][1] is None

    @property
    def records(self) -> list[Line]:
        """The output of all runs, with arrival times."""
        return [line for reader in self._readers for line in reader.records]

    @property
    def latest_records(self) -> list[Line]:
        """The output of the latest run, with arrival times."""
        return list(self._readers[-1].records) if self._readers else []

    @property
    def interrupted_ns(self) -> int:
        """When the process last exited or was paused, or 0 if that has never happened."""
        ends = [run.ended_ns or 0 for run in self.runs]
        pauses = [paused_ns for paused_ns, _ in self.pauses]
        return max([0, *ends, *pauses])

    def has_run_since(self, moment_ns: int) -> bool:
        """Return whether the process has been running from that moment until now, without a pause."""
        if not self.is_running or self.is_paused:
            return False
        resumed_ns = self.pauses[-1][1] if self.pauses else None
        return max(self.runs[-1].started_ns, resumed_ns or 0) <= moment_ns

    @property
    def log(self) -> str:
        """The output of all runs."""
        return "\n".join(reader.text for reader in self._readers)

    @property
    def lines(self) -> list[str]:
        """The output of the latest run."""
        return self._readers[-1].lines if self._readers else []

    def mark(self) -> int:
        """Return the current length of `lines`, for use as `since` in `wait_for_log`."""
        return len(self.lines)

    def wait_for_log(self, text: str, *, since: int = 0, timeout_s: float = START_TIMEOUT_S) -> str:
        """Return the first line of the latest run that contains `text`, from a `mark` on. Raises WaitError."""
        return self._readers[-1].wait_for(text, timeout_s=timeout_s, start=since)

    def execute(
        self, command: Sequence[str], *, environment: Mapping[str, str] | None = None, directory: Path | None = None
    ) -> None:
        """Start a command without waiting for it."""
        self._begin(
            lambda: subprocess.Popen(
                command,
                cwd=directory,
                env=environment,
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                text=True,
                errors="replace",
            )
        )

    def fork_server(
        self,
        words: Sequence[str],
        *,
        environment: Mapping[str, str] | None = None,
        namespace: str = "",
        module: str = "server",
    ) -> None:
        """Start the streaming server as a `WarmProcess`, in a network namespace unless its name is empty."""
        host = self.fork_host
        if LoggedProcess.server_command is not None and host is None and module == "server":
            self.execute([*entering(namespace), *LoggedProcess.server_command(words)], environment=environment)
            return
        self._begin(lambda: WarmProcess(module, words, environment=environment, namespace=namespace, host=host))

    def _begin(self, start: Callable[[], subprocess.Popen[str] | WarmProcess]) -> None:
        self.collect()
        assert self._process is None, self.name
        process = start()
        assert process.stdout is not None
        self.runs.append(Run(process.pid, len(self.records), time.monotonic_ns()))
        self._readers.append(LogReader(process.stdout))
        self._process = process  # last, so that no other thread takes the previous run's lines for this one's

    def expect_end(self) -> None:
        """Allow the current process to exit by itself, because the fault that is starting may cause that."""
        if self.runs:
            self.runs[-1].is_expected_end = True

    def kill(self) -> None:
        """Send SIGKILL and wait for the process to exit."""
        self._end(signal.SIGKILL)

    def abort(self) -> None:
        """Send SIGABRT, as a watchdog does, and wait for the process to exit."""
        self._end(signal.SIGABRT)

    def stop(self) -> int | None:
        """Send SIGTERM and return the exit status, or None if there was no process.

        A process that hangs is killed, and WaitError is raised.
        """
        try:
            return self._end(signal.SIGTERM)
        except subprocess.TimeoutExpired:
            self.kill()
            raise WaitError(f"{self.name} is still running {STOP_TIMEOUT_S} s after SIGTERM", self.log) from None

    def _end(self, number: signal.Signals) -> int | None:
        if self._process is None:
            return None
        if self.is_running:
            self.expect_end()
        self._process.send_signal(number)
        if number is not signal.SIGKILL:
            self.resume()
        return self.wait_end(STOP_TIMEOUT_S)

    def wait_end(self, timeout_s: float = START_TIMEOUT_S) -> int | None:
        """Wait for the process to exit, and return its exit status. Raises TimeoutExpired."""
        if self._process is not None:
            self._process.wait(timeout_s)
        self.collect()
        return self.runs[-1].status

    def collect(self) -> None:
        """Record the exit of the process, if it has exited and that is not recorded yet."""
        if self._process is None or self._process.poll() is None:
            return
        self._readers[-1].join(STOP_TIMEOUT_S)  # a child may briefly keep the pipe open
        self.runs[-1].status = self._process.returncode
        self.runs[-1].ended_ns = self._readers[-1].ended_ns or time.monotonic_ns()
        self._process = None
        self.resume()
        self._ended()

    def _ended(self) -> None:
        """Let a subclass check a run that has just been collected."""

    def pause(self) -> None:
        """Send SIGSTOP. The process does nothing, and its sockets stay open."""
        if self.is_running and not self.is_paused:
            self.pauses.append((time.monotonic_ns(), None))
            os.kill(self.pid, signal.SIGSTOP)

    def resume(self) -> None:
        if self.is_paused:
            if self.is_running:
                os.kill(self.pid, signal.SIGCONT)
            self.pauses[-1] = (self.pauses[-1][0], time.monotonic_ns())

    def memory_bytes(self) -> int:
        """Return the resident memory of the process, or 0 if it is not running."""
        return self._from_proc(lambda path: int((path / "statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE"))

    def open_files(self) -> int:
        """Return the number of open file descriptors of the process, or 0 if it is not running."""
        return self._from_proc(lambda path: sum(1 for _ in (path / "fd").iterdir()))

    def _from_proc(self, look: Callable[[Path], int]) -> int:
        try:
            return look(Path(f"/proc/{self.pid}")) if self.is_running else 0
        except FileNotFoundError, ProcessLookupError:
            return 0  # it has just exited


class HasLog(Protocol):
    """A process on this machine or in a guest."""

    @property
    def name(self) -> str: ...

    @property
    def lines(self) -> list[str]: ...


def wait_until(
    condition: Callable[[], object], what: str, *processes: HasLog, timeout_s: float = START_TIMEOUT_S
) -> None:
    """Poll until `condition` holds. At the deadline, raise WaitError with the end of the logs of `processes`.

    An expensive condition is evaluated less often, so that polling leaves the CPU to the awaited processes.
    """
    deadline, before_s = time.monotonic() + timeout_s, time.thread_time()
    while not condition():
        if time.monotonic() > deadline:
            ends = (line for one in processes for line in (f"--- {one.name}", *one.lines[-25:]))
            raise WaitError(f"not within {timeout_s} s: {what}", "\n".join(ends))
        time.sleep(min(POLL_S + 10 * (time.thread_time() - before_s), POLL_MAX_S))
        before_s = time.thread_time()
