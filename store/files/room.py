"""The rule for disk space that all maintenance follows: it never takes the space that the service needs (O615).

An operation that writes much estimates its need and calls `require_room` before it starts, also in a dry run. While it
runs, it calls `require_room` again before each step, because the estimate can be wrong and others use the volume too.

Each `…_SHARE` is the multiple of the volume's reserve that an operation leaves free. Only those that free space or
restore a cluster member leave less than `SERVICE_SHARE`. A leader applies the rule to what it writes through the Raft
log in `server.node.role.space_guard`, which also knows the store's free pages and the other members' volumes.
"""

import errno
import os
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final

from stan_common.file_checks import exists, glob
from store.files.directory import LOCK_FILE
from store.files.volume import Volume, read_volume

SERVICE_SHARE: Final = 1.25
"""A server with this much free space accepts publishes, even if it has refused them before (O600)."""

SNAPSHOT_SHARE: Final = 1.0
"""A leader that creates a whole snapshot just keeps accepting publishes (O608)."""

ARCHIVE_SHARE: Final = 0.5
ARCHIVE_PART_SHARE: Final = 0.25
"""Publishes can fill a volume until no whole slice fits, so the parts of a slice may use more of the reserve."""

CATCH_UP_SHARE: Final = 0.125
"""A node that is catching up writes little else (O604)."""

STEP_BYTES: Final = 1024 * 1024
"""The amount that an operation may write without a check."""

SHORTAGE: Final = "not enough disk space"


class NoRoomError(OSError):
    """A maintenance operation does not fit on its volume."""

    def __init__(self, text: str, missing_bytes: int) -> None:
        super().__init__(errno.ENOSPC, text)
        self.missing_bytes = missing_bytes

    def __str__(self) -> str:
        return str(self.strerror)


def service_bytes(volume: Volume) -> int:
    """Return the free space with which a server accepts publishes, even if it has refused them before."""
    return int(volume.reserve_bytes * SERVICE_SHARE)


def room_in(directory: Path, share: float) -> int:
    """Return how much can be written to `directory` while `share` of the reserve stays free. It can be negative."""
    return room_on(read_volume(_existing(directory)), share)


def room_on(volume: Volume, share: float) -> int:
    return volume.free_bytes - int(volume.reserve_bytes * share)


def require_room(
    directory: Path, needed_bytes: int, task: str, advice: str, *, is_serving: bool = True, share: float = SERVICE_SHARE
) -> None:
    """Raise NoRoomError unless `task` can write `needed_bytes` more to `directory`, which need not exist yet.

    `is_serving` is false if no server uses the volume for as long as these bytes are there.
    """
    volume = read_volume(_existing(directory))
    kept = int(volume.reserve_bytes * share) if is_serving else 0
    if text := shortage(f'in "{directory}"', task, needed_bytes, volume.free_bytes, kept):
        raise NoRoomError(f"{text}: {advice}", needed_bytes + kept - volume.free_bytes)


def shortage(place: str, task: str, needed_bytes: int, free_bytes: int, kept_bytes: int | None = None) -> str:
    """Describe the space that `task` lacks, or return "". Without `kept_bytes`, `free_bytes` omits the reserve."""
    missing = needed_bytes + (kept_bytes or 0) - free_bytes
    if missing <= 0:
        return ""
    reserve = f" and must leave {mib(kept_bytes)} for the server" if kept_bytes else ""
    free = f"{free_bytes >> 20:,} MiB are free{' for maintenance' if kept_bytes is None else ''}"
    return f"{SHORTAGE} {place}: {task} needs {mib(needed_bytes)}{reserve}, but {free} ({mib(missing)} are missing)"


def step_check(directory: Path, task: str, advice: str) -> Callable[[int], None]:
    """Return a function to call with the size of each write. It raises NoRoomError before a server there runs short."""
    is_serving, unchecked = is_served(directory), 0

    def check(size: int) -> None:
        nonlocal unchecked
        unchecked += size
        if is_serving and unchecked >= STEP_BYTES:
            unchecked = 0
            require_room(directory, STEP_BYTES, f"the next step of {task}", advice)

    return check


def is_served(directory: Path) -> bool:
    """Return whether another process has a data directory open on the volume of `directory`.

    This sees only the processes that Linux lets this one inspect, such as those of the same user and container.
    """
    device = device_of(directory)
    for process in glob(Path("/proc"), "[0-9]*"):
        with suppress(OSError):
            for file in () if process.name == str(os.getpid()) else (process / "fd").iterdir():
                with suppress(FileNotFoundError):  # it has just been closed
                    if file.readlink().name == LOCK_FILE and file.stat().st_dev == device:
                        return True
    return False


def device_of(directory: Path) -> int:
    """Return the ID of the volume on which `directory` is, or would be created."""
    return _existing(directory).stat().st_dev


def _existing(directory: Path) -> Path:
    path = directory.absolute()
    return next(place for place in (path, *path.parents) if exists(place))


def mib(size: int) -> str:
    """Format needed disk space. It is rounded up, so that freeing this much suffices."""
    return f"{-(-size >> 20):,} MiB"
