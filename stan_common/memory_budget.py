"""Finds the process's memory limit, and scales the sizes of all caches, queues and buffers to it (O880, O881).

The *memory budget* is the limit minus what an idle server needs. Each module declares the size that its buffer has
without a limit, and passes it through `scaled`, which shrinks all sizes by the same factor.

The limit is read once, on import, because nats-server starts before the options are evaluated. Nodes may have different
limits, so a scaled size must never affect a format or the result of applying a log entry.
"""

import os
import re
from collections.abc import Iterator, Mapping
from contextlib import suppress
from pathlib import Path, PurePosixPath
from typing import Final

MIB: Final = 1024 * 1024

LIMIT_VARIABLE: Final = "NATS_STREAMING_MEMORY_LIMIT"
"""The environment variable that overrides the cgroup's limit."""

IDLE_BYTES: Final = 56 * MIB
"""The memory that the server and the embedded nats-server need before they buffer anything."""

LIMIT_MIN_BYTES: Final = 100 * MIB
"""The documented minimum. It is enough for messages of 1 MB, for 300 clients, or for encryption with TLS (O881)."""

BUDGET_MAX_BYTES: Final = 1024 * MIB - IDLE_BYTES
"""The budget at which the buffers have their full sizes."""

BUDGET_MIN_BYTES: Final = BUDGET_MAX_BYTES // 128

_UNLIMITED_BYTES: Final = 1 << 60
"""Version 1 of cgroups reports the absence of a limit as a number above this."""

STATISTICS_FILE: Final = "memory.stat"
"""In version 1 of cgroups, this file also reports the limits of ancestors that a container cannot see, as on ECS."""


def parse_limit(text: str) -> int | None:
    """Return the bytes in a size such as `100MB` or `100Mi`, with the units of options (O5). None if it is invalid."""
    match = re.fullmatch(r"([0-9]{1,19}) *(?:([kmgt])(b|i|ib)?)?", text.strip().lower())
    if match is None:
        return None
    factor: int = (1024 if match[3] else 1000) ** " kmgt".index(match[2] or " ")
    return int(match[1]) * factor


def find_limit(environment: Mapping[str, str], process: Path = Path("/proc/self")) -> int:
    """Return the memory limit in bytes, or 0 if there is none. An invalid value of the variable is ignored."""
    configured = parse_limit(environment.get(LIMIT_VARIABLE, ""))
    if configured is not None:
        return configured
    cgroup = find_cgroup(process)
    return 0 if cgroup is None else cgroup[0]


def find_cgroup(process: Path) -> tuple[int, Path] | None:
    """Return the lowest memory limit of the process's cgroups and the directory that reports it, or None."""
    limits = []
    with suppress(OSError, ValueError):  # there are no cgroups
        for file in _limit_files(process):
            with suppress(OSError, ValueError):  # the file is missing, or contains "max"
                limits.append((_read_limit(file), file.parent))
    return min((one for one in limits if one[0] < _UNLIMITED_BYTES), default=None)


def _read_limit(file: Path) -> int:
    text = file.read_bytes()
    if file.name == STATISTICS_FILE:
        text = text.partition(b"hierarchical_memory_limit ")[2].partition(b"\n")[0]
    return int(text)


def _limit_files(process: Path) -> Iterator[Path]:
    """Yield the files with the memory limits of the process's cgroup and of its ancestors."""
    cgroups = {}
    for line in os.fsdecode((process / "cgroup").read_bytes()).splitlines():
        _, controllers, path = line.split(":", 2)
        cgroups.update(dict.fromkeys(controllers.split(","), PurePosixPath(path)))
    for line in os.fsdecode((process / "mountinfo").read_bytes()).splitlines():
        if " - cgroup2 " in line:
            cgroup, names = cgroups.get(""), ["memory.max", "memory.high"]
        elif " - cgroup " in line and "memory" in line.split()[-1].split(","):
            cgroup, names = cgroups.get("memory"), ["memory.limit_in_bytes"]
        else:
            continue
        root, mount_point = line.split()[3:5]
        # In a container, the root of the mount is the container's own cgroup.
        below = cgroup.relative_to(root) if cgroup and cgroup.is_relative_to(root) else PurePosixPath()
        levels = [Path(mount_point, level) for level in (below, *below.parents)]
        yield from (level / name for level in levels for name in names)
        if " - cgroup " in line:  # only the innermost level: the kernel adds up all cgroups below the one that is read
            yield next(filter(os.path.isdir, levels), levels[0]) / STATISTICS_FILE


def budget_for(limit_bytes: int) -> int:
    return min(max(limit_bytes - IDLE_BYTES, BUDGET_MIN_BYTES), BUDGET_MAX_BYTES) if limit_bytes else BUDGET_MAX_BYTES


LIMIT_BYTES: Final = find_limit(os.environ)
BUDGET_BYTES: Final = budget_for(LIMIT_BYTES)

CGROUP_BYTES: Final = LIMIT_BYTES and find_limit({})
"""The limit that the kernel enforces. It is 0 if there is none, or if the variable turns the limit off."""


def scaled(full_bytes: int, at_least: int = 0) -> int:
    """Return the size, within this process's budget, of a buffer that has `full_bytes` without a limit."""
    return max(full_bytes * BUDGET_BYTES // BUDGET_MAX_BYTES, at_least)
