"""PostgreSQL behind PgBouncer in transaction mode, where each transaction may get a different session."""

from collections.abc import Iterator
from contextlib import ExitStack

import psycopg
import pytest

from store.errors import DatabaseUnreachableError
from store.sql.database import Database
from store.sql.lock_row import LockRow
from store.sql.source import parse_source
from tests.support.stores.databases import POOL_SIZE, Pooler, new_pooler

pytestmark = pytest.mark.slow

REPEATS = 12
"""The driver would prepare a statement after this many repetitions on a direct connection."""

LEFT_BEHIND = """
    SELECT (SELECT string_agg(name, ',') FROM pg_settings WHERE source='session' AND name NOT IN ('client_encoding')),
        (SELECT COUNT(*) FROM pg_prepared_statements), (SELECT COUNT(*) FROM pg_locks WHERE locktype='advisory'),
        (SELECT COUNT(*) FROM pg_class WHERE relpersistence='t'), (SELECT COUNT(*) FROM pg_cursors)
"""
"""A query for the session state that the next client of the pool would inherit."""

PROCESS = "SELECT pg_backend_pid()"


@pytest.fixture(scope="module")
def pooler() -> Iterator[Pooler]:
    """Yield the PgBouncer that all tests of this module share."""
    pooler = new_pooler()
    yield pooler
    pooler.remove()


def work(database: Database, first: int) -> None:
    """Run statements of all kinds, and check each result."""
    for seq in range(first, first + REPEATS):
        with database.transaction() as connection, database.transaction() as other:
            assert connection.execute("INSERT INTO Messages (id, seq, size) VALUES (1, %s, %s)", (seq, seq)) == 1
            assert other.rows("SELECT seq FROM Messages WHERE id=%s AND seq=%s", (1, seq - 1)) == [(seq - 1,)] * (
                seq > 1
            )
            assert connection.rows("SELECT size, id FROM Messages WHERE seq=%s", (seq,)) == [(seq, 1)]
            connection.insert("Clients", ("id", "hbinbox"), [(f"{seq}.{number}", "inbox") for number in range(10)])
    with database.transaction(is_snapshot=True) as connection:
        assert sum(1 for _ in connection.stream("SELECT * FROM Clients")) == (first + REPEATS - 1) * 10


@pytest.mark.spec("O564")
def test_statements_work_through_the_pooler_across_restarts(pooler: Pooler) -> None:
    source = parse_source("postgres", pooler.created())
    for start in range(3):
        database = Database.connect(source)
        lease = LockRow(database, f"start {start}")
        assert lease.acquire()
        work(database, 1 + start * REPEATS)
        lease.renew()
        lease.release()
        database.close()


def test_no_session_state_leaks_to_other_clients_of_the_pool(pooler: Pooler) -> None:
    source = pooler.created()
    database = Database.connect(parse_source("postgres", f"{source} search_path='other, public' lock_timeout=7s"))
    work(database, 1)
    with database.transaction() as connection:
        assert connection.rows("SHOW search_path") == [("other, public",)]
        assert connection.rows("SHOW lock_timeout") == [("7s",)]
        assert connection.rows("SHOW idle_in_transaction_session_timeout") == [("10s",)]
        used = connection.rows(PROCESS)
        with database.transaction() as other:
            used += other.rows(PROCESS)
    with ExitStack() as stack:
        programs = [
            stack.enter_context(psycopg.connect(source, prepare_threshold=None)) for _ in range(POOL_SIZE)
        ]  # the open transactions occupy all of the pool's sessions
        met = [row for program in programs for row in program.execute(PROCESS)]
        assert set(met) > set(used)
        assert [program.execute(LEFT_BEHIND).fetchall() for program in programs] == [[(None, 0, 0, 0, 0)]] * POOL_SIZE
    database.close()


def test_unsupported_settings_and_statement_pooling_are_refused_at_startup(pooler: Pooler) -> None:
    source = pooler.created()
    with pytest.raises(DatabaseUnreachableError, match="default_transaction_isolation cannot be set through a pooler"):
        Database.connect(parse_source("postgres", f"{source} default_transaction_isolation=serializable"))
    statements = new_pooler("pool_mode = statement")
    with pytest.raises(DatabaseUnreachableError, match="transaction blocks not allowed in statement pooling mode"):
        Database.connect(parse_source("postgres", statements.of_pooler(source)))
    statements.remove()
