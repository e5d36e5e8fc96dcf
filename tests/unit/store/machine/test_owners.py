from types import SimpleNamespace

import pytest

from store.entries.operations import RecordOwner
from store.machine import owners
from store.machine.state import Refusal, State


def test_a_full_cluster_record_refuses_only_channels_that_it_does_not_list():
    state = State()
    state.set_owner("listed", "us", 1)
    assert owners.size_refusal(state, "new", 65_535) == ""
    assert owners.size_refusal(state, "listed", owners.RESERVED_BYTES) == ""
    assert "the owners of 2 moved channels" in owners.size_refusal(state, "new", owners.RESERVED_BYTES)


def test_an_owner_is_refused_if_it_is_outranked_or_the_channel_is_arriving():
    state = State()
    state.set_owner("moved", "us", 5)
    state.arriving["arriving"] = "us"
    assert isinstance(owners.record(state, RecordOwner("moved", "asia", 4, "eu")), Refusal)
    assert isinstance(owners.record(state, RecordOwner("arriving", "asia", 4, "eu")), Refusal)
    assert state.homes == {"moved": "us"}


@pytest.mark.parametrize(
    ("epoch", "last_timestamp_ns", "may_have_unique_messages"),
    [(1, 100, False), (1, 101, True), (owners.ASSIGNMENT_STEP, 100, True)],
)
def test_a_restored_copy_is_redundant_only_if_it_was_moved_and_has_received_nothing(
    epoch, last_timestamp_ns, may_have_unique_messages
):
    state = State()
    state.channels["orders"] = channel = SimpleNamespace(last_timestamp_ns=100)
    owners.mark_restored(state)
    channel.last_timestamp_ns = last_timestamp_ns
    assert owners.record(state, RecordOwner("orders", "us", epoch, "eu")) is None
    assert state.stale == {"orders": may_have_unique_messages}


def test_a_copy_is_no_longer_stale_once_its_cluster_group_becomes_the_owner():
    state = State()
    state.channels["orders"] = SimpleNamespace(last_timestamp_ns=100)
    state.stale["orders"] = True
    assert owners.record(state, RecordOwner("orders", "eu", owners.ASSIGNMENT_STEP, "eu")) is None
    assert state.stale == {}
