"""Finding messages by sequence and time, in memory and on disk."""

from unittest.mock import Mock

import pytest
from hypothesis import given
from hypothesis import strategies as st

from store.entries import block
from store.entries.operations import Limits
from store.errors import CorruptionError, GapError, InvariantError, StoreError, UnreadableError
from store.machine.reading import ENTRY_OVERHEAD_BYTES, PART_BYTES, SPLIT_OVERHEAD_BYTES, ChannelReader, ReadCursor
from store.machine.state import Channel
from store.machine.tail import Block, Tail
from tests.unit.store.builders import START_NS, UNLIMITED, message

SIZE = len(message(1))


class Disk:
    """A reader of blocks on disk that counts its reads."""

    def __init__(self):
        self.blocks = {}
        self.reads = 0

    def block_at(self, _channel_id, seq):
        self.reads += 1
        first_seq = max(first for first in self.blocks if first <= seq)
        return first_seq, self.blocks[first_seq]


def make(counts, *, first_seq=1, in_memory=0, times=None, primed=False):
    """Build a channel with blocks of `counts` messages. The last `in_memory` blocks are cached."""
    channel, disk, tail = Channel(1, "foo", Limits(0, 0, 0)), Disk(), Tail()
    for position, count in enumerate(counts):
        seqs = range(channel.last_seq + 1, channel.last_seq + count + 1)
        content = [message(seq, timestamp_ns=times[seq - 1] if times else START_NS + seq) for seq in seqs]
        data = block.encode(content)
        if position >= len(counts) - in_memory:
            tail.add(channel.tail, Block(1, seqs[0], count, len(data), data, content if primed else None, position))
        else:
            disk.blocks[seqs[0]] = data
        channel.last_seq += count
    channel.first_seq = first_seq
    channel.last_timestamp_ns = times[-1] if times else START_NS + channel.last_seq
    return channel, disk, ChannelReader(disk, lambda: None)


@given(
    st.lists(st.integers(1, 6), min_size=1, max_size=6),
    st.integers(0, 6),
    st.integers(0, 40),
    st.integers(1, 40),
    st.integers(0, 10 * SIZE),
    st.booleans(),
    st.data(),
)
def test_read_returns_consecutive_messages_within_the_limits_and_at_least_one(
    counts, in_memory, seq, max_count, max_bytes, primed, draw
):
    total = sum(counts)
    first_seq = draw.draw(st.integers(1, total + 1))
    channel, _, reading = make(counts, first_seq=first_seq, in_memory=min(in_memory, len(counts)), primed=primed)
    for _ in range(2):  # the second pass reads from the cache
        first, found = reading.read_messages(channel, seq, max_count, max_bytes)
        assert first == max(seq, first_seq)
        expected = [message(number, timestamp_ns=START_NS + number) for number in range(first, total + 1)][:max_count]
        while len(expected) > 1 and sum(map(len, expected)) > max_bytes:
            expected.pop()
        assert found == expected


def test_block_on_disk_is_read_once_for_consecutive_reads():
    channel, disk, reading = make([10, 10], in_memory=1)
    for seq in range(1, 11):
        reading.read_messages(channel, seq, 1, 1000)
    assert disk.reads == 1


@pytest.mark.parametrize("max_bytes", [1, 100_000])
@pytest.mark.parametrize("places", [[1, 21, 41, 61], [1, 1, 1, 1]])
def test_subscribers_read_each_block_once_whether_or_not_they_are_at_the_same_place(places, max_bytes):
    channel, disk, reading = make([10] * 8)
    cursors = {ReadCursor(): place for place in places}
    for step in range(20):
        for cursor, place in cursors.items():
            reading.read_messages(channel, place + step, 1, max_bytes, cursor)
    assert disk.reads == 2 * len(set(places))
    assert len(reading._cache) == len(set(places))


@given(st.lists(st.tuples(st.integers(0, 5), st.integers(1, 31))), st.integers(0, 6000))
def test_cache_stays_within_its_limit_however_the_cursors_move(reads, limit):
    channel, disk, _ = make([10, 1, 10, 10])
    reading = ChannelReader(disk, lambda: None, cache_max_bytes=limit)
    cursors = [None, *(ReadCursor() for _ in range(5))]
    for reader, seq in reads:
        found = reading.read_messages(channel, seq, 1, 100_000, cursors[reader])
        assert found == (seq, [message(seq, timestamp_ns=START_NS + seq)])
        assert sum(split.size for split in reading._cache.values()) == reading._cache_bytes <= limit


def test_block_cache_evicts_the_least_recently_used():
    channel, disk, _ = make([10, 10])
    block_bytes = ENTRY_OVERHEAD_BYTES + len(disk.blocks[1]) + 10 * SPLIT_OVERHEAD_BYTES
    reading = ChannelReader(disk, lambda: None, cache_max_bytes=2 * block_bytes)
    other = Channel(2, "bar", channel.limits, 1, 20)
    third = Channel(3, "baz", channel.limits, 1, 20)
    for one in (channel, other, channel, third):  # the least recently used block is evicted
        reading.read_messages(one, 1, 1, 1000)
    assert disk.reads == 3
    reading.read_messages(channel, 1, 1, 1000)
    assert disk.reads == 3
    reading.read_messages(other, 1, 1, 1000)
    assert disk.reads == 4


