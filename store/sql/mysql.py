"""Implements `dialect.Session` for MySQL and MariaDB, using PyMySQL."""

import contextlib
import math
import socket
import ssl
from collections.abc import Callable, Iterator, Sequence
from typing import Final, NoReturn, cast

import pymysql
from pymysql.constants import CLIENT, CR, ER, FIELD_TYPE
from pymysql.converters import conversions
from pymysql.cursors import SSCursor

from stan_common.tls import client_context, system_context
from store.original.texts import file_name

from .dialect import CONNECT_TIMEOUT_S, IDLE_TRANSACTION_MAX_S, KEEPALIVE_S, SESSION_LOCK, Row
from .source import DataSource

STATEMENT_MAX_BYTES: Final = 256 * 1024
"""Maximum size of a multi-row INSERT, in bytes.

Larger statements were measured to be no faster. The server's max_allowed_packet applies if it is lower.
"""

_TOO_LARGE: Final = 1153
"""MySQL's error code for a statement that exceeds max_allowed_packet, in which binary values count double (hex)."""

_RECONNECT_ERRORS: Final = frozenset((1053, _TOO_LARGE, 1290, 1792, 1836, 1927, 4031))
"""Error codes that require a new connection.

The server is shutting down, has become a replica, has killed the connection, or rejected a statement as too large (a
raised max_allowed_packet applies only to new connections).
"""

_CONFLICT_ERRORS: Final = frozenset((1020, 1205, 1213))
"""Error codes for conflicts between transactions: record has changed, lock wait timeout, and deadlock."""

_SETTINGS: Final = (
    # ANSI_QUOTES quotes the column "row" as in PostgreSQL. STRICT_ALL_TABLES prevents silent truncation of values.
    "SET SESSION sql_mode = CONCAT(@@sql_mode, ',ANSI_QUOTES,STRICT_ALL_TABLES')",
    "SET SESSION TRANSACTION ISOLATION LEVEL REPEATABLE READ",
    "SET SESSION group_concat_max_len = 1048576",  # fits the sizes of one chunk; MySQL's default is 1024
)

_CLEAR_TEXT_PLUGINS: Final = ("mysql_clear_password", "dialog")


class _ClearTextRefusal:
    """Replaces PyMySQL's authentication plugins that would give the password to any server that asks for it."""

    def __init__(self, _connection: object) -> None:
        """Accept the argument that PyMySQL passes."""

    def authenticate(self, _packet: object) -> NoReturn:
        raise pymysql.err.OperationalError(
            CR.CR_AUTH_PLUGIN_CANNOT_LOAD,
            "this user requires clear text authentication: to allow it, add allowCleartextPasswords=true to the data"
            " source, together with tls=true",
        )


