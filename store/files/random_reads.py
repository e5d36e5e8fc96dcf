"""Reads scattered parts of a large file through the page cache, without the kernel's read-ahead. Linux only.

The kernel's read-ahead can be several MiB for each page that is missed. Here the caller names the ranges that it needs.
"""

import errno
import os
import sys
from collections.abc import Iterable, Iterator
from contextlib import suppress
from io import FileIO
from pathlib import Path
from typing import Final

from store.files.regions import SharedRegions
from store.files.resident import read_resident
from store.files.system import open_file, read_at
from store.files.volume import Mount, mount_of

REQUEST_MAX_BYTES: Final = 128 * 1024
"""The size of one prefetch. Linux ignores what exceeds both the device's read-ahead and its largest request."""

GAP_MAX_BYTES: Final = 16 * 1024
"""Ranges that are this close are read together, because one more request would cost more than the gap."""


def is_supported() -> bool:
    return sys.platform == "linux"


class RandomReads:
    """An open file that several threads can read at once. It stays readable after it is renamed or unlinked."""

    def __init__(self, path: Path) -> None:
        self.regions = SharedRegions()
        self._nowait_flag: int = getattr(os, "RWF_NOWAIT", 0)
        """It is 0 if this build of Python lacks the flag, or the file system refuses it, as overlayfs does."""
        mount = _find_mount(path)
        self._is_in_memory = mount is not None and mount.file_system == "tmpfs"
        """Such a file, as the memory store's usually is, needs no `mincore`, for which systemd may kill the process."""
        self._is_remote = mount is not None and mount.is_network
        """On a network file system, even mapping a cached page can wait for the file server to revalidate the file."""
        try:  # updating the access time can wait for the file system's journal
            self._file = FileIO(open_file(path, os.O_RDONLY | getattr(os, "O_NOATIME", 0)))
        except PermissionError:  # only the owner may use that flag
            self._file = FileIO(open_file(path, os.O_RDONLY))
        if sys.platform == "linux":
            with suppress(OSError):
                os.posix_fadvise(self._file.fileno(), 0, 0, os.POSIX_FADV_RANDOM)

    def fileno(self) -> int:
        return self._file.fileno()

    def close(self) -> None:
        self._file.close()

    def read(self, offset: int, size: int) -> bytes:
        """Return up to `size` bytes, waiting for the disk if necessary. Raises OSError."""
        return read_at(self._file.fileno(), size, offset)

    def read_cached(self, offset: int, size: int) -> bytes:
        """Like `read`, but raise BlockingIOError unless the bytes are known to be in the page cache."""
        if self._is_in_memory:
            return self.read(offset, size)
        if sys.platform == "linux" and self._nowait_flag:
            buffer = bytearray(size)
            try:
                if os.preadv(self._file.fileno(), [buffer], offset, self._nowait_flag) == size:
                    return bytes(buffer)
            except OSError as error:
                if error.errno in (errno.EOPNOTSUPP, errno.ENOSYS, errno.EINVAL, errno.EPERM):
                    self._nowait_flag = 0
        data = None if self._nowait_flag or self._is_remote else read_resident(self._file.fileno(), offset, size)
        if data is None:
            raise BlockingIOError
        return data

    def prefetch(self, ranges: Iterable[range]) -> None:
        """Have the kernel read the byte `ranges` into the page cache, concurrently. This can wait for a busy disk."""
        if sys.platform == "linux":
            with suppress(OSError):  # the read that follows reports it
                for offset, size in requests(ranges):
                    os.posix_fadvise(self._file.fileno(), offset, size, os.POSIX_FADV_WILLNEED)


def _find_mount(path: Path) -> Mount | None:
    try:
        return mount_of(path)
    except OSError:
        return None


def merge(ranges: Iterable[range]) -> list[range]:
    """Return the ranges that are worth reading as a whole in order to read `ranges`, in ascending order. Pure."""
    merged: list[list[int]] = []
    for start, stop in sorted((one.start, one.stop) for one in ranges):
        if merged and start <= merged[-1][1] + GAP_MAX_BYTES:
            merged[-1][1] = max(merged[-1][1], stop)
        else:
            merged.append([start, stop])
    return [range(start, stop) for start, stop in merged]


def requests(ranges: Iterable[range]) -> Iterator[tuple[int, int]]:
    """Yield the offset and size of each request that is needed to read `ranges`. Pure."""
    for whole in merge(ranges):
        for offset in whole[::REQUEST_MAX_BYTES]:
            yield offset, min(whole.stop - offset, REQUEST_MAX_BYTES)
