"""Reads the server's CPU time, memory use and file descriptor counts for `/metrics`. Unavailable values are 0."""

import mmap
import os
import sys
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from server.nats.embedded.readiness import cpu_s
from server.runtime import descriptors

if sys.platform == "win32":

    def _peak() -> int:
        """Return 0 for the peak resident set size, which this module cannot read on Windows."""
        return 0

else:
    import resource

    def _peak() -> int:
        """Return the peak resident set size: in bytes on macOS, and in KiB elsewhere."""
        return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss


STATM_PATH: Final = Path("/proc/self/statm")
"""The file with this process's memory sizes in pages. Its second field is the resident size. Source: proc(5)."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ProcessStatistics:
    """Resource use of this process and, on Linux, of the embedded NATS server. An unknown value is 0."""

    cpu_s: float
    """User plus system CPU time."""
    resident_bytes: int
    """Resident memory, or its peak on systems that report only the peak, such as macOS."""
    open_fds: int
    """The open file descriptors of the process that is closer to its limit, which is `max_fds`."""
    max_fds: int


def read_process(memory: Path = STATM_PATH, *, child_pid: int = 0) -> ProcessStatistics:
    """Measure this process together with the embedded NATS server. `child_pid` is 0 if none is running."""
    times = os.times()  # children that have exited count too, so that a restart of NATS does not lower the counter
    open_fds, max_fds = descriptors.usage(child_pid)
    child_memory = descriptors.PROCESSES / str(child_pid) / "statm"
    child_bytes = _resident_bytes(child_memory, peak=0, platform=sys.platform) if child_pid else 0
    return ProcessStatistics(
        cpu_s=time.process_time() + times.children_user + times.children_system + cpu_s(child_pid),
        resident_bytes=_resident_bytes(memory, peak=_peak(), platform=sys.platform) + child_bytes,
        open_fds=open_fds,
        max_fds=max_fds,
    )


class OwnUsage:
    """This process's share of `mem` and `cpu` in `/varz`, which in the original cover the whole server (O303)."""

    def __init__(self, now_ns: int) -> None:
        self._sampled_ns = now_ns
        self._cpu_ns = time.process_time_ns()
        self._cpu_percent = 0.0

    def sample(self, now_ns: int) -> None:
        cpu_ns = time.process_time_ns()
        if now_ns > self._sampled_ns:
            self._cpu_percent = round(100 * (cpu_ns - self._cpu_ns) / (now_ns - self._sampled_ns), 1)
        self._sampled_ns = now_ns
        self._cpu_ns = cpu_ns

    def fields(self) -> dict[str, float]:
        return {"mem": _resident_bytes(STATM_PATH, peak=_peak(), platform=sys.platform), "cpu": self._cpu_percent}


def _resident_bytes(memory: Path, *, peak: int, platform: str) -> int:
    """Read the resident size from the statm file, or fall back to `peak` (bytes on macOS, KiB elsewhere)."""
    try:
        pages = int(memory.read_text(encoding="ascii").split()[1])
    except OSError, ValueError, IndexError:
        return peak if platform == "darwin" else peak * 1024
    return pages * mmap.PAGESIZE
