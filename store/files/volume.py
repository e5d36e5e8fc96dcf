"""Measures the free space of a volume, and calculates how much of it must be kept in reserve (O600)."""

import errno
import os
import shutil
from dataclasses import dataclass
from pathlib import Path
from typing import Final

RESERVE_MIN_BYTES: Final = 32 * 1024 * 1024
RESERVE_MAX_BYTES: Final = 256 * 1024 * 1024
"""The upper bound of the disk reserve, the free space that publishes may not use.

The reserve is 1/16 of the volume, kept between RESERVE_MIN_BYTES and this bound, but never more than 1/4 of it.
"""

SIZE_MIN_BYTES: Final = 1024 * 1024
"""A file system that reports a smaller size than this is not believed, because it could not hold a store."""


@dataclass(frozen=True, slots=True)
class Volume:
    """The size of a file system, and the space on it that is available to an unprivileged process."""

    total_bytes: int
    free_bytes: int

    @property
    def reserve_bytes(self) -> int:
        """The space that publishes must leave free, so that acks, closes and deletes can still be written."""
        if not self.total_bytes:
            return RESERVE_MAX_BYTES
        return min(max(self.total_bytes // 16, RESERVE_MIN_BYTES), self.total_bytes // 4, RESERVE_MAX_BYTES)


SIZELESS: Final = Volume(0, 1 << 62)
"""A volume whose size is unknown. It counts as having room for anything, until a write fails."""


def read_volume(directory: Path) -> Volume:
    """Return the current size and free space of the file system that contains `directory`. Raises OSError.

    Some network and FUSE file systems report nothing, zeros or impossible numbers. The result is then SIZELESS.
    """
    try:
        total, used, free = shutil.disk_usage(directory)
    except OSError as error:
        if error.errno in (errno.ENOSYS, errno.EOPNOTSUPP):
            return SIZELESS
        raise
    if not SIZE_MIN_BYTES <= total <= 1 << 63 or max(used, free) > total or max(used, free) <= 0:
        return SIZELESS
    return Volume(total, max(free, 0))  # negative if root has used some of the blocks that are reserved for it


def check_free_space(directory: Path, size: int = 0, *, reserve_share: float = 0.5) -> None:
    """Raise OSError (ENOSPC) unless writing `size` bytes leaves `reserve_share` of the disk reserve free.

    The reserve is the free space that is set aside so that the Raft log and the store can still be written.
    """
    volume = read_volume(directory)
    needed = size + int(volume.reserve_bytes * reserve_share)
    if volume.free_bytes < needed:
        text = f"{os.strerror(errno.ENOSPC)} ({needed} bytes are needed, {volume.free_bytes} are free)"
        raise OSError(errno.ENOSPC, text, str(directory))
