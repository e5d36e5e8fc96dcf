"""The rows of removed messages are deleted in bounded steps, and the server can stop after any of them."""

from contextlib import closing
from random import Random

import pytest
from pydantic import SecretStr

from server.config.models.sql import SqlOptions
from server.storage.migrate.database import opened as opened_for_import
from server.storage.migrate.source import ReadOptions
from store.encryption.ciphers import Cipher
from store.encryption.operator_key import OperatorKey
from store.entries.operations import CreateChannel, DeleteChannel, Expire, Limits, SetLimits
from store.errors import WriteError
from store.sql import bounds, removal
from tests.support.stores.databases import DRIVERS, created
from tests.support.stores.store_digest import digest
from tests.unit.store.builders import IDENTITY, SETUP, UNLIMITED, Machine, fill, messages, opened
from tests.unit.store.places import Tables
from tests.unit.store.sql.steps import CHANNELS, apply, execute, load_clustered, wait_for
from tests.unit.store.sql.table_rows import begin

STEP_ROWS = 5


@pytest.fixture(autouse=True)
def _small_steps(monkeypatch):
    monkeypatch.setattr(removal, "STEP_ROWS", STEP_ROWS)
    monkeypatch.setattr(removal, "STATEMENT_ROWS", 1)


@pytest.mark.spec("O860")
@pytest.mark.parametrize("seed", range(10))
def test_every_transaction_is_bounded_and_leaves_no_gap(seed):
    """`load_clustered` ignores leftovers here, as an earlier release does, and refuses a gap."""
    random, machine, (rows, tables) = Random(seed), Machine(*CHANNELS), begin()
    channels, index = machine.state.channels_by_id, 0
    while (index := index + 1) < 60 or tables.removals.leftovers:
        published = 0
        for number in random.choices(list(channels), k=random.randrange(5) if index < 60 else 0):
            channel, count = channels[number], random.randrange(1, 30)
            if random.random() < 0.6:
                machine.publish(number, messages(channel.last_seq + 1, count))
                published += count
            else:
                limits = [SetLimits(number, each) for each in (UNLIMITED, Limits(count, 0, 0), Limits(0, 99, 0))]
                machine.apply(random.choice([Expire(number, channel.last_seq + 1), Expire(number, count), *limits]))
        before = set(rows.messages)
        rows.write(tables.collect(machine.state, index, 1))
        assert len(before - set(rows.messages)) <= STEP_ROWS + published
        for number, loaded in load_clustered(rows)[0].channels_by_id.items():
            assert loaded.first_seq <= channels[number].first_seq
            assert loaded.last_seq == channels[number].last_seq
    assert len(rows.messages) == sum(channel.count for channel in channels.values())


@pytest.mark.parametrize(("size", "count"), [(1, STEP_ROWS), (removal.ROW_BYTES, 2), (9 * removal.ROW_BYTES, 1)])
def test_step_deletes_fewer_large_rows(size, count):
    machine, (_, tables) = Machine(*SETUP), begin()
    machine.publish(1, messages(1, 9, size=size))
    tables.collect(machine.state, 1, 1)
    machine.apply(Expire(1, 10))
    assert tables.collect(machine.state, 2, 1).trimmed == [(1, 1, 1 + count)]


def query(tables, statement):
    with closing(tables.connect()) as database, database.transaction() as connection:
        return [value for (value,) in connection.rows(statement)]


def stored_seqs(tables):
    return query(tables, "SELECT seq FROM Messages ORDER BY seq")


def interrupted(driver, first_seq=41, **options):
    """Return tables with 40 messages, whose server has stopped after one step of removing those below `first_seq`."""
    tables = Tables(driver, created(driver), **options)
    with opened(tables) as (store, _):
        apply(store, *SETUP)
        fill(store, 40)
    with opened(tables) as (store, _):
        apply(store, Expire(1, first_seq))
    assert stored_seqs(tables) == list(range(1 + STEP_ROWS, 41))
    return tables


