"""The database server stops, restarts, hangs or drops connections."""

import threading
import traceback
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from store.errors import DatabaseError, DatabaseLostError, DatabaseUnreachableError
from store.sql.database import Connection, Database
from store.sql.lock_row import LockRow
from store.sql.source import parse_source
from tests.support.stores.databases import DRIVERS, PASSWORD, DatabaseServer, shared_server

pytestmark = pytest.mark.slow

DEADLINE_S = 20.0


@pytest.fixture(params=DRIVERS)
def server(request: pytest.FixtureRequest) -> Iterator[DatabaseServer]:
    """Yield the shared database server, and restart it afterwards if the test stopped it."""
    server = shared_server(request.param)
    yield server
    if not server.is_running:
        server.start()


def limited(server: DatabaseServer, limit_s: float) -> Database:
    """Return an unconnected new database with read and write timeouts (O563, O564)."""
    driver, first, second = ("postgres", " ", " ") if server.account == "postgres" else ("mysql", "?", "&")
    text = f"{server.created()}{first}readTimeout={limit_s}s{second}writeTimeout={limit_s}s"
    return Database(parse_source(driver, text))


@pytest.fixture
def database(server: DatabaseServer) -> Iterator[Database]:
    """Yield a new database whose timeouts are long enough for a busy machine."""
    with closing(limited(server, DEADLINE_S)) as database:
        yield database


def hurry(connection: Connection) -> None:
    """Shorten the timeouts that this connection got from the data source, when they are about to fire."""
    values = vars(connection._session._connection)
    for name in values.keys() & {"read_timeout_s", "write_timeout_s", "_read_timeout", "_write_timeout"}:
        values[name] /= 100


def add(database: Database, number: int, data: bytes = b"") -> None:
    """Write one row in a transaction."""
    with database.transaction() as connection:
        connection.execute("INSERT INTO Messages (id, seq, data) VALUES (1, %s, %s)", (number, data))


def numbers(database: Database) -> list[object]:
    """Return the sequences that were written."""
    with database.transaction() as connection:
        return [number for (number,) in connection.rows("SELECT seq FROM Messages ORDER BY seq")]


@pytest.mark.spec("O565")
def test_work_resumes_after_a_killed_server_restarts(server: DatabaseServer, database: Database) -> None:
    add(database, 1)

    def interrupted() -> None:
        with database.transaction() as connection:
            connection.execute("INSERT INTO Messages (id, seq) VALUES (1, 2)")
            server.kill()

    with pytest.raises(DatabaseLostError) as lost:
        interrupted()
    assert lost.value.statement == "COMMIT"
    with pytest.raises(DatabaseUnreachableError) as unreachable:
        add(database, 3)
    assert str(unreachable.value).startswith(f"sql: cannot connect to {database.place}: ")
    server.start()
    add(database, 4)
    assert numbers(database) == [1, 4]


def test_idle_connections_closed_by_the_server_are_replaced(server: DatabaseServer, database: Database) -> None:
    with database.transaction(), database.transaction():
        pass  # two are idle now
    server.stop()
    server.start()
    add(database, 1)
    assert numbers(database) == [1]


@pytest.mark.spec("O563", "O564")
def test_hanging_server_causes_a_timeout_and_work_resumes_afterwards(
    server: DatabaseServer, database: Database
) -> None:

    def hanging(data: bytes) -> None:
        with database.transaction() as connection, server.paused():
            hurry(connection)
            connection.execute("INSERT INTO Messages (id, seq, data) VALUES (1, 2, %s)", (data,))

    for data in (b"", bytes(8_000_000)):
        with pytest.raises(DatabaseLostError, match=r"time(d )?out"):
            hanging(data)
    with closing(limited(server, 0.5)) as impatient, server.paused(), pytest.raises(DatabaseLostError):
        add(impatient, 3)
    add(database, 4)
    assert numbers(database) == [4]