class MysqlSession:
    """One MySQL or MariaDB connection. `dialect.Session` documents the methods."""

    errors: tuple[type[Exception], ...] = (pymysql.err.Error, OSError)
    is_pooled = False
    packed_sizes = "GROUP_CONCAT(UNHEX(LPAD(HEX(size), 8, '0')) ORDER BY seq SEPARATOR '')"

    def __init__(self, source: DataSource) -> None:
        arguments = source.arguments
        context = _tls_context(source.tls)
        self._connection = pymysql.connect(
            user=str(arguments["user"]),
            password=str(arguments["password"]).encode(),
            host=str(arguments.get("host", "")),
            port=int(arguments.get("port", 0)),
            unix_socket=str(arguments.get("unix_socket", "")) or None,
            database=str(arguments["database"]),
            charset="utf8mb4",
            autocommit=True,
            connect_timeout=int(arguments.get("connect_timeout", CONNECT_TIMEOUT_S)),
            read_timeout=source.read_timeout_s,
            write_timeout=source.write_timeout_s,
            client_flag=CLIENT.FOUND_ROWS,  # an UPDATE counts matched rows, as in PostgreSQL
            conv=_CONVERSIONS,  # type: ignore[arg-type]  # the driver's annotation is too narrow
            ssl=context,
            ssl_disabled=context is None and source.tls != "preferred",  # "preferred" is the driver's default
            auth_plugin_map={} if source.allows_clear_text else dict.fromkeys(_CLEAR_TEXT_PLUGINS, _ClearTextRefusal),
            defer_connect=True,
        )
        self._connection.connect(None if "unix_socket" in arguments else _dial(source))
        self._is_streaming = False
        try:
            ((version, packet_bytes),) = self.rows("SELECT @@version, @@max_allowed_packet", ())
            assert isinstance(packet_bytes, int)
            self._packet_max_bytes = packet_bytes
            with contextlib.suppress(
                pymysql.err.InternalError, pymysql.err.OperationalError
            ):  # database clusters may forbid named locks
                self.execute(f"DO GET_LOCK({SESSION_LOCK.format('CONNECTION_ID()')}, 0)", ())
            # MySQL has only a timeout for all idle connections. The pool replaces a connection that MySQL closes.
            limit = (
                f"idle_write_transaction_timeout={IDLE_TRANSACTION_MAX_S}"
                if "MariaDB" in str(version)
                else "wait_timeout=60"
            )
            if source.read_timeout_s:
                self._limit_table_waits(math.ceil(source.read_timeout_s) + 1)
            self._disable_skip_scan()
            source_settings = [f"SET {name}={value}" for name, value in source.variables.items()]
            for statement in (f"SET SESSION {limit}", *source_settings, *_SETTINGS):
                self.execute(statement, ())
            with contextlib.suppress(pymysql.err.DatabaseError):  # a proxy may refuse the variable
                self.execute("SET SESSION sql_safe_updates = OFF", ())  # some statements need no key
            with contextlib.suppress(pymysql.err.OperationalError):  # OFF is implied if the variable is unknown
                self.execute("SET SESSION innodb_snapshot_isolation = OFF", ())
        except BaseException:
            self.close()
            raise

    def _disable_skip_scan(self) -> None:
        """Keep MySQL from reading a whole channel through the timestamp index to find a few sequences.

        It prefers that to the primary key if its statistics, which may be outdated, show few distinct timestamps.
        """
        with contextlib.suppress(pymysql.err.DatabaseError):  # MariaDB and MySQL 5.7 have no skip scan
            self.execute("SET SESSION optimizer_switch='skip_scan=off'", ())

    def _limit_table_waits(self, timeout_s: int) -> None:
        """Keep the retries during a long dump from using up max_connections.

        MySQL can continue to wait for a table lock after the client has timed out and disconnected.
        """
        with contextlib.suppress(pymysql.err.DatabaseError):  # a proxy may refuse the variable
            self.execute("SET SESSION lock_wait_timeout=%s", (timeout_s,))

    @property
    def is_lost(self) -> bool:
        return not self._connection.open

    @staticmethod
    def reason(error: Exception) -> str:
        """Return the server's error message. A syntax error is cut before it quotes the statement and its values."""
        match error.args:
            case (int(code), str(text)):
                return f"Error {code}: {text.partition(' near ')[0]}"
        return str(error) or type(error).__name__

    @staticmethod
    def is_conflict(error: Exception) -> bool:
        return bool(error.args) and error.args[0] in _CONFLICT_ERRORS

    @staticmethod
    def is_duplicate(error: Exception) -> bool:
        return bool(error.args) and error.args[0] == ER.DUP_ENTRY

    @staticmethod
    def needs_reconnect(error: Exception) -> bool:
        return bool(error.args) and error.args[0] in _RECONNECT_ERRORS

    def begin(self, *, is_snapshot: bool) -> None:
        self.execute("START TRANSACTION WITH CONSISTENT SNAPSHOT" if is_snapshot else "START TRANSACTION", ())

    def commit(self) -> None:
        self._connection.commit()

    def rollback(self) -> None:
        if self._is_streaming:  # the rest of the result would have to be read first
            self.close()
        else:
            self._connection.rollback()

    def execute(self, statement: str, parameters: Sequence[object]) -> int:
        with self._connection.cursor() as cursor:
            text: str = cursor.mogrify(statement, parameters or None)
            if len(text) >= self._packet_max_bytes:  # the server would close the connection without an error
                raise pymysql.err.DataError(
                    _TOO_LARGE,
                    f"statement of {len(text)} bytes exceeds the server's max_allowed_packet"
                    f" of {self._packet_max_bytes}",
                )
            count: int = cursor.execute(text)
            return count

    def rows(self, statement: str, parameters: Sequence[object]) -> list[Row]:
        with self._connection.cursor() as cursor:
            cursor.execute(statement, parameters or None)
            return list(cursor.fetchall())

    def stream(self, statement: str, parameters: Sequence[object]) -> Iterator[Row]:
        self._is_streaming = True
        try:
            with self._connection.cursor(SSCursor) as cursor:  # closing the cursor reads the remaining rows
                cursor.execute(statement, parameters or None)
                yield from cursor
        finally:
            self._is_streaming = False

    def insert(self, table: str, columns: Sequence[str], rows: Sequence[Sequence[object]]) -> None:
        names = ", ".join(f'"{name}"' for name in columns)
        head = f"INSERT INTO {table} ({names}) VALUES "  # noqa: S608  schema names only
        limit = min(STATEMENT_MAX_BYTES, self._packet_max_bytes - len(head) - 1)
        escape = self._connection.escape
        pending: list[str] = []
        size = 0
        for row in rows:
            values = "(" + ",".join([_LITERALS.get(type(value), escape)(value) for value in row]) + ")"
            if pending and size + len(values) >= limit:
                self.execute(head + ",".join(pending), ())
                pending, size = [], 0
            pending.append(values)
            size += len(values) + 1
        if pending:
            self.execute(head + ",".join(pending), ())

    def close(self) -> None:
        with contextlib.suppress(pymysql.err.Error, OSError):
            self._connection.close()


_CONVERSIONS: Final = {**conversions, FIELD_TYPE.VAR_STRING: file_name, FIELD_TYPE.STRING: file_name}
"""PyMySQL's converters, extended to decode strings, which arrive as bytes if the character set is `binary`."""

_LITERALS: Final[dict[type, Callable[[object], str]]] = {
    int: str,
    bytes: lambda value: f"x'{cast('bytes', value).hex()}'",
    type(None): lambda _: "NULL",
}
"""Functions that format the common types as SQL literals, measured to be a third faster than the driver's."""


def _dial(source: DataSource) -> socket.socket:
    """Open a TCP connection with keepalive probes. PyMySQL would leave their timing to the system: two hours."""
    host = str(source.arguments["host"])
    timeout_s = int(source.arguments.get("connect_timeout", CONNECT_TIMEOUT_S))
    try:
        link = socket.create_connection((host, int(source.arguments["port"])), timeout_s)
    except OSError as error:
        reason = f"Can't connect to MySQL server on {host!r} ({error})"
        raise pymysql.err.OperationalError(CR.CR_CONN_HOST_ERROR, reason) from None

    link.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    link.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for name in ("TCP_KEEPIDLE", "TCP_KEEPALIVE", "TCP_KEEPINTVL"):  # the second is macOS's name for the first
        with contextlib.suppress(AttributeError, OSError):
            link.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), KEEPALIVE_S)
    return link


def _tls_context(mode: str) -> ssl.SSLContext | None:
    if mode not in ("true", "skip-verify"):
        return None
    return system_context() if mode == "true" else client_context(verifies=False)
