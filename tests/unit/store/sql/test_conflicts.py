"""Transactions survive deadlocks and lock wait timeouts on real databases without loss or duplication (O630)."""

import logging
import re
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager

import pytest

from store.entries.operations import CreateChannel, DeleteChannel, Progress
from store.sql import purge
from tests.support.stores.databases import DRIVERS, created
from tests.support.stores.lock_conflicts import DEADLINE_S, QUICK_DETECTION, SHORT_WAITS, deadlocked, locked, wait_until
from tests.support.stores.store_digest import digest
from tests.unit.store.builders import SETUP, UNLIMITED, fill, log_entry, messages, opened, subscribe
from tests.unit.store.places import Tables

pytestmark = pytest.mark.slow

REASONS = {"deadlock": "[Dd]eadlock", "timeout": "[Ll]ock (wait )?timeout"}
WRITER, LOCK_KEEPER, PURGE = "store.sql.outage", "store.sql.lock_keeper", "store.sql.purge"
"""Loggers of the threads that run transactions."""


class Conflict:
    """A new database in which a test can provoke a deadlock or a lock wait timeout."""

    def __init__(self, driver, kind, caplog):
        self.plain = Tables(driver, created(driver))
        suffixes = QUICK_DETECTION if kind == "deadlock" else SHORT_WAITS
        self.tables = Tables(driver, self.plain.source + suffixes[driver])
        self._kind, self._caplog = kind, caplog

    @contextmanager
    def at(self, table, condition, *victims):
        """Make one transaction of each of `victims` fail when it changes this row.

        The row is then unlocked, even while the block is waiting.
        """
        with ExitStack() as stack, ThreadPoolExecutor(1) as pool:
            stack.enter_context(self._rival(table, condition, victims))
            ending = pool.submit(stack.pop_all().close)
            yield
            ending.result(DEADLINE_S)

    @contextmanager
    def _rival(self, table, condition, victims):
        row = (*self.plain[:2], table, condition)
        if self._kind == "deadlock":
            with deadlocked(*row, victims=len(victims)):
                yield
            wait_until(lambda: self._failed() >= set(victims))
        else:
            with locked(*row):
                yield
                wait_until(lambda: self._failed() >= set(victims))

    def _failed(self):
        return {record.name for record in self._caplog.records if re.search(REASONS[self._kind], record.getMessage())}


@pytest.fixture(params=[(driver, kind) for driver in DRIVERS for kind in REASONS], ids="-".join)
def conflict(request, caplog):
    caplog.set_level(logging.DEBUG, "store.sql")
    return Conflict(*request.param, caplog)


def rows(tables, statement):
    database = tables.connect()
    with database.transaction() as connection:
        found = connection.rows(statement)
    database.close()
    return found


@pytest.mark.spec("O630")
def test_writer_and_lock_renewal_retry_after_a_conflict(conflict):
    with opened(conflict.tables) as (store, host):
        store.apply([log_entry(1, [*SETUP, subscribe(1, durable="d")])])
        fill(store, 10)
        store.flush()
        with conflict.at("StoreLock", "TRUE", WRITER, LOCK_KEEPER):
            fill(store, 10)
            store.flush()
        fill(store, 10)
        store.flush()
        tick = rows(conflict.plain, "SELECT id, tick FROM StoreLock")
        wait_until(lambda: rows(conflict.plain, "SELECT id, tick FROM StoreLock") > tick)
        host.run_ready()
        assert (host.fatal, store.write_error) == ([], "")
        expected = digest(store)
    assert rows(conflict.plain, "SELECT data FROM Messages ORDER BY seq") == [(encoded,) for encoded in messages(1, 30)]
    with opened(conflict.plain) as (store, _):
        assert digest(store) == expected


@pytest.mark.spec("O630")
def test_snapshot_installation_retries_after_a_conflict(conflict, tmp_path):
    with opened(tmp_path / "leader") as (leader, _):
        leader.apply([log_entry(1, [*SETUP, subscribe(1, durable="d")])])
        fill(leader, 30)
        leader.flush()
        (tmp_path / "copy").mkdir()
        leader.copy(tmp_path / "copy")
        expected = digest(leader)
    with opened(conflict.tables, node_id="b") as (store, _):
        store.apply([log_entry(1, SETUP)])
        fill(store, 5)
        store.flush()
        prepared = store.prepare(tmp_path / "copy")
        with conflict.at("StoreLock", "TRUE", WRITER, LOCK_KEEPER):
            store.install(prepared)
    with opened(conflict.plain, node_id="b") as (store, _):
        assert digest(store) == expected


def two_channels(store):
    """Create the channels 1 and 2, each with ten unacknowledged messages."""
    subscriptions = [subscribe(number, channel_id=number, durable="d") for number in (1, 2)]
    store.apply([log_entry(1, [*SETUP, CreateChannel(2, "bar", UNLIMITED), *subscriptions])])
    for number in (1, 2):
        fill(store, 10, channel_id=number)
        store.apply([log_entry(store.last_applied()[0] + 1, [Progress(number, 10, 0, ())])])
    store.flush()


def delete_first(store):
    store.apply([log_entry(store.last_applied()[0] + 1, [DeleteChannel(1)])])
    store.flush()


def assert_only_second_is_left(tables):
    wait_until(lambda: rows(tables, "SELECT id FROM Channels") == [(2,)])
    assert rows(tables, "SELECT id, COUNT(*) FROM Messages GROUP BY id") == [(2, 10)]
    assert rows(tables, "SELECT id, subid FROM Subscriptions") == [(2, 2)]
    assert rows(tables, "SELECT DISTINCT subid FROM SubsPending") == [(2,)]


@pytest.mark.spec("O630", "O525")
def test_purge_retries_after_a_conflict_without_logging_an_error(conflict, caplog, monkeypatch):
    monkeypatch.setattr(purge, "RETRY_S", 0.05)
    with opened(conflict.tables) as (store, _):
        two_channels(store)
        with conflict.at("Messages", "id=1 AND seq=5", PURGE):
            delete_first(store)
        assert_only_second_is_left(conflict.plain)
    assert next(record.levelname for record in caplog.records if record.name == PURGE) == "DEBUG"


@pytest.mark.spec("O630")
@pytest.mark.parametrize("driver", DRIVERS)
def test_deleting_a_channels_rows_does_not_wait_for_row_locks_of_other_channels(driver):
    """The background deletion could deadlock with the writer if it waited for those locks."""
    tables = Tables(driver, created(driver))
    with opened(tables) as (store, _):
        two_channels(store)
        with locked(*tables[:2], "SubsPending", "subid=2"):
            delete_first(store)
            assert_only_second_is_left(tables)
