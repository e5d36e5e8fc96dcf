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
