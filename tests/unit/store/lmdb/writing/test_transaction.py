"""After a transaction, blocks are merged, and no dead blocks or records of deleted channels remain."""

from unittest.mock import Mock

import lmdb
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from store.constants import BLOCK_MAX_BYTES, BLOCK_SMALL_BYTES
from store.entries import block
from store.entries.operations import CreateChannel, DeleteChannel, Expire, Limits
from store.lmdb import layout
from store.lmdb.environment import Environment, StoreIdentity, open_environment
from store.lmdb.reading.load import load
from store.lmdb.reading.reader import CommitReader
from store.lmdb.reading.tree import Tree
from store.lmdb.writing.batch import collect
from store.lmdb.writing.deletion import Deletions
from store.lmdb.writing.splicing import write_splices
from store.lmdb.writing.transaction import write
from store.machine.state import Splice
from tests.unit.store.builders import SETUP, UNLIMITED, Machine, messages

IDENTITY = StoreIdentity("c", "n", "i")


class Written(Machine):
    """A state machine whose changes are written to an LMDB environment."""

    def __init__(self, directory):
        super().__init__(*SETUP, CreateChannel(2, "bar", UNLIMITED))
        self.environment = open_environment(directory, IDENTITY, is_synced=False, is_random=True)
        self.write()

    def write(self):
        write(self.environment, collect(self.state, self.index, 1))

    def blocks(self, channel_id=1):
        """Return the first sequence, message count and size of each stored block."""
        with self.environment.handle.begin() as transaction:
            items = list(transaction.cursor(self.environment.databases[layout.MESSAGES]))
        found = [(layout.MESSAGE_KEY.unpack(key), value) for key, value in items]
        for _, value in found:
            block.verify(value)
        return [(key[1], block.count(value), len(value)) for key, value in found if key[0] == channel_id]


@pytest.fixture
def written(tmp_path):
    machine = Written(tmp_path)
    yield machine
    machine.environment.close()


def test_small_blocks_of_a_channel_in_one_batch_are_merged(written):
    for seq in range(1, 6):
        written.publish(1, messages(seq, 1))
        written.publish(2, messages(seq, 1))
    written.write()
    assert [found[:2] for found in written.blocks()] == [(1, 5)]
    assert [found[:2] for found in written.blocks(2)] == [(1, 5)]


@pytest.mark.linux
def test_small_last_block_is_extended_by_later_transactions(written):
    number = 60
    for seq in range(1, number + 1):
        written.publish(1, messages(seq, 1, size=300))
        written.write()
    found = written.blocks()
    assert sum(count for _, count, _ in found) == number
    assert len(found) == number * len(messages(1, 1, size=300)[0]) // BLOCK_SMALL_BYTES + 1
    assert all(BLOCK_SMALL_BYTES <= size < 2 * BLOCK_SMALL_BYTES for _, _, size in found[:-1])


