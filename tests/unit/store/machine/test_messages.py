"""Appending blocks."""

import pytest

from store.entries import block
from store.entries.operations import Append, CreateChannel, Expire
from store.errors import CorruptionError, InvariantError
from store.machine.messages import KEPT_SHARE, VIEW_MIN_BYTES
from store.machine.refusals import UNKNOWN_CHANNEL
from store.machine.state import Refusal
from tests.unit.store.builders import SETUP, START_NS, UNLIMITED, Machine, append, messages


def test_append_updates_the_channels_range_size_and_timestamp():
    machine = Machine(*SETUP)
    content = messages(1, 3)
    created = machine.publish(1, content)
    channel = machine.state.channels["foo"]
    assert (created.channel_id, created.first_seq, created.count, created.last_seq) == (1, 1, 3, 3)
    assert created.index == machine.index
    assert created.messages is None
    assert block.split(created.data) == content
    assert created.size == len(created.data)
    assert (channel.first_seq, channel.last_seq, channel.total_bytes) == (1, 3, sum(map(len, content)))
    assert channel.last_timestamp_ns == START_NS + 3
    assert channel.tail.find(2) is created


@pytest.mark.spec("B200")
@pytest.mark.parametrize("first_seq", [0, 1, 3, 5])
def test_append_must_start_at_the_next_sequence(first_seq):
    machine = Machine(*SETUP)
    machine.publish(1, messages(1, 3))
    operation, data = append(1, first_seq, messages(4, 1))
    (result,) = machine.apply(operation, blocks=[data])
    assert result == Refusal(f"block begins with {first_seq}, the channel ends with 3")
    assert machine.state.channels["foo"].last_seq == 3


@pytest.mark.spec("B205")
def test_append_to_an_unknown_channel_does_not_affect_the_entrys_other_blocks():
    machine = Machine(*SETUP, CreateChannel(2, "bar", UNLIMITED))
    pairs = [append(channel_id, 1, messages(1, channel_id + 1)) for channel_id in (1, 9, 2)]
    results = machine.apply(*(operation for operation, _ in pairs), blocks=[data for _, data in pairs])
    assert results[1] is UNKNOWN_CHANNEL
    assert [results[0].data, results[2].data] == [pairs[0][1], pairs[2][1]]


@pytest.mark.spec("B203")
def test_channels_last_timestamp_never_decreases():
    machine = Machine(*SETUP)
    machine.publish(1, messages(1, 3))
    data = block.encode(messages(4, 1))
    machine.apply(Append(1, 4, 1, len(data), START_NS - 5), blocks=[data])
    assert machine.state.channels["foo"].last_timestamp_ns == START_NS + 3


def test_damaged_block_stops_the_node():
    machine = Machine(*SETUP)
    operation, data = append(1, 1, messages(1, 3))
    with pytest.raises(CorruptionError):
        machine.apply(operation, blocks=[data[:-1] + b"\xff"])


def test_wrong_message_count_stops_the_node():
    machine = Machine(*SETUP)
    data = block.encode(messages(1, 3))
    with pytest.raises(InvariantError, match="block has 3 messages, but its operation specifies 4"):
        machine.apply(Append(1, 1, 4, len(data), START_NS), blocks=[data])


def test_small_message_blocks_are_copied_and_large_ones_are_memoryviews_of_the_log_entry():
    """A view of a small block would keep the whole entry in memory."""
    machine = Machine(*SETUP, CreateChannel(2, "bar", UNLIMITED))
    small, large = append(1, 1, messages(1, 1)), append(2, 1, messages(1, 1, size=VIEW_MIN_BYTES))
    results = machine.apply(small[0], large[0], blocks=[small[1], large[1]])
    assert [type(result.data) for result in results] == [bytes, memoryview]
    assert [result.data for result in results] == [small[1], large[1]]


def test_cached_blocks_are_copied_out_of_their_log_entry_once_most_of_it_has_expired():
    """The few remaining blocks would keep the whole entry in memory if they stayed memoryviews of it."""
    machine = Machine(*SETUP)
    number = 2 * KEPT_SHARE
    pairs = [append(1, seq, messages(seq, 1, size=VIEW_MIN_BYTES)) for seq in range(1, 2 * number + 1)]
    for part in (pairs[:number], pairs[number:]):
        machine.apply(*(operation for operation, _ in part), blocks=[data for _, data in part])
    tail = machine.state.channels["foo"].tail
    assert {type(one.data) for one in tail} == {memoryview}
    machine.apply(Expire(1, number - 1))
    assert [type(one.data) for one in tail] == [bytes] * 2 + [memoryview] * number
    assert [one.data for one in tail] == [data for _, data in pairs[number - 2 :]]


def test_message_counts_as_newer_than_a_restore_although_the_clock_is_behind():
    machine = Machine(*SETUP)
    machine.state.restored_ns = START_NS + 100
    machine.publish(1, messages(1, 1))
    assert machine.state.restored_ns < machine.state.channels["foo"].last_timestamp_ns
