"""Detects whether the original is using a database, from its open sessions and from its writes.

The database's lock row cannot be used for this, because the original takes it only in fault tolerance mode. If sessions
may be hidden from this user, the result says so instead of reporting the database as unused.
"""

import re
from typing import Final, NamedTuple, cast

from store.sql.database import Connection
from store.sql.dialect import SESSION_LOCK, Row
from store.sql.source import Driver
from store.sql.survey import find_newest

POSTGRES_SESSIONS: Final = (
    "SELECT pid, usename, COALESCE(host(client_addr), 'a socket'), state, query FROM pg_stat_activity"
    " WHERE datname=current_database() AND pid<>pg_backend_pid() AND usename IS NOT NULL"
    " AND application_name IN ('', current_setting('application_name')) ORDER BY pid"
)
"""Query for the PostgreSQL sessions that could belong to the original.

Such a session has no application name, or the one from the operator's DSN, which this server may now be using too.
"""

ORIGINAL_STATEMENT: Final = re.compile(
    r"BEGIN|COMMIT|ROLLBACK|;|INSERT INTO (Messages VALUES|SubsPending \(subid).*", re.DOTALL
)
"""Matches statements that identify a session of the original, because this server never sends them (postgres.py)."""

ORIGINAL_IDLE_STATEMENT: Final = re.compile(
    r"(SELECT|INSERT|UPDATE|DELETE) .*\b(ServerInfo|Clients|Channels|Messages|Subscriptions|SubsPending)\b.*", re.DOTALL
)
"""Matches SQL statements that identify an idle session as the original's if it ran one of them last.

This server sends such statements too, but its sessions are idle only after the command that ends a transaction.
"""

HIDDEN: Final = ("<insufficient privilege>", "")
"""Values that PostgreSQL shows instead of a statement if it is another user's or if statements are not tracked."""

STATEMENTS_MIN: Final = 40
"""The original prepares at least this many statements at start-up. If MySQL counts fewer, it is not running."""

ACTIVITY_QUERIES: Final = (
    "SELECT id FROM Clients ORDER BY id",
    "SELECT MAX(subid) FROM Subscriptions JOIN Channels ON Channels.id=Subscriptions.id WHERE Channels.deleted=FALSE",
)
"""Queries whose results change when a server writes. They skip deleted channels, whose rows may vanish at any time."""


class Detection(NamedTuple):
    """The result of searching a database's sessions for those of the original."""

    session: str
    """A description of a database session of the original, or empty if none was found."""
    unseen: str
    """Why the search may have missed a database session of the original, or empty if it was conclusive."""


def activity_markers(connection: Connection) -> list[list[Row]]:
    """Return query results that change whenever a client publishes, connects or subscribes.

    Comparing two results shows whether another server is using the database. Raises DatabaseError.
    """
    channels = connection.rows("SELECT id FROM Channels WHERE deleted=FALSE ORDER BY id")
    newest = find_newest(connection, (cast("int", number) for (number,) in channels))
    return [channels, sorted(newest.items()), *map(connection.rows, ACTIVITY_QUERIES)]


def detect_original(connection: Connection, driver: Driver) -> Detection:
    """Search the database's sessions for one that belongs to the original. Raises DatabaseError."""
    return _detect_in_postgres(connection) if driver == "postgres" else _detect_in_mysql(connection)


def _detect_in_postgres(connection: Connection) -> Detection:
    sessions = connection.rows(POSTGRES_SESSIONS)
    for pid, user, address, state, statement in sessions:
        text = str(statement)
        if ORIGINAL_STATEMENT.fullmatch(text) or (state == "idle" and ORIGINAL_IDLE_STATEMENT.fullmatch(text)):
            return Detection(_describe_session(user, address, f"SELECT pg_terminate_backend({pid})"), "")
    hidden = sorted({str(user) for _, user, _, _, statement in sessions if statement in HIDDEN})
    if hidden:
        return Detection(
            "",
            f"the statements of {' and '.join(hidden)} are hidden:"
            " viewing them requires the pg_read_all_stats role and track_activities=on",
        )
    return Detection("", _STANDBY if connection.rows("SELECT pg_is_in_recovery()") == [(True,)] else "")


def _detect_in_mysql(connection: Connection) -> Detection:
    ((_, count),) = connection.rows("SHOW GLOBAL STATUS LIKE 'Prepared_stmt_count'")
    ((database, own_id, is_standby),) = connection.rows("SELECT DATABASE(), CONNECTION_ID(), @@read_only")
    if int(str(count)) >= STATEMENTS_MIN:
        for number, user, address, used, *_ in connection.rows("SHOW PROCESSLIST"):
            is_ours = f"SELECT IS_USED_LOCK({SESSION_LOCK.format(number)})"
            if used == database and number != own_id and connection.rows(is_ours) != [(number,)]:
                return Detection(_describe_session(user, address, f"KILL {number}"), "")
        if not connection.rows("SELECT 1 FROM information_schema.USER_PRIVILEGES WHERE PRIVILEGE_TYPE='PROCESS'"):
            return Detection("", "viewing the sessions of other users requires the PROCESS privilege")
    return Detection("", _STANDBY if is_standby else "")


_STANDBY: Final = "the database server is a standby and cannot see the sessions on the primary"


def _describe_session(user: object, address: object, kill_statement: str) -> str:
    return f"user {user} from {address}; if that server has stopped, run {kill_statement} to close its session"
