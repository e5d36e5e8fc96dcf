"""Finds and reads the records of one commit with system calls instead of LMDB's memory map.

A fault in the map cannot be declined, and reads either one page or the device's whole read-ahead. The binding also
touches every page of a value that it returns. Here a caller can read the start of a value, prefetch exactly the values
that it needs, and decline to wait for the disk.

Unlike `CommitPages`, a tree checks only what it needs to find a record. Callers verify what they read, and leave
anything that raises one of `IRREGULAR` to LMDB, which alone decides what is damaged.
"""

from collections import deque
from collections.abc import Iterable, Iterator
from contextlib import suppress
from itertools import islice
from typing import Final

import lmdb

from store.errors import CorruptionError, StoreError
from store.files.random_reads import merge
from store.files.regions import WholePass
from store.lmdb import layout, records
from store.lmdb.environment import Environment
from store.lmdb.pages import (
    DATABASE_RECORD,
    DEPTH_MAX,
    HEADER_BYTES,
    NO_PAGE,
    Node,
    TreePage,
    overflow_pages,
    walk_branch,
)

IRREGULAR: Final = (StoreError, OSError, *records.DECODE_ERRORS)
"""What a tree raises for a page that is damaged, has an unknown format, or may not be waited for."""

KEPT_PAGES_MAX: Final = 64

PREFETCH_COUNT: Final = 16
"""The number of values that are requested at a time. On a saturated disk, the journal's writes queue behind them."""


