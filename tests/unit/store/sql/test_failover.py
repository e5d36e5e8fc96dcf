"""Failover between database servers: the writable one is found, and it may have less data than its predecessor."""

from collections.abc import Iterator

import pytest
from psycopg.conninfo import make_conninfo

from store.errors import DatabaseUnreachableError, LostCommitsError
from store.sql.database import Database
from store.sql.lock_row import LockRow
from store.sql.opening import find
from store.sql.source import parse_source
from tests.support.original.tables import fill_as_original
from tests.support.stores.databases import HOST, PostgresServer, PostgresStandby, new_server
from tests.unit.store.builders import SETUP, Host, log_entry, no_op, opened
from tests.unit.store.places import Tables

pytestmark = pytest.mark.slow


@pytest.fixture
def primary() -> Iterator[PostgresServer]:
    """Yield a writable PostgreSQL server."""
    server = new_server("postgres")
    assert isinstance(server, PostgresServer)
    yield server
    server.remove()


@pytest.fixture
def standby(primary: PostgresServer) -> Iterator[PostgresStandby]:
    """Yield a standby that replicates from `primary`."""
    server = PostgresStandby(primary)
    yield server
    server.remove()


def both(source: str, *servers: PostgresServer) -> str:
    """Return a data source that lists these servers in order."""
    return make_conninfo(
        source, host=",".join([HOST] * len(servers)), port=",".join(str(server.port) for server in servers)
    )


@pytest.mark.spec("O564")
def test_writable_server_is_found_on_each_connect(primary: PostgresServer, standby: PostgresStandby) -> None:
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


def test_standby_can_be_imported_from_but_not_served_from(primary: PostgresServer, standby: PostgresStandby) -> None:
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


@pytest.mark.spec("O565")
def test_commits_lost_in_a_failover_are_not_blamed_on_another_writer(
    primary: PostgresServer, standby: PostgresStandby
) -> None:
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


@pytest.mark.spec("O566")
def test_lock_lost_in_a_failover_is_reported_as_a_possibly_lost_commit(
    primary: PostgresServer, standby: PostgresStandby
) -> None:
    """The promoted standby database had not replicated the store lock, so renewing the lock detects the loss."""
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
