"""Implements the exclusive lock on an SQL store. In a fault tolerance group, its holder is the active server (O566)."""

from server.config.sql import SqlOptions
from server.storage.database import LockedDatabase, connect
from store.errors import DirectoryInUseError
from store.sql.database import Database
from store.sql.lock_keeper import LockKeeper


class DatabaseLock:
    """The `StoreLock` of an SQL database.

    It connects in `acquire` rather than in the constructor, so that a standby can wait for a database that is down
    (O453).
    """

    expires = True

    def __init__(self, options: SqlOptions) -> None:
        self._options = options
        self._database: Database | None = None
        self.held: LockedDatabase | None = None
        """The database, once its lock has been acquired, or None.

        The code that opens the store takes ownership of it, and releases the lock when the store is closed.
        """

    def acquire(self) -> bool:
        """Try to acquire the lock. This takes several seconds if the previous owner did not release it."""
        if self._database is None:
            self._database = connect(self._options)
        keeper = LockKeeper(self._database, lambda _error: None)  # `renew` reports a lost lock as well
        try:
            keeper.take()
        except DirectoryInUseError:
            return False
        self.held = LockedDatabase(self._database, keeper)
        return True

    def renew(self) -> None:
        assert self.held is not None
        self.held.keeper.lock_row.renew()

    def release(self) -> None:
        assert self.held is not None
        self.held.keeper.release()
        self.held = None

    def store_id(self) -> None:
        """Return None, because a database needs no store ID.

        The ID serves to check that all servers of a fault tolerance group share one store. Here the lock is in the same
        database as the data, which already ensures that.
        """
