"""The in-memory tail of messages: lookup, eviction and the size limit."""

from store.constants import TAIL_MAX_BLOCKS
from store.machine.tail import BLOCK_OVERHEAD_BYTES, COMPACT_MIN, Block, ChannelTail, Tail

SIZE = 1000
COST = SIZE + BLOCK_OVERHEAD_BYTES


def new(first, count=1, *, index=0, channel_id=1, size=SIZE):
    return Block(channel_id, first, count, size, b"", [b"m"] * count, index)


def filled(tail, channel, number, *, per_block=2):
    for position in range(number):
        tail.add(channel, new(1 + position * per_block, per_block, index=position + 1))


def test_block_of_a_sequence_is_found_until_it_is_removed():
    tail, channel = Tail(), ChannelTail()
    assert channel.find(1) is None
    filled(tail, channel, 4 * COMPACT_MIN)
    last = 8 * COMPACT_MIN
    for first in (1, 2, 3, COMPACT_MIN, 5 * COMPACT_MIN, last):
        tail.drop_before(channel, first)
        for seq in range(last + 3):
            found = channel.find(seq)
            is_there = (first - 1) // 2 * 2 < seq <= last
            assert (found is not None and found.first_seq <= seq <= found.last_seq) == is_there
        assert [block.first_seq for block in channel] == list(range((first - 1) // 2 * 2 + 1, last, 2))
    assert len(channel.blocks) <= COMPACT_MIN, "the placeholders of removed blocks must not accumulate"


def test_oldest_durable_blocks_of_any_channel_are_evicted_above_the_limit():
    tail, one, two = Tail(max_bytes=3 * COST), ChannelTail(), ChannelTail()
    for index in range(1, 7):
        tail.add(one if index % 2 else two, new((index + 1) // 2, index=index))
    tail.evict(0)
    assert tail.used_bytes == 6 * COST
    tail.evict(2)
    assert tail.used_bytes == 4 * COST
    assert (one.oldest().first_seq, two.oldest().first_seq) == (2, 2)
    tail.evict(6)
    assert tail.used_bytes == 3 * COST
    assert (one.oldest().first_seq, two.oldest().first_seq) == (3, 2)


def test_number_of_blocks_is_bounded():
    tail, channel = Tail(), ChannelTail()
    filled(tail, channel, TAIL_MAX_BLOCKS + 3)
    assert tail.used_bytes < tail.max_bytes
    tail.evict(1)
    assert len(channel) == TAIL_MAX_BLOCKS + 2
    tail.evict(9)
    assert (len(channel), channel.oldest().index) == (TAIL_MAX_BLOCKS, 4)


def test_removed_blocks_free_their_memory_at_once():
    tail, one, two = Tail(max_bytes=COST), ChannelTail(), ChannelTail()
    filled(tail, one, 3)
    filled(tail, two, 2)
    tail.drop_before(one, 4)  # half of the second block remains
    assert (len(one), tail.used_bytes) == (2, 4 * COST)
    tail.drop_all(one)
    assert (len(one), one.oldest(), tail.used_bytes) == (0, None, 2 * COST)
    tail.evict(9)
    assert (two.oldest().first_seq, tail.used_bytes) == (3, COST)


def test_only_the_most_recent_blocks_cache_their_individual_messages():
    tail, channel = Tail(), ChannelTail()
    big = 3 * 1024 * 1024
    blocks = [new(seq, size=big) for seq in (1, 2, 3)]
    for block in blocks:
        tail.add(channel, block)
    assert [block.messages is not None for block in blocks] == [False, True, True]


def test_placeholders_of_evicted_blocks_do_not_accumulate():
    tail, channel = Tail(max_bytes=COST), ChannelTail()
    filled(tail, channel, 4 * COMPACT_MIN)
    tail.evict(4 * COMPACT_MIN)
    assert len(channel.blocks) <= COMPACT_MIN + 1


def test_block_without_individual_messages_does_not_displace_those_of_others():
    tail, channel = Tail(), ChannelTail()
    tail.add(channel, new(1))
    tail.add(channel, Block(1, 2, 1, 9 * 1024 * 1024, b"", None, 0))
    assert channel.oldest().messages is not None
