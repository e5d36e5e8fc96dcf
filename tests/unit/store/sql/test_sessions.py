"""Tests that the original server is detected by its sessions on a PostgreSQL or MySQL database (O562)."""

import re
from collections.abc import Iterator
from contextlib import ExitStack

import psycopg
import pymysql
import pytest

from store.errors import OriginalRunningError
from store.sql.database import Database
from store.sql.opening import find
from store.sql.source import parse_source
from tests.support.original.tables import OriginalTables, fill_as_original, original_at_work, wait_session_closed
from tests.support.stores.databases import DRIVERS, HOST, PASSWORD, created, shared_server
from tests.support.stores.lock_conflicts import wait_until
from tests.unit.store.builders import Host, fill, no_op, opened
from tests.unit.store.places import Tables

pytestmark = pytest.mark.slow

IN_USE = "is in use by another process: the original server as user nss from "


@pytest.fixture(params=DRIVERS)
def tables(request: pytest.FixtureRequest) -> Tables:
    """Return a database as the original server leaves it."""
    tables = Tables(request.param, created(request.param))
    database = tables.connect()
    fill_as_original(database)
    database.close()
    return tables


def test_database_in_use_by_the_original_is_refused(tables: Tables) -> None:
    with original_at_work(*tables[:2]) as session_id:
        with pytest.raises(OriginalRunningError, match=IN_USE) as refusal, opened(tables):
            pass
        command = re.search(r"if that server has stopped, run (.*) to close its session$", str(refusal.value))
        assert command is not None
        database = tables.connect()
        with database.transaction() as connection:
            connection.execute(command[1])
        database.close()
        wait_session_closed(tables.driver, tables.source, session_id)
        with opened(tables) as (store, _):
            store.apply([no_op(1)])
    with opened(tables) as (store, _):
        assert store.last_applied() == (1, 1)


def test_original_that_starts_later_stops_this_server_before_it_writes(tables: Tables) -> None:
    host = Host()
    store = host.open(tables)
    with original_at_work(*tables[:2]):
        store.apply([no_op(1)])
        host.run_until(lambda: bool(host.fatal))
    assert IN_USE in str(host.fatal[0])
    store.close()
    with opened(tables) as (store, _):
        assert store.last_applied() == (0, 0)


@pytest.mark.parametrize(
    "statement",
    [
        "INSERT INTO Messages (id, seq, timestamp, size, data) VALUES (1, 9, 1, 1, 'x')",
        "INSERT INTO Clients (id, hbinbox) VALUES ('new', 'inbox')",
        "INSERT INTO Subscriptions (id, subid) VALUES (1, 99)",
    ],
)
def test_original_with_hidden_sessions_is_detected_by_its_writes(tables: Tables, statement: str) -> None:
    host = Host()
    store = host.open(tables)
    database = tables.connect()
    with database.transaction() as connection:
        connection.execute(statement)
    database.close()
    store.apply([no_op(1)])
    host.run_until(lambda: bool(host.fatal))
    assert "the original server as an unknown user, which has written to the database" in str(host.fatal[0])
    store.close()


def test_row_conflict_with_the_original_is_fatal_not_retried(tables: Tables) -> None:
    host = Host()
    store = host.open(tables)
    store.apply([no_op(1)])
    store.flush()
    database = tables.connect()
    with database.transaction() as connection:
        connection.execute("INSERT INTO Messages (id, seq, timestamp, size, data) VALUES (1, 9, 1, 1, 'x')")
    database.close()
    fill(store, 1)
    host.run_until(lambda: bool(host.fatal))
    assert "another server has written to" in str(host.fatal[0])
    store.close()


def test_own_purge_is_not_mistaken_for_a_write_by_the_original(tables: Tables) -> None:
    database = tables.connect()
    with database.transaction() as connection:
        connection.execute("INSERT INTO Subscriptions (id, subid, deleted) VALUES (3, 99, TRUE)")
    host = Host()
    store = host.open(tables)

    def is_purged() -> bool:
        with database.transaction() as connection:
            return not connection.rows("SELECT subid FROM Subscriptions WHERE id=3")

    wait_until(is_purged)
    store.apply([no_op(1)])
    store.flush()
    assert host.fatal == []
    store.close()
    database.close()


@pytest.mark.parametrize(
    "statement",
    [
        ";",
        "SELECT COALESCE(MAX(id), 0) FROM Channels",
        "UPDATE Subscriptions SET lastsent=1 WHERE id=2 AND subid=3",
        "DELETE FROM SubsPending WHERE subid=1 AND row=2",
    ],
)
def test_original_is_recognised_by_its_last_statement(statement: str) -> None:
    tables = Tables("postgres", created("postgres"))
    database = tables.connect()
    OriginalTables(database)
    with original_at_work("postgres", tables.source, statement), pytest.raises(OriginalRunningError):
        find(database)
    database.close()


def test_other_sessions_are_not_mistaken_for_the_original(tables: Tables) -> None:
    with ExitStack() as stack:
        for _ in range(2):
            database = tables.connect()
            stack.callback(database.close)
            with database.transaction(), database.transaction() as connection:
                connection.rows("SELECT seq FROM Messages")
            stack.enter_context(database.transaction())
            stack.enter_context(database.transaction()).rows("SELECT seq FROM Messages")
        if tables.driver == "postgres":
            session = stack.enter_context(psycopg.connect(tables.source, autocommit=True, application_name="psql"))
            session.execute("SELECT * FROM Messages")
        else:
            stack.enter_context(original_at_work("mysql", created("mysql")))
        found = find(database)
        assert found is not None
        assert found.blind_spot == ""


@pytest.fixture
def blind(tables: Tables) -> Iterator[Database]:
    """Yield a connection as a user who can see only their own sessions."""
    name = tables.source.rpartition("/")[2] if tables.driver == "mysql" else ""
    if tables.driver == "postgres":
        with psycopg.connect(tables.source, autocommit=True) as session:
            session.execute(f"DROP ROLE IF EXISTS blind; CREATE ROLE blind LOGIN PASSWORD '{PASSWORD}'")
            session.execute("GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA public TO blind")
        source = tables.source.replace("user=nss", "user=blind")
    else:
        server = pymysql.connect(host=HOST, port=shared_server("mysql").port, user="root", ssl_disabled=True)
        with server, server.cursor() as cursor:
            cursor.execute("DROP USER IF EXISTS blind")
            cursor.execute("CREATE USER blind IDENTIFIED BY %s", (PASSWORD,))
            cursor.execute(f"GRANT SELECT, INSERT, UPDATE, DELETE ON {name}.* TO blind")
        source = tables.source.replace("nss:", "blind:", 1)
    database = Database.connect(parse_source(tables.driver, source))
    yield database
    database.close()
    if tables.driver == "postgres":
        with psycopg.connect(tables.source, autocommit=True) as session:
            session.execute("DROP OWNED BY blind; DROP ROLE blind")


def test_missing_privilege_to_see_sessions_is_reported(tables: Tables, blind: Database) -> None:
    with original_at_work(*tables[:2]):
        found = find(blind)
    assert found is not None
    assert re.search("the statements of nss are hidden|sessions of other users requires", found.blind_spot)
    found = find(blind)
    assert found is not None
    assert found.blind_spot == ""
