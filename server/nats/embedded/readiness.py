"""Detects the ports on which nats-server listens (O111), and whether it is busy while it starts or stops.

nats-server writes its URLs to a *ports file* once it listens. It is *busy* while it uses CPU time. A busy server is
given more time to start or stop, whereas an idle one is presumed hung and is killed.
"""

import asyncio
import json
import os
import sys
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

from stan_common.file_checks import glob

POLL_S: Final = 0.02
"""Polling interval for the ports file. nats-server takes about 40 ms to write it."""

BUSY_MIN_CPU_S: Final = 0.02
"""The CPU time that nats-server must use between two readings to count as busy: two ticks of the kernel's clock.

An idle server uses less in ten seconds, unless it has thousands of streams. With that many, even a hung server counts
as busy, which is better than killing one that is recovering slowly.
"""


@dataclass(frozen=True, slots=True)
class ChildPorts:
    """The ports on which nats-server listens. `http` is 0 if monitoring is off."""

    client: int
    http: int = 0


def parse_ports(text: str, logged_port: int) -> ChildPorts | None:
    """Parse the ports file: `{"nats": ["nats://host:port", ...], "monitoring": [...]}`.

    Return None if the file is incomplete, since nats-server does not write it atomically. It omits the client port
    if it cannot list the machine's addresses, as without netlink. That is then `logged_port`, or unknown if this is 0.
    """
    try:
        urls = json.loads(text)
        client = urlsplit(urls["nats"][0]).port if urls.get("nats") else logged_port
        http = urlsplit(urls["monitoring"][0]).port if urls.get("monitoring") else 0
    except ValueError, LookupError, TypeError, AttributeError:
        return None
    return ChildPorts(client, http or 0) if client else None


async def wait_ready(directory: Path, pid: int, logged_port: Callable[[], int]) -> ChildPorts:
    """Wait until process `pid` has written its ports file to `directory`, which means it is listening. No timeout."""
    while True:
        ports = _find(directory, pid, logged_port())
        if ports is not None:
            return ports
        await asyncio.sleep(POLL_S)


def cpu_s(pid: int) -> float:
    """Return the CPU time of a process in seconds, or 0 if it is unknown. See proc(5), fields 14 and 15 of stat."""
    if sys.platform == "win32":
        return 0.0
    try:
        fields = Path(f"/proc/{pid}/stat").read_text(encoding="utf-8", errors="replace").rpartition(")")[2].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")
    except OSError, ValueError, IndexError:
        return 0.0


def is_busy(before_s: float, after_s: float) -> bool:
    """Return whether nats-server did any work between two readings of its total CPU time.

    A server that is recovering or saving JetStream data counts as busy within seconds, however slow the disk is.
    """
    return after_s - before_s >= BUSY_MIN_CPU_S


def _find(directory: Path, pid: int, logged_port: int) -> ChildPorts | None:
    for path in glob(directory, f"*_{pid}.ports"):
        with suppress(OSError):
            return parse_ports(path.read_text(), logged_port)
    return None
