"""Punches holes where the data file has free pages, so that compaction can run on a nearly full disk (O541).

LMDB keeps a B-tree that maps the ID of each transaction to the pages that it freed. The binding does not expose that
tree, so this module reads it from the file. It supports data format 1 of LMDB 0.9 on 64-bit machines, and releases
nothing from a file of another format.

A page is *released* (replaced by a hole) only if the next write transaction could overwrite it (`mdb_page_alloc`). That
is, it was freed before the last commit and before every open read transaction began. Neither a reader nor crash
recovery reads such a page again.

Punching holes is enough on most file systems. btrfs frees an extent only when no part of it is in use, so the file then
occupies less space by `stat`, but `statvfs` reports no more free space. The *rewrite* writes the data around the holes
again. That moves it to new extents, which frees the old ones. The bytes and their offsets stay the same, so neither a
reader nor crash recovery notices.
"""

import mmap
import os
import struct
from bisect import bisect_right
from collections.abc import Iterator, Sequence
from itertools import takewhile
from pathlib import Path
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
from store.lmdb.environment import Environment

REWRITE_STEP_BYTES: Final = 4 * 1024 * 1024
"""Bytes of data around the holes that are written again in one step, which ends with an fsync."""

EXTENT_MAX_BYTES: Final = 128 * 1024 * 1024
"""The size of the largest btrfs extent. Data that is further than this from a hole shares no extent with it."""

RELEASED_MIN_BYTES: Final = 1024 * 1024
"""Free space is checked for growth only after this many bytes of holes. Other writes would mask a smaller gain."""

STEP_PAGES: Final = 8192
"""Number of pages examined per step. Steps are bounded because the file system locks the file while it frees pages."""

_PAGE_HEADER: Final = struct.Struct("=Q2xHH2x")
"""LMDB page header: page number, flags, and the end of the node offsets that follow the header."""

_META: Final = struct.Struct("=II56xQ56xQ")
"""LMDB meta page: magic number, data format, root page of the tree of free pages, and transaction ID."""

_NODE: Final = struct.Struct("=IHH")
"""LMDB node header: data size, flags and key size. In a branch page, the first two hold the child's page number."""

_NUMBER: Final = struct.Struct("=Q")
_KNOWN_FORMAT: Final = (0xBEEFC0DE, 1)
_NO_PAGE: Final = 2**64 - 1
_META_PAGES: Final = 2
_BRANCH, _LEAF, _OVERFLOW = 1, 2, 4
_DATA_IN_OVERFLOW: Final = 1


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

    def step(self) -> bool:
        """Punch the next holes or rewrite the next data. Return False when done. Raises CorruptionError or OSError."""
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
        self._end = _NO_PAGE
        """Lowest page number examined so far. The search for free pages runs backwards from the end of the file."""
        self._has_begun = False

    def release(self) -> bool:
        """Punch holes for the free pages among the next STEP_PAGES pages.

        Returns False when the pass is finished or the file system does not support holes. Raises CorruptionError or
        OSError.
        """
        if not self._has_begun:
            # The thread that owns the store may have begun a read before the last commit, which would protect the
            # pages freed just before it. That thread starts the next transaction, so the read has ended by then.
            self._has_begun = True
            return True
        handle, path = self._environment.handle, self._environment.data_path
        info, page_bytes = handle.info(), handle.stat()["psize"]
        end = min(self._end, info["last_pgno"] + 1)
        self._end = max(end - STEP_PAGES, _META_PAGES)
        oldest_id = min([info["last_txnid"], *_reader_ids(handle.readers())])
        descriptor = open_file(Path(path), os.O_RDWR)
        try:
            self._environment.fence.hold(descriptor)
            with mmap.mmap(descriptor, 0, access=mmap.ACCESS_READ) as file:
                pages = _Tree(file, page_bytes, path).pages(info["last_txnid"], oldest_id, range(self._end, end))
            is_supported = all(
                punch_hole(descriptor, at * page_bytes, count * page_bytes) for at, count in _runs(pages)
            )
        finally:
            os.close(descriptor)
        return is_supported and end > _META_PAGES


class _Tree:
    def __init__(self, file: mmap.mmap, page_bytes: int, path: str) -> None:
        self._file = file
        self._page_bytes = page_bytes
        self._path = path

    def pages(self, last_id: int, oldest_id: int, wanted: range) -> list[int]:
        """Return the page numbers in `wanted` that can be returned to the file system, in ascending order.

        These pages are free as of transaction `last_id`, and were freed before transaction `oldest_id`.
        """
        meta_at = last_id % _META_PAGES * self._page_bytes + _PAGE_HEADER.size
        magic, version, root, meta_id = _META.unpack_from(self._file, meta_at)
        if (magic, version) != _KNOWN_FORMAT or meta_id != last_id or root == _NO_PAGE:
            return []
        try:
            lists = [offset for transaction_id, offset in self._lists(root) if transaction_id < oldest_id]
            return sorted(page for offset in lists for page in self._among(offset, wanted))
        except struct.error as error:
            raise CorruptionError(self._path, "a free list within the file", str(error)) from error

    def _among(self, offset: int, wanted: range) -> Iterator[int]:
        """Yield the page numbers in `wanted` from the free list at file `offset`.

        A free list is stored as its length, followed by page numbers in descending order.
        """
        offsets = range(offset + _NUMBER.size, offset + (1 + self._number(offset)) * _NUMBER.size, _NUMBER.size)
        first = bisect_right(offsets, -wanted.stop, key=lambda position: -self._number(position))
        return takewhile(wanted.__contains__, map(self._number, offsets[first:]))

    def _lists(self, page: int) -> Iterator[tuple[int, int]]:
        """Yield the transaction ID and file offset of each free list in the subtree rooted at `page`."""
        start, flags, offsets_end = self._header(page, (_BRANCH, _LEAF))
        for (offset,) in struct.iter_unpack("=H", self._file[start + _PAGE_HEADER.size : start + offsets_end]):
            size, node_flags, key_bytes = _NODE.unpack_from(self._file, start + offset)
            key_at = start + offset + _NODE.size
            if flags == _BRANCH:
                yield from self._lists(node_flags << 32 | size)
            elif node_flags & _DATA_IN_OVERFLOW:
                overflow_start, _, _ = self._header(self._number(key_at + key_bytes), (_OVERFLOW,))
                yield self._number(key_at), overflow_start + _PAGE_HEADER.size
            else:
                yield self._number(key_at), key_at + key_bytes

    def _header(self, page: int, allowed_flags: tuple[int, ...]) -> tuple[int, int, int]:
        start = page * self._page_bytes
        found, flags, offsets_end = _PAGE_HEADER.unpack_from(self._file, start)
        if found != page or flags not in allowed_flags:
            raise CorruptionError(self._path, f"page {page} of the free list", f"page {found} with flags {flags}")
        return start, flags, offsets_end

    def _number(self, offset: int) -> int:
        return int(_NUMBER.unpack_from(self._file, offset)[0])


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
