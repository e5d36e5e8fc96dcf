"""Defines `Session`, the interface that hides the differences between the database drivers.

Each statement is written once for all databases: with `%s` for parameters, table names as in the schema, and the column
`"row"` in double quotes.
"""

from collections.abc import Iterator, Sequence
from typing import Final, Protocol

Row = tuple[object, ...]

STREAM_ROWS: Final = 256

CONNECT_TIMEOUT_S: Final = 10
"""The connect timeout, unless the DSN sets one. Without it, one dead database host would block failover to another."""

KEEPALIVE_S: Final = 15
"""Time before and between TCP keepalive probes, as in Go. They reveal that the database's address has moved."""

IDLE_TRANSACTION_MAX_S: Final = 10
"""Time in seconds after which the database aborts an idle write transaction.

Without this timeout, the transaction of a crashed machine would hold its locks for hours, including the one on the
StoreLock row.
"""

SESSION_LOCK: Final = "CONCAT('nats-streaming.', {})"
"""SQL template for the name of the lock that each MySQL session of this server holds, given its connection ID.

The lock distinguishes these sessions from those of the original. See store/sql/sessions.py.
"""


class Session(Protocol):
    """One database connection, used by one thread at a time. Its methods raise the exceptions listed in `errors`.

    `PostgresSession` and `MysqlSession` implement this protocol.
    """

    is_pooled: bool
    """Whether the connection goes through a pooler, so that its settings apply only after `begin`."""
    packed_sizes: str
    """SQL aggregate that concatenates message sizes in sequence order, each as a 4-byte big-endian integer."""

    @property
    def errors(self) -> tuple[type[Exception], ...]:
        """The exception classes that the driver raises."""

    @property
    def is_lost(self) -> bool:
        """Whether the connection is closed or broken."""

    @staticmethod
    def reason(error: Exception) -> str:
        """Return the error message of the database or driver, on one line and without row values."""

    @staticmethod
    def is_conflict(error: Exception) -> bool:
        """Return whether the error is a conflict with another transaction, such as a deadlock."""

    @staticmethod
    def is_duplicate(error: Exception) -> bool: ...

    @staticmethod
    def needs_reconnect(error: Exception) -> bool:
        """Return whether the error requires a new connection, even though this one may still respond."""

    def begin(self, *, is_snapshot: bool) -> None:
        """Begin a transaction. With `is_snapshot`, it sees one consistent state throughout and must not write."""

    def commit(self) -> None:
        """Commit the transaction durably."""

    def rollback(self) -> None: ...

    def execute(self, statement: str, parameters: Sequence[object]) -> int:
        """Execute the statement and return the number of affected rows."""

    def rows(self, statement: str, parameters: Sequence[object]) -> list[Row]: ...

    def stream(self, statement: str, parameters: Sequence[object]) -> Iterator[Row]:
        """Run the query and yield its rows without loading them all into memory."""

    def insert(self, table: str, columns: Sequence[str], rows: Sequence[Sequence[object]]) -> None:
        """Insert rows with the fastest method that the database supports."""

    def close(self) -> None:
        """Close the connection, whatever its state. Never raises."""
