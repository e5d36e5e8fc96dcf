"""Reads the records of a data file from the disk itself, and checks each page on the way.

LMDB reads through its memory map. That would test the page cache instead of the disk, evict the working set, and crash
the process at some damaged pages. This module uses system calls, and accepts a file that is open for direct I/O. It
supports data format 1 of LMDB 0.9 on 64-bit machines.

The file is an array of pages, which have no checksums:

- Pages 0 and 1 are *meta pages*, which commits overwrite in turn. Each points to two B-trees: the *free list* of unused
  pages, and the *main database*, whose records point to the trees of the named databases.
- A tree consists of *branches* and *leaves*. Both have the layout `header | offsets | unused space | nodes`. The
  offsets are sorted by key, and the nodes fill the page from its end.
- A value that is too large for a leaf occupies consecutive *overflow pages*. Only the first of them has a header.

A transaction copies each page that it changes. A commit can therefore be read while the store is written, provided
that a read transaction keeps LMDB from reusing its pages.
"""

import errno
import mmap
import os
import struct
from bisect import bisect_right
from collections.abc import Callable, Iterator
from io import FileIO
from itertools import islice, pairwise
from pathlib import Path
from typing import Final, NamedTuple

from store.errors import CorruptionError, StoreError
from store.files.system import open_file, set_direct

FREE_LIST: Final = b""
"""The name by which this module refers to LMDB's tree of free pages."""

_HEADER: Final = struct.Struct("=Q2xHHH")
"""Page number, flags, and the bounds of the unused space. In an overflow page, the last two hold a number of pages."""

HEADER_BYTES: Final = _HEADER.size
META_PAGES: Final = 2

_META: Final = struct.Struct("=II8xQ48s48sQQ")
"""Magic number, data format, map size, the records of the free list and main database, last page, transaction ID."""

DATABASE_RECORD: Final = struct.Struct("=6xH24xQQ")
"""The depth of a database's tree, its number of records, and its root page."""

_WHOLE_RECORD: Final = struct.Struct("=IHHQQQQQ")

_NODE: Final = struct.Struct("=IHH")
"""Data size, flags and key size. In a branch page, the first two hold the child's page number."""

_NUMBER: Final = struct.Struct("=Q")
_MAGIC: Final = 0xBEEFC0DE
NO_PAGE: Final = 2**64 - 1
"""The root of an empty tree."""

# The flags of a page.
_BRANCH: Final = 1
_LEAF: Final = 2
_OVERFLOW: Final = 4
_META_PAGE: Final = 8

# The flags of a node in a leaf.
_DATA_IN_OVERFLOW: Final = 1
_DATABASE: Final = 2

DEPTH_MAX: Final = 32
"""The most levels that LMDB's cursors support. It stops a walk through damaged pages that form a cycle."""

_READ_MAX_BYTES: Final = 128 * 1024


class Node(NamedTuple):
    """An item of a page. `page` is its child or its first overflow page, or 0 if `data` is its value."""

    key: bytes
    page: int
    size: int
    data: bytes


class DatabaseRecord(NamedTuple):
    """All fields of a `DATABASE_RECORD`. The defaults describe an empty database."""

    padding: int = 0
    """In the free list's record, LMDB stores the file's page size here."""
    flags: int = 0
    depth: int = 0
    branches: int = 0
    leaves: int = 0
    overflow_pages: int = 0
    entries: int = 0
    root: int = NO_PAGE

    @classmethod
    def decode(cls, record: bytes | memoryview) -> DatabaseRecord:
        return cls(*_WHOLE_RECORD.unpack(record))


class Commit(NamedTuple):
    """The content of a meta page. `free_list` and `main` are each a `DATABASE_RECORD`.

    `transaction_id` must remain the first field, because callers find the newest commit with `max`.
    """

    transaction_id: int
    free_list: bytes
    main: bytes
    last_page: int
    page_bytes: int