def test_small_last_block_is_not_rewritten_for_a_large_one(written):
    for first_seq, count in ((1, 1), (2, BLOCK_SMALL_BYTES // 300)):
        written.publish(1, messages(first_seq, count, size=300))
        written.write()
    assert [first_seq for first_seq, _, _ in written.blocks()] == [1, 2]


@pytest.mark.linux
@pytest.mark.parametrize(("channel_ids", "first_seqs"), [([1], [1]), ([1, 2], [1, 3])])
def test_channels_share_one_memory_budget_for_extending_blocks(written, monkeypatch, channel_ids, first_seqs):
    monkeypatch.setattr("store.lmdb.writing.joining.REWRITE_MAX_BYTES", 1000)
    for first_seq, count in ((1, 2), (3, 1)):
        for channel_id in channel_ids:
            written.publish(channel_id, messages(first_seq, count, size=300))
        written.write()
    assert [first_seq for first_seq, _, _ in written.blocks()] == first_seqs


def test_merged_blocks_stay_within_the_size_limit(written):
    for seq in range(1, 12):
        written.publish(1, messages(seq, 1, size=20_000))
    written.write()
    assert [count for _, count, _ in written.blocks()] == [3, 3, 3, 2]
    assert all(size <= BLOCK_MAX_BYTES for _, _, size in written.blocks())


def test_new_messages_are_not_merged_into_a_corrupt_last_block(written):
    """Merging would give the damaged data a valid checksum."""
    written.publish(1, messages(1, 1))
    written.write()
    key = layout.MESSAGE_KEY.pack(1, 1)
    database = written.environment.databases[layout.MESSAGES]
    with written.environment.handle.begin(write=True) as transaction:
        damaged = bytearray(transaction.get(key, db=database))
        damaged[-1] ^= 1
        transaction.put(key, bytes(damaged), db=database)
    written.publish(1, messages(2, 1))
    written.write()
    with written.environment.handle.begin() as transaction:
        assert transaction.get(key, db=database) == bytes(damaged)
        assert block.count(transaction.get(layout.MESSAGE_KEY.pack(1, 2), db=database)) == 1


def test_new_messages_are_not_merged_into_a_block_across_a_sequence_gap(written):
    """Merging across a missing block would change the sequences of the messages."""
    for seq in (1, 2):
        written.publish(1, messages(seq, 1, size=9000))
        written.write()
    with written.environment.handle.begin(write=True) as transaction:
        database = written.environment.databases[layout.MESSAGES]
        transaction.put(layout.MESSAGE_KEY.pack(1, 1), block.encode(messages(1, 1)), db=database)
        transaction.delete(layout.MESSAGE_KEY.pack(1, 2), db=database)
    written.publish(1, messages(3, 1))
    written.write()
    assert [found[:2] for found in written.blocks()] == [(1, 1), (3, 1)]


def test_block_is_deleted_once_all_its_messages_are_removed(written):
    for first in (1, 21, 41):
        written.publish(1, messages(first, 20, size=3000))
        written.publish(2, messages(first, 20, size=3000))
    written.write()
    assert [first for first, _, _ in written.blocks()] == [1, 21, 41]
    written.apply(Expire(1, 21))
    written.apply(Expire(2, 30))
    written.write()
    assert [first for first, _, _ in written.blocks()] == [21, 41]
    assert [first for first, _, _ in written.blocks(2)] == [21, 41]
    written.apply(Expire(1, 61))
    written.write()
    assert written.blocks() == []


def test_deleted_channel_leaves_no_messages_or_records(written):
    written.publish(1, messages(1, 20, size=5000))
    written.publish(2, messages(1, 2))
    written.write()
    written.apply(DeleteChannel(1), CreateChannel(3, "foo", UNLIMITED))
    written.publish(3, messages(1, 1))
    written.write()
    assert written.blocks() == []
    assert [found[:2] for found in written.blocks(2)] == [(1, 2)]
    assert [found[:2] for found in written.blocks(3)] == [(1, 1)]
    state, index, _ = load(written.environment)
    assert sorted(state.channels_by_id) == [2, 3]
    assert index == written.index


@settings(max_examples=40)
@given(st.lists(st.tuples(st.integers(1, 30), st.integers(0, 4000), st.booleans()), max_size=20), st.integers(0, 40))
def test_every_live_message_is_found_after_any_merges_and_deletions(tmp_path_factory, steps, max_msgs):
    written = Written(tmp_path_factory.mktemp("store"))
    written.apply(CreateChannel(3, "baz", Limits(max_msgs, 0, 0)))
    channel = written.state.channels["baz"]
    sent = {}
    for number, size, is_written in steps:
        content = messages(channel.last_seq + 1, number, size=size)
        sent.update(enumerate(content, channel.last_seq + 1))
        written.publish(3, content)
        written.publish(1, messages(written.state.channels["foo"].last_seq + 1, 1))
        if is_written:
            written.write()
    written.write()
    reader = CommitReader(written.environment)
    for seq in range(channel.first_seq, channel.last_seq + 1):
        first_seq, data = reader.block_at(3, seq)
        assert block.split(data)[seq - first_seq] == sent[seq]
    assert all(first + count > channel.first_seq for first, count, _ in written.blocks(3))
    written.environment.close()


@pytest.mark.parametrize(
    ("splice", "expected"),
    [
        (Splice(1, range(11, 14), block.encode(messages(11, 3))), [(1, 10), (11, 3)]),
        (Splice(1, range(1, 11)), []),
        (Splice(1, range(1, 4)), [(4, 7)]),
        (Splice(1, range(4, 7)), [(1, 3), (7, 4)]),
        (Splice(1, range(11, 20)), [(1, 10)]),
        (Splice(2, range(1, 11)), [(1, 10)]),
    ],
)
def test_splice_inserts_or_deletes_only_its_own_messages(written, splice, expected):
    written.publish(1, messages(1, 10))
    written.write()
    environment = written.environment
    with environment.handle.begin(environment.databases[layout.MESSAGES], write=True) as transaction:
        write_splices(transaction.cursor(), [splice], environment)
        contents = [block.split(value) for _, value in transaction.cursor()]
    assert [found[:2] for found in written.blocks()] == expected
    assert contents == [messages(first, count) for first, count in expected]


@pytest.mark.linux
@pytest.mark.parametrize(("budget", "left", "finished"), [(2, (2, 4), []), (5, (1, 3), [1]), (9, (1, 1), [1, 2])])
def test_deletion_of_dead_blocks_has_one_budget_for_all_channels(written, budget, left, finished):
    for seq in range(1, 5):
        for channel_id in (1, 2):
            written.publish(channel_id, messages(seq, 1, size=BLOCK_MAX_BYTES))
    written.write()
    deletions = Deletions()
    deletions.add([(1, 4), (2, 4)])
    environment = written.environment
    with environment.view() as view, environment.handle.begin(write=True) as transaction:
        cursor = transaction.cursor(environment.databases[layout.MESSAGES])
        assert deletions.step(Tree(environment, view), cursor, budget)[1] == finished
    assert (len(written.blocks(1)), len(written.blocks(2))) == left


def test_dead_block_that_the_transaction_has_already_deleted_costs_no_live_one(written):
    for seq in range(1, 4):
        written.publish(1, messages(seq, 1, size=BLOCK_MAX_BYTES))
    written.write()
    deletions = Deletions()
    deletions.add([(1, 3)])
    environment = written.environment
    table = environment.databases[layout.MESSAGES]
    with environment.view() as view, environment.handle.begin(table, write=True) as transaction:
        transaction.delete(layout.MESSAGE_KEY.pack(1, 2))
        deleted, _ = deletions.step(Tree(environment, view), transaction.cursor(), 9)
    assert deleted == [layout.MESSAGE_KEY.pack(1, 1)]
    assert [found[:2] for found in written.blocks()] == [(3, 1)]


@pytest.mark.parametrize(
    ("free_bytes", "kind", "text"), [(0, OSError, "No space left"), (1 << 40, lmdb.Error, "Input/output")]
)
def test_io_error_is_reported_as_a_full_disk_only_if_the_disk_is_full(written, monkeypatch, free_bytes, kind, text):
    monkeypatch.setattr("store.lmdb.writing.transaction._write", Mock(side_effect=lmdb.Error("Input/output error")))
    monkeypatch.setattr(Environment, "disk_free_bytes", lambda _: free_bytes)
    with pytest.raises(kind, match=text):
        written.write()


def test_cursor_error_that_the_binding_wraps_is_raised_as_an_lmdb_error(written, monkeypatch):
    wrapped = SystemError()
    wrapped.__cause__ = lmdb.CorruptedError("bad page")
    monkeypatch.setattr("store.lmdb.writing.transaction._write", Mock(side_effect=wrapped))
    with pytest.raises(lmdb.CorruptedError):
        written.write()