def with_room_for(blocks):
    """Return eight channels of two blocks with 500 messages each, their disk, and a reader that caches `blocks`."""
    channel, disk, _ = make([500, 500])
    channels = [Channel(number, f"c{number}", channel.limits, 1, 1000) for number in range(8)]
    for one in channels:
        one.total_bytes = 1000 * SIZE
    block_bytes = ENTRY_OVERHEAD_BYTES + len(disk.blocks[501]) + 500 * SPLIT_OVERHEAD_BYTES
    return channels, disk, ChannelReader(disk, lambda: None, cache_max_bytes=blocks * block_bytes)


def read_in_turns(reading, channels, window):
    """Read all messages with one cursor for each channel, `window` at a time, and check them."""
    expected = [message(seq, timestamp_ns=START_NS + seq) for seq in range(1, 1001)]
    cursors = [ReadCursor() for _ in channels]
    for start in range(0, 1000, window):
        for channel, cursor in zip(channels, cursors, strict=True):
            found = reading.read_messages(channel, start + 1, window, 1_000_000, cursor)
            assert found == (start + 1, expected[start : start + window])
            assert sum(split.size for split in reading._cache.values()) == reading._cache_bytes


@pytest.mark.parametrize("window", [1, 7])
def test_slow_readers_whose_blocks_do_not_all_fit_keep_a_part_each(window):
    channels, disk, reading = with_room_for(3)
    read_in_turns(reading, channels, window)
    assert disk.reads <= 20 * len(channels)


def test_lone_reader_reads_each_block_once_although_the_cache_is_full_of_unused_blocks():
    (channel, *others), disk, reading = with_room_for(3)
    for other in others:
        reading.read_messages(other, 1, 1, 1000)
    for _ in range(2):
        disk.reads = 0
        read_in_turns(reading, [channel], 1)
        assert disk.reads == 2


@pytest.mark.parametrize(("wanted_bytes", "is_whole"), [(PART_BYTES - 1, False), (PART_BYTES, True)])
def test_block_that_is_split_again_stays_whole_for_a_reader_with_a_large_window(wanted_bytes, is_whole):
    channels, _, reading = with_room_for(1)
    cursor = ReadCursor()
    for channel, reader in ((channels[0], cursor), (channels[1], None), (channels[0], cursor)):
        reading.read_messages(channel, 1, 500, wanted_bytes, reader)
    (cached,) = reading._cache.values()
    assert (len(cached.messages) == 500) == is_whole


@pytest.mark.spec("B220", "B221")
@pytest.mark.slow
@given(
    st.lists(st.integers(0, 30), min_size=1, max_size=30).map(sorted), st.integers(-1, 32), st.integers(0, 9), st.data()
)
def test_first_message_at_or_after_a_time_is_found(times, time_ns, in_memory, draw):
    counts = [min(4, len(times) - begin) for begin in range(0, len(times), 4)]
    first_seq = draw.draw(st.integers(1, len(times) + 1))
    channel, _, reading = make(counts, first_seq=first_seq, in_memory=min(in_memory, len(counts)), times=times)
    channel.last_timestamp_ns += draw.draw(st.integers(0, 2))  # may be later than the newest message
    expected = [seq for seq, time in enumerate(times, 1) if time >= time_ns and seq >= first_seq]
    assert reading.first_at_or_after(channel, time_ns) == (expected[0] if expected else len(times) + 1)


@pytest.mark.spec("B220")
def test_time_lookup_in_an_empty_channel_returns_the_next_sequence():
    channel, _, reading = make([1])
    channel.first_seq, channel.last_seq, channel.last_timestamp_ns = 1, 0, 0
    assert reading.first_at_or_after(channel, 0) == 1
    assert reading.read_messages(channel, 1, 10, 1000) == (1, [])


def test_timestamp_is_available_only_for_stored_messages():
    channel, _, reading = make([3, 3], first_seq=2, in_memory=1)
    assert [reading.timestamp_of(channel, seq) - START_NS for seq in range(2, 7)] == [2, 3, 4, 5, 6]
    for seq in (1, 7):
        with pytest.raises(InvariantError, match=f"timestamp of foo:{seq}: the channel has sequences 2 to 6"):
            reading.timestamp_of(channel, seq)


def test_undecodable_message_is_reported_with_channel_and_sequence():
    channel, disk, reading = make([2])
    disk.blocks[1] = block.encode([b"\xff\xff", b"\x08\x02"])
    with pytest.raises(CorruptionError, match=r"^channel foo, sequence 1 is damaged"):
        reading.timestamp_of(channel, 1)


