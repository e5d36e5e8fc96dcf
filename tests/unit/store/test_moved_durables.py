"""The mark of a moved durable: how it is applied, stored and moved."""

import pytest

from store.entries.operations import (
    AdoptChannel,
    CloseSubscription,
    Expire,
    MarkDurable,
    MoveMark,
    OfferChannel,
    ReceiveChannel,
)
from store.machine import channel_moves, moved_durables, refusals
from store.machine.state import QueueGroup
from tests.support.stores.databases import DRIVERS, created
from tests.support.tiers import slow
from tests.unit.store.builders import (
    SETUP,
    START_NS,
    UNLIMITED,
    Machine,
    append,
    log_entry,
    messages,
    opened,
    subscribe,
)
from tests.unit.store.places import Tables

MARK = MoveMark("foo", "d", stream_seq=1, offset=-2, stream_time_ns=3, accepted_to=4, keeps_jobs=True)
SET = MarkDurable(1, START_NS, MARK, 0)

pytestmark = pytest.mark.parametrize("group", ["", "g"])


def closed(group):
    return [subscribe(1, durable="d", queue_group=group), CloseSubscription(1)]


def resume(group):
    return subscribe(2 if group else 1, durable="d", queue_group=group)


def durable_of(state, channel="foo"):
    (durable,) = state.consumers_of(state.channels[channel])
    return durable


def mark_and_floor(state):
    durable = durable_of(state)
    return durable.moved, durable.holders.floor if isinstance(durable, QueueGroup) else durable.floor


@pytest.mark.spec("O1280", "O1281")
def test_mark_lasts_until_a_client_resumes_the_durable(group):
    machine = Machine(*SETUP, *closed(group))
    assert machine.one(SET) is None
    assert (mark_and_floor(machine.state), machine.state.used_level) == ((MARK, 0), 7)
    assert machine.one(resume(group)) is None
    assert mark_and_floor(machine.state) == (None, 0)


@pytest.mark.spec("O1280")
def test_only_a_durable_that_has_stayed_offline_is_marked(group):
    machine = Machine(*SETUP, *closed(group))
    assert machine.one(MarkDurable(1, START_NS - 1, MARK, 0)) == moved_durables.RESUMED
    machine.apply(resume(group), subscribe(3, queue_group=group))
    assert machine.apply(SET, MarkDurable(1, 0, MARK, 0)) == [moved_durables.RESUMED] * 2
    assert machine.apply(*(MarkDurable(key, 0, MARK, 0) for key in (2, 3, 9))) == [refusals.INVALID_SUBSCRIPTION] * 3
    assert not any(one.moved for one in machine.state.consumers_of(machine.state.channels["foo"]))


@pytest.mark.spec("O1284")
def test_marks_do_not_change_while_the_channel_is_offered(group):
    machine = Machine(*SETUP, *closed(group), OfferChannel(1, "eu"))
    assert machine.apply(SET, OfferChannel(1, ""), SET) == [moved_durables.CHANNEL_IS_MOVING, None, None]


@pytest.mark.spec("O1281")
@pytest.mark.parametrize(
    ("first_seq_max", "expected"), [(3, (MARK, 0)), (4, (None, 3)), (6, (None, 3)), (0, (None, 0))]
)
def test_rollback_acknowledges_only_removed_messages_that_it_has_checked(group, first_seq_max, expected):
    machine = Machine(*SETUP, *closed(group), SET)
    machine.publish(1, messages(1, 5))
    machine.one(Expire(1, 4))
    result = machine.one(MarkDurable(1, START_NS, None, first_seq_max))
    assert mark_and_floor(machine.state) == expected
    assert ("has removed messages 3 to 3" in result.text) if first_seq_max == 3 else result is None


@pytest.mark.spec("O1280")
@pytest.mark.parametrize("driver", ["lmdb", *slow(DRIVERS)])
def test_every_change_of_the_mark_survives_a_restart(group, driver, tmp_path):
    place = tmp_path if driver == "lmdb" else Tables(driver, created(driver))
    publish, block = append(1, 1, messages(1, 5))
    with opened(place) as (store, _):
        store.apply([log_entry(1, [*SETUP, publish, *closed(group), Expire(1, 3)], [block])])

    rollback = MarkDurable(1, START_NS, None, 3)
    steps = [(SET, (MARK, 0)), (rollback, (None, 2)), (SET, (MARK, 2)), (resume(group), (None, 2))]
    for index, (operation, expected) in enumerate(steps, 2):
        with opened(place) as (store, _):
            store.apply([log_entry(index, [operation])])
        with opened(place) as (store, _):
            assert (mark_and_floor(store.state), store.state.used_level) == (expected, 7)


@pytest.mark.spec("O1284")
@pytest.mark.parametrize("is_used", [False, True])
def test_channel_move_keeps_the_mark_only_if_its_feature_level_is_used(group, is_used):
    donor = Machine(*SETUP, *closed(group))
    channel = donor.state.channels["foo"]
    assert channel_moves.required_level(donor.state, channel) == 0
    donor.one(SET)
    assert channel_moves.required_level(donor.state, channel) == 7

    recipient = Machine(*SETUP, ReceiveChannel(2, "moved", UNLIMITED, 1, "there"))
    if is_used:
        recipient.one(MarkDurable(0, 0, None, 0))
    _, content = channel_moves.encode(donor.state, channel)
    assert recipient.one(AdoptChannel(2, "here", 50, content, epoch=2)) is None
    assert durable_of(recipient.state, "moved").moved == (MARK if is_used else None)
