"""Builds a new data file from records that arrive in order, as they do from a backup."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

import lmdb

from store.lmdb import layout
from store.lmdb.environment import DATA_FILE, open_handle, translate_errors
from store.lmdb.layout import Record

TRANSACTION_BYTES: Final = 1024 * 1024

UNSYNCED_MAX_BYTES: Final = 16 * 1024 * 1024
"""The most that is written to a file between fsyncs. More would fill the memory, and delay a server's fsyncs."""


@contextmanager
def build_store(directory: Path, check_room: Callable[[int], None]) -> Iterator[Callable[[Record], None]]:
    """Yield a function that appends a record to a new store in `directory`. Raises StoreError or OSError.

    The file is valid and durable only after the `with` block has succeeded. `check_room` receives the size of each
    transaction's records before they are written.
    """
    path = str(directory / DATA_FILE)
    with translate_errors(path), open_handle(directory, is_synced=False) as handle:
        builder = _Builder(handle, path, check_room)
        yield builder.add
        builder.commit()
        builder.sync()


class _Builder:
    def __init__(self, handle: lmdb.Environment, path: str, check_room: Callable[[int], None]) -> None:
        self._handle = handle
        self._path = path
        self._check_room = check_room
        self._databases = {name: handle.open_db(name) for name in layout.DATABASES}
        self._pending: list[Record] = []
        self._pending_bytes = 0
        self._unsynced_bytes = 0

    def add(self, record: Record) -> None:
        self._pending.append(record)
        self._pending_bytes += len(record.key) + len(record.value)
        if self._pending_bytes < TRANSACTION_BYTES:
            return
        with translate_errors(self._path):  # or else the caller would attribute a failed write to its source
            self.commit()
            if self._unsynced_bytes >= UNSYNCED_MAX_BYTES:
                self.sync()

    def commit(self) -> None:
        self._check_room(self._pending_bytes)
        with self._handle.begin(write=True) as transaction:
            for name, key, value in self._pending:
                is_in_order = transaction.put(key, value, append=True, db=self._databases[name])
                assert is_in_order
        self._unsynced_bytes += self._pending_bytes
        self._pending.clear()
        self._pending_bytes = 0

    def sync(self) -> None:
        self._handle.sync(True)  # forced, because the handle does not fsync its commits
        self._unsynced_bytes = 0
        # Mapping the file again frees the page tables, which would otherwise grow with it.
        self._handle.set_mapsize(self._handle.info()["map_size"])
