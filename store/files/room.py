"""The rule for disk space that all maintenance follows: it never takes the space that the service needs (O615).

An operation that writes much estimates its need and calls `require_room` before it starts, also in a dry run. While it
runs, it calls `require_room` again before each step, because the estimate can be wrong and others use the volume too.
"""

import errno
from pathlib import Path

from store.files.volume import Volume, read_volume


class NoRoomError(OSError):
    """A maintenance operation does not fit on its volume."""

    def __init__(self, text: str, missing_bytes: int) -> None:
        super().__init__(errno.ENOSPC, text)
        self.missing_bytes = missing_bytes

    def __str__(self) -> str:
        return str(self.strerror)


def service_bytes(volume: Volume) -> int:
    """Return the free space with which a server accepts publishes, even if it has refused them before."""
    return volume.reserve_bytes * 5 // 4


def require_room(directory: Path, needed_bytes: int, task: str, advice: str, *, is_serving: bool = True) -> None:
    """Raise NoRoomError unless `task` can write `needed_bytes` more to `directory`, which need not exist yet.

    `is_serving` is false if no server uses the volume for as long as these bytes are there.
    """
    path = directory.absolute()
    volume = read_volume(next(place for place in (path, *path.parents) if place.exists()))
    kept = service_bytes(volume) if is_serving else 0
    missing = needed_bytes + kept - volume.free_bytes
    if missing > 0:
        reserve = f" and must leave {_mib(kept)} for the server" if kept else ""
        raise NoRoomError(
            f'not enough disk space in "{directory}": {task} needs {_mib(needed_bytes)}{reserve}, but'
            f" {volume.free_bytes >> 20:,} MiB are free ({_mib(missing)} are missing): {advice}",
            missing,
        )


def _mib(size: int) -> str:
    return f"{-(-size >> 20):,} MiB"
