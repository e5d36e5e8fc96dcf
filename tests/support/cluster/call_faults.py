"""Makes system calls of a running process fail or stall, by attaching strace to it."""

import subprocess
import threading
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Final

WRITE_CALLS: Final = ("fsync", "fdatasync", "pwrite64", "pwritev", "pwritev2")
"""The system calls with which the journal and the store write to disk."""

SYNC_CALLS: Final = ("fsync", "fdatasync")

ATTACH_TIMEOUT_S: Final = 10.0
POLL_S: Final = 0.01


class CallFaults:
    """Injects faults into the system calls of one process, including those of threads that start later."""

    def __init__(self) -> None:
        self._tracer: subprocess.Popen[bytes] | None = None

    def fail(self, pid: int, calls: Sequence[str], error: str, *, first: int = 1) -> None:
        """Make these system calls fail with `error`, such as `EIO`, from their `first`-th use on."""
        self._attach(pid, calls, f"error={error}:when={first}+")

    def delay(self, pid: int, calls: Sequence[str], delay_ms: int) -> None:
        """Delay each of these system calls by `delay_ms`."""
        self._attach(pid, calls, f"delay_enter={delay_ms * 1000}")

    def detach(self) -> None:
        """Remove the fault. The process continues to run."""
        if self._tracer is None:
            return
        self._tracer.terminate()
        self._tracer.wait(ATTACH_TIMEOUT_S)
        self._tracer = None

    def _attach(self, pid: int, calls: Sequence[str], effect: str) -> None:
        self.detach()
        names = ",".join(calls)
        expressions = ("-e", f"trace={names}", "-e", f"inject={names}:{effect}")
        self._tracer = subprocess.Popen(
            ["strace", "-f", "-qq", "-o", "/dev/null", *expressions, "-p", str(pid)],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
        )
        deadline = time.monotonic() + ATTACH_TIMEOUT_S
        pause = threading.Event()
        while self._tracer.poll() is None and not _is_traced(pid):
            if time.monotonic() > deadline:
                self.detach()
                raise TimeoutError(f"strace did not attach to {pid} within {ATTACH_TIMEOUT_S} s")
            pause.wait(POLL_S)


def _is_traced(pid: int) -> bool:
    """Whether every thread of a process has a tracer, or the process has exited."""
    try:
        statuses = [(task / "status").read_text() for task in Path(f"/proc/{pid}/task").iterdir()]
    except FileNotFoundError, ProcessLookupError:
        return True
    return not any("TracerPid:\t0\n" in status for status in statuses)
