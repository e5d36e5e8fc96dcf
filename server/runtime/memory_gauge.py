"""Measures how much of the memory limit is used by memory that the kernel cannot reclaim (B485).

The page cache fills every cgroup sooner or later, so the cgroup's total usage says nothing about an OOM kill.
"""

import mmap
import os
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from stan_common.memory_budget import STATISTICS_FILE, find_cgroup, find_limit

_FIELDS_V1: Final = frozenset({b"total_rss", b"total_shmem"})
_FIELDS_V2: Final = frozenset({b"anon", b"shmem", b"sock", b"kernel_stack", b"pagetables", b"slab_unreclaimable"})


@dataclass(frozen=True, slots=True)
class MemoryGauge:
    """Measures a cgroup. If it has no statistics, this process and its children, such as NATS, are measured."""

    limit_bytes: int
    cgroup: Path
    process: Path

    def used_bytes(self) -> int:
        """Return the unreclaimable memory, or 0 if the system does not report it."""
        with suppress(OSError, ValueError):
            if used := _in_cgroup((self.cgroup / STATISTICS_FILE).read_bytes()):
                return used
        used = 0
        with suppress(OSError, ValueError):  # there is no /proc, or a child has just exited
            used = _anonymous_bytes(self.process)
            for child in (self.process / "task" / str(os.getpid()) / "children").read_text().split():
                used += _anonymous_bytes(self.process.parent / child)
        return used


def find_gauge(environment: Mapping[str, str], process: Path = Path("/proc/self")) -> MemoryGauge | None:
    """Return the gauge of the cgroup's memory limit, or None if there is none or the configured limit is 0.

    A configured limit only sizes buffers. A server can exceed it for good, which is no reason to withhold messages.
    """
    limited = find_cgroup(process) if find_limit(environment, process) else None
    return None if limited is None else MemoryGauge(*limited, process)


def _in_cgroup(statistics: bytes) -> int:
    fields = _FIELDS_V1 if b"total_rss " in statistics else _FIELDS_V2
    return sum(int(value) for name, value in map(bytes.split, statistics.splitlines()) if name in fields)


def _anonymous_bytes(process: Path) -> int:
    _, resident, of_files, *_ = (process / "statm").read_bytes().split()
    return (int(resident) - int(of_files)) * mmap.PAGESIZE
