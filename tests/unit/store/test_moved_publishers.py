"""The record that a channel's publishers have moved to JetStream: how it is applied, stored and moved."""

import pytest

from store.entries.operations import OfferChannel, ReceiveChannel, SetPublishers
from store.machine import channel_moves, refusals
from store.machine.extension_state import PUBLISHERS_KEY
from tests.support.stores.databases import DRIVERS, created
from tests.support.tiers import slow
from tests.unit.store.builders import SETUP, UNLIMITED, Machine, log_entry, opened
from tests.unit.store.places import Tables


def phase(state, channel="foo"):
    return state.channels[channel].extension_state.get(PUBLISHERS_KEY)


@pytest.mark.spec("O1371")
@pytest.mark.parametrize("driver", ["lmdb", *slow(DRIVERS)])
def test_every_phase_survives_a_restart(driver, tmp_path):
    place = tmp_path if driver == "lmdb" else Tables(driver, created(driver))
    with opened(place) as (store, _):
        store.apply([log_entry(1, [*SETUP])])

    for index, value in enumerate([b"closed", b"source", b""], 2):
        with opened(place) as (store, _):
            store.apply([log_entry(index, [SetPublishers(1, value)])])
        with opened(place) as (store, _):
            assert (phase(store.state), store.state.used_level) == (value or None, 7)


@pytest.mark.spec("O1374")
def test_phase_does_not_change_while_the_channel_is_offered():
    machine = Machine(*SETUP, SetPublishers(1, b"closed"), OfferChannel(1, "there"))
    assert "is moving to another cluster group" in machine.one(SetPublishers(1, b"")).text
    assert phase(machine.state) == b"closed"

    assert machine.apply(OfferChannel(1, ""), SetPublishers(1, b"")) == [None, None]
    assert phase(machine.state) is None
    assert machine.one(SetPublishers(9, b"closed")) == refusals.UNKNOWN_CHANNEL


@pytest.mark.spec("O1374")
def test_channel_move_needs_and_uses_the_feature_level():
    donor = Machine(*SETUP, SetPublishers(1, b"source"))
    channel = donor.state.channels["foo"]
    assert channel_moves.required_level(donor.state, channel) == 7

    recipient = Machine(*SETUP, ReceiveChannel(2, "moved", UNLIMITED, 1, "there"))
    _, content = channel_moves.encode(donor.state, channel)
    recipient.apply(*channel_moves.restoring_operations(recipient.state.channels["moved"], content))
    assert (phase(recipient.state, "moved"), recipient.state.used_level) == (b"source", 7)