class TreePage:
    """A branch or a leaf, whose items are decoded on demand. Raises CorruptionError or struct.error."""

    __slots__ = ("_data", "_used_bytes", "is_leaf", "offsets")

    def __init__(self, data: bytes, page: int, path: str) -> None:
        number, kind, lower, upper = _HEADER.unpack_from(data)
        has_valid_bounds = _HEADER.size < lower <= upper and lower % 2 == 0  # at least one offset, of two bytes each
        if number != page or kind not in (_BRANCH, _LEAF) or not has_valid_bounds:
            raise CorruptionError(f"{path}, page {page}", "a branch or a leaf", "other data")

        self.is_leaf: bool = kind == _LEAF
        self.offsets = memoryview(data)[_HEADER.size : lower].cast("H")
        self._data = data
        self._used_bytes = len(data) - upper

    def position_of(self, key: bytes) -> int:
        """Return the position of the last item at or before `key`, or else 0. All keys must have its length."""
        data, begin, end = self._data, _NODE.size, _NODE.size + len(key)
        # The search skips item 0, whose key has no meaning in a branch.
        return bisect_right(self.offsets, key, 1, key=lambda at: data[at + begin : at + end]) - 1

    def node(self, offset: int) -> Node:
        data = self._data
        size, flags, key_bytes = _NODE.unpack_from(data, offset)
        end = offset + _NODE.size + key_bytes
        key = data[end - key_bytes : end]

        if not self.is_leaf:
            return Node(key, flags << 32 | size, 0, b"")
        if flags == _DATA_IN_OVERFLOW:
            return Node(key, _NUMBER.unpack_from(data, end)[0], size, b"")
        # The store uses no other flags. Omitting the value makes `checked_nodes` reject such a page.
        return Node(key, 0, size, data[end : end + size] if flags in (0, _DATABASE) else b"")

    def checked_nodes(self, *, is_free_list: bool) -> list[Node]:
        """Return all items, or an empty list unless they are ordered and fill the used space."""
        nodes = list(map(self.node, self.offsets))
        pointer_bytes = _NUMBER.size if self.is_leaf else 0
        sizes = [_NODE.size + len(node.key) + (pointer_bytes if node.page else len(node.data)) for node in nodes]

        # The free list's keys are little-endian transaction IDs. Reversed, they sort as bytes like all other keys.
        if is_free_list:
            nodes = [Node(key[::-1], page, size, data) for key, page, size, data in nodes]
        if not self.is_leaf:  # LMDB ignores the first key
            nodes[0] = nodes[0]._replace(key=b"")

        # LMDB pads each node to an even size and leaves no other gaps, so the sum reveals any node that has vanished
        # from the page's offsets.
        is_filled = sum([size + size % 2 for size in sizes]) == self._used_bytes
        return nodes if is_filled and all(one.key < two.key for one, two in pairwise(nodes)) else []


