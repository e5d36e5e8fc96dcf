"""PostgreSQL stores a few messages with one statement, under the same conditions as any other transaction."""

from contextlib import closing

import psycopg
import pytest

from store.errors import LockLostError
from store.sql.postgres import PostgresSession
from store.sql.write import OtherWriterError
from tests.support.stores.databases import created
from tests.unit.store.builders import SETUP, Host, fill, log_entry
from tests.unit.store.places import Tables

pytestmark = pytest.mark.slow


class Server:
    """A store with one channel, and a second connection to its database."""

    def __init__(self):
        self.tables, self.host = Tables("postgres", created("postgres")), Host()
        self.store = self.host.open(self.tables)
        self.store.apply([log_entry(1, SETUP)])
        self.store.flush()

    def query(self, statement):
        with closing(self.tables.connect()) as database, database.transaction() as connection:
            return connection.rows(statement)


@pytest.fixture
def server():
    server = Server()
    yield server
    server.store.close()


def test_one_message_is_stored_with_a_single_statement(server, monkeypatch):
    monkeypatch.setattr("store.sql.backend.write", lambda *_: pytest.fail("a transaction was needed"))
    fill(server.store, 1)
    server.store.flush()
    assert server.query("SELECT seq FROM Messages") == [(1,)]


def test_message_is_stored_once_if_the_reply_is_lost(server, monkeypatch):
    execute, lost = PostgresSession.execute, []

    def lose_reply(session, statement, parameters):
        count = execute(session, statement, parameters)
        if statement.startswith("WITH"):
            lost.append(count)
            session.close()
            raise psycopg.OperationalError("connection lost")
        return count

    monkeypatch.setattr(PostgresSession, "execute", lose_reply)
    fill(server.store, 1)
    server.store.flush()
    assert (lost, server.query("SELECT seq FROM Messages"), server.host.fatal) == ([1], [(1,)], [])


@pytest.mark.parametrize(
    ("change", "error"),
    [
        ("UPDATE StoreLock SET id='other' RETURNING 1", LockLostError),
        ("UPDATE ServerInfo SET proto='' RETURNING 1", OtherWriterError),
        ("INSERT INTO Messages (id, seq) VALUES (1, 1) RETURNING 1", OtherWriterError),
    ],
)
def test_nothing_is_written_after_another_server_has_taken_over(server, change, error):
    server.query(change)
    content = "SELECT proto, (SELECT COUNT(data) FROM Messages) FROM ServerInfo"
    before = server.query(content)
    fill(server.store, 1)
    server.host.run_until(lambda: any(isinstance(getattr(fatal, "reason", None), error) for fatal in server.host.fatal))
    assert server.query(content) == before
