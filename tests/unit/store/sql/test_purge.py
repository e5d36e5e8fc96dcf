"""Covers store/sql/purge.py: a deleted channel disappears at once, and its rows are purged soon after (O525)."""

from contextlib import closing

import pytest

from store.entries.operations import CreateChannel, DeleteChannel
from store.sql import purge
from tests.support.stores.databases import DRIVERS, created
from tests.unit.store.builders import SETUP, UNLIMITED, fill, log_entry, opened, subscribe
from tests.unit.store.places import Tables
from tests.unit.store.sql.steps import apply, wait_for

pytestmark = pytest.mark.slow

TABLES = ("Channels", "Messages", "Subscriptions", "SubsPending")


@pytest.fixture(params=DRIVERS)
def tables(request):
    return Tables(request.param, created(request.param))


@pytest.fixture(autouse=True)
def _small_chunks(monkeypatch):
    monkeypatch.setattr(purge, "STEP_ROWS", 7)


def rows(tables):
    """Return the number of rows in each table."""
    database = tables.connect()
    with database.transaction() as connection:
        counts = [connection.rows(f"SELECT COUNT(*) FROM {table}")[0][0] for table in TABLES]
    database.close()
    return counts


@pytest.mark.spec("O525")
def test_deleted_channels_name_is_free_at_once_and_its_rows_are_purged(tables):
    with opened(tables) as (store, _):
        store.apply([log_entry(1, [*SETUP, CreateChannel(2, "bar", UNLIMITED), subscribe(1, durable="d")])])
        fill(store, 50)
        fill(store, 3, channel_id=2)
        store.flush()
        store.apply([log_entry(store.last_applied()[0] + 1, [DeleteChannel(1), CreateChannel(3, "foo", UNLIMITED)])])
        assert store.state.channels["foo"].last_seq == 0
        wait_for(lambda: rows(tables), [2, 3, 0, 0])


@pytest.mark.spec("O525")
def test_interrupted_purge_resumes_after_a_restart(tables, monkeypatch):
    with monkeypatch.context() as context:
        context.setattr(purge.Purge, "add", lambda *_: None)
        with opened(tables) as (store, _):
            store.apply([log_entry(1, SETUP)])
            fill(store, 50)
            store.flush()
            store.apply([log_entry(store.last_applied()[0] + 1, [DeleteChannel(1)])])
    assert rows(tables) == [1, 50, 0, 0]
    with opened(tables) as (store, _):
        assert store.state.channels == {}
        wait_for(lambda: rows(tables), [0, 0, 0, 0])


def test_purge_starts_again_if_the_database_has_lost_some_of_its_steps(tables):
    with opened(tables) as (store, _):
        apply(store, *SETUP)
        fill(store, 50)
    with closing(tables.connect()) as database, closing(purge.Purge(database)) as purging:
        purging.add(1, first_seq=30)
        wait_for(lambda: rows(tables), [0, 0, 0, 0])
