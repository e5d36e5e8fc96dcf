"""The database lock, on real PostgreSQL and MySQL servers."""

import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from store.errors import DatabaseError, DatabaseLostError, LockLostError
from store.sql.database import Database
from store.sql.lock_row import LOCK_POLL_INTERVAL_S, LockRow
from store.sql.source import parse_source
from tests.support.stores.databases import DRIVERS, MYSQLD, created

pytestmark = pytest.mark.slow

CONTENDERS = 6


@pytest.fixture(params=DRIVERS)
def database(request: pytest.FixtureRequest) -> Iterator[Database]:
    """Yield a new database that has the store's tables."""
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
    """Return the rows of the `StoreLock` table."""
    with database.transaction() as connection:
        return connection.rows("SELECT id, tick FROM StoreLock")


@pytest.mark.spec("O566")
def test_a_free_lock_is_taken_at_once(database: Database) -> None:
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


@pytest.mark.spec("O566")
def test_lock_that_is_being_renewed_is_not_taken(database: Database) -> None:
    owner = LockRow(database, "owner")
    assert owner.acquire()
    looks = Looks(None, None, owner.renew)
    assert not LockRow(database, "other", pause=looks).acquire()
    assert looks.pauses_s == [LOCK_POLL_INTERVAL_S] * 3
    owner.renew()


@pytest.mark.spec("O566")
def test_store_lock_is_taken_over_after_three_polls_without_a_renewal_and_its_former_owner_cannot_write(
    database: Database,
) -> None:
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


@pytest.mark.spec("O566")
def test_lock_released_between_polls_is_taken(database: Database) -> None:
    owner = LockRow(database, "owner")
    assert owner.acquire()
    looks = Looks(owner.release)
    assert LockRow(database, "other", pause=looks).acquire()
    assert len(looks.pauses_s) == 1


@pytest.mark.spec("O566")
@pytest.mark.parametrize("is_new", [True, False], ids=["new", "abandoned"])
def test_exactly_one_of_many_contenders_gets_the_lock(database: Database, is_new: bool) -> None:

    def pause(_: float) -> None:
        """Renew the lock for whichever running contender holds it."""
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


def test_lock_cannot_be_taken_during_a_transaction_that_confirmed_it(database: Database) -> None:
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


def test_database_error_is_raised_not_treated_as_a_lost_lock(database: Database) -> None:
    lease = LockRow(database, "owner")
    with database.transaction() as connection:
        connection.execute("DROP TABLE StoreLock")
    for verb in (lease.acquire, lease.renew, lease.release):
        with pytest.raises(DatabaseError):
            verb()


@pytest.mark.spec("O566")
def test_owner_that_hangs_in_a_mysql_transaction_is_disconnected() -> None:
    """MySQL has no timeout for idle transactions, so the owner's row locks would delay the failover."""
    source = created("mysql") + ("" if MYSQLD else "?idle_write_transaction_timeout=0")
    with (
        closing(Database.connect(parse_source("mysql", source))) as hung,
        closing(Database.connect(parse_source("mysql", source))) as database,
    ):
        owner, is_taken = LockRow(hung, "first"), False
        assert owner.acquire()
        with pytest.raises(DatabaseLostError), hung.transaction() as connection:  # noqa: PT012  the commit raises
            owner.confirm(connection)
            is_taken = LockRow(database, "second").acquire()
        assert is_taken