@pytest.mark.spec("O563", "O564")
def test_slow_statement_times_out(database: Database) -> None:
    sleep = "SELECT pg_sleep(60)" if database.driver == "postgres" else "SELECT SLEEP(60)"
    with pytest.raises(DatabaseLostError) as lost, database.transaction() as connection:  # noqa: PT012
        hurry(connection)
        connection.execute(sleep)
    assert lost.value.statement == sleep


def test_value_above_the_mysql_packet_limit_fails_until_the_limit_is_raised() -> None:
    server = shared_server("mysql")
    database = Database.connect(parse_source("mysql", server.created()))
    data = bytes(9 << 20)
    with pytest.raises(
        DatabaseError, match=r"statement of 18874\d{3} bytes exceeds the server's max_allowed_packet of 16777216"
    ):
        add(database, 1, data)
    with server.with_options(f"--max-allowed-packet={32 << 20}"):
        add(database, 1, data)
        assert numbers(database) == [1]
    database.close()


@pytest.mark.spec("O565")
def test_wrong_password_does_not_appear_in_the_error(server: DatabaseServer) -> None:
    driver = "postgres" if server.account == "postgres" else "mysql"
    source = parse_source(driver, server.created().replace(PASSWORD, "s3cret"))
    with pytest.raises(DatabaseUnreachableError, match=r"password authentication failed|Access denied") as refusal:
        Database.connect(source)
    assert "s3cret" not in "".join(traceback.format_exception(refusal.value))


@pytest.mark.spec("O566")
def test_store_lock_can_be_taken_from_an_unreachable_owner(server: DatabaseServer) -> None:
    """The owner stops responding in the middle of a transaction, without closing its connection."""
    text = server.created()
    driver = "postgres" if server.account == "postgres" else "mysql"
    silent, living = (Database(parse_source(driver, source)) for source in (text + server.impatience, text))
    lease = LockRow(living, "gone")  # a stall must not end the transaction that takes the lock
    assert lease.acquire()

    def stalled() -> None:
        with silent.transaction() as connection:
            lease.confirm(connection)
            assert LockRow(living, "other", pause=lambda _: None).acquire()

    with pytest.raises(DatabaseLostError):
        stalled()
    silent.close()
    living.close()


class Endless(list[tuple[int, int]]):
    """An iterator of rows that blocks until `is_over`."""

    def __init__(self) -> None:
        super().__init__((1, seq) for seq in range(100))
        self.is_read, self.is_over = threading.Event(), threading.Event()

    def __getitem__(self, _part: object) -> Endless:  # type: ignore[override]
        return self

    def __iter__(self) -> Iterator[tuple[int, int]]:
        self.is_read.set()
        self.is_over.wait(DEADLINE_S)
        return super().__iter__()


@pytest.mark.spec("O566")
def test_lock_owner_that_hangs_while_sending_rows_does_not_block_its_successor() -> None:
    """PostgreSQL waits for the rows as long as the connection seems alive, which can be hours."""
    text = shared_server("postgres").created()
    silent, living = (Database.connect(parse_source("postgres", text)) for _ in range(2))
    lease, rows = LockRow(silent, "gone"), Endless()
    assert lease.acquire()
    with living.transaction() as connection:
        connection.execute("INSERT INTO ServerInfo (id, version) VALUES ('x', 1)")

    def stalled() -> None:
        with silent.transaction() as connection:
            connection.execute("UPDATE ServerInfo SET id='gone'")
            connection.insert("Messages", ("id", "seq"), rows)
            lease.confirm(connection)

    with ThreadPoolExecutor(1) as pool:
        writing = pool.submit(stalled)
        assert rows.is_read.wait(DEADLINE_S)
        try:
            assert LockRow(living, "other", pause=lambda _: None).acquire()
            with living.transaction() as connection:
                connection.execute("SET LOCAL lock_timeout='5s'")
                connection.execute("UPDATE ServerInfo SET id='other'")
        finally:
            rows.is_over.set()
        with pytest.raises(DatabaseLostError):
            writing.result(DEADLINE_S)
    assert numbers(living) == []
    silent.close()
    living.close()
