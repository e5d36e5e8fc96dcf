"""Appends frames to the journal's active segment, with direct I/O (O_DIRECT) where the file system allows it.

The journal is read only at startup, so copying it into the page cache wastes CPU time and memory. Direct I/O needs
aligned buffers, offsets and sizes, whereas frames are aligned to 512 bytes only. Each write therefore covers whole
pages: it repeats the earlier bytes of its first page, and fills its last page with zeros.

Rules:

- The repeated bytes equal those on the disk, so a torn write leaves each of their sectors as it was, whether the sector
  was written or not. The page cache rewrites whole pages in the same way.
- Recovery and live readers treat the zeros after the last frame like preallocated space. A live reader sees every
  completed write, because a direct write evicts its pages from the page cache before it returns.
- Direct I/O is used only for synchronous writes. Without fsync (O418), the page cache is what makes writes fast.
  Such a write still fills a new page with zeros (`fills_pages`), or the kernel would first read it from the disk.
- It is not used on NFS, where a direct write can outlive the lock that fences it (see `store.files.fence`).
- If the file system refuses direct I/O, either for the file or for a write, the segment uses the page cache instead.
"""

import errno
import mmap
from collections.abc import Sequence
from typing import Final

from store.files.system import read_at, set_direct, write_at

PAGE_BYTES: Final = 4096
"""The alignment of direct writes. It suits disks with sectors of 512 and of 4096 bytes."""

STAGING_BYTES: Final = 4 * 1024 * 1024
"""The size of the aligned buffer for direct writes. Its unused pages take no memory. A larger frame is split."""

_ZEROS: Final = bytes(PAGE_BYTES)


class Appender:
    """Writes consecutive frames to one segment file at a time. The caller owns the file's descriptor."""

    __slots__ = ("_descriptor", "_end", "_fills_pages", "_may_be_direct", "_staging", "is_direct")

    def __init__(self, *, may_be_direct: bool, fills_pages: bool = False) -> None:
        self.is_direct = False
        """Whether writes to the current segment bypass the page cache."""
        self._may_be_direct = may_be_direct
        self._fills_pages = fills_pages
        self._descriptor = -1
        self._end = 0
        """The offset in the segment at which the next frame starts."""
        self._staging = memoryview(mmap.mmap(-1, STAGING_BYTES, access=mmap.ACCESS_COPY))
        """The aligned buffer for direct writes. It begins with the partly filled page that the next write repeats."""

    def start(self, descriptor: int, end: int) -> None:
        """Switch to the segment file `descriptor`, at offset `end`. The caller must no longer read or write it."""
        self._descriptor = descriptor
        self._end = end
        kept = end % PAGE_BYTES
        self._staging[:kept] = read_at(descriptor, kept, end - kept)
        self.is_direct = self._may_be_direct and set_direct(descriptor, is_direct=True)

    def append(self, buffers: Sequence[bytes], size: int) -> None:
        """Write a frame of `size` bytes after the previous one. After an OSError, no more frames may be appended."""
        if self.is_direct:
            try:
                self._write_pages(buffers)
            except OSError as error:
                if error.errno != errno.EINVAL or not set_direct(self._descriptor, is_direct=False):
                    raise
                self.is_direct = False

        # This also repeats a direct write that the file system has just refused.
        if not self.is_direct:
            left_in_page = -self._end % PAGE_BYTES
            if self._fills_pages and size > left_in_page:
                padding = -(self._end + size) % PAGE_BYTES
                buffers = [*buffers, _ZEROS[:padding]]
            write_all(self._descriptor, buffers, self._end)
        self._end += size

    def _write_pages(self, buffers: Sequence[bytes | memoryview]) -> None:
        """Copy a frame into the aligned buffer, and write all the pages that it touches."""
        staging = self._staging
        used = self._end % PAGE_BYTES
        offset = self._end - used

        for buffer in buffers:
            rest = buffer
            while (end := used + len(rest)) > STAGING_BYTES:
                view = memoryview(rest)
                room = STAGING_BYTES - used
                staging[used:] = view[:room]
                rest = view[room:]
                write_all(self._descriptor, [staging], offset)
                offset += STAGING_BYTES
                used = 0
            staging[used:end] = rest
            used = end

        padding = -used % PAGE_BYTES
        staging[used : used + padding] = _ZEROS[:padding]
        write_all(self._descriptor, [staging[: used + padding]], offset)

        # The next write repeats the partly filled last page.
        kept = used % PAGE_BYTES
        staging[:kept] = staging[used - kept : used]


def write_all(descriptor: int, buffers: Sequence[bytes | memoryview], offset: int) -> None:
    """Write all of `buffers` consecutively at `offset`, using as few system calls as possible."""
    rest = list(buffers)
    end = offset + sum(map(len, rest))
    while True:
        written = write_at(descriptor, rest, offset)
        offset += written
        if offset == end:
            return

        # The write was partial, so drop the buffers and bytes that it has covered.
        done = 0
        while written >= len(rest[done]):
            written -= len(rest[done])
            done += 1
        del rest[:done]
        if written:
            rest[0] = memoryview(rest[0])[written:]
