"""Reads and verifies all records of one commit of a store, in the order of their databases and keys.

LMDB's own cursors verify nothing, can crash at a damaged page, and read through the memory map, whose page tables take
2 MiB for each GiB. This copy checks each page, and reads each message once, with system calls. It uses a cursor only
for a file with an unknown page layout, such as that of LMDB 1.0.
"""

from collections import Counter
from collections.abc import Callable, Iterator
from typing import Final

import lmdb

from store.errors import CorruptionError
from store.files.regions import WholePass
from store.lmdb import layout
from store.lmdb.environment import Environment, translate_errors
from store.lmdb.layout import Record
from store.lmdb.pages import DEPTH_MAX, HEADER_BYTES, META_PAGES, NO_PAGE, DatabaseRecord, Node, TreePage
from store.lmdb.reading.check import CheckedFile, check_block_items
from store.lmdb.reading.load import StoredRecords, load_records
from store.lmdb.reading.tree import Tree

BATCH_BYTES: Final = 1024 * 1024
"""The size of the values that are read together."""

Item = tuple[bytes, bytes]


class SequentialCopy:
    """A copy of what `transaction` sees. Raises CorruptionError or OSError.

    `environment.file` must be set if, and only if, the file has a known page layout.
    """

    def __init__(self, environment: Environment, transaction: lmdb.Transaction[memoryview]) -> None:
        """Verify and load everything except the messages."""
        self._environment = environment
        self._transaction = transaction
        usage = environment.usage(transaction)
        if usage.live_bytes > usage.file_bytes:
            raise CorruptionError(environment.data_path, "all databases, within the file", "other data")
        self.size = usage.live_bytes + META_PAGES * environment.page_bytes
        """The size of the store without its free pages. The records themselves are somewhat smaller."""

        for name in layout.RECORD_DATABASES:  # LMDB must read only pages that have been checked
            for _ in self._items(name):
                pass
        self.content = CheckedFile(environment.identity, *load_records(StoredRecords(environment, transaction)))

    def write_to(self, write: Callable[[Record], object]) -> None:
        """Pass every record to `write`. After an error, the caller must discard them."""

        def blocks() -> Iterator[Item]:
            for key, value in self._items(layout.MESSAGES):
                yield key, value  # the block is verified before this resumes and writes it
                write(Record(layout.MESSAGES, key, value))

        path = self._environment.data_path
        with translate_errors(path):
            for name in layout.RECORD_DATABASES:
                for key, value in self._items(name):
                    write(Record(name, key, value))
            check_block_items(blocks(), self.content.state, path, keyring=None)

    def _items(self, name: bytes) -> Iterator[Item]:
        if self._environment.file is None:
            return StoredRecords(self._environment, self._transaction).items(name, b"")
        return _CheckedWalk(self._environment, self._transaction, name).items()


class _CheckedWalk:
    """One pass over the database `name`, which checks each of its pages."""

    def __init__(self, environment: Environment, transaction: lmdb.Transaction[memoryview], name: bytes) -> None:
        assert environment.file is not None
        self._file = environment.file
        self._path = environment.data_path
        self._page_bytes = environment.page_bytes
        self._page_count = environment.handle.info()["last_pgno"] + 1
        self._name = name
        self._database = DatabaseRecord.decode(transaction.get(name) or b"")
        self._tree = Tree(environment, transaction, name)
        self._regions = WholePass()
        self._counts = Counter[str]()

    def items(self) -> Iterator[Item]:
        """Yield the keys and values, and then check that the tree had as many records and pages as it declares."""
        declared = self._database
        actual = DatabaseRecord()
        if declared.root != NO_PAGE and declared.depth <= DEPTH_MAX:
            yield from self._walk(declared.root, declared.depth, b"", b"")
            actual = DatabaseRecord(depth=declared.depth, root=declared.root, **self._counts)
        if actual != declared:
            raise CorruptionError(f"{self._path}, database {self._name.decode()}", str(declared), str(actual))

    def _walk(self, page: int, depth: int, low: bytes, high: bytes) -> Iterator[Item]:
        """Yield the items of a subtree, whose keys must be at least `low`, and below `high` unless that is empty."""
        is_leaf = depth == 1
        nodes = self._read_nodes(page, is_leaf=is_leaf)
        if depth < 1 or not nodes or (is_leaf and nodes[0].key < low) or b"" < high <= nodes[-1].key:
            raise CorruptionError(f"{self._path}, page {page}", "ordered records that fit their parent", "other data")

        if is_leaf:
            self._counts.update(leaves=1, entries=len(nodes))
            for node, value in self._read_values(nodes):
                if len(value) != node.size:
                    raise CorruptionError(f"{self._path}, page {page}", f"{node.size} bytes", str(len(value)))
                if node.page:
                    self._counts["overflow_pages"] += -(-(HEADER_BYTES + node.size) // self._page_bytes)
                yield node.key, value
        else:
            self._counts.update(branches=1)
            for node, end in zip(nodes, [*(node.key for node in nodes[1:]), high], strict=True):
                yield from self._walk(node.page, depth - 1, max(node.key, low), end)

    def _read_nodes(self, page: int, *, is_leaf: bool) -> list[Node]:
        """Return the items of a page, or an empty list if it is not intact or of the other kind."""
        if page >= self._page_count:
            return []
        self._prefetch_around(page, self._page_bytes)
        tree_page = TreePage(self._file.read(page * self._page_bytes, self._page_bytes), page, self._path)
        return tree_page.checked_nodes(is_free_list=False) if tree_page.is_leaf == is_leaf else []

    def _read_values(self, nodes: list[Node]) -> Iterator[tuple[Node, bytes]]:
        batch, size = [], 0
        for node in nodes:
            if 0 < node.page < self._page_count:
                self._prefetch_around(node.page, node.size)
            batch.append(node)
            size += node.size
            if size >= BATCH_BYTES or node is nodes[-1]:
                values = self._tree.values(batch)
                yield from ((one, values.pop(one.key)) for one in batch)
                batch, size = [], 0

    def _prefetch_around(self, page: int, size: int) -> None:
        start = page * self._page_bytes
        if regions := self._regions.around(range(start, start + size)):
            self._file.prefetch(regions)
