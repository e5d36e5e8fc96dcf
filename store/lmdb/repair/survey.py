"""Finds the pages of one commit that are still readable in a damaged data file.

Free pages hold outdated records with valid checksums, so a page counts only if it provably belongs to the commit.
Either the commit's tree leads to it, or it is an *orphan*: the free list is complete, and does not contain it.
"""

import struct
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import pairwise
from typing import Final, NamedTuple

from store.errors import CorruptionError
from store.lmdb import layout, records
from store.lmdb.pages import DATABASE_RECORD, FREE_LIST, META_PAGES, NO_PAGE, Commit, Node, PageFile

PAGE_ERRORS: Final = (CorruptionError, *records.DECODE_ERRORS)

_MAIN: Final = b"main"


class Subtree(NamedTuple):
    """A page, its number of levels, and the range of its keys. An empty `high` is no bound."""

    page: int
    depth: int
    low: bytes = b""
    high: bytes = b""

    def contains(self, nodes: list[Node]) -> bool:
        return self.low <= nodes[0].key and (not self.high or nodes[-1].key < self.high)


@dataclass(slots=True)
class Table:
    """The readable part of an LMDB database."""

    expected: int
    """The number of records according to LMDB."""
    found: int = 0
    leaves: dict[bytes, int] = field(default_factory=dict)
    """The readable leaf pages, by their first keys."""
    holes: list[Subtree] = field(default_factory=list)
    """The unreadable pages."""

    @property
    def is_complete(self) -> bool:
        return self.found == self.expected


class PageSurvey:
    """The readable records of `commit`. Raises one of `PAGE_ERRORS` if its list of databases is unreadable."""

    def __init__(self, file: PageFile, commit: Commit) -> None:
        self.file = file
        self.tables: dict[bytes, Table] = {}
        self.orphan_values: list[range] = []
        """The pages of each large value whose leaf, and so whose key, is lost."""
        self.page_count = 0
        """The number of pages that the readable records occupy."""
        self._is_known = bytearray(min(commit.last_page + 1, file.page_count()))
        """A flag for each page: whether it is known to be in use or free. Only the others can be orphans."""
        self._add_table(_MAIN, commit.main)
        databases = dict(self.items(_MAIN))
        for name in layout.DATABASES:
            if name not in databases:
                raise CorruptionError(file.path, f"a database {name.decode()}", "none")
            self._add_table(name, databases[name])
        if any(table.holes for table in self.tables.values()) and self._mark_free_pages(commit):
            self._adopt_orphans()

    def items(self, name: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Yield the keys and the unverified values of a database in order. An unreadable value is empty."""
        for _, page in sorted(self.tables[name].leaves.items()):
            _, nodes = self.file.parse(page, is_free_list=name == FREE_LIST)
            for node in nodes:
                value = node.data
                if node.page:
                    with suppress(CorruptionError):
                        value = self.file.overflow_data(node.page, node.size)
                yield node.key, value

    def _add_table(self, name: bytes, record: bytes) -> None:
        depth, count, root = DATABASE_RECORD.unpack(record)
        table = Table(count)
        self.tables[name] = table
        pending = [] if root == NO_PAGE else [Subtree(root, depth)]
        while pending:
            tree = pending.pop()
            is_leaf, nodes = self._parse_unknown(tree.page, is_free_list=name == FREE_LIST)
            if not nodes or (is_leaf and not (tree.contains(nodes) and _has_keys_of(name, nodes))):
                table.holes.append(tree)
            elif is_leaf:
                self._add_leaf(table, tree.page, nodes)
            else:
                self._mark(range(tree.page, tree.page + 1))
                bounds = pairwise([tree.low, *(node.key for node in nodes[1:]), tree.high])
                for node, (low, high) in zip(nodes, bounds, strict=True):
                    pending.append(Subtree(node.page, tree.depth - 1, low, high))

    def _parse_unknown(self, page: int, *, is_free_list: bool = False) -> tuple[bool, list[Node]]:
        """Parse a branch or a leaf. Return no nodes if it is neither, or if it has been seen before."""
        if page < len(self._is_known) and not self._is_known[page]:
            with suppress(*PAGE_ERRORS):
                return self.file.parse(page, is_free_list=is_free_list)
        return False, []

    def _add_leaf(self, table: Table, page: int, nodes: list[Node]) -> None:
        table.leaves[nodes[0].key] = page
        table.found += len(nodes)
        self._mark(range(page, page + 1))
        for node in nodes:
            if node.page:
                self._mark(range(node.page, node.page + self.file.pages_for(node.size)))

    def _mark(self, pages: range) -> None:
        if pages.stop <= len(self._is_known):
            self._is_known[pages.start : pages.stop] = b"\1" * len(pages)
            self.page_count += len(pages)

    def _mark_free_pages(self, commit: Commit) -> bool:
        """Mark the pages in the free list, and return whether all of it is intact."""
        self._add_table(FREE_LIST, commit.free_list)
        for _, value in self.items(FREE_LIST):
            try:
                (count,) = struct.unpack_from("=Q", value)
                pages = struct.unpack_from(f"=8x{count}Q", value)
            except struct.error:
                return False
            # The list has no checksum, but zeros or garbage would break its length or its descending order.
            bounded = (commit.last_page + 1, *pages, META_PAGES - 1)
            if len(value) != 8 * (count + 1) or any(one <= two for one, two in pairwise(bounded)):
                return False
            for page in pages:
                if page < len(self._is_known):
                    self._is_known[page] = True
        return self.tables[FREE_LIST].is_complete

    def _adopt_orphans(self) -> None:
        """Return the leaves below lost branches to their databases, and list the values that remain without a leaf."""
        branches = [(name, hole) for name in layout.DATABASES for hole in self.tables[name].holes if hole.depth > 1]
        values = []
        page = self._is_known.find(0, META_PAGES)
        while page > 0:
            length = self.file.overflow_length(page)
            is_leaf, nodes = self._parse_unknown(page)
            if length:
                values.append(range(page, page + length))
            elif is_leaf:
                owners = [name for name, hole in branches if hole.contains(nodes) and _has_keys_of(name, nodes)]
                if len(owners) == 1:  # a page does not name its database
                    self._add_leaf(self.tables[owners[0]], page, nodes)
            page = self._is_known.find(0, page + max(length, 1))

        # A leaf that was adopted later in the scan may have claimed some of the values.
        self.orphan_values = [pages for pages in values if not self._is_known[pages.start]]
        for pages in self.orphan_values:
            self._mark(pages)


def _has_keys_of(name: bytes, nodes: list[Node]) -> bool:
    """Return whether the keys of a leaf have the form of those in database `name`."""
    if name in (_MAIN, FREE_LIST):
        return True
    if any(node.key.startswith(layout.SINGLE_KEYS + layout.KEY_PREFIXES) for node in nodes):
        return name == layout.META
    form = layout.MESSAGE_KEY if name == layout.MESSAGES else layout.ID_KEY
    return name != layout.META and all(len(node.key) == form.size for node in nodes)