@pytest.mark.spec("O860")
@pytest.mark.slow
@pytest.mark.parametrize("driver", DRIVERS)
@pytest.mark.parametrize(("first_seq", "recent_max", "is_clustered"), [(41, 32, False), (31, 0, False), (41, 0, True)])
def test_interrupted_removal_stays_in_effect_and_resumes(driver, first_seq, recent_max, is_clustered, monkeypatch):
    monkeypatch.setattr(bounds, "RECENT_MAX", recent_max)
    tables = interrupted(driver, first_seq, is_clustered=is_clustered)
    with opened(tables) as (store, host):
        channel = store.state.channels["foo"]
        assert (channel.first_seq, channel.last_seq) == (first_seq, 40)
        assert channel.total_bytes == sum(map(len, messages(first_seq, channel.count)))
        fill(store, 1)
        host.run_until(lambda: stored_seqs(tables) == list(range(first_seq, 42)))


@pytest.mark.spec("O860")
@pytest.mark.slow
@pytest.mark.parametrize("driver", DRIVERS)
def test_snapshot_omits_and_replaces_the_leftover(driver, tmp_path):
    tables = interrupted(driver, 39)
    with opened(tables) as (store, _):
        expected = digest(store)
        store.copy(tmp_path)
        store.install(store.prepare(tmp_path))
        assert (digest(store), stored_seqs(tables)) == (expected, [39, 40])


@pytest.mark.slow
def test_deleted_channel_takes_its_leftover_along():
    tables = interrupted("postgres")
    with opened(tables) as (store, _):
        apply(store, DeleteChannel(1), CreateChannel(2, "foo", UNLIMITED))
        wait_for(lambda: stored_seqs(tables), [])


@pytest.mark.spec("O860")
@pytest.mark.slow
@pytest.mark.parametrize(("later_ns", "first_seq"), [(0, 41), (1000, 1 + STEP_ROWS)], ids=["same", "recreated"])
def test_removal_outlasts_the_original_unless_it_has_recreated_the_channel(later_ns, first_seq):
    """The original reuses the highest channel ID."""
    tables = interrupted("postgres")
    execute(tables, "INSERT INTO Channels VALUES (2, 'bar')", f"UPDATE Messages SET timestamp=timestamp+{later_ns}")
    for _ in range(2):
        with opened(tables) as (store, _):
            assert store.state.channels["foo"].first_seq == first_seq
            fill(store, 1)


@pytest.mark.slow
def test_step_that_the_database_has_lost_is_noticed():
    tables = interrupted("postgres")
    (info,) = query(tables, "SELECT proto FROM ServerInfo")
    with opened(tables) as (store, host):
        store.resume_work()
        host.run_until(lambda: not stored_seqs(tables))
        execute(tables, f"UPDATE ServerInfo SET proto=decode('{info.hex()}', 'hex')")
        fill(store, 1)
        with pytest.raises(WriteError, match="has lost committed transactions"):
            store.flush()


@pytest.mark.spec("O860")
@pytest.mark.slow
def test_leftover_stays_hidden_if_a_start_on_encrypted_rows_of_the_original_is_interrupted():
    tables = interrupted("postgres", 31, operator_key=OperatorKey(b"secret", cipher=Cipher.AES))
    execute(tables, "INSERT INTO Channels VALUES (2, 'bar')")
    for _ in range(2):
        with closing(tables.backend(IDENTITY)) as backend:
            assert backend.load()[0].channels["foo"].first_seq == 31


@pytest.mark.spec("O860")
@pytest.mark.slow
def test_import_after_the_original_has_written_omits_the_leftover():
    tables = interrupted("postgres", 31)
    execute(tables, "INSERT INTO Channels VALUES (2, 'bar')")
    with opened_for_import(SqlOptions(driver="postgres", source=SecretStr(tables.source)), ReadOptions()) as source:
        assert list(source.rows("foo")) == messages(31, 10)
