"""Everything that belongs to a channel is declared, and each event in a channel's life handles all of it."""

import re
from dataclasses import fields
from pathlib import Path

import pytest

import store.sql
from store.entries.operations import (
    AdoptChannel,
    CloseSubscription,
    CreateChannel,
    DeleteChannel,
    Expire,
    LeaderLimits,
    Limits,
    OfferChannel,
    Progress,
    ReceiveChannel,
    SetExtensionState,
    SetLimits,
)
from store.lmdb import layout
from store.lmdb.environment import StoreIdentity, open_environment
from store.lmdb.reading.load import load as load_lmdb
from store.lmdb.writing.batch import REMOVED, collect
from store.lmdb.writing.transaction import write
from store.machine import channel_moves, extension_state
from store.machine.channel_parts import PARTS, note_all_changed
from store.machine.state import Changes, Channel, State
from store.sql.load import load as load_sql
from store.sql.transfer import TABLES
from tests.unit.store.builders import SETUP, UNLIMITED, Machine, messages, subscribe
from tests.unit.store.sql.table_rows import begin

CLUSTER_WIDE = {
    *("cluster_id", "ack_inbox_token", "next_channel_id", "next_subscription_id", "next_client_number", "used_level"),
    *("progress_is_exact", "configuration", "former_subjects", "homes", "clients", "clients_by_conn_id", "changes"),
    *("closed", "kept_records", "kept_ids", "origin", "imported_clients"),
    *("epochs", "is_restored", "restored_ns", "reopened_ns", "restored_clients", "group_tokens", "is_incomplete"),
}
CACHES = {"tail", "head", "hidden"}
FIELDS = [name for part in PARTS for name in part.fields]
INDEXES = [name for part in PARTS for name in part.indexes]
STORED_FIELDS = set(FIELDS) - CACHES


def full() -> Machine:
    """Return a state whose only channel has something in every part."""
    machine = Machine(*SETUP, SetLimits(1, Limits(9, 0, 0, LeaderLimits(7, 0, 0))))
    machine.publish(1, messages(1, 5))
    assert not any(
        machine.apply(
            Expire(1, 2),
            subscribe(1, durable="d"),
            Progress(1, 4, 2, (), ((3, 2),), 1),
            subscribe(2, queue_group="g"),
            subscribe(3, queue_group="offline", durable="d"),
            CloseSubscription(3),
            SetExtensionState(1, "position", b"5"),
            OfferChannel(1, "there"),
        )
    )
    return machine


def values(channel, names=STORED_FIELDS):
    return {name: getattr(channel, name) for name in names}


def test_every_state_field_is_declared_in_channel_parts():
    """store/machine/channel_parts.py lists the state that belongs to a channel.

    Any other field must be cluster-wide.
    """
    changes = [name for part in PARTS for name in part.changes]
    assert sorted(FIELDS) == sorted(field.name for field in fields(Channel))
    assert sorted([*INDEXES, *CLUSTER_WIDE]) == sorted(field.name for field in fields(State))
    assert sorted(
        [*changes, "is_cluster_changed", "is_counter_changed", "is_copy_changed", "clients", "closed"]
    ) == sorted(field.name for field in fields(Changes))


def test_sample_state_fills_every_field_and_table():
    """The other tests in this file can only detect the loss of data that the sample state, `full()`, contains."""
    state, empty = full().state, Channel(0, "", UNLIMITED)
    assert [name for name in STORED_FIELDS if getattr(state.channels["foo"], name) == getattr(empty, name)] == []
    # The first two exclude `offered`, and only damage starts a recount.
    assert [name for name in INDEXES if not getattr(state, name)] == ["arriving", "stale", "recounts"]
    written = {name for name, items in collect(state, 1, 1).records.items() if items}
    assert {*written, layout.MESSAGES} == set(layout.DATABASES)
    schema = (Path(store.sql.__file__).parent / "schema" / "postgres.sql").read_text()
    assert set(re.findall(r"CREATE TABLE (\w+)", schema)) == {*TABLES, "Messages", "ServerInfo", "StoreLock"}


