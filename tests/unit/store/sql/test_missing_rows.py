"""Rows that an operator deletes from Messages are a gap on a standalone server, and damage on a cluster node."""

from dataclasses import replace

import pytest

from store.entries.operations import BeginLeadership, DeleteChannel, Expire, Limits, SetLimits
from store.errors import CorruptionError, NotLoadedError
from store.lmdb.environment import DATA_FILE
from store.lmdb.reading.check import check_file
from store.sql import bounds
from store.sql.load import load
from tests.support.stores.databases import DRIVERS, created
from tests.unit.store.builders import (
    IDENTITY,
    SETUP,
    START_NS,
    Machine,
    fill,
    messages,
    opened,
    subscribe,
)
from tests.unit.store.places import Tables
from tests.unit.store.sql.steps import CHANNELS, apply, execute, load_clustered
from tests.unit.store.sql.table_rows import begin

GAPS = {1: {1, 2}, 2: {4, 5, 7}, 3: {8, 9}, 4: set(range(1, 10))}
"""The deleted sequences of four channels with nine messages each, by channel ID."""


def assert_rest_is_served(store, last_seq):
    for number, gap in GAPS.items():
        channel = store.state.channels_by_id[number]
        assert (channel.last_seq, channel.last_timestamp_ns) == (last_seq, START_NS + last_seq)
        for seq in range(1, last_seq + 1):
            following = min(set(range(seq, last_seq + 2)) - gap)
            expected = (following, messages(following, following <= last_seq))
            assert store.reads.read_messages(channel, seq, 1, 999) == expected
            by_time = store.reads.first_message_at_or_after(channel, START_NS + seq)
            assert store.reads.read_messages(channel, by_time, 1, 999) == expected
    assert not store.unreadable


@pytest.mark.spec("O632")
@pytest.mark.slow
@pytest.mark.parametrize("driver", DRIVERS)
def test_remaining_rows_are_served_copied_and_limited(driver, tmp_path, caplog):
    tables = Tables(driver, created(driver))
    with opened(tables, tail_max_bytes=0) as (store, _):
        apply(store, *CHANNELS)
        for number, gap in GAPS.items():
            fill(store, 9, channel_id=number)
            store.flush()
            execute(tables, f"DELETE FROM Messages WHERE id={number} AND seq IN {tuple(gap)}")
        assert_rest_is_served(store, 9)
        assert caplog.messages[0].startswith('messages 1 to 2 of channel "foo" are not in the database')
        store.copy(tmp_path)
    assert [each.count for each in check_file(tmp_path / DATA_FILE).state.channels.values()] == [7, 9, 9, 0]
    with opened(None) as (restored, _):
        restored.install(restored.prepare(tmp_path))
        assert_rest_is_served(restored, 9)
        apply(restored, Expire(2, 9))
        assert restored.state.channels["c2"].total_bytes == len(messages(9, 1)[0])
    for last_seq in (9, 10):
        with opened(tables, tail_max_bytes=0) as (store, _):
            assert_rest_is_served(store, last_seq)
            for number in GAPS:
                fill(store, 1, channel_id=number)
    with opened(tables) as (store, _):
        size = len(messages(1, 1)[0])
        for number, gap in GAPS.items():
            channel = store.state.channels_by_id[number]
            for change in (
                Expire(number, 5),
                SetLimits(number, Limits(4, 0, 0)),
                SetLimits(number, Limits(0, size, 0)),
            ):
                apply(store, change)
                assert channel.total_bytes == size * len(set(range(channel.first_seq, 12)) - gap)
            assert channel.first_seq == 11


@pytest.mark.spec("O632")
@pytest.mark.slow
def test_huge_gap_takes_one_background_read():
    tables, last_seq = Tables("postgres", created("postgres")), 10**9
    with opened(tables) as (store, _):
        apply(store, *SETUP)
        fill(store, 1)
    execute(tables, f"UPDATE Channels SET maxseq={last_seq}")
    backend = tables.backend(IDENTITY)
    with opened(None, database=backend, tail_max_bytes=0) as (store, host):
        store.read_in_background()
        channel, done = store.state.channels["foo"], []
        with pytest.raises(NotLoadedError) as raised:
            store.reads.read_messages(channel, 2, 1, 999)
        raised.value.load.when_done(lambda: done.append(True))
        host.run_until(lambda: bool(done))
        assert store.reads.read_messages(channel, 2, 1, 999) == (last_seq + 1, [])
        assert store.reads.timestamp_of(channel, last_seq) == START_NS + 1