@pytest.mark.spec("B238")
def test_messages_around_an_unreadable_block_are_read():
    channel, disk, reading = make([2, 2, 2])
    disk.blocks[3] = b"damaged"
    first, messages = reading.read_messages(channel, 1, 10, 10_000)
    assert (first, len(messages)) == (1, 2)
    with pytest.raises(CorruptionError):
        reading.read_messages(channel, 3, 10, 10_000)
    assert reading.read_messages(channel, 5, 10, 10_000)[0] == 5


class FailingDisk(Disk):
    """Raises `error` for the channels in `failing`."""

    def __init__(self, error: StoreError, *failing: int) -> None:
        super().__init__()
        self.blocks = make([3, 3])[1].blocks
        self.error, self.failing = error, set(failing)

    def block_at(self, channel_id: int, seq: int) -> tuple[int, bytes]:
        found = super().block_at(channel_id, seq)
        if channel_id in self.failing:
            raise self.error
        return found


def fail_to_read(reader: ChannelReader, channel_id: int, *seqs: int) -> Channel:
    channel = Channel(channel_id, f"c{channel_id}", Limits(0, 0, 0))
    channel.first_seq, channel.last_seq = 1, 6
    for seq in seqs:
        with pytest.raises(StoreError):
            reader.read_messages(channel, seq, 1, SIZE)
    return channel


@pytest.mark.spec("O857")
@pytest.mark.parametrize(
    ("error", "expected"),
    [
        (CorruptionError("data.mdb", "a store", "MDB_CORRUPTED"), {1: 5}),
        (StoreError("data.mdb: Input/output error"), {1: 5}),
        (UnreadableError("the database", "connection refused"), {}),
    ],
)
def test_highest_unreadable_sequence_of_a_channel_is_recorded(error: StoreError, expected: dict[int, int]) -> None:
    """The server reports a channel as damaged until its unreadable messages are removed or readable again.

    Limits remove the oldest messages first, so the highest sequence is enough to know when all have been removed.
    """
    reader = ChannelReader(FailingDisk(error, 1), lambda: None)
    fail_to_read(reader, 1, 5, 2)
    assert reader.unreadable == expected


@pytest.mark.spec("O857")
def test_unreadable_messages_are_forgotten_when_removed_or_readable() -> None:
    disk = FailingDisk(CorruptionError("block", "a checksum", "another"), 1, 2, 3, 4)
    reader = ChannelReader(disk, lambda: None)
    channels = {channel_id: fail_to_read(reader, channel_id, 2) for channel_id in (1, 2, 3, 4)}
    channels[1].first_seq, disk.reads = 2, 0
    reader.forget_readable(channels)
    assert (sorted(reader.unreadable), disk.reads) == ([1, 2, 3, 4], 1)
    channels[1].first_seq = 3
    del channels[2]
    disk.failing.remove(4)
    for _ in range(2):
        reader.forget_readable(channels)
    assert reader.unreadable == {3: 2}


@pytest.mark.spec("O632")
def test_deleting_an_unreadable_message_turns_it_into_a_gap():
    errors = [CorruptionError("row", "a message", "other data")]

    class Rows:
        def block_at(self, _channel_id, _seq):
            raise errors.pop() if errors else GapError(range(1, 4), 77)

    reader, channel = ChannelReader(Rows(), lambda: None), Channel(1, "foo", UNLIMITED, last_seq=3)
    with pytest.raises(CorruptionError):
        reader.read_messages(channel, 1, 1, 99)
    reader.forget_readable({1: channel})
    assert (reader.read_messages(channel, 1, 1, 99), reader.timestamp_of(channel, 2), reader.unreadable) == (
        (4, []),
        77,
        {},
    )


@pytest.mark.parametrize(("max_bytes", "count"), [(1, 1), (2 * SIZE, 2), (5 * SIZE - 1, 4), (99 * SIZE, 6)])
def test_read_stops_at_its_size_limit_but_returns_at_least_one_message(max_bytes, count):
    channel, _, reader = make([3, 3])
    assert len(reader.read_messages(channel, 1, 99, max_bytes)[1]) == count


def test_read_that_ends_early_releases_the_load_that_its_caller_does_not_know():
    channel, disk, reader = make([3, 3])
    reader.read_messages(channel, 1, 1, 999)
    disk.block_at = Mock(side_effect=CorruptionError("block", "messages", "other data"))
    ticket = Mock(is_done=False)
    assert len(reader.read_messages(channel, 1, 6, 999, ReadCursor([ticket]))[1]) == 3
    ticket.release.assert_called_once()


def test_search_for_a_time_after_the_last_message_reads_nothing():
    channel, disk, reader = make([3, 3])
    assert (reader.first_at_or_after(channel, START_NS + 7), disk.reads) == (7, 0)


def test_recent_blocks_are_not_split_again():
    channel, _, reader = make([3, 3], in_memory=2, primed=True)
    assert reader.read_messages(channel, 1, 6, 999)[1][0] is channel.tail.oldest().messages[0]


def test_gap_of_unreadable_messages_ends_at_the_first_block_in_memory():
    channel, _, _ = make([3, 3], in_memory=1)
    assert channel.gap_at(2, 0) == range(2, 4)
