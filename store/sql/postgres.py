"""Implements `dialect.Session` for PostgreSQL, connected either directly or through a connection pooler.

A pooler may run each transaction in a different server session, which it shares with other programs. Through a pooler,
this module therefore leaves nothing that outlives a transaction: no settings, prepared statements or locks. On a direct
connection it uses session settings and prepared statements, which are faster.
"""

import contextlib
import selectors
from collections.abc import Iterator, Mapping, Sequence
from typing import Final, cast

import psycopg
from psycopg import sql
from psycopg.abc import PQGen, QueryNoTemplate
from psycopg.conninfo import make_conninfo
from psycopg.waiting import Ready, Wait

from .dialect import IDLE_TRANSACTION_MAX_S, STREAM_ROWS, Row
from .libpq import connection_arguments
from .source import DataSource

TIMEOUT: Final = "idle_in_transaction_session_timeout"

_BEGIN: Final = "START TRANSACTION ISOLATION LEVEL"
_COMMIT: Final = "END"
_ROLLBACK: Final = "ABORT"
"""PostgreSQL's synonym for ROLLBACK. This server uses synonyms for BEGIN and COMMIT too.

The original sends the standard keywords, so a session's last statement shows which of the two servers it belongs to.
"""

_DEFAULT_TRANSACTION_PREFIX: Final = "default_transaction_"
"""Prefix of the settings that are rejected with a pooler, because setting them inside a transaction has no effect."""


_RECONNECT_ERRORS: Final = frozenset(("25006", "57P01", "57P02", "57P03"))
"""SQLSTATE codes that require a new connection: the server is read-only, shutting down or starting.

Another server, or this one after its restart, will accept writes.
"""


_CONFLICT_ERRORS: Final = frozenset(("40001", "40P01", "55P03"))
"""SQLSTATE codes for conflicts between transactions: serialization failure, deadlock, and lock not available."""

COPY_ROWS_MIN: Final = 8
"""Minimum number of rows for COPY. It needs an extra round trip, so INSERT was measured to be faster for fewer rows."""

INSERT_ROWS_MAX: Final = 100
"""Maximum number of rows per INSERT, which keeps a statement far below PostgreSQL's 65,535 parameters."""


