"""Redelivery delays of subscriptions and queue groups: how they are applied, stored and moved."""

import pytest

from store.entries.operations import AdoptChannel, CloseSubscription, Limits, ReceiveChannel, SetDelays, Unsubscribe
from store.entries.tallies import DELAY_PAGE
from store.machine import channel_moves, refusals, subscribers
from store.machine.state import Changes
from store.sql.load import load
from store.sql.pending import DELAYS_SUBID
from tests.support.stores.databases import DRIVERS, created
from tests.support.tiers import slow
from tests.unit.store.builders import SETUP, Machine, append, log_entry, messages, opened, subscribe
from tests.unit.store.places import Tables
from tests.unit.store.progress_reports import LAST, both_kinds, counts, pending, report, sent
from tests.unit.store.sql.table_rows import begin

LARGEST = 2**64 - 1


def delays(state, number=1, last=LAST):
    record = state.groups.get(number) or state.subscriptions[number]
    return {seq: record.delays.at(seq) for seq in range(last + 2) if record.delays.at(seq)}


@both_kinds
def test_only_pending_messages_have_a_redelivery_delay(group):
    machine = pending(group)
    machine.apply(report(group, floor=1, acked=(5,)), SetDelays(1, tuple((seq, seq) for seq in (11, 8, 7, 5, 3, 2, 1))))
    assert delays(machine.state) == {2: 2, 3: 3, 7: 7, 8: 8}
    machine.apply(report(group, floor=2, acked=(7,)))
    assert delays(machine.state) == {3: 3, 8: 8}
    machine.apply(SetDelays(1, ((3, 0), (8, LARGEST))))
    machine.state.changes = Changes()
    machine.apply(SetDelays(1, ((3, 0), (8, LARGEST))), report(group))
    assert (delays(machine.state), machine.state.changes.counts) == ({8: LARGEST}, set())


def test_delays_cannot_be_set_on_an_individual_queue_member():
    machine = pending("g")
    machine.apply(subscribe(2, durable="d", queue_group="g"))
    assert machine.apply(SetDelays(2, ((1, 1),)), SetDelays(3, ())) == [refusals.INVALID_SUBSCRIPTION] * 2


@both_kinds
def test_delays_are_kept_while_a_durable_is_offline(group):
    machine = pending(group)
    machine.apply(SetDelays(1, ((2, 7),)), CloseSubscription(1), SetDelays(1, ((3, 8),)))
    assert machine.one(subscribe(2 if group else 1, durable="d", queue_group=group)) is None
    assert delays(machine.state) == {2: 7, 3: 8}


@both_kinds
def test_records_without_delays_are_unchanged(group):
    machine = pending(group)
    record = machine.state.groups[1] if group else machine.state.subscriptions[1]
    encode = subscribers.encode_group if group else subscribers.encode_subscription
    machine.apply(SetDelays(1, ((2, 7),)))
    with_delay = encode(record)
    machine.apply(report(group, floor=2))
    assert with_delay == encode(record) + (b"\x4a\x1c" if group else b"\x82\x01\x1c") + with_delay[-28:]


@pytest.mark.spec("O698")
@both_kinds
@pytest.mark.parametrize("is_used", [False, True])
def test_moved_channel_keeps_redelivery_delays_only_if_the_recipient_already_uses_delays(group, is_used):
    """Older releases do not support redelivery delays.

    If the cluster group that receives the channel has never stored a delay, it may still have a node of such a release.
    """
    machine = pending(group)
    assert not channel_moves.needs_level_6(channel_moves.encode(machine.state, machine.state.channels["foo"])[1])
    machine.apply(SetDelays(1, ((2, 7),)))
    _, content = channel_moves.encode(machine.state, machine.state.channels["foo"])
    assert channel_moves.needs_level_6(content)
    recipient = Machine(*SETUP, ReceiveChannel(2, "moved", Limits(0, 0, 0), LAST + 1, "there"))
    if is_used:
        recipient.one(SetDelays(0, ()))
    assert recipient.one(AdoptChannel(2, "here", 50, content, epoch=2)) is None
    assert (delays(recipient.state, 50), recipient.state.used_level) == (({2: 7}, 6) if is_used else ({}, 4))


@pytest.mark.spec("O697")
@both_kinds
@pytest.mark.parametrize("driver", ["lmdb", *slow(DRIVERS)])
def test_redelivery_delays_survive_a_restart(driver, group, tmp_path):
    """The delays in this test exceed the 64 KiB of one MySQL column."""
    place, last = tmp_path if driver == "lmdb" else Tables(driver, created(driver)), 3 * DELAY_PAGE
    operation, block = append(1, 1, messages(1, last, size=0))
    with opened(place) as (store, _):
        store.apply([log_entry(1, [*SETUP, operation, subscribe(1, queue_group=group), sent(group, last)], [block])])
    every = {seq: LARGEST - seq for seq in range(1, last + 1)}
    steps = [
        (SetDelays(1, tuple(every.items())), every),
        (report(group, floor=last - 1, lost=3), {last: every[last]}),
        (SetDelays(1, ((last, 0),)), {}),
    ]
    for index, (change, expected) in enumerate(steps, 2):
        with opened(place) as (store, _):
            store.apply([log_entry(index, [change])])
        with opened(place) as (store, _):
            assert (delays(store.state, last=last), store.state.used_level) == (expected, 6)
            assert counts(store.state) == ({}, 3 if index > 2 else 0)


@both_kinds
def test_sql_writes_only_the_changed_page_and_deletes_it_with_its_owner(group):
    machine, (rows, tables) = pending(group, DELAY_PAGE), begin()
    machine.apply(report(group, tallies=((2, 7),)), SetDelays(1, ((2, 1), (DELAY_PAGE, 1))))
    rows.write(tables.collect(machine.state, 1, 1))
    state, tables = load(rows.stored(), is_caching=True)
    machine.state = state
    machine.apply(SetDelays(1, ((3, 1),)))
    batch = tables.collect(state, 2, 1)
    assert ([row[:2] for row in batch.pending.rows], batch.pending.acked) == (
        [(DELAYS_SUBID + 1, 2)],
        {DELAYS_SUBID + 1: [2]},
    )
    rows.write(batch)
    machine.apply(Unsubscribe(1))
    rows.write(tables.collect(state, 3, 1))
    assert rows.pending == {}
