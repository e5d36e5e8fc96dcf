"""Makes the transactions of a store fail with a real deadlock or lock wait timeout, whatever the timing."""

import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, nullcontext
from typing import Final

import psycopg

from store.sql.database import Database
from store.sql.source import parse_source
from tests.support.stores.databases import MYSQLD

DEADLINE_S: Final = 30.0

SHORT_WAITS: Final = {"postgres": " lock_timeout=100ms", "mysql": "?innodb_lock_wait_timeout=1"}
"""The data source suffix that makes lock waits time out quickly."""

QUICK_DETECTION: Final = {"postgres": " deadlock_timeout=50ms", "mysql": ""}
"""The data source suffix that makes the database detect deadlocks quickly."""

_WAITERS: Final = {
    "postgres": "SELECT COUNT(*) FROM pg_stat_activity WHERE datname=current_database() AND wait_event_type='Lock'",
    "mysql": "SHOW GLOBAL STATUS LIKE 'Innodb_row_lock_current_waits'",
}
_SHARED: Final = {"postgres": "FOR SHARE", "mysql": "LOCK IN SHARE MODE"}
_BALLAST_ROWS: Final = 2000


def wait_until(condition: Callable[[], object]) -> None:
    """Poll until `condition` holds, and fail at the deadline."""
    deadline = time.monotonic() + DEADLINE_S
    while not condition():
        assert time.monotonic() < deadline, "the condition did not become true"
        threading.Event().wait(0.02)


@contextmanager
def locked(driver: str, source: str, table: str, condition: str) -> Iterator[None]:
    """Hold a shared lock on a row in another transaction while the block runs."""
    database = Database.connect(parse_source(driver, source))
    try:
        with database.transaction() as connection:
            assert connection.rows(f"SELECT 1 FROM {table} WHERE {condition} {_SHARED[driver]}")
            yield
    finally:
        database.close()


@contextmanager
def deadlocked(driver: str, source: str, table: str, condition: str, *, victims: int) -> Iterator[None]:
    """After the block, wait until `victims` transactions try to change a row, and make the database abort them all.

    A rival holds a shared lock on the row, and then requests a lock that conflicts with the waiting transactions.
    InnoDB aborts the transaction that has changed fewer rows, so the rival has ballast. PostgreSQL aborts the
    transaction that checks first, and each checks once per wait. So the rival never checks, and the victims wait for a
    third transaction until the cycle is complete.
    """
    database = Database.connect(parse_source(driver, source))

    def waiters() -> int:
        with database.transaction() as connection:
            return int(str(connection.rows(_WAITERS[driver])[0][-1]))

    with ExitStack() as stack:
        stack.callback(database.close)
        pool = stack.enter_context(ThreadPoolExecutor(1))
        with database.transaction() as connection:
            connection.execute("CREATE TABLE Ballast (id INTEGER PRIMARY KEY)")
        rival = stack.enter_context(database.transaction())
        with locked(driver, source, table, condition) if driver == "postgres" else nullcontext():
            rival.insert("Ballast", ("id",), [(number,) for number in range(_BALLAST_ROWS)])
            assert rival.rows(f"SELECT 1 FROM {table} WHERE {condition} {_SHARED[driver]}")
            yield
            wait_until(lambda: waiters() >= victims)
            if driver == "postgres":
                rival.execute("SET LOCAL deadlock_timeout='1h'")
                upgrade = pool.submit(rival.execute, f"LOCK TABLE {table} IN EXCLUSIVE MODE")
                wait_until(lambda: _waits_for_table(database))
            else:
                # MySQL lets the rival's own request pass the victims, so a third transaction queues behind them.
                # It then aborts one of them, whereas MariaDB aborts all.
                for turn in range(1, victims + 1 if MYSQLD else 2):
                    wait_until(lambda: waiters() >= victims)
                    ids = range(turn * _BALLAST_ROWS, (turn + 1) * _BALLAST_ROWS)
                    with database.transaction() as third:
                        third.insert("Ballast", ("id",), [(number,) for number in ids])
                        upgrade = pool.submit(rival.execute, f"SELECT 1 FROM Ballast WHERE id={ids[0]} FOR UPDATE")
                        third.rows(f"SELECT 1 FROM {table} WHERE {condition} {_SHARED[driver]}")
                    upgrade.result(DEADLINE_S)
        upgrade.result(DEADLINE_S)


def _waits_for_table(database: Database) -> bool:
    with database.transaction() as connection:
        return bool(connection.rows("SELECT 1 FROM pg_locks WHERE locktype='relation' AND NOT granted"))


@contextmanager
def locked_table(source: str, table: str) -> Iterator[None]:
    with psycopg.connect(source) as connection:
        connection.execute(f"LOCK TABLE {table} IN ACCESS EXCLUSIVE MODE")
        yield


def sessions(source: str, condition: str) -> list[int]:
    with psycopg.connect(source) as connection:
        query = f"SELECT pid FROM pg_stat_activity WHERE datname=current_database() AND {condition}"
        return [pid for (pid,) in connection.execute(query)]