class Tree:
    """The database `name` as of `transaction`, which must stay open and must not have changed it. Thread-safe.

    Without `may_wait`, a page that is not in the page cache raises BlockingIOError.
    """

    def __init__(
        self,
        environment: Environment,
        transaction: lmdb.Transaction[memoryview] | lmdb.Transaction[bytes],
        name: bytes = layout.MESSAGES,
    ) -> None:
        self._file = environment.file
        self._path = environment.data_path
        self._page_bytes, self._page_count = environment.page_bytes, environment.handle.info()["last_pgno"] + 1
        self._record = b"" if self._file is None else bytes(transaction.get(name) or b"")
        self._pages: dict[int, TreePage] = {}

    def nodes(self, start: bytes, *, may_wait: bool = True) -> Iterator[Node]:
        """Yield the records in order, from the last one at or before `start`."""
        _, _, root = DATABASE_RECORD.unpack(self._record)
        if root != NO_PAGE:
            yield from self._walk(root, start, 0, may_wait=may_wait)

    def blocks(self, channel_id: int, seq: int, *, may_wait: bool = True) -> Iterator[Node]:
        """Yield a channel's blocks, from the one that should contain `seq`."""
        prefix = layout.ID_KEY.pack(channel_id)
        for node in self.nodes(layout.MESSAGE_KEY.pack(channel_id, seq), may_wait=may_wait):
            if node.key.startswith(prefix):
                yield node
            elif node.key > prefix:
                return

    def _walk(self, number: int, start: bytes, depth: int, *, may_wait: bool) -> Iterator[Node]:
        if depth > DEPTH_MAX:
            raise CorruptionError(self._path, "a tree", "a cycle")
        page = self._page(number, may_wait=may_wait)
        first = page.position_of(start) if start else 0
        if page.is_leaf:
            return map(page.node, page.offsets[first:])

        def walk_child(position: int) -> Iterator[Node]:
            return self._walk(page.node(page.offsets[position]).page, start, depth + 1, may_wait=may_wait)

        return walk_branch(walk_child, range(first, len(page.offsets)), start)

    def _page(self, number: int, *, may_wait: bool) -> TreePage:
        page = self._pages.get(number)
        if page is None:
            if len(self._pages) >= KEPT_PAGES_MAX:
                self._pages.clear()
            data = self._read(number, self._page_bytes, may_wait=may_wait)
            page = self._pages[number] = TreePage(data, number, self._path)
        return page

    def value(self, node: Node, size: int, *, may_wait: bool = True) -> bytes:
        """Return the first `size` bytes of a record's value."""
        if not node.page:
            return node.data
        data = self._read(node.page, HEADER_BYTES + min(size, node.size), may_wait=may_wait)
        self._check_header(node, data)
        return data[HEADER_BYTES:]

    def values(self, nodes: Iterable[Node]) -> dict[bytes, bytes]:
        """Return the values of `nodes` by key. Neighbours share a read, to save disk operations and GIL switches."""
        assert self._file is not None
        unread = deque(sorted(nodes, key=lambda node: node.page))
        values = {}
        while unread and not unread[0].page:
            node = unread.popleft()
            values[node.key] = node.data
        extents = merge(self._extent(node.page, HEADER_BYTES + node.size) for node in unread)
        for number, extent in enumerate(extents):
            if not number % PREFETCH_COUNT:
                self._file.prefetch(extents[number + 1 : number + PREFETCH_COUNT])
            data = self._file.read(extent.start, len(extent))
            while unread and unread[0].page * self._page_bytes in extent:
                node = unread.popleft()
                start = node.page * self._page_bytes - extent.start + HEADER_BYTES
                self._check_header(node, data[start - HEADER_BYTES : start])
                values[node.key] = data[start : start + node.size]
        return values

    def _check_header(self, node: Node, data: bytes) -> None:
        if overflow_pages(node.page, data) != -(-(HEADER_BYTES + node.size) // self._page_bytes):
            raise CorruptionError(f"{self._path}, page {node.page}", "the start of a value", "other data")

    def _read(self, page: int, size: int, *, may_wait: bool) -> bytes:
        assert self._file is not None
        extent = self._extent(page, size)
        return (self._file.read if may_wait else self._file.read_cached)(extent.start, size)

    def _extent(self, page: int, size: int) -> range:
        end = page - (-size // self._page_bytes)
        if end > self._page_count:
            raise CorruptionError(self._path, f"page {end}", f"{self._page_count} pages")
        return range(page * self._page_bytes, end * self._page_bytes)

    # ---- prefetching

    def prefetch(self, nodes: Iterable[Node], max_bytes: int, whole: WholePass | None = None) -> int:
        """Start reading the values of the first `nodes`, until they reach `max_bytes`. Return the space they use."""
        extents: list[range] = []
        size = inline_bytes = 0
        with suppress(*IRREGULAR):
            for node in nodes:
                if node.page:
                    extents.append(self._extent(node.page, HEADER_BYTES + node.size))
                else:
                    inline_bytes += len(node.key) + node.size
                size += node.size
                if size >= max_bytes:
                    break
        if self._file is not None:
            regions = [] if whole is None else [region for extent in extents for region in whole.around(extent)]
            self._file.prefetch(extents + regions)
        return sum(map(len, extents)) + inline_bytes

    def with_first_pages(self, nodes: Iterator[Node], *, with_regions: bool = False) -> Iterator[Node]:
        """Yield `nodes`, and read the first pages of their values several at a time. See also `SharedRegions`."""
        while batch := list(islice(nodes, PREFETCH_COUNT)):
            if self._file is not None and len(batch) > 1:
                extents = []
                for node in batch:
                    if node.page:
                        extents.append(self._extent(node.page, 1))
                        if with_regions:
                            value = self._extent(node.page, HEADER_BYTES + node.size)
                            extents += self._file.regions.around(value, node.key[: layout.ID_KEY.size])
                self._file.prefetch(extents)
            yield from batch

    def prefetch_pages(self) -> None:
        """Start reading all branches and leaves, one level at a time."""
        with suppress(*IRREGULAR):
            depth, _, root = DATABASE_RECORD.unpack(self._record)
            level = {root}
            for _ in range(min(depth, DEPTH_MAX) - 1):
                pages = (self._page(number, may_wait=True) for number in level)
                level = {page.node(offset).page for page in pages for offset in page.offsets}
                assert self._file is not None
                self._file.prefetch([self._extent(number, 1) for number in level])
