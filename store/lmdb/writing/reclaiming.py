"""Punches holes at the data file's free pages, for larger values or a compaction on a nearly full disk (O541, O977).

LMDB keeps a B-tree that maps the ID of each transaction to the pages that it freed. The binding does not expose that
tree, so this module reads it with `store.lmdb.pages`, and releases nothing from a file of another format.

A page is *released* (replaced by a hole) only if the next write transaction could overwrite it (`mdb_page_alloc`). That
is, it was freed before the last commit and before every open read transaction began. Neither a reader nor crash
recovery reads such a page again.

Punching holes is enough on most file systems. btrfs frees an extent only when no part of it is in use, so the file then
occupies less space by `stat`, but `statvfs` reports no more free space. The *rewrite* writes the data around the holes
again. That moves it to new extents, which frees the old ones. The bytes and their offsets stay the same, so neither a
reader nor crash recovery notices.
"""

import heapq
import mmap
import os
import struct
from bisect import bisect_right
from collections.abc import Iterator, Sequence
from io import FileIO
from itertools import islice, takewhile
from pathlib import Path
from time import monotonic
from typing import Final

from store.errors import CorruptionError
from store.files.system import (
    allocated_bytes,
    next_data,
    open_file,
    punch_hole,
    read_at,
    sync_data,
    sync_file_system,
    write_at,
)
from store.lmdb.environment import Environment, translate_errors
from store.lmdb.pages import FREE_LIST, HEADER_BYTES, META_PAGES, NO_PAGE, CommitPages, has_known_layout, overflow_pages

REWRITE_STEP_BYTES: Final = 4 * 1024 * 1024
"""Bytes of data around the holes that are written again in one step, which ends with an fsync."""

EXTENT_MAX_BYTES: Final = 128 * 1024 * 1024
"""The size of the largest btrfs extent. Data that is further than this from a hole shares no extent with it."""

RELEASED_MIN_BYTES: Final = 1024 * 1024
"""Free space is checked for growth only after this many bytes of holes. Other writes would mask a smaller gain."""

STEP_PAGES: Final = 8192
"""Number of pages released per step. Steps are bounded because the file system locks the file while it frees pages."""

_NUMBER: Final = struct.Struct("=Q")


class Reclaiming:
    """Frees disk space by punching holes and, if needed, rewriting. For the writer thread, between transactions."""

    def __init__(self, environment: Environment, reserve_bytes: int, *, is_withheld: bool) -> None:
        self.is_withheld = is_withheld
        """Whether holes have been punched, now or earlier, whose space the file system has not freed, as on btrfs."""
        self._environment = environment
        self._path = Path(environment.data_path)
        self._reserve_bytes = reserve_bytes
        self._hole_end = 0
        """The offset after the last hole that the rewrite has passed."""
        self._steps = self._run()
        self._has_begun = False

    def step(self, least_s: float = 0.0) -> bool:
        """Punch the next holes or rewrite the next data, for at least `least_s`. Return False when done.

        Call it once after each transaction. Raises CorruptionError or OSError.
        """
        end_s = monotonic() + (least_s if self._has_begun else 0)  # `FreePages` first waits for a transaction
        self._has_begun = True
        return any(monotonic() >= end_s for _ in self._steps)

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
        """Rewrite the data around the holes. Stop if free space shrinks, as when a btrfs snapshot pins old extents."""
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
            self._environment.fence.hold(descriptor)
            while budget and (data := next_data(descriptor, offset)):
                if data.start > offset:
                    self._hole_end = data.start
                offset = data.start
                # Skip the data that is too far from both the previous hole and the next one to share their extents.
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
        """Return whether the volume has `size` bytes free, after syncing the file system if it first reports less."""
        if self._environment.disk_free_bytes() < size:
            sync_file_system(self._path)
        return self._environment.disk_free_bytes() >= size


