"""Channels that move between cluster groups."""

from dataclasses import replace

import pytest

from store.entries.operations import (
    AdoptChannel,
    CloseClient,
    CloseSubscription,
    GroupProgress,
    OfferChannel,
    Progress,
    ReceiveChannel,
    ReleaseChannel,
    SetExtensionState,
)
from store.machine import channel_moves
from store.machine import subscribers_pb2 as pb
from store.machine.state import Refusal, State
from tests.unit.store.builders import SETUP, UNLIMITED, Machine, connect, messages, subscribe


def source() -> Machine:
    """Return a donor with 20 messages, an online subscription, an offline durable and two queue groups."""
    machine = Machine(*SETUP, connect("other"))
    machine.publish(1, messages(1, 20))
    machine.apply(
        subscribe(1, durable="d", last_sent=2),
        subscribe(2, client_id="other", last_sent=0),
        subscribe(3, queue_group="g", last_sent=4),
        subscribe(4, client_id="other", queue_group="g"),
        subscribe(5, queue_group="left", durable="d", last_sent=9),
        Progress(1, 9, 3, ((5, 6),)),
        Progress(2, 20, 20, ()),
        GroupProgress(3, 8, 4, (), (), 5, b"\1\0\0\0\2\0\1\0"),
        CloseSubscription(1),
        CloseSubscription(5),
    )
    return machine


def target() -> Machine:
    """Return a recipient that knows one of the donor's clients, and has a subscription of its own."""
    machine = Machine(*SETUP, subscribe(7), ReceiveChannel(2, "moved", UNLIMITED, 11, "eu"))
    machine.publish(2, messages(11, 10))
    return machine


def moved_from(state: State, *, first_id: int = 100) -> AdoptChannel:
    """Return the operation that adopts the donor's channel 1 as channel 2."""
    count, content = channel_moves.encode(state, state.channels_by_id[1])
    assert count == 6
    return AdoptChannel(2, "us", first_id, content)


def test_copied_messages_keep_their_sequences() -> None:
    state = target().state
    channel = state.channels["moved"]
    assert (channel.first_seq, channel.last_seq, state.arriving, state.homes) == (11, 20, {"moved": "eu"}, {})


@pytest.mark.spec("O476")
def test_moved_subscriptions_keep_everything_but_their_ids() -> None:
    machine, old = target(), source().state
    assert machine.one(moved_from(old)) is None
    state = machine.state
    assert (state.arriving, state.homes) == ({}, {"moved": "us"})
    assert [one.client_id for one in state.clients.values()] == ["me", "other"]
    new = [state.subscriptions[number] for number in state.channels["moved"].subscription_ids]
    former = [old.subscriptions[number] for number in old.channels_by_id[1].subscription_ids]
    assert [
        (one.inbox, one.ack_inbox, one.is_online, one.last_sent, one.floor, one.acked, one.slot) for one in new
    ] == [(one.inbox, one.ack_inbox, one.is_online, one.last_sent, one.floor, one.acked, one.slot) for one in former]
    durable = state.durables["me", 2, "d"]
    assert (durable.is_online, durable.floor, durable.last_sent) == (False, 3, 9)
    group, left = state.groups_by_key[2, "", "g"], state.groups_by_key[2, "d", "left"]
    assert group.holders.held_by([1, 2]) == {1: [5, 8], 2: [7]}
    assert [one.client_id for one in group.members.values()] == ["me", "other"]
    assert (left.members, left.last_member.client_id, state.channels["moved"].offline_groups) == ({}, "me", 1)
    assert state.next_subscription_id == 106


def test_moved_subscriptions_are_closed_with_their_clients() -> None:
    machine = target()
    machine.apply(moved_from(source().state))
    assert machine.apply(CloseClient("other"), CloseClient("me")) == [None, None]
    state = machine.state
    assert [one.durable_name for one in state.subscriptions.values()] == ["d"]
    assert [one.name for one in state.groups.values()] == ["left"]


def test_offer_names_the_recipient_until_the_move_ends() -> None:
    machine = source()
    name = machine.state.channels_by_id[1].name
    assert machine.one(OfferChannel(1, "us")) is None
    assert machine.state.offered == {name: "us"}
    machine.apply(ReleaseChannel(1, "us"))
    assert machine.state.offered == {}
    machine.apply(OfferChannel(1, "us"), OfferChannel(1, ""))
    assert machine.state.offered == {}


def test_release_records_the_new_owner_and_keeps_the_messages() -> None:
    machine = source()
    assert machine.one(ReleaseChannel(1, "us")) is None
    name = machine.state.channels_by_id[1].name
    assert machine.state.homes == {name: "us"}
    assert machine.state.channels[name].count == 20


@pytest.mark.parametrize(
    ("operation", "text"),
    [
        (AdoptChannel(1, "us", 100, b""), "stan: unknown channel"),
        (AdoptChannel(9, "us", 100, b""), "stan: unknown channel"),
        (AdoptChannel(2, "us", 7, b""), "subscription id 7 is not above all earlier ones"),
        (ReleaseChannel(9, "us"), "stan: unknown channel"),
        (OfferChannel(9, "us"), "stan: unknown channel"),
        (OfferChannel(2, "us"), "stan: unknown channel"),
        (ReleaseChannel(2, "us"), "stan: unknown channel"),
        (ReceiveChannel(3, "moved", UNLIMITED, 1, "eu"), 'channel "moved" exists already'),
    ],
)
def test_invalid_move_operation_is_refused(
    operation: AdoptChannel | ReceiveChannel | ReleaseChannel, text: str
) -> None:
    assert target().one(operation) == Refusal(text)


def test_channel_that_has_subscriptions_cannot_be_adopted() -> None:
    machine = target()
    machine.apply(subscribe(8, channel_id=2))
    assert machine.one(moved_from(source().state)) == Refusal('channel "moved" has subscriptions already')


def test_completing_a_channel_move_deletes_the_recipients_record_of_the_move() -> None:
    """The recipient keeps this record in the channel's key-value metadata (`extension_state`).

    The metadata must be flagged as changed even though it is now empty, or the record would stay on disk.
    """
    machine = target()
    machine.apply(SetExtensionState(2, channel_moves.MOVE_KEY, b"move"))
    machine.state.changes.extension_state.clear()
    assert machine.one(replace(moved_from(source().state), epoch=1)) is None
    assert (machine.state.channels_by_id[2].extension_state, machine.state.changes.extension_state) == ({}, {2})


def test_adoption_is_refused_if_the_copy_lacks_delivered_messages() -> None:
    old = source()
    old.publish(1, messages(21, 1))
    old.apply(Progress(2, 21, 21, ()))
    assert target().one(moved_from(old.state)) == Refusal("subscriptions were sent 21, the copy ends with 20")


def test_subscription_ids_taken_by_a_move_are_not_reused() -> None:
    machine = target()
    machine.apply(moved_from(source().state))
    assert isinstance(machine.one(subscribe(105)), Refusal)
    assert machine.one(subscribe(106)) is None


def test_redelivery_counts_move_with_subscriptions_and_queue_groups_but_not_with_members() -> None:
    state = source().state
    _, data = channel_moves.encode(state, state.channels["foo"], {1: {4: 2}, 3: {5: 7}})
    moved = pb.Handover.FromString(data)
    assert [dict(one.redelivery_counts) for one in moved.subscriptions if one.redelivery_counts] == [{4: 2}]
    assert [dict(one.redelivery_counts) for one in moved.groups if one.redelivery_counts] == [{5: 7}]
