"""Covers store/original/slice_index.py: the original server's index determines which messages a slice contains."""

import zlib

import pytest

from store.errors import CorruptionError
from store.original.messages import MessageReader
from store.original.slice_index import SliceIndex
from tests.support.original.store import OriginalStore, message, record

CHANNEL = "foo"
INTACT = record(message(5, CHANNEL, b"other")) + record(message(6, CHANNEL, b"other"))


@pytest.fixture
def channel(tmp_path):
    """Return a channel with the messages 1 to 4 in one slice."""
    return OriginalStore(tmp_path).channel(CHANNEL).slice(1, seqs=range(1, 5))


def index_of(channel):
    """Return the index, or None if it is unusable, and the content of the slice."""
    messages = (channel.directory / "msgs.1.dat").read_bytes()
    return SliceIndex.of((channel.directory / "msgs.1.idx").read_bytes(), messages, zlib.crc32), messages


def read(channel, **options):
    """Read the slice, and return the messages by sequence and the reader."""
    index, messages = index_of(channel)
    reader = MessageReader(CHANNEL, zlib.crc32, **options)
    found = {}
    for run in reader.read(messages, "msgs.1.dat", index):
        found |= dict(enumerate(run.messages, run.first_seq))
    return found, reader


@pytest.mark.slow
@pytest.mark.parametrize("options", [{}, {"decrypt": lambda payload: payload}, {"is_salvaging": True}])
@pytest.mark.parametrize("left", [bytes(1), bytes(5000), INTACT, INTACT[:-1], INTACT + bytes(9), b"torn"])
def test_unfinished_write_in_the_middle_of_a_message_file_is_skipped(channel, left, options):
    """After a crash the original server appends after the unfinished write, and reuses its sequences."""
    channel.unindexed(1, left).slice(1, seqs=range(5, 8)).unindexed(1, left).slice(1, seqs=range(8, 2000))
    found, reader = read(channel, **options)
    assert found == {seq: message(seq, CHANNEL) for seq in range(1, 2000)}
    assert reader.losses == []
    assert [f"skipped: {len(left)} bytes" in change.what for change in reader.changes] == [True, True]


def test_complete_messages_missing_from_the_index_file_are_kept_and_a_torn_one_is_skipped(channel):
    """The original server may have acknowledged the complete messages without fsync."""
    found, reader = read(channel.unindexed(1, INTACT + b"torn"))
    assert list(found) == [1, 2, 3, 4, 5, 6]
    assert [change.what.partition(" of")[0] for change in reader.changes] == ["skipped: 4 bytes"]


def test_damaged_message_that_is_in_the_index_counts_as_lost(channel):
    path = channel.directory / "msgs.1.dat"
    data = bytearray(path.read_bytes())
    data[60] ^= 1
    path.write_bytes(data)
    with pytest.raises(CorruptionError, match="is damaged"):
        read(channel)
    found, reader = read(channel, is_salvaging=True)
    assert (list(found), len(reader.losses), reader.changes) == ([1, 2, 3, 4], 2, [])


def test_index_with_sequence_gaps_is_searched(channel):
    index, _ = index_of(channel.slice(1, seqs=range(9, 12)))
    offsets = [index.offset(seq) for seq in range(13)]
    assert [seq for seq, offset in enumerate(offsets) if offset is not None] == [1, 2, 3, 4, 9, 10, 11]
    assert (index.first_seq, index.last_seq) == (1, 11)


@pytest.mark.parametrize(
    ("change", "is_usable"),
    [
        (lambda data: data, True),
        (lambda data: data + bytes(64), True),  # a file that was extended, and not written
        (lambda data: data[:-32], True),
        (lambda data: data[:-1], False),
        (lambda data: data[:-1] + bytes([data[-1] ^ 1]), False),
        (lambda data: data[:4], False),
        (lambda data: data[:2], False),
        (lambda _: b"", False),
    ],
)
def test_index_is_used_only_if_it_is_intact(channel, change, is_usable):
    path = channel.directory / "msgs.1.idx"
    path.write_bytes(change(path.read_bytes()))
    assert (index_of(channel)[0] is not None) == is_usable


def test_index_that_does_not_match_its_slice_is_ignored(channel):
    path = channel.directory / "msgs.1.dat"
    for data in (path.read_bytes()[:-1], path.read_bytes()[:20], b""):
        path.write_bytes(data)
        assert index_of(channel)[0] is None