class PostgresSession:
    """One PostgreSQL connection. `dialect.Session` documents the methods."""

    errors: tuple[type[Exception], ...] = (psycopg.Error, OSError)
    is_pooled = False
    packed_sizes = "string_agg(int4send(size), ''::bytea ORDER BY seq)"

    def __init__(self, source: DataSource) -> None:
        self._connection = _Connection.connect(make_conninfo("", **connection_arguments(source)), autocommit=True)
        self._connection.read_timeout_s = source.read_timeout_s
        self._connection.write_timeout_s = source.write_timeout_s
        self._known_types: dict[tuple[str, str], list[int]] = {}
        self._known_row_security: dict[str, bool] = {}
        self._settings = ""
        """SQL that applies the DSN's session settings in each transaction. Empty on a direct connection."""
        try:
            self._apply_settings({TIMEOUT: f"{IDLE_TRANSACTION_MAX_S}s", **source.variables})
        except BaseException:
            self.close()
            raise

    def _apply_settings(self, settings: Mapping[str, str]) -> None:
        """Apply `settings` to the session, or to each transaction if the connection goes through a pooler.

        A pooler is detected because the process ID that it reports differs from that of the server's backend.
        """
        ((process_id,),) = self.rows("SELECT pg_backend_pid()", ())
        self.is_pooled = is_pooled = process_id != self._connection.info.backend_pid
        calls = [
            sql.SQL("set_config({}, {}, {})").format(name, value, is_pooled).as_string(self._connection)
            for name, value in settings.items()
        ]
        statement = f"SELECT {', '.join(calls)}"
        if not is_pooled:
            self.execute(statement, ())
            return
        for name in settings:
            if name.lower().startswith(_DEFAULT_TRANSACTION_PREFIX):
                raise psycopg.NotSupportedError(
                    f"{name} cannot be set through a pooler: set it for the user with ALTER ROLE"
                )
        self._connection.prepare_threshold = None
        self._settings = f"; {statement}"

    @property
    def is_lost(self) -> bool:
        return self._connection.closed

    @staticmethod
    def reason(error: Exception) -> str:
        """Return the server's primary error message, without the detail, which can contain row values."""
        # The server's message quotes the unknown name, which may be part of a password.
        if isinstance(error, psycopg.errors.UndefinedObject):
            return "unknown parameter or setting in the data source; a password that contains spaces must be quoted"
        text = error.diag.message_primary if isinstance(error, psycopg.Error) else None
        return text or " ".join(str(error).split())

    @staticmethod
    def is_conflict(error: Exception) -> bool:
        return isinstance(error, psycopg.Error) and error.sqlstate in _CONFLICT_ERRORS

    @staticmethod
    def is_duplicate(error: Exception) -> bool:
        return isinstance(error, psycopg.errors.UniqueViolation)

    @staticmethod
    def needs_reconnect(error: Exception) -> bool:
        return isinstance(error, psycopg.Error) and error.sqlstate in _RECONNECT_ERRORS

    def begin(self, *, is_snapshot: bool) -> None:
        begin = f"{_BEGIN} {'REPEATABLE READ, READ ONLY' if is_snapshot else 'READ COMMITTED'}"
        last = f"; SET LOCAL {TIMEOUT} = 0" if is_snapshot else ""
        statements = begin + self._settings + last
        self._connection.execute(_query(statements), prepare=None if statements == begin else False)

    def commit(self) -> None:
        self._connection.execute(_COMMIT)

    def rollback(self) -> None:
        self._connection.execute(_ROLLBACK)

    def execute(self, statement: str, parameters: Sequence[object]) -> int:
        return self._connection.execute(_query(statement), parameters or None).rowcount

    def rows(self, statement: str, parameters: Sequence[object]) -> list[Row]:
        return self._connection.execute(_query(statement), parameters or None, binary=True).fetchall()

    def stream(self, statement: str, parameters: Sequence[object]) -> Iterator[Row]:
        with self._connection.cursor("stream", binary=True) as cursor:
            cursor.itersize = STREAM_ROWS
            yield from cursor.execute(_query(statement), parameters or None)

    def insert(self, table: str, columns: Sequence[str], rows: Sequence[Sequence[object]]) -> None:
        """Insert rows with a binary COPY, unless they are few or row security applies, which forbids COPY."""
        names = ", ".join(f'"{name}"' for name in columns)
        if len(rows) >= COPY_ROWS_MIN and not self._has_row_security(table):
            self._copy(table, names, rows)
            return
        for start in range(0, len(rows), INSERT_ROWS_MAX):
            part = rows[start : start + INSERT_ROWS_MAX]
            placeholders = ", ".join(["(" + ", ".join(["%b"] * len(columns)) + ")"] * len(part))
            statement = f"INSERT INTO {table} ({names}) VALUES {placeholders}"  # noqa: S608  schema names only
            self.execute(statement, [value for row in part for value in row])

    def _copy(self, table: str, names: str, rows: Sequence[Sequence[object]]) -> None:
        types = self._types(table, names)
        statement = f"COPY {table} ({names}) FROM STDIN (FORMAT BINARY)"
        try:
            with self._connection.cursor() as cursor, cursor.copy(_query(statement)) as copy:
                copy.set_types(types)
                for row in rows:
                    copy.write_row(row)
        except psycopg.errors.FeatureNotSupported:
            # Row security was enabled meanwhile. The store repeats the transaction of a lost connection on another.
            self.close()
            raise

    def _has_row_security(self, table: str) -> bool:
        """Return whether row security applies to this user in the table. The result is cached."""
        if table not in self._known_row_security:
            self._known_row_security[table] = self.rows("SELECT row_security_active(%s::text)", (table,)) == [(True,)]
        return self._known_row_security[table]

    def _types(self, table: str, names: str) -> list[int]:
        """Return the type OIDs of the columns, which the data of a binary COPY must match. The result is cached."""
        known = self._known_types.get((table, names))
        if known is None:
            statement = f"SELECT {names} FROM {table} LIMIT 0"  # noqa: S608  schema names only
            described = self._connection.execute(_query(statement)).description or []
            known = self._known_types[table, names] = [column.type_code for column in described]
        return known

    def close(self) -> None:
        with contextlib.suppress(psycopg.Error, OSError):
            self._connection.close()


class _Connection(psycopg.Connection[Row]):
    """A psycopg connection with socket read and write timeouts, like those of the original's driver."""

    read_timeout_s: float | None = None
    write_timeout_s: float | None = None

    def wait[Result](self, gen: PQGen[Result], interval: float = 0.1, timeout: float | None = None) -> Result:
        """Run psycopg's I/O generator to completion, applying the timeouts whenever it waits for the socket."""
        if timeout is not None:
            return super().wait(gen, interval, timeout)
        if self.read_timeout_s is None and self.write_timeout_s is None:
            return super().wait(gen, interval)
        try:
            wanted = next(gen)
            while True:
                wanted = gen.send(self._ready(wanted))
        except StopIteration as end:
            result: Result = end.value
            return result

    def _ready(self, wanted: Wait) -> Ready:
        is_writing = bool(wanted & Wait.W)
        timeout_s = self.write_timeout_s if is_writing else self.read_timeout_s
        with selectors.DefaultSelector() as selector:
            wanted_events = (selectors.EVENT_READ if wanted & Wait.R else 0) | (
                selectors.EVENT_WRITE if is_writing else 0
            )
            selector.register(self.fileno(), wanted_events)
            events = selector.select(timeout_s)
        if not events:
            self.pgconn.finish()  # a late reply would be mistaken for that of the next statement
            raise psycopg.OperationalError(f"i/o timeout: the server did not respond for {timeout_s:g} s")
        ((_, mask),) = events
        return Ready((Ready.R if mask & selectors.EVENT_READ else 0) | (Ready.W if mask & selectors.EVENT_WRITE else 0))


def _query(statement: str) -> QueryNoTemplate:
    """Cast `statement` to the literal type that psycopg requires. It is built from schema names, never from input."""
    return cast("QueryNoTemplate", statement)
