"""Transactions on real PostgreSQL and MySQL servers."""

import threading
from collections.abc import Iterator

import pytest

from store.errors import DatabaseError
from store.sql.database import Database
from store.sql.source import parse_source
from tests.support.stores.databases import DRIVERS, PASSWORD, created

pytestmark = pytest.mark.slow

MESSAGES = ("id", "seq", "timestamp", "size", "data")


@pytest.fixture(params=DRIVERS)
def database(request: pytest.FixtureRequest) -> Iterator[Database]:
    """Yield a new database that has the store's tables."""
    database = Database.connect(parse_source(request.param, created(request.param)))
    yield database
    database.close()


def messages(first: int, count: int, data: bytes = b"x") -> list[tuple[object, ...]]:
    """Return rows for the `Messages` table."""
    return [(1, seq, seq * 10, len(data), data) for seq in range(first, first + count)]


def sequences(database: Database) -> list[object]:
    """Return the stored sequences, as a new transaction sees them."""
    with database.transaction() as connection:
        return [seq for (seq,) in connection.rows("SELECT seq FROM Messages ORDER BY seq")]


@pytest.mark.spec("O561")
def test_values_of_all_column_types_round_trip(database: Database) -> None:
    data, text, large = bytes(range(256)) * 300, "a'\"\\%s\n☃", (1 << 63) - 1
    with database.transaction() as connection:
        connection.insert("Messages", MESSAGES, [(2, large, -1, 3, data), (2, 1, 0, 0, b""), (2, 2, 0, 0, None)])
        connection.insert("Channels", ("id", "name", "maxseq", "deleted"), [(1, text, large, True), (2, "b", 0, False)])
        connection.execute('INSERT INTO SubsPending (subid, "row", pending) VALUES (%s, %s, %s)', (1, large, data))
    with database.transaction() as connection:
        assert connection.rows("SELECT seq, timestamp, data FROM Messages WHERE id=%s ORDER BY seq", (2,)) == [
            (1, 0, b""),
            (2, 0, None),
            (large, -1, data),
        ]
        assert connection.rows("SELECT name, maxseq, deleted, maxage FROM Channels ORDER BY id") == [
            (text, large, True, 0),
            ("b", 0, False, 0),
        ]
        assert connection.rows('SELECT "row", pending, acks FROM SubsPending') == [(large, data, None)]


def test_transaction_commits_at_the_end_and_rolls_back_on_an_exception(database: Database) -> None:
    with database.transaction() as connection:
        connection.insert("Messages", MESSAGES, messages(1, 2))
        assert connection.execute("DELETE FROM Messages WHERE seq=%s", (1,)) == 1

    def interrupted() -> None:
        with database.transaction() as connection:
            connection.insert("Messages", MESSAGES, messages(3, 2))
            raise KeyError

    with pytest.raises(KeyError):
        interrupted()
    assert sequences(database) == [2]


def test_commit_fails_after_a_failed_statement_even_if_the_error_was_caught(database: Database) -> None:

    def stubborn() -> None:
        with database.transaction() as connection:
            connection.insert("Messages", MESSAGES, messages(1, 1))
            with pytest.raises(DatabaseError):
                connection.execute("INSERT INTO Nowhere VALUES (1)")
            with pytest.raises(DatabaseError):
                connection.insert("Messages", MESSAGES, messages(2, 1))

    with pytest.raises(DatabaseError) as failure:
        stubborn()
    assert failure.value.statement == "COMMIT"
    assert sequences(database) == []


