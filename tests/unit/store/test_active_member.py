"""The active member of a queue group: how it is applied, stored and moved."""

import pytest

from store.entries.operations import AdoptChannel, Limits, ReceiveChannel, SetActiveMember, SetDelays
from store.machine import channel_moves, refusals
from tests.support.stores.databases import DRIVERS, created
from tests.support.tiers import slow
from tests.unit.store.builders import SETUP, Machine, log_entry, opened, subscribe
from tests.unit.store.places import Tables

MEMBERS = [subscribe(number, queue_group="g") for number in (1, 2)]


def active(state):
    return [number for number, subscription in state.subscriptions.items() if subscription.is_active]


def test_only_a_queue_member_can_be_active():
    machine = Machine(*SETUP, subscribe(1))
    assert machine.apply(SetActiveMember(1), SetActiveMember(2)) == [refusals.INVALID_SUBSCRIPTION] * 2


@pytest.mark.spec("B480")
@pytest.mark.parametrize("driver", ["lmdb", *slow(DRIVERS)])
def test_the_active_member_survives_a_restart(driver, tmp_path):
    place = tmp_path if driver == "lmdb" else Tables(driver, created(driver))
    with opened(place) as (store, _):
        store.apply([log_entry(1, [*SETUP, *MEMBERS])])
    for number in (1, 2):
        with opened(place) as (store, _):
            store.apply([log_entry(number + 1, [SetActiveMember(number)])])
        with opened(place) as (store, _):
            assert (active(store.state), store.state.used_level) == ([number], 6)


@pytest.mark.spec("B480")
@pytest.mark.parametrize("is_used", [False, True])
def test_channel_move_keeps_the_active_member_only_if_its_feature_level_is_used(is_used):
    machine = Machine(*SETUP, *MEMBERS, SetActiveMember(2))
    _, content = channel_moves.encode(machine.state, machine.state.channels["foo"])
    assert channel_moves.needs_level_6(content)
    recipient = Machine(*SETUP, ReceiveChannel(2, "moved", Limits(0, 0, 0), 1, "there"))
    if is_used:
        recipient.one(SetDelays(0, ()))
    assert recipient.one(AdoptChannel(2, "here", 50, content, epoch=2)) is None
    assert active(recipient.state) == ([52] if is_used else [])
