"""The database lock as an FT group uses it, on real database servers of both kinds."""

from collections.abc import Iterator
from concurrent.futures import wait
from contextlib import closing

import pytest

from server.config.models.sql import SqlOptions
from server.runtime.background import start_in_thread
from server.storage.database import DatabaseLock, connect
from store.errors import DatabaseError, LockLostError
from store.sql.database import Database
from store.sql.lock_row import LockRow
from store.sql.mysql import MysqlSession
from tests.support.network.ports import free_port
from tests.support.stores.databases import DRIVERS, created
from tests.support.stores.lock_conflicts import wait_until


@pytest.fixture(params=DRIVERS)
def options(request: pytest.FixtureRequest) -> SqlOptions:
    """Return the SQL options for a new database whose tables have been created."""
    return SqlOptions.model_validate({"driver": request.param, "source": created(request.param)})


@pytest.fixture
def database(options: SqlOptions) -> Iterator[Database]:
    database = connect(options)
    yield database
    database.close()


@pytest.mark.spec("O566")
@pytest.mark.slow
def test_renewal_fails_after_another_server_has_taken_the_lock(options: SqlOptions, database: Database) -> None:
    lock, other = DatabaseLock(options), LockRow(database, "other", pause=lambda _seconds: None)
    assert lock.acquire()
    lock.renew()
    locked = lock.held
    assert locked is not None
    locked.keeper.release()
    assert other.acquire()
    with pytest.raises(LockLostError):
        lock.renew()
    other.release()
    assert lock.acquire()
    lock.release()
    locked.database.close()


@pytest.mark.spec("O566")
@pytest.mark.slow
@pytest.mark.parametrize(
    ("statement", "is_blocked"),
    [
        ("LOCK TABLES StoreLock READ LOCAL", True),
        ("FLUSH TABLES WITH READ LOCK", True),
        ("SELECT * FROM StoreLock FOR UPDATE", False),
    ],
)
def test_only_a_table_lock_counts_as_blocking_every_server(statement: str, is_blocked: bool) -> None:
    """A session whose client has timed out also stops waiting for the table, and frees its connection."""
    options = SqlOptions.model_validate({"driver": "mysql", "source": f"{created('mysql')}?readTimeout=500ms"})
    with closing(connect(options)) as database, closing(MysqlSession(options.data_source())) as other:
        row, lock = LockRow(database, "owner"), DatabaseLock(options)
        assert row.acquire()
        other.begin(is_snapshot=False)
        other.execute(statement, ())
        renewal, was_blocked = start_in_thread(row.renew), False
        while not wait([renewal], 0.05).done:
            was_blocked |= lock.is_blocked()
        assert was_blocked == is_blocked
        wait_until(lambda: not lock.is_blocked())


@pytest.mark.spec("O453")
def test_every_attempt_to_lock_raises_while_the_database_is_down() -> None:
    lock = DatabaseLock(
        SqlOptions.model_validate({"driver": "mysql", "source": f"u:p@tcp(127.0.0.1:{free_port()})/nss"})
    )
    for _ in range(2):
        with pytest.raises(DatabaseError):
            lock.acquire()
