"""Reads this process's CPU time, memory use and file descriptor counts for `/metrics`. Unavailable values are 0."""

import mmap
import sys
import time
from pathlib import Path
from typing import Final

from server.runtime import descriptors
from store.data_classes import dataclass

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
    """Resource use of this process, excluding the embedded NATS server. An unknown value is 0."""

    cpu_s: float
    """User plus system CPU time."""
    resident_bytes: int
    """Resident memory, or its peak on systems that report only the peak, such as macOS."""
    open_fds: int
    max_fds: int


def read_process(memory: Path = STATM_PATH) -> ProcessStatistics:
    return ProcessStatistics(
        cpu_s=time.process_time(),
        resident_bytes=_resident_bytes(memory, peak=_peak(), platform=sys.platform),
        open_fds=descriptors.open_count(),
        max_fds=descriptors.soft_limit(),
    )


def _resident_bytes(memory: Path, *, peak: int, platform: str) -> int:
    """Read the resident size from the statm file, or fall back to `peak` (bytes on macOS, KiB elsewhere)."""
    try:
        pages = int(memory.read_text(encoding="ascii").split()[1])
    except (OSError, ValueError, IndexError):
        return peak if platform == "darwin" else peak * 1024
    return pages * mmap.PAGESIZE
