"""Implements the database's lock: one row with the owner's name and a counter that the owner keeps incrementing (O566).

The lock can be taken once its owner has released it, or once the row is unchanged in three consecutive polls. A
previous owner that was only paused may resume afterwards, so every write transaction calls `confirm` to fence it off.
"""

import logging
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from store.errors import DatabaseConflictError, DatabaseError, LockLostError, LostCommitsError

from .database import Connection, Database
from .dialect import SESSION_LOCK, Row

logger = logging.getLogger(__name__)

RENEWAL_S: Final = 1.0
"""Interval between the owner's renewals of the lock, in seconds (O566)."""

LOCK_POLLS: Final = 3
"""Number of polls without a change in the lock row after which its owner is considered dead (O566)."""

LOCK_POLL_INTERVAL_S: Final = 1.5
"""Pause before each poll of the lock row, in seconds (O566)."""

TERMINATE_WRITERS: Final = (
    "SELECT pg_terminate_backend(pid) FROM pg_locks WHERE relation='ServerInfo'::regclass AND mode='RowExclusiveLock'"
    " AND database=(SELECT oid FROM pg_database WHERE datname=current_database()) AND pid<>pg_backend_pid()"
)
"""SQL that terminates other writing PostgreSQL sessions, found by the lock that every write takes on ServerInfo."""

STALLED_SESSIONS: Final = (
    "SELECT id FROM information_schema.PROCESSLIST WHERE db=DATABASE() AND time>=3"  # noqa: S608  only constants
    f" AND IS_USED_LOCK({SESSION_LOCK.format('id')})=id"
)
"""SQL that lists the MySQL sessions of streaming servers that have begun no statement for most of the lock's polls."""

BLOCKED_SESSIONS: Final = (
    "SELECT id FROM information_schema.PROCESSLIST WHERE db=DATABASE() AND state IN"  # noqa: S608  only constants
    " ('Waiting for table metadata lock', 'Waiting for table level lock', 'Waiting for table flush',"
    " 'Waiting for global read lock', 'Waiting for commit lock', 'Waiting for backup lock')"
    f" AND (info LIKE 'UPDATE StoreLock %' OR IS_USED_LOCK({SESSION_LOCK.format('id')})=id)"
)
"""SQL that lists the MySQL sessions of streaming servers that wait for LOCK TABLES or FLUSH TABLES WITH READ LOCK.

It omits waits for row locks, which a standby can resolve by killing the session that holds them.
"""


class LockRow:
    """The lock of `database`, as used by the server named `owner`. All methods block.

    `owner` must be unique to the process and have at most 30 characters.
    """

    def __init__(self, database: Database, owner: str, *, pause: Callable[[float], None] = time.sleep) -> None:
        self._database = database
        self.owner = owner
        self._pause = pause
        self._tick = 0
        """The lock row's renewal counter when this server took the lock. Any later owner stores a higher value."""

    def acquire(self) -> bool:
        """Try to acquire the lock, and return False if another running server holds it.

        This takes a few seconds if the previous owner died without releasing the lock. Raises DatabaseError.
        """
        seen = self._read_rows()
        for _ in range(LOCK_POLLS):
            if self._is_free(seen):
                break
            self._pause(LOCK_POLL_INTERVAL_S)
            before, seen = seen, self._read_rows()
            if seen != before and not self._is_free(seen):
                return False

        if not self._is_free(seen) and self._database.driver == "mysql":
            self._kill_stalled_sessions()
        try:
            acquired = self._take(seen)
        except DatabaseConflictError:
            return False  # another server is taking the lock right now
        if acquired and self._database.driver == "postgres":
            self._terminate_writers()
        return acquired

    def is_taken(self) -> bool:
        """Return whether another running server holds the lock.

        This takes a few seconds if the previous owner died without releasing the lock. Raises DatabaseError.
        """
        seen = self._read_rows()
        for _ in range(LOCK_POLLS):
            if self._is_free(seen):
                return False
            self._pause(LOCK_POLL_INTERVAL_S)
            if self._read_rows() != seen:
                return True
        return False

    def renew(self) -> None:
        """Renew the lock. Raises LockLostError if another server holds it, or DatabaseError if the query fails."""
        with self._database.transaction() as connection:
            self.confirm(connection)

    def confirm(self, connection: Connection) -> None:
        """Renew the lock within the caller's write transaction, so that only the owner can commit.

        Make this the last statement, because other transactions wait for the row until the commit. Raises LockLostError
        if another server holds the lock, or LostCommitsError if the database has reverted to a state from before this
        server took it.
        """
        if not connection.execute("UPDATE StoreLock SET tick=tick+1 WHERE id=%s", (self.owner,)):
            is_older = _last_tick(connection.rows("SELECT id, tick FROM StoreLock")) < self._tick
            raise (LostCommitsError if is_older else LockLostError)(self._database.place)

    def release(self) -> None:
        """Release the lock so that another server can take it at once.

        Raises DatabaseError, in which case other servers must wait for the lock to expire.
        """
        with self._database.transaction() as connection:
            connection.execute("UPDATE StoreLock SET id='', tick=tick+1 WHERE id=%s", (self.owner,))

    def _terminate_writers(self) -> None:
        """Terminate the transactions that the previous owner left open and can never commit.

        PostgreSQL applies no timeout while it waits for the rows of a COPY, so a crashed machine could otherwise block
        this server's writes.
        """
        try:
            with self._database.transaction() as connection:
                connection.rows(TERMINATE_WRITERS)
        except DatabaseError as error:
            logger.warning("failed to terminate the transactions of the store's previous owner: %s", error)

    def _kill_stalled_sessions(self) -> None:
        """Disconnect a dead owner from MySQL, which would keep its open transaction and its row locks for a minute.

        Other standbys may lose idle connections, which they replace. A killed transaction is rolled back.
        """
        try:
            with self._database.transaction() as connection:
                stalled = connection.rows(STALLED_SESSIONS)
            for (number,) in stalled:
                with suppress(DatabaseError), self._database.transaction() as connection:  # it may have ended meanwhile
                    connection.execute("KILL %s", (number,))
        except DatabaseError as error:
            logger.warning("failed to list the sessions of the store's previous owner: %s", error)

    def _read_rows(self) -> list[Row]:
        with self._database.transaction() as connection:
            return connection.rows("SELECT id, tick FROM StoreLock")

    def _is_free(self, rows: list[Row]) -> bool:
        return all(owner in (None, "", self.owner) for owner, _ in rows)

    def _take(self, seen: list[Row]) -> bool:
        """Take the lock, unless the lock table has changed since it was read as `seen`. Return whether it was taken."""
        with self._database.transaction() as connection:
            if self._database.driver == "postgres":  # PostgreSQL cannot lock a row that does not exist yet
                connection.execute("LOCK TABLE StoreLock IN EXCLUSIVE MODE")
            rows = connection.rows("SELECT id, tick FROM StoreLock FOR UPDATE")
            if rows != seen:
                return False
            self._tick = _last_tick(rows) + 1
            connection.execute("DELETE FROM StoreLock")
            connection.insert("StoreLock", ("id", "tick"), [(self.owner, self._tick)])
            return True


def _last_tick(rows: list[Row]) -> int:
    return max((int(str(tick or 0)) for _, tick in rows), default=0)
