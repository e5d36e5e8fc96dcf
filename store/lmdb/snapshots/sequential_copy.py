"""Writes one commit of a store as a data file without free pages, from its first byte to its last, and verifies it.

LMDB's own compacting copy verifies nothing, can crash at a damaged page, and reads through the memory map, whose page
tables take 2 MiB for each GiB. This copy reads each message once, with system calls, and writes only what it has read.

The trees keep their shape, so their records give the size of the file in advance, which the meta pages need. A page
follows its children, whose new numbers it contains. Pages are encoded again, which omits any remains of deleted values.
"""

from collections import Counter
from collections.abc import Callable, Generator, Iterator
from typing import Final

import lmdb

from store.errors import CorruptionError
from store.files.regions import WholePass
from store.lmdb import layout, pages
from store.lmdb.environment import Environment, translate_errors
from store.lmdb.pages import DEPTH_MAX, META_PAGES, NO_PAGE, DatabaseRecord, Node, TreePage
from store.lmdb.reading.check import CheckedFile, check_block_items
from store.lmdb.reading.load import StoredRecords, load_records
from store.lmdb.reading.tree import Tree

BATCH_BYTES: Final = 1024 * 1024
"""The size of the values that are read together."""

Write = Callable[[bytes], object]
Item = tuple[bytes, bytes]


class SequentialCopy:
    """A copy of what `transaction` sees, which needs `environment.file`. Raises CorruptionError or OSError."""

    def __init__(self, environment: Environment, transaction: "lmdb.Transaction[memoryview]") -> None:
        """Verify and load everything except the messages."""
        self._environment = environment
        self._tree = Tree(environment, transaction)
        self._databases = {bytes(name): DatabaseRecord.decode(record) for name, record in transaction.cursor()}
        self._last_page = META_PAGES + sum(database.pages for database in self._databases.values())
        if self._last_page > environment.handle.info()["last_pgno"] or layout.DATABASES - self._databases.keys():
            raise CorruptionError(environment.data_path, "all databases, within the file", "other data")
        self.size = (self._last_page + 1) * environment.page_bytes
        self._copy_records(lambda _: None)  # LMDB must read only pages that have been checked
        self.content = CheckedFile(environment.identity, *load_records(StoredRecords(environment, transaction)))

    def write_to(self, write: Write) -> None:
        """Pass the `size` bytes of the copy to `write`. If a message is damaged, the last page is never written."""
        environment = self._environment
        main = DatabaseRecord(depth=1, leaves=1, entries=len(self._databases), root=self._last_page)
        write(pages.encode_meta_pages(main, environment.handle.info()["map_size"], environment.page_bytes))
        with translate_errors(environment.data_path):
            copier = self._copy_records(write)
            blocks = copier.copy(layout.MESSAGES, self._databases[layout.MESSAGES])
            check_block_items(environment, self.content.state, blocks)
        write(pages.encode_main_page(self._last_page, copier.copied, environment.page_bytes))

    def _copy_records(self, write: Write) -> "_TreeCopier":
        copier = _TreeCopier(self._environment, self._tree, write)
        for name, database in self._databases.items():
            if name != layout.MESSAGES:
                for _ in copier.copy(name, database):
                    pass
        return copier


class _TreeCopier:
    """Checks the pages of one tree after another, and writes them with consecutive numbers."""

    def __init__(self, environment: Environment, tree: Tree, write: Write) -> None:
        assert environment.file is not None
        self.copied: dict[bytes, DatabaseRecord] = {}
        self._file, self._path, self._page_bytes = environment.file, environment.data_path, environment.page_bytes
        self._page_count = environment.handle.info()["last_pgno"] + 1
        self._tree = tree
        self._write = write
        self._regions = WholePass()
        self._next_page = META_PAGES
        self._counts = Counter[str]()

    def copy(self, name: bytes, database: DatabaseRecord) -> Iterator[Item]:
        """Copy a database, and yield each record before it is written."""
        self._counts.clear()
        actual = DatabaseRecord()
        if database.root != NO_PAGE and database.depth <= DEPTH_MAX:
            root = yield from self._copy_page(database.root, database.depth, b"", b"")
            actual = DatabaseRecord(depth=database.depth, root=root, **self._counts)
        if actual._replace(root=database.root) != database:
            raise CorruptionError(f"{self._path}, database {name.decode()}", str(database), str(actual))
        self.copied[name] = actual

    def _copy_page(self, page: int, depth: int, low: bytes, high: bytes) -> Generator[Item, None, int]:
        """Copy a subtree with keys from `low`, and below `high` unless that is empty. Return its new page number."""
        is_leaf = depth == 1
        nodes = self._read_nodes(page, is_leaf=is_leaf)
        if depth < 1 or not nodes or (is_leaf and nodes[0].key < low) or b"" < high <= nodes[-1].key:
            raise CorruptionError(f"{self._path}, page {page}", "ordered records that fit their parent", "other data")
        moved = []
        if is_leaf:
            self._counts.update(leaves=1, entries=len(nodes))
            for node, value in self._read_values(nodes):
                if len(value) != node.size:
                    raise CorruptionError(f"{self._path}, page {page}", f"{node.size} bytes", str(len(value)))
                yield node.key, value
                moved.append(node._replace(page=self._append_value(value)) if node.page else node)
        else:
            self._counts.update(branches=1)
            for node, end in zip(nodes, [*(node.key for node in nodes[1:]), high], strict=True):
                child = yield from self._copy_page(node.page, depth - 1, max(node.key, low), end)
                moved.append(node._replace(page=child))
        return self._append(pages.encode_tree_page(self._next_page, moved, self._page_bytes, is_leaf=is_leaf))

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

    def _append_value(self, value: bytes) -> int:
        page = self._append(pages.encode_overflow_pages(self._next_page, value, self._page_bytes))
        self._counts["overflow_pages"] += self._next_page - page
        return page

    def _append(self, data: bytes) -> int:
        page = self._next_page
        self._next_page += len(data) // self._page_bytes
        self._write(data)
        return page
