"""Limits by count, bytes and age, against a naive model."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from store.entries import block, entry
from store.entries.operations import CreateChannel, Expire, Limits, SetLimits
from store.machine.apply import apply_entry
from store.machine.refusals import UNKNOWN_CHANNEL
from store.machine.state import Recount, Refusal, State
from tests.unit.store.builders import UNLIMITED, Machine, append, log_entry, message, messages


class Model:
    """A reference model of a channel, which removes messages one at a time."""

    def __init__(self, limits):
        self.limits = limits
        self.sizes = []
        self.first = 1

    def publish(self, sizes):
        self.sizes += sizes
        self.enforce()

    def enforce(self):
        while len(self.sizes) > 1 and self.is_over():
            self.sizes.pop(0)
            self.first += 1

    def is_over(self):
        counted = sum(self.sizes) + len(self.sizes) * self.limits.message_overhead
        return (0 < self.limits.max_msgs < len(self.sizes)) or (0 < self.limits.max_bytes < counted)

    def expire(self, first):
        while self.first < first:
            self.sizes.pop(0)
            self.first += 1


class DiskReader:
    """A reader of blocks on disk that counts how often each is read."""

    def __init__(self):
        self.blocks = []
        self.reads = []

    def block_at(self, channel_id, seq):
        (found,) = [one for one in self.blocks if one[0] <= seq < one[0] + block.count(one[1])]
        self.reads.append(found[0])
        return found

    def lengths_at(self, channel_id, seq):
        first_seq, data = self.block_at(channel_id, seq)
        return first_seq, block.lengths(data)


limits = st.builds(Limits, st.integers(0, 12), st.integers(0, 400), st.sampled_from([0, 40]))
block_sizes = st.lists(st.integers(0, 90), min_size=1, max_size=8)
steps = st.lists(
    st.one_of(
        st.lists(block_sizes, min_size=1, max_size=3).map(lambda sizes: ("publish", sizes)),
        limits.map(lambda value: ("limits", value)),
        st.integers(0, 8).map(lambda number: ("expire", number)),
    ),
    max_size=12,
)


@pytest.mark.spec("B326")
@pytest.mark.slow
@settings(max_examples=200)
@given(limits, steps, st.booleans())
def test_limits_match_the_reference_model(first_limits, todo, is_on_disk):
    state, reader, model, index = State(), DiskReader(), Model(first_limits), 0

    def apply(*operations, blocks=()):
        nonlocal index
        index += 1
        results = apply_entry(state, entry.decode(log_entry(index, operations, blocks).data), index, reader)
        assert not any(isinstance(result, Refusal) for result in results)

    apply(CreateChannel(1, "foo", first_limits))
    channel = state.channels["foo"]
    for kind, value in todo:
        if kind == "publish":
            appends, seq = [], channel.last_seq + 1
            for sizes in value:
                content = [message(seq + i, data=b"x" * size) for i, size in enumerate(sizes)]
                appends.append(append(1, seq, content))
                reader.blocks.append((seq, appends[-1][1]))
                model.publish([len(one) for one in content])
                seq += len(sizes)
            apply(*[operation for operation, _ in appends], blocks=[data for _, data in appends])
        elif kind == "limits":
            apply(SetLimits(1, value))
            model.limits = value
            model.enforce()
        else:
            first = min(channel.first_seq + value, channel.last_seq + 1)
            apply(Expire(1, first))
            model.expire(first)
        assert (channel.first_seq, channel.count) == (model.first, len(model.sizes))
        assert channel.total_bytes == sum(model.sizes)
        assert all(one.last_seq >= channel.first_seq for one in channel.tail)
        if is_on_disk:
            state.tail.drop_all(channel.tail)
            channel.head = None


@pytest.mark.spec("B326")
@pytest.mark.parametrize(("excess_bytes", "first_seq"), [(0, 1), (1, 2)])
def test_one_byte_above_max_bytes_removes_the_oldest_message(excess_bytes, first_seq):
    batch = messages(1, 3, size=10)
    machine = Machine(CreateChannel(1, "foo", Limits(0, sum(map(len, batch)) - excess_bytes, 0)))
    machine.publish(1, batch)
    assert machine.state.channels["foo"].first_seq == first_seq


@pytest.mark.spec("B326", "O503")
def test_newest_message_is_kept_even_if_it_exceeds_max_bytes():
    machine = Machine(CreateChannel(1, "foo", Limits(0, 100, 40)))
    machine.publish(1, messages(1, 3, size=10))
    machine.publish(1, messages(4, 1, size=500))
    channel = machine.state.channels["foo"]
    assert (channel.first_seq, channel.last_seq) == (4, 4)
    assert channel.total_bytes == len(messages(4, 1, size=500)[0])


@pytest.mark.spec("O511")
def test_storage_overhead_of_each_message_counts_towards_max_bytes():
    """The FILE store counts 40 bytes per message in addition to its encoded size."""
    size = len(messages(1, 1)[0])
    for overhead, left in ((40, 2), (0, 4)):
        machine = Machine(CreateChannel(1, "foo", Limits(0, 2 * (size + 40), overhead)))
        for seq in range(1, 5):
            machine.publish(1, messages(seq, 1))
        channel = machine.state.channels["foo"]
        assert channel.count == left
        assert channel.counted_bytes == left * (size + overhead)


@pytest.mark.spec("O508")
def test_lowered_limits_apply_at_once_and_raising_them_restores_nothing():
    machine = Machine(CreateChannel(1, "foo", UNLIMITED))
    machine.publish(1, messages(1, 10))
    assert machine.one(SetLimits(1, Limits(4, 0, 0))) is None
    assert machine.one(SetLimits(1, UNLIMITED)) is None
    assert machine.state.channels["foo"].first_seq == 7
    assert machine.one(SetLimits(9, UNLIMITED)) is UNKNOWN_CHANNEL


@pytest.mark.spec("O508")
def test_limits_are_enforced_before_the_next_operation_of_an_entry():
    """Raising a limit later in the same log entry does not restore the messages that the old limit removed."""
    machine = Machine(CreateChannel(1, "foo", Limits(4, 0, 0)))
    operation, data = append(1, 1, messages(1, 10))
    machine.apply(operation, SetLimits(1, UNLIMITED), blocks=[data])
    assert machine.state.channels["foo"].first_seq == 7


@pytest.mark.spec("B328", "B202", "O510")
def test_expiry_can_empty_a_channel_and_sequences_continue():
    machine = Machine(CreateChannel(1, "foo", UNLIMITED))
    machine.publish(1, messages(1, 4))
    channel = machine.state.channels["foo"]
    assert machine.one(Expire(1, 3)) is None
    assert (channel.first_seq, channel.total_bytes) == (3, sum(map(len, messages(3, 2))))
    assert machine.one(Expire(1, 2)) is None  # already expired
    assert channel.first_seq == 3
    assert machine.one(Expire(1, 5)) is None
    assert (channel.first_seq, channel.last_seq, channel.count, channel.total_bytes) == (5, 4, 0, 0)
    assert machine.publish(1, messages(5, 1)).first_seq == 5


@pytest.mark.parametrize(
    ("operation", "refusal"),
    [(Expire(1, 6), Refusal("messages below 6 expire, the channel ends with 4")), (Expire(9, 1), UNKNOWN_CHANNEL)],
)
def test_expiry_of_messages_that_do_not_exist_is_refused(operation, refusal):
    machine = Machine(CreateChannel(1, "foo", UNLIMITED))
    machine.publish(1, messages(1, 4))
    assert machine.one(operation) == refusal
    assert machine.state.channels["foo"].first_seq == 1


def test_removing_messages_one_by_one_reads_each_block_once():
    state, reader = State(), DiskReader()
    apply_entry(state, entry.decode(log_entry(1, [CreateChannel(1, "foo", UNLIMITED)]).data), 1, reader)
    channel = state.channels["foo"]
    for index in range(2, 5):
        operation, data = append(1, channel.last_seq + 1, messages(channel.last_seq + 1, 20))
        reader.blocks.append((operation.first_seq, data))
        apply_entry(state, entry.decode(log_entry(index, [operation], [data]).data), index, reader)
    state.tail.drop_all(channel.tail)
    for seq in range(2, 51):
        apply_entry(state, entry.decode(log_entry(seq + 4, [Expire(1, seq)]).data), seq + 4, reader)
    assert reader.reads == [1, 21, 41]


def test_sizes_of_removed_messages_do_not_stay_in_memory():
    machine = Machine(CreateChannel(1, "foo", Limits(10, 0, 0)))
    machine.publish(1, messages(1, 100))
    assert len(machine.state.channels["foo"].head.ends) == 11


@pytest.mark.parametrize("operation", [Expire(1, 996), SetLimits(1, Limits(5, 0, 0)), SetLimits(1, Limits(0, 340, 40))])
def test_bulk_removal_reads_the_sizes_of_each_block_once(operation):
    state, reader = State(), DiskReader()
    operations, blocks = [CreateChannel(1, "foo", UNLIMITED)], []
    for first in range(1, 1001, 10):
        one, data = append(1, first, messages(first, 10))
        operations.append(one)
        blocks.append(data)
        reader.blocks.append((first, data))
    apply_entry(state, entry.decode(log_entry(1, operations, blocks).data), 1, reader)
    channel = state.channels["foo"]
    state.tail.drop_all(channel.tail)
    apply_entry(state, entry.decode(log_entry(2, [operation]).data), 2, reader)
    assert (channel.first_seq, channel.total_bytes) == (996, sum(map(len, messages(996, 5))))
    assert reader.reads == list(range(1, 1001, 10))


def test_messages_that_are_removed_during_a_recount_no_longer_count():
    machine = Machine(CreateChannel(1, "foo", UNLIMITED))
    machine.publish(1, messages(1, 10))
    recount = machine.state.recounts[1] = Recount(11, measured_bytes=sum(map(len, messages(1, 10))))
    machine.apply(Expire(1, 5))
    assert recount.measured_bytes == sum(map(len, messages(5, 6)))