def written(*operations):
    """Return a state machine with the four channels, its rows, and the record of what they contain."""
    (rows, tables), machine = begin(), Machine(*CHANNELS)
    for number in GAPS:
        machine.publish(number, messages(1, 9))
    assert not any(machine.apply(*operations))
    rows.write(tables.collect(machine.state, 1, 1))
    return machine, rows, tables


@pytest.mark.spec("O632")
@pytest.mark.parametrize("recent_max", [1, 32])
@pytest.mark.parametrize("number", GAPS)
def test_missing_rows_are_logged_at_startup_and_refused_in_a_cluster(number, recent_max, monkeypatch, caplog):
    monkeypatch.setattr(bounds, "RECENT_MAX", recent_max)
    _, rows, _ = written()
    for seq in GAPS[number]:
        del rows.messages[number, seq]
    load(rows.stored(), is_caching=True)
    (line,) = caplog.messages
    assert line.startswith(f"the database lacks {len(GAPS[number])} of the messages 1 to 9 of channel")
    with pytest.raises(CorruptionError, match="expected all messages from 1 to 9"):
        load_clustered(rows)


def test_rows_that_the_limits_of_the_original_removed_are_not_reported(caplog):
    _, rows, _ = written()
    rows.messages[1, 10] = rows.messages.pop((1, 1))
    state, _ = load(rows.stored(), is_caching=True)
    assert (state.channels["foo"].first_seq, state.channels["foo"].last_seq, caplog.messages) == (2, 10, [])


@pytest.mark.spec("O861")
def test_channel_that_the_original_has_recreated_under_the_same_id_has_no_gap(caplog):
    _, rows, _ = written()
    rows.messages = {key: row for key, row in rows.messages.items() if key[0] != 4} | {(4, 1): (START_NS + 99, b"x")}
    state, _ = load(rows.stored(), is_caching=True)
    assert (state.channels["c4"].last_seq, caplog.messages) == (1, [])


@pytest.mark.spec("O632")
@pytest.mark.parametrize("queue_group", ["", "workers"])
def test_channel_without_recorded_bounds_continues_after_its_subscribers(queue_group, monkeypatch):
    """Earlier releases record no bounds."""
    monkeypatch.setattr(bounds, "collect", lambda *_: None)
    _, rows, _ = written(subscribe(1, last_sent=5, queue_group=queue_group), BeginLeadership(2))
    state, _ = load(replace(rows.stored(), message_stats={}), is_caching=True)
    assert (state.channels["foo"].first_seq, state.channels["foo"].last_seq) == (8, 7)


@pytest.mark.spec("O632")
@pytest.mark.parametrize("recent_max", [1, 32])
def test_bounds_that_an_earlier_release_left_outdated_are_replaced(recent_max, monkeypatch):
    """After a rollback and a second upgrade, messages that expired meanwhile must not look missing."""
    monkeypatch.setattr(bounds, "RECENT_MAX", recent_max)
    machine, rows, tables = written()
    with monkeypatch.context() as patch:
        patch.setattr(bounds, "collect", lambda *_: None)
        machine.apply(Expire(1, 4), DeleteChannel(2))
        rows.write(tables.collect(machine.state, 2, 1))
    state, tables = load_clustered(rows)
    rows.write(tables.collect(state, 3, 1))
    assert (bounds.BOUNDS_SUBID + 2, 1) not in rows.pending
    del rows.messages[1, 4]
    with pytest.raises(CorruptionError, match="expected all messages from 4 to 9"):
        load_clustered(rows)


@pytest.mark.spec("O909")
@pytest.mark.slow
@pytest.mark.parametrize("driver", DRIVERS)
def test_row_with_another_message_is_damage(driver):
    tables = Tables(driver, created(driver))
    with opened(tables, tail_max_bytes=0) as (store, _):
        apply(store, *SETUP)
        fill(store, 9)
        store.flush()
        execute(tables, "DELETE FROM Messages WHERE seq=4", "UPDATE Messages SET seq=4 WHERE seq=6")
        assert store.reads.read_messages(store.state.channels["foo"], 1, 9, 999) == (1, messages(1, 3))
        with pytest.raises(CorruptionError, match="found message 6"):
            store.reads.read_messages(store.state.channels["foo"], 4, 9, 999)