class PageFile:
    """Reads individual pages of `file`. It is not thread-safe, because all reads share one buffer.

    The methods raise CorruptionError, one of `records.DECODE_ERRORS`, or OSError.
    """

    def __init__(self, file: FileIO, path: str, page_bytes: int) -> None:
        self.path = path
        self.page_bytes = page_bytes
        self.reads = self.read_bytes = self._file_bytes = 0
        self._file = file
        self._buffer = memoryview(mmap.mmap(-1, _READ_MAX_BYTES))  # direct I/O needs aligned memory

    def page_count(self) -> int:
        return self._file.seek(0, os.SEEK_END) // self.page_bytes

    def pages_for(self, size: int) -> int:
        """Return the number of overflow pages that a value of `size` bytes needs."""
        return -(-(_HEADER.size + size) // self.page_bytes)

    def value(self, node: Node) -> bytes:
        if not node.page:
            return node.data
        parts = self._overflow_parts(node.page, node.size)
        first = next(parts)
        if overflow_pages(node.page, first) != self.pages_for(node.size):
            raise self._damaged(node.page, f"the start of a value of {node.size} bytes")
        return b"".join([first, *parts])[_HEADER.size :]

    def overflow_data(self, page: int, size: int) -> bytes:
        """Return the value that begins in `page`, without checking that page's header."""
        return b"".join(self._overflow_parts(page, size))[_HEADER.size :]

    def overflow_length(self, page: int) -> int:
        """Return the number of pages of the value that begins in `page`, or 0 if none does or the page is damaged."""
        try:
            return overflow_pages(page, self.read(page, _HEADER.size))
        except CorruptionError:
            return 0

    def _overflow_parts(self, page: int, size: int) -> Iterator[bytes]:
        end = _HEADER.size + size
        for offset in range(0, end, _READ_MAX_BYTES):
            yield self.read(page + offset // self.page_bytes, min(end - offset, _READ_MAX_BYTES))

    def commit(self, page: int) -> Commit:
        """Return the commit in meta page 0 or 1. Raises StoreError if the file has an unsupported layout."""
        data = self.read(page, self.page_bytes)
        magic, version, _, free_list, main, last_page, transaction_id = _META.unpack_from(data, _HEADER.size)

        # A magic number at another offset means that page headers have another size, which is not damage.
        if magic != _MAGIC and _MAGIC in struct.unpack_from("=8I", data):
            raise StoreError(f"{self.path} has the page layout of another build of LMDB")
        if (*_HEADER.unpack_from(data)[:2], magic, version) != (page, _META_PAGE, _MAGIC, 1):
            raise self._damaged(page, "a meta page")

        (page_bytes,) = struct.unpack_from("=I", free_list)
        return Commit(transaction_id, free_list, main, last_page, page_bytes)

    def parse(self, page: int, *, is_free_list: bool) -> tuple[bool, list[Node]]:
        """Return whether a page of a tree is a leaf, and its items."""
        tree_page = TreePage(self.read(page, self.page_bytes), page, self.path)
        nodes = tree_page.checked_nodes(is_free_list=is_free_list)
        if not nodes:
            raise self._damaged(page, "ordered records that fill the used space")
        return tree_page.is_leaf, nodes

    def read(self, page: int, size: int) -> bytes:
        """Return `size` bytes from the start of `page`. `size` must not exceed `_READ_MAX_BYTES`."""
        offset = page * self.page_bytes
        if offset + size > self._file_bytes:
            self._file_bytes = self._file.seek(0, os.SEEK_END)  # the writer may have extended the file
        if offset + size > self._file_bytes:
            raise CorruptionError(self.path, f"page {page}", f"a file of {self._file_bytes} bytes")

        self._file.seek(offset)
        whole_pages = self._buffer[: size + -size % self.page_bytes]  # direct I/O needs an aligned length
        try:
            count = self._file.readinto(whole_pages) or 0
        except OSError as error:
            if error.errno != errno.EINVAL:
                raise
            set_direct(self._file.fileno(), is_direct=False)  # the file system needs a larger alignment
            count = self._file.readinto(whole_pages) or 0

        self.reads += 1
        self.read_bytes += count
        return bytes(self._buffer[: min(size, count)])

    def _damaged(self, page: int, expected: str) -> CorruptionError:
        return CorruptionError(f"{self.path}, page {page}", expected, "other data")


class CommitPages(PageFile):
    """The newest commit in `file`.

    The caller must hold the read transaction `transaction_id`, which keeps LMDB from reusing the commit's pages.
    """

    def __init__(self, file: FileIO, path: str, page_bytes: int, transaction_id: int) -> None:
        super().__init__(file, path, page_bytes)
        self._parsed: dict[int, tuple[bool, list[Node]]] = {}

        # A later commit is safe to read, because LMDB reuses no page that was freed after its oldest reader began. An
        # earlier one means that the disk has lost a write.
        newest = max(map(self.commit, range(META_PAGES)))
        if newest.transaction_id < transaction_id:
            raise CorruptionError(path, f"commit {transaction_id}", f"commit {newest.transaction_id}")

        databases = self._walk(root_of(newest.main), b"", is_free_list=False)
        self._roots = {node.key: root_of(node.data) for node in databases}
        self._roots[FREE_LIST] = root_of(newest.free_list)

    def nodes(self, name: bytes, start: bytes) -> Iterator[Node]:
        """Yield the records of a database in order, from the last one at or before `start`."""
        if name not in self._roots:
            raise CorruptionError(self.path, f"a database {name.decode()}", "none")
        if self._roots[name] != NO_PAGE:
            yield from self._walk(self._roots[name], start, is_free_list=name == FREE_LIST)

    def _walk(
        self, page: int, start: bytes, low: bytes = b"", high: bytes = b"", depth: int = 0, *, is_free_list: bool
    ) -> Iterator[Node]:
        """Return the records below `page`, whose keys must be at least `low`, and below `high` unless that is empty."""
        if page not in self._parsed:
            self._parsed[page] = self.parse(page, is_free_list=is_free_list)
        is_leaf, nodes = self._parsed[page]

        # A page can be well-formed and still belong elsewhere. Only a leaf is compared with `low`, because a branch has
        # no first key.
        begins_too_low = is_leaf and nodes[0].key < low
        ends_too_high = high != b"" and nodes[-1].key >= high
        if depth > DEPTH_MAX or begins_too_low or ends_too_high:
            raise self._damaged(page, "keys within the range of its parent")

        first = max(bisect_right(nodes, start, key=lambda node: node.key) - 1, 0)
        if is_leaf:
            return islice(nodes, first, None)

        def walk_child(at: int) -> Iterator[Node]:
            child_low = max(nodes[at].key, low)
            child_high = nodes[at + 1].key if at + 1 < len(nodes) else high
            return self._walk(nodes[at].page, start, child_low, child_high, depth + 1, is_free_list=is_free_list)

        return walk_branch(walk_child, range(first, len(nodes)), start)


def walk_branch(walk_child: Callable[[int], Iterator[Node]], positions: range, start: bytes) -> Iterator[Node]:
    """Yield a branch's records from the last one at or before `start`, which belongs to the first of `positions`.

    A branch keeps the key of a deleted record. If that block was joined, its messages are in the preceding child.
    """
    nodes = walk_child(positions.start)
    first = next(nodes)
    if positions.start and first.key > start:
        yield from walk_child(positions.start - 1)
    yield first
    yield from nodes
    for position in positions[1:]:
        yield from walk_child(position)


def root_of(record: bytes) -> int:
    return int(DATABASE_RECORD.unpack(record)[-1])


def overflow_pages(page: int, data: bytes) -> int:
    """Return the number of pages of the value that begins in `page`, which starts with `data`, or 0 if none does."""
    number, flags, low, high = _HEADER.unpack_from(data)
    return int(high << 16 | low) if (number, flags) == (page, _OVERFLOW) else 0


def has_known_layout(path: Path) -> bool:
    """Return whether this module can read the data file at `path`. Raises OSError."""
    with FileIO(open_file(path, os.O_RDONLY)) as file:
        return file.read(_HEADER.size + 8)[_HEADER.size :] == struct.pack("=II", _MAGIC, 1)


def declared_bytes(start: bytes) -> int | None:
    """Return the size that the data file which begins with `start` claims to have, or None if that is unreadable."""
    try:
        page_bytes = DatabaseRecord.decode(_META.unpack_from(start, _HEADER.size)[3]).padding
        metas = [_META.unpack_from(start, page * page_bytes + _HEADER.size) for page in range(META_PAGES)]
    except struct.error:
        return None
    if any(meta[:2] != (_MAGIC, 1) for meta in metas):
        return None
    return int(max(last_page for *_, last_page, _ in metas) + 1) * page_bytes
