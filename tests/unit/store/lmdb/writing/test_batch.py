"""The contents of a batch, and how blocks are grouped."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from store.constants import BLOCK_MAX_BYTES
from store.entries import block, message
from store.entries.block import runs
from store.entries.operations import CloseClient, CreateChannel, DeleteChannel, Expire, Progress, Unsubscribe
from store.lmdb import layout
from store.lmdb.writing.batch import PART, REMOVED, Collector, collect
from store.machine.channel_parts import note_all_changed
from tests.support.effort import sized
from tests.unit.store.builders import SETUP, UNLIMITED, Machine, messages, subscribe
from tests.unit.store.random_log import RandomLog


def keys(batch, name):
    return {key: record != REMOVED for key, record in batch.records[name]}


def ids(*numbers, there=True):
    return {layout.ID_KEY.pack(number): there for number in numbers}


def test_batch_contains_only_the_changes_since_the_last_one():
    machine = Machine(*SETUP, CreateChannel(2, "bar", UNLIMITED), subscribe(1), subscribe(2))
    batch = collect(machine.state, 1, 1)
    assert (batch.index, batch.term) == (1, 1)
    assert set(keys(batch, layout.META)) == {layout.APPLIED_KEY, layout.CLUSTER_KEY}
    assert keys(batch, layout.CHANNELS) == ids(1, 2)
    assert keys(batch, layout.CLIENTS) == ids(1)
    assert keys(batch, layout.SUBSCRIPTIONS) == keys(batch, layout.PROGRESS) == ids(1, 2)
    machine.publish(1, messages(1, 3))
    machine.apply(Progress(1, 3, 1, ()))
    batch = collect(machine.state, 3, 2)
    assert set(keys(batch, layout.META)) == {layout.APPLIED_KEY}
    assert keys(batch, layout.CHANNELS) == ids(1)
    assert keys(batch, layout.SUBSCRIPTIONS) == keys(batch, layout.CLIENTS) == {}
    assert keys(batch, layout.PROGRESS) == ids(1)
    assert [first for first, _ in batch.blocks[1]] == [1]
    batch = collect(machine.state, 4, 2)
    assert [len(items) for items in batch.records.values()] == [1, 0, 0, 0, 0, 0, 0]
    assert (batch.blocks, batch.block_bytes) == ({}, 0)


def test_removed_records_become_deletions():
    machine = Machine(*SETUP, subscribe(1))
    collect(machine.state, 1, 1)
    machine.publish(1, messages(1, 3))
    machine.apply(subscribe(2), Unsubscribe(1), DeleteChannel(1), CloseClient("me"))
    batch = collect(machine.state, 3, 1)
    assert keys(batch, layout.CHANNELS) == keys(batch, layout.CLIENTS) == ids(1, there=False)
    assert keys(batch, layout.SUBSCRIPTIONS) == keys(batch, layout.PROGRESS) == ids(1, 2, there=False)
    assert (batch.deleted_channels, batch.first_seqs, batch.blocks) == ([1], [], {})
    assert batch.block_bytes > 0  # deleted blocks count as pending until this batch is written


@pytest.mark.slow
@settings(max_examples=sized(routine=25, full=100))
@given(st.randoms(use_true_random=False), st.integers(1, 5))
def test_collecting_in_parts_writes_the_same_records(random, part):
    log, collector, stored = RandomLog(random), Collector(part), {}
    state = log.machine.state
    for index in range(1, 40):
        log.extend(1)
        for _ in range(random.randint(0, 3)):
            collector.collect_part(state)
        if not random.randrange(5):
            write(stored, collector.collect(state, index, 1))
    write(stored, collector.collect(state, 40, 1))
    note_all_changed(state)
    expected = {}
    write(expected, collect(state, 40, 1))
    assert stored == expected


def write(stored, batch):
    for name, items in batch.records.items():
        for key, record in items:
            stored[name, key] = record
            if record == REMOVED:
                del stored[name, key]
    assert {layout.ID_KEY.pack(number) for number in batch.deleted_channels} == {
        key for key, record in batch.records[layout.CHANNELS] if record == REMOVED
    }


def test_changed_records_are_serialized_ahead_of_a_transaction_only_if_there_are_many():
    """Serializing records in advance spreads the work of a large transaction over time.

    With few records the effort is usually wasted, because most of them change again before the transaction starts.
    """
    machine = Machine(*SETUP, *(subscribe(number) for number in range(1, 2 * PART)))
    collector, changes = Collector(), machine.state.changes
    before = changes.record_count
    left = []
    while collector.collect_part(machine.state):
        left.append(changes.record_count)
    assert left == [before - PART, before - 2 * PART, before - 3 * PART]
    assert changes.record_count == PART


@pytest.mark.parametrize(("first_seq", "written"), [(6, [4, 7]), (10, [])])
def test_blocks_without_live_messages_are_not_written(first_seq, written):
    machine = Machine(*SETUP)
    for first in (1, 4, 7):
        machine.publish(1, messages(first, 3))
    machine.apply(Expire(1, first_seq))
    batch = collect(machine.state, 5, 1)
    assert [first for first, _ in batch.blocks.get(1, [])] == written
    assert batch.first_seqs == [(1, first_seq)]


@given(st.lists(st.integers(1, 30_000), min_size=1, max_size=20))
def test_blocks_are_grouped_in_order_up_to_the_size_limit(sizes):
    stored = [block.encode([b"x" * size, b"y"]) for size in sizes]
    found = list(runs(stored))
    assert [data for _, run in found for data in run] == stored
    merged = []
    for start, run in found:
        assert stored[start] is run[0]
        merged.append(block.merge(run))
        assert len(run) == 1 or len(merged[-1]) <= BLOCK_MAX_BYTES
    for (_, run), following in zip(found, merged[1:], strict=False):
        assert len(block.merge([*run, following])) > BLOCK_MAX_BYTES or len(following) > len(run[0])


def test_block_larger_than_the_limit_is_not_merged():
    blocks = [block.encode([b"a"]), block.encode([b"b" * BLOCK_MAX_BYTES]), block.encode([b"c"])]
    assert [len(run) for _, run in runs(blocks)] == [1, 1, 1]


@pytest.mark.parametrize(("extra", "groups"), [(0, 1), (1, 2)])
def test_group_may_reach_the_size_limit_exactly(extra, groups):
    rest = BLOCK_MAX_BYTES - block.encoded_bytes(2, 10)
    blocks = [block.encode([b"a" * 10]), block.encode([b"b" * (rest + extra)])]
    assert len(list(runs(blocks))) == groups


def test_placeholders_for_lost_messages_do_not_share_a_block_with_intact_messages():
    """A repair replaces lost messages with placeholders, and a reader skips a block of them as a whole."""
    lost, intact = block.encode([message.lost(1)]), block.encode([b"a"])
    assert list(runs([intact, lost, lost, intact, intact])) == [(0, [intact]), (1, [lost, lost]), (3, [intact, intact])]


def test_removed_subscriptions_are_freed_gradually():
    machine = Machine(*SETUP, *(subscribe(number) for number in range(1, 21)), CloseClient("me"))
    assert Collector(10).collect_part(machine.state)
    assert 0 < len(machine.state.changes.removed) < 20
