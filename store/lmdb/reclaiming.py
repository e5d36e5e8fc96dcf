"""Frees disk space inside the data file, for a compaction whose copy does not fit (O541).

Punching holes is enough on most file systems. btrfs frees an extent only when no part of it is in use, so the file
then occupies less space by `stat`, but `statvfs` reports no more free space. Writing the data around the holes again
moves it to new extents, which frees the old ones. The bytes and their offsets stay the same, so neither a reader nor
crash recovery notices.
"""

import os
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from store.files.system import allocated_bytes, next_data, open_file, read_at, sync_data, sync_file_system, write_at
from store.lmdb.environment import Environment
from store.lmdb.free_pages import FreePages

REWRITE_STEP_BYTES: Final = 4 * 1024 * 1024
"""Bytes rewritten in one step, which ends with an fsync."""

EXTENT_MAX_BYTES: Final = 128 * 1024 * 1024
"""The size of the largest btrfs extent. Data that is further than this from a hole shares no extent with it."""

RELEASED_MIN_BYTES: Final = 1024 * 1024
"""The size of the holes below which their effect cannot be told from that of other writes to the volume."""


class Reclaiming:
    """One attempt to free space. Only the writer thread may use it, between transactions."""

    def __init__(self, environment: Environment, reserve_bytes: int, *, is_withheld: bool) -> None:
        self.is_withheld = is_withheld
        """Whether the file system still holds the space of holes, which this or an earlier attempt has punched."""
        self._environment = environment
        self._path = Path(environment.data_path)
        self._reserve_bytes = reserve_bytes
        self._hole_end = 0
        """The offset after the last hole that the rewrite has passed."""
        self._steps = self._run()

    def step(self) -> bool:
        """Do one step, and return False if none was left. Raises CorruptionError or OSError."""
        return next(self._steps, False)

    def _run(self) -> Iterator[bool]:
        allocated, free = allocated_bytes(self._path), self._environment.disk_free_bytes()
        pages = FreePages(self._environment)
        while pages.release():
            yield True
        released = allocated - allocated_bytes(self._path)
        if released >= RELEASED_MIN_BYTES and not self._has_free(free + released // 2):
            self.is_withheld = True
        if self.is_withheld:
            yield from self._rewrite()

    def _rewrite(self) -> Iterator[bool]:
        """Write the data around the holes again, unless that uses up space, as it does if a snapshot shares it."""
        floor = max(self._environment.disk_free_bytes() - self._reserve_bytes // 2, self._reserve_bytes // 5)
        offset = 0
        while offset >= 0:
            if not self._has_free(floor):
                return
            offset = self._rewrite_from(offset)
            yield True
        self.is_withheld = False
        sync_file_system(self._path)

    def _rewrite_from(self, offset: int) -> int:
        """Rewrite one step of data from `offset` on. Return the offset of the next step, or -1 at the file's end."""
        descriptor, budget = open_file(self._path, os.O_RDWR), REWRITE_STEP_BYTES
        try:
            while budget and (data := next_data(descriptor, offset)):
                if data.start > offset:
                    self._hole_end = data.start
                offset = data.start
                if offset - self._hole_end >= EXTENT_MAX_BYTES:
                    offset = max(offset, data.stop - EXTENT_MAX_BYTES)
                content = read_at(descriptor, min(budget, data.stop - offset), offset)
                size = write_at(descriptor, [content], offset)
                offset, budget = offset + size, budget - size
            sync_data(descriptor)
        finally:
            os.close(descriptor)
        return -1 if budget else offset

    def _has_free(self, size: int) -> bool:
        """Return whether the volume has `size` bytes free, counting what it frees at its next commit."""
        if self._environment.disk_free_bytes() < size:
            sync_file_system(self._path)
        return self._environment.disk_free_bytes() >= size
