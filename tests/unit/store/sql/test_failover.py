"""Failover between database servers: the writable one is found, and it may have less data than its predecessor."""

from collections.abc import Iterator

import pytest
from psycopg.conninfo import make_conninfo

from store.errors import DatabaseUnreachableError, LostCommitsError
from store.sql.database import Database
from store.sql.lock_row import LockRow
from store.sql.opening import find
from store.sql.source import parse_source
from tests.support.databases import HOST, PostgresServer, PostgresStandby, new_server
from tests.support.original_tables import fill_as_original
from tests.unit.store.builders import SETUP, Host, log_entry, no_op, opened
from tests.unit.store.places import Tables

pytestmark = pytest.mark.slow


@pytest.fixture
def primary() -> Iterator[PostgresServer]:
    """A server that can be written to."""
    server = new_server("postgres")
    assert isinstance(server, PostgresServer)
    yield server
    server.remove()


@pytest.fixture
def standby(primary: PostgresServer) -> Iterator[PostgresStandby]:
    """One that follows it."""
    server = PostgresStandby(primary)
    yield server
    server.remove()


def both(source: str, *servers: PostgresServer) -> str:
    """Data source that names these servers, in that order."""
    return make_conninfo(
        source, host=",".join([HOST] * len(servers)), port=",".join(str(server.port) for server in servers)
    )


def test_the_server_that_takes_writes_is_found(primary: PostgresServer, standby: PostgresStandby) -> None:
    """O564: at each connect, wherever it stands in the data source."""
    source = primary.created()
    standby.wait_until_equal()
    database = Database.connect(parse_source("postgres", both(source, standby, primary)))

    def add(seq: int) -> None:
        with database.transaction() as connection:
            connection.execute("INSERT INTO Messages (id, seq) VALUES (1, %s)", (seq,))

    add(1)
    standby.wait_until_equal()
    primary.kill()
    with pytest.raises(DatabaseUnreachableError, match="session is read-only"):
        add(2)
    standby.promote()
    add(3)
    with database.transaction() as connection:
        assert connection.rows("SELECT seq FROM Messages ORDER BY seq") == [(1,), (3,)]
    database.close()


def test_a_standby_can_be_read(primary: PostgresServer, standby: PostgresStandby) -> None:
    """A standby is sufficient for an import. A server reports at startup that it is the wrong database server."""
    source = primary.created()
    written = Database.connect(parse_source("postgres", source))
    fill_as_original(written)
    written.close()
    standby.wait_until_equal()
    alone = parse_source("postgres", both(source, standby))
    with pytest.raises(DatabaseUnreachableError, match="session is read-only"):
        Database.connect(alone)
    database = Database.connect(alone.for_reading)
    found = find(database)
    assert found is not None
    assert found.blind_spot == "the database server is a standby and cannot see the sessions on the primary"
    database.close()


def test_lost_commits_are_reported_as_such(primary: PostgresServer, standby: PostgresStandby) -> None:
    """O565: no other server has written, and the remaining data is usable."""
    tables = Tables("postgres", both(primary.created(), primary, standby))
    host = Host()
    store = host.open(tables)
    store.apply([log_entry(1, SETUP)])
    store.flush()
    standby.wait_until_equal()
    standby.fall_behind()
    store.apply([no_op(2)])
    store.flush()
    store.apply([no_op(3)])
    store.flush()
    primary.kill()
    standby.promote()
    store.apply([no_op(4)])
    host.run_until(lambda: bool(host.fatal))
    reason = host.fatal[0].reason  # type: ignore[attr-defined]
    assert isinstance(reason, LostCommitsError)
    store.close()
    with opened(tables) as (store, _):
        assert store.last_applied() == (1, 1)


def test_a_lost_lock_may_be_a_lost_commit(primary: PostgresServer, standby: PostgresStandby) -> None:
    """O566: the new database server has no record of this server's start, and the lock renewal detects it first."""
    database = Database.connect(parse_source("postgres", both(primary.created(), primary, standby)))
    standby.wait_until_equal()
    standby.fall_behind()
    lease = LockRow(database, "owner")
    assert lease.acquire()
    primary.kill()
    standby.promote()
    with pytest.raises(LostCommitsError):
        lease.renew()
    assert LockRow(database, "other").acquire()
    database.close()
