"""Reports the server's file descriptor usage and limit, and explains errors caused by the limit (O261, O317).

The server never raises the limit itself. That is the operator's decision.
"""

import errno
import os
import sys
from pathlib import Path
from typing import Final

if sys.platform == "win32":

    def _read_soft_limit() -> int:
        """Return 0 for "unlimited", because Windows has no relevant limit on file descriptors."""
        return 0

else:
    import resource

    def _read_soft_limit() -> int:
        """Return the soft limit on file descriptors, or 0 if it is unlimited. Raises OSError."""
        limit, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
        return 0 if limit == resource.RLIM_INFINITY else limit


SOFT_LIMIT_MIN: Final = 1024
"""The file descriptor limit below which the server logs a warning at startup. Source: O261."""

OPEN_DIRECTORY: Final = Path("/dev/fd" if sys.platform == "darwin" else "/proc/self/fd")

PROCESSES: Final = Path("/proc")

_HOW_TO_RAISE: Final = "raise it with ulimit -n, or LimitNOFILE= in a systemd unit"


def open_count(directory: Path = OPEN_DIRECTORY) -> int:
    """Count this process's open file descriptors, which `directory` lists. Return 0 if it does not exist."""
    try:
        # The listing itself uses one descriptor.
        return len(os.listdir(directory)) - 1  # noqa: PTH208  only the names are needed
    except OSError as error:
        return soft_limit() if error.errno == errno.EMFILE else 0  # EMFILE means that all are in use


def soft_limit() -> int:
    """Return the soft limit on this process's file descriptors, or 0 if it is unlimited or unknown."""
    try:
        return _read_soft_limit()
    except OSError:
        return 0


def usage(child_pid: int, processes: Path = PROCESSES) -> tuple[int, int]:
    """Return the open descriptors and the limit of this process or the embedded NATS server, whichever is fuller.

    Each process has its own limit, so a sum would hide that one of them has reached it. `child_pid` is 0 if no NATS
    server is running. An unknown value is 0.
    """
    both = (open_count(), soft_limit()), _usage_of(processes / str(child_pid)) if child_pid else (0, 0)
    return max(both, key=lambda pair: (pair[0] / pair[1] if pair[1] else 0, pair[0]))


def _usage_of(process: Path) -> tuple[int, int]:
    """Read the open descriptors and the soft limit of another process. Go raises that limit, so it is not ours."""
    try:
        limit = (process / "limits").read_text(encoding="ascii").partition("Max open files")[2].split()[0]
        # Since Linux 6.2, the directory's size is the count, which saves listing thousands of connections.
        count = (process / "fd").stat().st_size or len(os.listdir(process / "fd"))  # noqa: PTH208
    except OSError, IndexError:
        return 0, 0
    return count, int(limit) if limit.isdigit() else 0


def warning(limit: int) -> str | None:
    """Return the startup warning for a soft `limit` that is too low, or None. A limit of 0 means unknown (O261)."""
    if not 0 < limit < SOFT_LIMIT_MIN:
        return None
    return f"the open file limit is only {limit} files, at least {SOFT_LIMIT_MIN} is recommended: {_HOW_TO_RAISE}"


def describe(error: OSError) -> str:
    """Return the message for `error`. If file descriptors have run out, it names the limit and how to raise it."""
    match error.errno:
        case errno.EMFILE:
            reason = f"this process has reached its open file limit of {soft_limit()}: {_HOW_TO_RAISE}"
        case errno.ENFILE:
            reason = "this machine has reached its open file limit: raise it with sysctl fs.file-max"
        case _:
            return str(error)
    return reason if error.filename is None else f"{reason}; while opening {os.fsdecode(error.filename)}"
