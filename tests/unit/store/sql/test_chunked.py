"""Covers store/sql/chunked.py: however many messages there are, each statement is short."""

import pytest

from store.entries.operations import CreateChannel, Expire, Limits, SetLimits
from store.sql import chunked
from tests.support.stores.databases import DRIVERS, created
from tests.support.stores.store_digest import digest
from tests.unit.store.builders import SETUP, UNLIMITED, fill, log_entry, opened
from tests.unit.store.places import Tables

pytestmark = pytest.mark.slow

CHUNK_ROWS = 10
OVERLOADED = """
CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    IF (SELECT COUNT(*) FROM gone) > 10 THEN RAISE EXCEPTION 'canceling statement due to statement timeout'; END IF;
    RETURN NULL;
END $$;
CREATE TRIGGER slow AFTER DELETE ON Messages REFERENCING OLD TABLE AS gone FOR EACH STATEMENT EXECUTE FUNCTION refuse()
"""
"""Simulates a database on which a statement times out if it deletes more than CHUNK_ROWS rows."""


@pytest.fixture(autouse=True)
def _small_chunks(monkeypatch):
    monkeypatch.setattr(chunked, "CHUNK_ROWS", CHUNK_ROWS)
    monkeypatch.setattr("store.store.WAIT_MAX_S", 0.5)


@pytest.mark.spec("O563", "B328")
def test_mass_expiry_is_split_into_short_statements():
    """A single statement would time out on every retry, and no further publish would be acknowledged."""
    tables = Tables("postgres", created("postgres"))
    database = tables.connect()
    with database.transaction() as connection:
        connection.execute(OVERLOADED)
    with opened(tables) as (store, _):
        store.apply([log_entry(1, SETUP)])
        fill(store, 95)
        store.flush()
        store.apply([log_entry(store.last_applied()[0] + 1, [Expire(1, 50)])])
        store.flush()
        store.apply([log_entry(store.last_applied()[0] + 1, [SetLimits(1, Limits(3, 0, 0))])])
        store.flush()
    with database.transaction() as connection:
        assert connection.rows("SELECT COUNT(*), MIN(seq) FROM Messages") == [(3, 93)]
    database.close()


@pytest.mark.parametrize("driver", DRIVERS)
def test_message_counts_at_startup_match_for_channels_of_any_size(driver):
    tables = Tables(driver, created(driver))
    sizes = {1: 4, 2: 10, 3: 0, 4: 35, 5: 1, 6: 9, 7: 11}
    with opened(tables) as (store, _):
        store.apply(
            [log_entry(1, [*SETUP, *(CreateChannel(number, f"c{number}", UNLIMITED) for number in range(2, 8))])]
        )
        for channel_id, count in sizes.items():
            fill(store, count, channel_id=channel_id)
        store.apply([log_entry(store.last_applied()[0] + 1, [Expire(4, 3)])])
        expected = digest(store)
    with opened(tables) as (store, _):
        assert digest(store) == expected
        assert [channel.count for channel in store.state.channels_by_id.values()] == [4, 10, 0, 33, 1, 9, 11]
