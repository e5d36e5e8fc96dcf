"""Database settings and failovers that the original's drivers cope with."""

import os
import select
import socket
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager

import pytest

from store.errors import DatabaseLostError
from store.sql import mysql
from store.sql.database import Database
from store.sql.source import parse_source
from tests.support.network.ports import HOST
from tests.support.stores.databases import PASSWORD, USER, created, shared_server

pytestmark = pytest.mark.slow

TCP_REPAIR = 19
"""The Linux socket option with which closing a connection sends nothing."""


def connected(driver: str, source: str) -> closing[Database]:
    return closing(Database.connect(parse_source(driver, source)))


def run(database: Database, *statements: str) -> None:
    with database.transaction() as connection:
        for statement in statements:
            connection.execute(statement)


def count(database: Database, table: str) -> object:
    with database.transaction() as connection:
        return connection.rows(f"SELECT COUNT(*) FROM {table}")[0][0]


def insert_messages(database: Database, channel: int, number: int) -> None:
    rows = [(channel, seq, seq, 1, b"x") for seq in range(number)]
    with database.transaction() as connection:
        connection.insert("Messages", ("id", "seq", "timestamp", "size", "data"), rows)


@contextmanager
def owner_and_user(name: str) -> Iterator[tuple[Database, Database]]:
    """Yield a new PostgreSQL database as its owner sees it, and as a user with the manual's privileges does."""
    source = created("postgres")
    with connected("postgres", source) as owner:
        run(
            owner,
            f"CREATE USER {name} PASSWORD '{PASSWORD}'",
            f"GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA public TO {name}",
        )
        with connected("postgres", source.replace(f"user={USER}", f"user={name}")) as user:
            yield owner, user


ROW_SECURITY = ("ALTER TABLE Messages ENABLE ROW LEVEL SECURITY", "CREATE POLICY server ON Messages USING (true)")


def test_only_tables_with_row_security_do_without_copy() -> None:
    with owner_and_user("secured") as (owner, user):
        run(owner, *ROW_SECURITY, "ALTER TABLE Clients ADD statement TEXT DEFAULT current_query()")
        insert_messages(user, 1, 13_108)  # more values than the 65,535 parameters of one statement
        with user.transaction() as connection:
            connection.insert("Clients", ("id",), [(str(number),) for number in range(8)])
            assert connection.rows("SELECT DISTINCT left(statement, 4) FROM Clients") == [("COPY",)]
        assert count(owner, "Messages") == 13_108


def test_row_security_that_is_enabled_later_costs_one_attempt() -> None:
    """The store repeats a transaction after DatabaseLostError."""
    with owner_and_user("secured_later") as (owner, user):
        insert_messages(user, 1, 8)
        run(owner, *ROW_SECURITY)
        with pytest.raises(DatabaseLostError, match="row-level security"):
            insert_messages(user, 2, 8)
        insert_messages(user, 2, 8)
        assert count(owner, "Messages") == 16


def test_mysql_in_safe_update_mode_accepts_statements_without_a_key() -> None:
    source = created("mysql")
    with connected("mysql", source) as administrator:
        insert_messages(administrator, 1, 2)
        run(administrator, "SET GLOBAL sql_safe_updates=ON")
        try:
            with connected("mysql", source) as database:
                run(database, "DELETE FROM Messages")
        finally:
            run(administrator, "SET GLOBAL sql_safe_updates=OFF")
        assert count(administrator, "Messages") == 0


def test_mysql_probes_a_silent_connection_every_15_seconds() -> None:
    with closing(mysql.MysqlSession(parse_source("mysql", created("mysql")))) as session:
        link = session._connection._sock
        assert link.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE) == 15
        assert link.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL) == 15


def relay_until(listener: socket.socket, port: int, marker: bytes) -> None:
    """Relay one connection until the client sends `marker`, and then forget it, as after a move of the address."""
    with listener.accept()[0] as near, socket.create_connection((HOST, port)) as far:
        while True:
            source = select.select([near, far], [], [])[0][0]
            data = source.recv(65536)
            if not data or marker in data:
                break
            (far if source is near else near).sendall(data)
        near.setsockopt(socket.IPPROTO_TCP, socket.TCP_QUICKACK, 1)  # or a retransmission would reveal the loss
        near.setsockopt(socket.IPPROTO_TCP, TCP_REPAIR, 1)


@pytest.mark.skipif(os.geteuid() != 0, reason="TCP_REPAIR needs root")
def test_mysql_statement_fails_when_the_address_has_moved(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(mysql, "KEEPALIVE_S", 1, raising=False)
    port = shared_server("mysql").port
    with socket.create_server((HOST, 0)) as listener, ThreadPoolExecutor() as threads:
        relay = threads.submit(relay_until, listener, port, b"unanswered")
        source = created("mysql").replace(f":{port})", f":{listener.getsockname()[1]})")
        with (
            connected("mysql", f"{source}?readTimeout=20s") as database,
            pytest.raises(DatabaseLostError, match="reset by peer"),
        ):
            run(database, "DO 'unanswered'")
        relay.result()