@pytest.mark.spec("O565")
def test_errors_name_the_statement_but_not_its_values(database: Database) -> None:
    statement = "UPDATE Messages SET nothing=%s"
    with pytest.raises(DatabaseError) as failure, database.transaction() as connection:
        connection.execute(statement, (b"a secret",))
    assert str(failure.value).startswith(f'sql: error executing "{statement}": ')
    assert "nothing" in failure.value.reason
    with pytest.raises(DatabaseError) as failure, database.transaction() as connection:
        connection.execute("SELEC %s, %s", ("a secret", b"a secret"))
    assert "secret" not in str(failure.value)
    with pytest.raises(DatabaseError) as failure, database.transaction() as connection:
        connection.rows(f"SELECT nothing FROM Messages WHERE seq IN ({', '.join(['%s'] * 500)})", [1] * 500)
    assert len(str(failure.value)) < 500
    assert b"secret".hex() not in str(failure.value)


@pytest.mark.spec("O565")
def test_unquoted_password_with_a_space_is_not_leaked_in_errors() -> None:
    """The part after the space looks like an unknown parameter, which the database's error would quote."""
    source = created("postgres").replace("password=", "password=a hidden=")
    with pytest.raises(DatabaseError) as failure:
        Database.connect(parse_source("postgres", source.replace("password=a", f"password='{PASSWORD}'")))
    assert "a password that contains spaces must be quoted" in str(failure.value)
    assert "hidden" not in str(failure.value)


def test_result_can_be_streamed(database: Database) -> None:
    with database.transaction() as connection:
        connection.insert("Messages", MESSAGES, messages(1, 1000))
        found = connection.stream("SELECT seq FROM Messages WHERE seq>%s ORDER BY seq", (1,))
        assert next(found) == (2,)
        assert sum(1 for _ in found) == 998
        assert connection.rows("SELECT COUNT(*) FROM Messages") == [(1000,)]


def test_abandoned_streamed_result_leaves_the_database_usable(database: Database) -> None:
    with database.transaction() as connection:
        connection.insert("Messages", MESSAGES, messages(1, 1000))

    def interrupted() -> None:
        with database.transaction() as connection:
            for _ in connection.stream("SELECT * FROM Messages"):
                raise KeyError

    with pytest.raises(KeyError):
        interrupted()
    assert len(sequences(database)) == 1000


def test_snapshot_transaction_does_not_see_or_block_later_commits(database: Database) -> None:
    with database.transaction(is_snapshot=True) as connection:
        assert connection.rows("SELECT COUNT(*) FROM Messages") == [(0,)]
        with database.transaction() as other:
            other.insert("Messages", MESSAGES, messages(1, 5))
        assert connection.rows("SELECT COUNT(*) FROM Messages") == [(0,)]
    assert len(sequences(database)) == 5


def test_concurrent_updates_of_a_row_succeed_whatever_the_default_isolation(database: Database) -> None:
    """The row of the store lock is renewed concurrently with every other transaction."""
    with database.transaction() as connection:
        connection.execute("INSERT INTO StoreLock (id, tick) VALUES ('owner', 1)")
    with database.transaction() as connection:
        assert connection.rows("SELECT tick FROM StoreLock") == [(1,)]
        with database.transaction() as other:
            other.execute("UPDATE StoreLock SET tick=tick+1")
        assert connection.execute("UPDATE StoreLock SET tick=tick+1") == 1
    with database.transaction() as connection:
        assert connection.rows("SELECT tick FROM StoreLock") == [(3,)]


@pytest.mark.spec("O71", "O569")
@pytest.mark.parametrize("driver", DRIVERS)
def test_transactions_wait_when_all_connections_are_in_use(driver: str) -> None:
    database = Database.connect(parse_source(driver, created(driver)), max_open_conns=1)
    begun, end = threading.Event(), threading.Event()

    def second() -> None:
        begun.set()
        with database.transaction() as connection:
            connection.insert("Messages", MESSAGES, messages(2, 1))
        end.set()

    thread = threading.Thread(target=second)
    with database.transaction() as connection:
        thread.start()
        assert begun.wait(10)
        connection.insert("Messages", MESSAGES, messages(1, 1))
        assert not end.is_set()
    assert end.wait(10)
    thread.join()
    assert sequences(database) == [1, 2]
    database.close()
