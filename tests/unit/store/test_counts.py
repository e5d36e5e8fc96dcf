"""Tests how delivery counts and the count of lost messages are applied, stored and moved."""

import pytest

from store.entries.operations import (
    AdoptChannel,
    CloseSubscription,
    Limits,
    ReceiveChannel,
    Unsubscribe,
)
from store.entries.tallies import PAGE
from store.machine import channel_moves
from store.machine.state import Changes, Refusal
from store.sql.load import load
from store.sql.pending import COUNTS_SUBID
from tests.support.stores.databases import DRIVERS, created
from tests.support.tiers import slow
from tests.unit.store.builders import SETUP, Machine, append, log_entry, messages, opened, subscribe
from tests.unit.store.places import Tables
from tests.unit.store.progress_reports import LAST, both_kinds, counts, pending, report, sent
from tests.unit.store.sql.table_rows import begin


@both_kinds
def test_only_pending_messages_have_a_delivery_count(group):
    machine = pending(group)
    machine.apply(report(group, floor=1, acked=(5,), tallies=tuple((seq, seq) for seq in (11, 8, 7, 6, 5, 3, 2, 1))))
    assert counts(machine.state) == ({2: 2, 3: 3, 6: 6, 7: 7, 8: 8}, 0)
    machine.apply(report(group, floor=2, acked=(7,)))
    assert counts(machine.state) == ({3: 3, 6: 6, 8: 8}, 0)
    machine.apply(report(group, tallies=((3, 0), (6, 65535), (7, 1))))
    assert counts(machine.state) == ({6: 65535, 8: 8}, 0)


@both_kinds
def test_count_of_lost_messages_never_decreases(group):
    machine = pending(group)
    machine.apply(report(group, lost=4, tallies=((2, 1),)))
    machine.state.changes = Changes()
    machine.apply(report(group, lost=4, tallies=((2, 1),)), report(group, lost=3), report(group))
    assert isinstance(machine.one(report(group, floor=LAST + 1, lost=9, tallies=((2, 2),))), Refusal)
    assert counts(machine.state) == ({2: 1}, 4)
    assert not machine.state.changes.counts


@both_kinds
def test_delivery_counts_move_with_their_channel(group):
    machine = pending(group)
    machine.apply(report(group, lost=4, tallies=((2, 7),)))
    _, content = channel_moves.encode(machine.state, machine.state.channels["foo"])
    recipient = Machine(*SETUP, ReceiveChannel(2, "moved", Limits(0, 0, 0), LAST + 1, "there"))
    assert recipient.one(AdoptChannel(2, "here", 50, content)) is None
    assert counts(recipient.state, 50) == ({2: 7}, 4)


@both_kinds
@pytest.mark.parametrize("driver", ["lmdb", *slow(DRIVERS)])
def test_delivery_counts_survive_a_restart(driver, group, tmp_path):
    place = tmp_path if driver == "lmdb" else Tables(driver, created(driver))
    operation, block = append(1, 1, messages(1, LAST))
    with opened(place) as (store, _):
        store.apply([log_entry(1, [*SETUP, operation, subscribe(1, queue_group=group), sent(group)], [block])])
    steps = [
        (report(group, tallies=((2, 1), (4, 300))), ({2: 1, 4: 300}, 0)),
        (report(group, lost=6), ({2: 1, 4: 300}, 6)),
        (report(group, floor=2), ({4: 300}, 6)),
        (report(group, acked=(4,), lost=7), ({}, 7)),
    ]
    for index, (change, expected) in enumerate(steps, 2):
        with opened(place) as (store, _):
            store.apply([log_entry(index, [change])])
        with opened(place) as (store, _):
            assert counts(store.state) == expected


@pytest.mark.spec("O743")
@pytest.mark.parametrize("driver", ["lmdb", *slow(DRIVERS)])
def test_highest_total_max_inflight_of_a_queue_group_survives_a_restart(driver, tmp_path):
    """When a durable queue group is migrated to JetStream, this total becomes the consumer's `max_ack_pending`.

    The queue members are stopped before the migration, and the server may restart in the meantime.
    """
    place = tmp_path if driver == "lmdb" else Tables(driver, created(driver))
    members = [subscribe(number, durable="d", queue_group="g") for number in (1, 2)]
    for index, operations in enumerate(([*SETUP, *members], [CloseSubscription(1)], [CloseSubscription(2)]), 1):
        with opened(place) as (store, _):
            store.apply([log_entry(index, operations)])
    with opened(place) as (store, _):
        assert store.state.groups[1].peak_in_flight == sum(member.max_in_flight for member in members)


@both_kinds
def test_sql_writes_only_the_changed_page_of_counts(group):
    machine, (_, tables) = pending(group, 3 * PAGE), begin()
    machine.apply(report(group, tallies=tuple((seq, 1) for seq in range(1, 3 * PAGE))))
    rows = [row for row in tables.collect(machine.state, 1, 1).pending.rows if row[0] > COUNTS_SUBID]
    assert [len(row[4]) < 65536 for row in rows] == [True] * 3
    machine.apply(report(group, tallies=((PAGE, 2),)))
    changes = tables.collect(machine.state, 2, 1).pending
    assert (len(changes.rows), changes.acked) == (1, {COUNTS_SUBID + 1: [changes.rows[0][2]]})


@both_kinds
def test_sql_rows_of_delivery_counts_are_deleted_with_their_subscription_or_after_the_next_start(group):
    """An earlier release does not know these rows, and leaves them behind when it removes a subscription."""
    machine, (rows, tables) = pending(group), begin()
    machine.apply(report(group, lost=4, tallies=((2, 7),)))
    rows.write(tables.collect(machine.state, 1, 1))
    left = {key: row for key, row in rows.pending.items() if key[0] > COUNTS_SUBID}
    machine.apply(Unsubscribe(1))
    rows.write(tables.collect(machine.state, 2, 1))
    assert (len(left), rows.pending) == (2, {})
    rows.pending = left
    state, tables = load(rows.stored(), is_caching=True)
    rows.write(tables.collect(state, 3, 1))
    assert rows.pending == {}
