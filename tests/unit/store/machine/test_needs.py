"""Which appends make the store read the sizes of old messages ahead."""

import pytest

from store.entries.operations import CreateChannel, Limits
from store.machine.needs import removals
from tests.unit.store.builders import Machine, append, messages


@pytest.mark.parametrize(("max_msgs", "channel_id", "expected"), [(0, 1, []), (100, 1, []), (10, 1, [4]), (10, 2, [])])
def test_one_removal_is_predicted_for_a_channel_at_its_limit(max_msgs, channel_id, expected):
    machine = Machine(CreateChannel(1, "foo", Limits(max_msgs, 0, 0)))
    machine.publish(1, messages(1, 10))
    machine.state.tail.drop_all(machine.state.channels["foo"].tail)
    appends = [append(channel_id, first, messages(first, 2))[0] for first in (11, 13)]
    assert [removal.number for removal in removals(machine.state, appends)] == expected


def test_appends_to_another_channel_do_not_count_towards_a_size_limit():
    machine = Machine(CreateChannel(1, "foo", Limits(0, 10_000, 0)), CreateChannel(2, "bar", Limits(0, 0, 0)))
    machine.publish(1, messages(1, 10))
    machine.state.tail.drop_all(machine.state.channels["foo"].tail)
    appends = [append(2, 1, messages(1, 1, size=10_000))[0], append(1, 11, messages(11, 1))[0]]
    assert removals(machine.state, appends) == []


def test_sizes_that_are_in_memory_are_not_read_again():
    machine = Machine(CreateChannel(1, "foo", Limits(100, 0, 0)))
    machine.publish(1, messages(1, 101))
    machine.state.tail.drop_all(machine.state.channels["foo"].tail)
    assert removals(machine.state, [append(1, 102, messages(102, 1))[0]]) == []
