"""Reading blocks from LMDB, and reporting damage."""

import pytest

from store.entries import block
from store.errors import CorruptionError
from store.lmdb import layout
from store.lmdb.backend import LmdbBackend
from store.lmdb.environment import StoreIdentity, open_environment
from store.lmdb.reading.reader import CommitReader
from store.machine.state import State
from tests.unit.store.builders import messages


@pytest.fixture
def environment(tmp_path):
    """Yield an environment in which channel 2 has the blocks 5-9 and 10-12, and channel 4 has 1-3."""
    environment = open_environment(tmp_path, StoreIdentity("c", "n", "i"), is_synced=False)
    with environment.handle.begin(write=True) as transaction:
        for channel_id, first_seq, count in ((2, 5, 5), (2, 10, 3), (4, 1, 3)):
            transaction.put(
                layout.MESSAGE_KEY.pack(channel_id, first_seq),
                block.encode(messages(first_seq, count)),
                db=environment.databases[layout.MESSAGES],
            )
    yield environment
    environment.close()


def damage(environment, key, change):
    database = environment.databases[layout.MESSAGES]
    with environment.handle.begin(write=True) as transaction:
        transaction.put(key, change(transaction.get(key, db=database)), db=database)


@pytest.mark.parametrize(
    ("channel_id", "seq", "first_seq"),
    [(2, 5, 5), (2, 7, 5), (2, 9, 5), (2, 10, 10), (2, 12, 10), (4, 1, 1), (4, 3, 1)],
)
def test_block_that_holds_a_sequence_is_found(environment, channel_id, seq, first_seq):
    found_first, data = CommitReader(environment).block_at(channel_id, seq)
    assert found_first == first_seq
    assert block.split(data)[seq - first_seq] == messages(seq, 1)[0]


@pytest.mark.parametrize(("channel_id", "seq"), [(1, 1), (2, 4), (2, 13), (3, 1), (4, 4), (5, 1)])
def test_missing_block_is_reported_as_corruption(environment, channel_id, seq):
    with pytest.raises(CorruptionError, match=f"^channel {channel_id}, sequence {seq} is damaged: expected a block"):
        CommitReader(environment).block_at(channel_id, seq)


def test_reading_from_an_empty_store_is_reported_as_corruption(tmp_path):
    environment = open_environment(tmp_path, StoreIdentity("c", "n", "i"), is_synced=False)
    with pytest.raises(CorruptionError, match="found none"):
        CommitReader(environment).block_at(1, 1)
    environment.close()


@pytest.mark.spec("O534")
@pytest.mark.parametrize(
    "change",
    [
        lambda data: data[:-1] + bytes([data[-1] ^ 1]),
        lambda data: data[:-1],
        lambda data: data[:3],
        lambda _: bytes(99),
    ],
    ids=["flipped bit", "cut", "very short", "zeros"],
)
def test_damaged_block_is_reported_and_other_blocks_stay_readable(environment, change):
    damage(environment, layout.MESSAGE_KEY.pack(2, 5), change)
    reader = CommitReader(environment)
    with pytest.raises(CorruptionError, match=r"^channel 2, sequence 7 is damaged: expected"):
        reader.block_at(2, 7)
    assert reader.block_at(2, 10)[0] == 10


def test_message_lengths_of_a_block_are_read_and_verified(environment):
    expected = [len(encoded) for encoded in messages(5, 5)]
    assert CommitReader(environment).lengths_at(2, 7) == (5, expected)
    damage(environment, layout.MESSAGE_KEY.pack(2, 5), lambda data: data[:9] + bytes([data[9] ^ 1]) + data[10:])
    for seq in (7, 4):
        with pytest.raises(CorruptionError, match=rf"^channel 2, sequence {seq} is damaged: expected"):
            CommitReader(environment).lengths_at(2, seq)


def test_read_transaction_is_open_only_on_the_latest_commit(environment):
    """A read transaction on an older commit would keep LMDB from reusing pages."""
    backend = LmdbBackend(environment, None)
    for index in range(1, 4):
        backend.block_at(2, 5)
        with pytest.raises(CorruptionError):
            backend.block_at(9, 9)
        backend.collect(State(), index, 1).commit()
        readers = {line.split()[-1] for line in environment.handle.readers().splitlines()[1:]}
        assert readers - {"-"} == {str(environment.handle.info()["last_txnid"])}


def test_limits_can_remove_a_block_with_a_damaged_sequence_but_not_one_under_a_wrong_key(environment):
    key, expected = layout.MESSAGE_KEY.pack(2, 5), [len(encoded) for encoded in messages(5, 5)]
    damage(environment, key, lambda data: data.replace(b"\x08\x05\x12", b"\x08\x07\x12"))
    assert CommitReader(environment).lengths_at(2, 7) == (5, expected)
    with pytest.raises(CorruptionError, match="checksum"):
        CommitReader(environment).block_at(2, 5)
    damage(environment, key, lambda _: block.encode(messages(7, 5)))
    with pytest.raises(CorruptionError, match="expected message 5, found message 7"):
        CommitReader(environment).lengths_at(2, 7)
