"""The locations of test stores: a directory, memory, or the tables of a database.

This is separate from `builders`, so that the many child processes of the tests do not import database drivers.
"""

from pathlib import Path
from typing import NamedTuple

from store.encryption.operator_key import OperatorKey
from store.lmdb.environment import StoreIdentity
from store.sql.backend import SqlBackend
from store.sql.database import Database
from store.sql.lock_keeper import LockKeeper
from store.sql.opening import find
from store.sql.source import parse_source
from tests.support.stores.databases import DRIVERS, created
from tests.support.tiers import slow
from tests.unit.store.builders import IDENTITY


class Tables(NamedTuple):
    """A database with the tables of the SQL store."""

    driver: str
    source: str
    is_caching: bool = True
    bulk_insert_limit: int = 0
    max_open_conns: int = 0
    operator_key: OperatorKey | None = None
    is_clustered: bool = False

    def connect(self) -> Database:
        """Connect to the database."""
        return Database.connect(
            parse_source(self.driver, self.source),
            bulk_insert_limit=self.bulk_insert_limit,
            max_open_conns=self.max_open_conns,
        )

    def backend(self, arguments: dict[str, object]) -> SqlBackend:
        """Create a backend in this database, with the identity in `arguments`."""
        database = self.connect()
        identity = StoreIdentity(*(str(arguments[name]) for name in IDENTITY))
        keeper = LockKeeper(database, print)
        try:
            find(database)
            keeper.take()
        except BaseException:
            database.close()
            raise
        return SqlBackend(
            database,
            identity,
            keeper,
            is_caching=self.is_caching,
            is_clustered=self.is_clustered,
            operator_key=self.operator_key,
            max_bytes_of=lambda _name: 0,
        )


LASTING = ("FILE", *slow(DRIVERS))
"""Kinds of stores that survive a restart."""


def place_for(kind: str, directory: Path) -> Path | Tables | None:
    """Return the location for a store of this kind: `directory`, a new database, or none for MEMORY."""
    if kind in DRIVERS:
        return Tables(kind, created(kind))
    return directory if kind == "FILE" else None