@pytest.mark.spec("O700")
@pytest.mark.parametrize("is_copied", [False, True], ids=["as applied", "as in a snapshot"])
def test_both_backends_store_every_part_of_a_channel(tmp_path, is_copied):
    for_lmdb, for_sql = full().state, full().state
    for state in (for_lmdb, for_sql) if is_copied else ():
        blocks = state.changes.blocks
        note_all_changed(state)
        state.changes.blocks = blocks
    environment = open_environment(tmp_path, StoreIdentity("c", "a", "i"), is_synced=False)
    write(environment, collect(for_lmdb, 3, 1))
    from_lmdb, _, _ = load_lmdb(environment)
    environment.close()
    rows, tables = begin()
    rows.write(tables.collect(for_sql, 3, 1))
    from_sql, _ = load_sql(rows.stored(), is_caching=True)
    for loaded in (from_lmdb, from_sql):
        assert values(loaded.channels["foo"]) == values(for_lmdb.channels["foo"])
        for name in {*INDEXES} - CACHES:
            assert getattr(loaded, name).keys() == getattr(for_lmdb, name).keys()


@pytest.mark.spec("B336", "O700")
def test_deleted_channel_leaves_nothing_in_memory_or_either_backend():
    machine, for_sql, (rows, tables) = full(), full(), begin()
    records = collect(machine.state, 3, 1).records
    written = {(name, key) for name, items in records.items() for key, record in items if record != REMOVED}
    machine.apply(DeleteChannel(1))
    assert [name for name in {*INDEXES} - CACHES if getattr(machine.state, name)] == []
    for name, items in collect(machine.state, 4, 1).records.items():
        written -= {(name, key) for key, record in items if record == REMOVED}
    left = {key for name, key in written if name != layout.CLIENTS}
    assert left == {layout.FORMAT_KEY, layout.APPLIED_KEY, layout.CLUSTER_KEY}
    rows.write(tables.collect(for_sql.state, 3, 1))
    for_sql.apply(DeleteChannel(1), CreateChannel(2, "foo", UNLIMITED))
    rows.write(tables.collect(for_sql.state, 4, 1))
    assert not rows.pending
    assert values(load_sql(rows.stored(), is_caching=True)[0].channels["foo"]) == values(Channel(2, "foo", UNLIMITED))


@pytest.mark.spec("O700")
def test_kept_extension_values_pass_to_a_recreated_channel(tmp_path):
    for_lmdb, for_sql, (rows, tables) = Machine(*SETUP), Machine(*SETUP), begin()
    environment = open_environment(tmp_path, StoreIdentity("c", "a", "i"), is_synced=False)
    deletion = [SetExtensionState(1, "kept.a", b"1"), SetExtensionState(1, "b", b"2"), DeleteChannel(1)]
    for index, (operations, kept) in enumerate([(deletion, {1}), ([CreateChannel(2, "foo", UNLIMITED)], set())], 3):
        assert not any([*for_lmdb.apply(*operations), *for_sql.apply(*operations)])
        if kept:
            note_all_changed(for_sql.state)  # as in a snapshot
        write(environment, collect(for_lmdb.state, index, 1))
        rows.write(tables.collect(for_sql.state, index, 1))
        for state in (for_lmdb.state, load_lmdb(environment)[0], load_sql(rows.stored(), is_caching=True)[0]):
            assert (extension_state.values_of(state, "foo"), {*state.kept_records}) == ({"kept.a": b"1"}, kept)
    environment.close()


@pytest.mark.spec("O476", "O700")
def test_channel_move_transfers_every_part():
    donor, recipient = full().state, Machine(SETUP[0], ReceiveChannel(1, "foo", UNLIMITED, 2, "here"))
    source, copy = donor.channels["foo"], recipient.state.channels["foo"]
    recipient.publish(1, messages(2, 4))
    _, content = channel_moves.encode(donor, source)
    restoring = channel_moves.restoring_operations(copy, content)
    assert not any(recipient.apply(*restoring, *restoring, AdoptChannel(1, "there", 1, content)))
    same = STORED_FIELDS - {"limits", "subscription_ids", "group_ids"}
    assert values(copy, same) == values(source, same)
    for name in {*INDEXES} - CACHES - {"offered"}:
        assert len(getattr(recipient.state, name)) == len(getattr(donor, name))
    assert channel_moves.required_level(donor, source) == recipient.state.used_level == SetExtensionState.level