class FreePages:
    """Makes one pass over the data file of `environment`, punching holes where pages are free.

    Only the writer thread may use it, between transactions. The pass starts at the end of the file, because LMDB
    prefers to reuse pages at the beginning.
    """

    def __init__(self, environment: Environment) -> None:
        self._environment = environment
        self._end = NO_PAGE
        """Lowest page number examined so far. The search for free pages runs backwards from the end of the file."""
        self._has_begun = False

    def release(self) -> bool:
        """Punch holes for the next STEP_PAGES free pages.

        Returns False when the pass is finished or the file system does not support holes. Raises CorruptionError or
        OSError.
        """
        if not self._has_begun:
            # The thread that owns the store may have begun a read before the last commit, which would protect the
            # pages freed just before it. That thread starts the next transaction, so the read has ended by then.
            self._has_begun = True
            return True

        # The free list is read again in each step, because the transactions in between have reused some pages.
        handle, path = self._environment.handle, self._environment.data_path
        info, page_bytes = handle.info(), handle.stat()["psize"]
        end = min(self._end, info["last_pgno"] + 1)
        # Pages that the last commit freed are not punched: the other meta page still describes a commit that uses them.
        oldest_id = min([info["last_txnid"], *_reader_ids(handle.readers())])
        if not has_known_layout(Path(path)):
            return False

        with translate_errors(path), FileIO(open_file(Path(path), os.O_RDWR), "r+") as file:
            self._environment.fence.hold(file.fileno())
            with mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as mapped:
                pages = CommitPages(file, path, page_bytes, info["last_txnid"])
                lists = _free_lists(pages, mapped, oldest_id, range(META_PAGES, end))
                free = sorted(islice(heapq.merge(*lists, reverse=True), STEP_PAGES))
            is_supported = all(
                punch_hole(file.fileno(), at * page_bytes, count * page_bytes) for at, count in _runs(free)
            )
        self._end = free[0] if free else META_PAGES
        return is_supported and bool(free)


def _free_lists(pages: CommitPages, mapped: mmap.mmap, oldest_id: int, wanted: range) -> Iterator[Iterator[int]]:
    """Yield descending lists of the page numbers in `wanted` that were freed before transaction `oldest_id`.

    A long list is searched in the `mapped` file, because each step needs only a small part of it.
    """
    for node in pages.nodes(FREE_LIST, b""):
        if int.from_bytes(node.key) >= oldest_id:
            return
        start = node.page * pages.page_bytes
        if not node.page:
            yield _among(node.data, 0, wanted)
        elif overflow_pages(node.page, mapped[start : start + HEADER_BYTES]):
            yield _among(mapped, start + HEADER_BYTES, wanted)
        else:
            raise CorruptionError(pages.path, f"page {node.page} of the free list", "other data")


def _among(data: bytes | mmap.mmap, offset: int, wanted: range) -> Iterator[int]:
    """Yield the page numbers in `wanted` from the list at `offset`: its length, and numbers in descending order."""

    def number(position: int) -> int:
        return int(_NUMBER.unpack_from(data, position)[0])

    offsets = range(offset + _NUMBER.size, offset + (1 + number(offset)) * _NUMBER.size, _NUMBER.size)
    # The numbers are negated because bisect needs ascending order.
    first = bisect_right(offsets, -wanted.stop, key=lambda position: -number(position))
    return takewhile(wanted.__contains__, map(number, offsets[first:]))


def _reader_ids(table: str) -> list[int]:
    """Return the transaction IDs that active readers hold, parsed from LMDB's reader table.

    The last column of the table is a transaction ID, or "-" for an idle reader.
    """
    columns = (line.split()[-1] for line in table.splitlines())
    return [int(column) for column in columns if column.isdigit()]


def _runs(pages: Sequence[int]) -> Iterator[tuple[int, int]]:
    """Yield the first page and the length of each run of consecutive numbers in the sorted `pages`."""
    start = 0
    for end in range(1, len(pages) + 1):
        if end == len(pages) or pages[end] != pages[end - 1] + 1:
            yield pages[start], end - start
            start = end
