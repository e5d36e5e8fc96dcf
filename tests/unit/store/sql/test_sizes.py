"""Covers store/sql/sizes.py: messages are removed without querying their sizes (B326 to B328, O565)."""

from random import Random

import pytest

from store.entries.operations import CreateChannel, Expire, Limits, SetLimits
from store.errors import CorruptionError
from store.sql import chunked
from store.sql.sizes import MessageSizes
from tests.support.stores.databases import DRIVERS, created
from tests.support.stores.store_digest import digest_state
from tests.unit.store.builders import SETUP, UNLIMITED, Host, fill, log_entry, opened
from tests.unit.store.places import Tables
from tests.unit.store.sql.steps import wait_until_read

pytestmark = pytest.mark.slow

COUNT = 35
ROUNDS = 60

drivers = pytest.mark.parametrize("driver", DRIVERS)


@pytest.fixture(autouse=True)
def _small_chunks(monkeypatch):
    monkeypatch.setattr(chunked, "CHUNK_ROWS", 10)
    monkeypatch.setattr("store.sql.sizes.SCAN_DELAY_S", 0)


@pytest.fixture
def filled(driver):
    """Return tables with three channels, their state, and the sizes of the first channel's messages."""
    tables = Tables(driver, created(driver))
    with opened(tables) as (store, _):
        store.apply([log_entry(1, [*SETUP, CreateChannel(2, "b", UNLIMITED), CreateChannel(3, "c", UNLIMITED)])])
        for size in range(COUNT):
            fill(store, 1, size=size * size)
        fill(store, 3, channel_id=3)
        _, found = store.reads.read_messages(store.state.channels["foo"], 1, COUNT, 1 << 20)
        return tables, store.state.channels.values(), [len(encoded) for encoded in found]


@pytest.mark.spec("O565")
@drivers
def test_sizes_are_loaded_at_startup_and_then_need_no_database(filled):
    tables, channels, expected = filled
    database = tables.connect()
    sizes = MessageSizes(database, channels, on_miscount=lambda: None)
    wait_until_read()
    database.close()
    assert [sizes.at(1, seq)[0] for seq in range(1, COUNT + 1)] == expected
    assert len(sizes.at(3, 1)) == 3


@drivers
def test_size_that_is_not_loaded_yet_is_read_on_demand(filled):
    tables, channels, expected = filled
    database = tables.connect()
    sizes = MessageSizes(database, channels, on_miscount=lambda: None)
    sizes.close()
    assert [sizes.at(1, seq)[0] for seq in range(COUNT, 0, -1)] == expected[::-1]
    with database.transaction() as connection:
        connection.execute("DELETE FROM Messages WHERE seq=2")
    lacking = MessageSizes(database, channels, is_clustered=True, on_miscount=lambda: None)
    lacking.close()
    wait_until_read()
    with pytest.raises(CorruptionError, match=r"^channel 3 is damaged: expected all messages from 1 to 3, found 2"):
        lacking.at(3, 1)
    database.close()


@pytest.mark.spec("O632")
@drivers
def test_sizes_add_up_if_rows_are_deleted_before_they_are_read(filled):
    tables, channels, expected = filled
    database = tables.connect()
    with database.transaction() as connection:
        connection.execute("DELETE FROM Messages WHERE seq IN (1, 15, 20, 35)")
    sizes = MessageSizes(database, channels, on_miscount=lambda: None)
    wait_until_read()
    found = [sizes.at(1, seq)[0] for seq in range(1, COUNT + 1)]
    database.close()
    assert found[:-1] == [0 if seq in (1, 15, 20) else size for seq, size in enumerate(expected[:-1], 1)]
    assert sum(found) == sum(expected)


@pytest.mark.spec("B326-B328")
@drivers
def test_limits_remove_the_same_messages_as_in_the_file_store(driver):
    random, tables, host = Random(7), Tables(driver, created(driver)), Host()
    with opened(None) as (model, _):
        store = host.open(tables, tail_max_bytes=0)
        for target in (model, store):
            target.apply([log_entry(1, [*SETUP, CreateChannel(2, "b", Limits(25, 0, 0))])])
        for _ in range(ROUNDS):
            channel = model.state.channels["foo"]
            count, size, channel_id = random.randrange(1, 15), random.randrange(300), random.randrange(1, 3)
            change = random.choice(
                [
                    SetLimits(1, Limits(random.randrange(5, 60), random.randrange(2000, 20000), 0)),
                    Expire(1, random.randint(channel.first_seq, channel.last_seq + 1)),
                ]
            )
            for target in (model, store):
                fill(target, count, per_block=random.choice([3, 20]), size=size, channel_id=channel_id)
            for target in (model, store):
                if random.random() < 0.3:
                    target.flush()
            for target in (model, store):
                target.apply([log_entry(target.last_applied()[0] + 1, [change])])
            assert digest_state(store.state) == digest_state(model.state)
            if random.random() < 0.2:
                store.close()
                store = host.open(tables, tail_max_bytes=0)
        store.close()
    assert host.fatal == []
