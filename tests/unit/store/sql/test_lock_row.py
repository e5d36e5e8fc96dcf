"""The database lock, on real PostgreSQL and MySQL servers."""

import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from store.errors import DatabaseError, LockLostError
from store.sql.database import Database
from store.sql.lock_row import LOCK_POLL_INTERVAL_S, LockRow
from store.sql.source import parse_source
from tests.support.databases import DRIVERS, created

pytestmark = pytest.mark.slow

CONTENDERS = 6


@pytest.fixture(params=DRIVERS)
def database(request: pytest.FixtureRequest) -> Iterator[Database]:
    """A new database with the tables."""
    database = Database.connect(parse_source(request.param, created(request.param)))
    yield database
    database.close()


class Looks:
    """Replaces the pauses between checks of the lock: it records them and runs the events in between."""

    def __init__(self, *events: object) -> None:
        self.events = list(events)
        self.pauses_s: list[float] = []

    def __call__(self, seconds: float) -> None:
        self.pauses_s.append(seconds)
        event = self.events.pop(0) if self.events else None
        if callable(event):
            event()


def rows(database: Database) -> list[tuple[object, ...]]:
    """Contents of the table."""
    with database.transaction() as connection:
        return connection.rows("SELECT id, tick FROM StoreLock")


def test_a_free_lock_is_taken_at_once(database: Database) -> None:
    """O566: nobody had it, or its owner gave it back."""
    first, second = (
        LockRow(database, "first", pause=Looks()),
        LockRow(database, "second", pause=(looks := Looks())),
    )
    assert first.acquire()
    first.renew()
    first.release()
    assert second.acquire()
    assert looks.pauses_s == []
    ((owner, tick),) = rows(database)
    assert (owner, tick) == ("second", 4)


def test_the_lock_of_a_living_server_is_not_taken(database: Database) -> None:
    """O566: one change at the last look is enough."""
    owner = LockRow(database, "owner")
    assert owner.acquire()
    looks = Looks(None, None, owner.renew)
    assert not LockRow(database, "other", pause=looks).acquire()
    assert looks.pauses_s == [LOCK_POLL_INTERVAL_S] * 3
    owner.renew()


def test_the_lock_of_a_server_that_is_gone_is_taken_after_three_looks(database: Database) -> None:
    """O566: and if it wakes up again, it learns so before it writes anything."""
    owner = LockRow(database, "owner")
    assert owner.acquire()
    looks = Looks()
    assert LockRow(database, "other", pause=looks).acquire()
    assert looks.pauses_s == [1.5, 1.5, 1.5]
    with pytest.raises(LockLostError):
        owner.renew()

    def write() -> None:
        with database.transaction() as connection:
            connection.execute("INSERT INTO ServerInfo (id, version) VALUES ('x', 1)")
            owner.confirm(connection)

    with pytest.raises(LockLostError):
        write()
    with database.transaction() as connection:
        assert connection.rows("SELECT * FROM ServerInfo") == []
    owner.release()
    assert rows(database)[0][0] == "other"


def test_a_lock_given_back_between_looks_is_taken(database: Database) -> None:
    """O566: no further checks are needed."""
    owner = LockRow(database, "owner")
    assert owner.acquire()
    looks = Looks(owner.release)
    assert LockRow(database, "other", pause=looks).acquire()
    assert len(looks.pauses_s) == 1


@pytest.mark.parametrize("is_new", [True, False], ids=["new", "abandoned"])
def test_one_of_many_contenders_gets_it(database: Database, is_new: bool) -> None:
    """O566: at the very same time, with an empty table and with an owner that is gone."""

    def pause(_: float) -> None:
        """Servers that live go on living."""
        with database.transaction() as connection:
            connection.execute("UPDATE StoreLock SET tick=tick+1 WHERE id<>'gone'")

    for _ in range(5):
        with database.transaction() as connection:
            connection.execute("DELETE FROM StoreLock")
            if not is_new:
                connection.execute("INSERT INTO StoreLock (id, tick) VALUES ('gone', 7)")
        barrier = threading.Barrier(CONTENDERS)

        def contend(number: int, barrier: threading.Barrier = barrier) -> bool:
            lease = LockRow(database, f"contender {number}", pause=pause)
            barrier.wait(10)
            return lease.acquire()

        with ThreadPoolExecutor(CONTENDERS) as pool:
            won = list(pool.map(contend, range(CONTENDERS)))
        assert won.count(True) == 1
        ((owner, _tick),) = rows(database)
        assert owner == f"contender {won.index(True)}"


def test_a_transaction_that_confirmed_cannot_be_overtaken(database: Database) -> None:
    """What is written and the right to write it are one: a contender waits for the end, and then sees that we live."""
    owner = LockRow(database, "owner")
    assert owner.acquire()
    with ThreadPoolExecutor(1) as pool:
        with database.transaction() as connection:
            connection.execute("INSERT INTO ServerInfo (id, version) VALUES ('x', 1)")
            owner.confirm(connection)
            has_looked = threading.Event()
            contender = pool.submit(LockRow(database, "other", pause=Looks(has_looked.set)).acquire)
            assert has_looked.wait(10)
            with pytest.raises(TimeoutError):
                contender.result(0.2)
        assert not contender.result(10)
    owner.renew()


def test_an_error_is_no_answer(database: Database) -> None:
    """After an error, ownership of the lock is unknown. The caller decides how many errors to tolerate."""
    lease = LockRow(database, "owner")
    with database.transaction() as connection:
        connection.execute("DROP TABLE StoreLock")
    for verb in (lease.acquire, lease.renew, lease.release):
        with pytest.raises(DatabaseError):
            verb()
