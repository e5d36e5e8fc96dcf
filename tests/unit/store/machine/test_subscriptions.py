"""Creating, resuming and closing subscriptions, and their progress."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from store.entries.operations import CloseClient, CloseSubscription, CreateChannel, Progress, Subscribe, Unsubscribe
from store.entries.ranges import Ranges
from store.machine import refusals
from store.machine.state import Refusal
from tests.unit.store.builders import SETUP, UNLIMITED, Machine, connect, messages, subscribe


@pytest.fixture
def machine():
    """Return a state with the client `me`, and ten messages in channel `foo`."""
    machine = Machine(*SETUP)
    machine.publish(1, messages(1, 10))
    return machine


@pytest.mark.spec("B223")
def test_new_subscription_starts_after_last_sent(machine):
    assert machine.one(subscribe(1, last_sent=4)) is None
    subscription = machine.state.subscriptions[1]
    assert (subscription.last_sent, subscription.floor, subscription.acked) == (4, 4, Ranges())
    assert (subscription.client_id, subscription.channel_id, subscription.inbox) == ("me", 1, "inbox")
    assert (subscription.max_in_flight, subscription.ack_wait_s) == (10, 30)
    assert subscription.is_online
    assert list(machine.state.clients["me"].subscription_ids) == [1]
    assert list(machine.state.channels["foo"].subscription_ids) == [1]
    assert machine.state.durables == {}


@pytest.mark.parametrize(
    ("operation", "refusal"),
    [
        (subscribe(5, channel_id=9), refusals.UNKNOWN_CHANNEL),
        (subscribe(5, client_id="nobody"), refusals.UNKNOWN_CLIENT_ID),
        (subscribe(4, queue_group="q"), Refusal("subscription id 4 is not above all earlier ones")),
        (subscribe(2, durable="d"), refusals.DUPLICATE_DURABLE),  # online (B290)
        (subscribe(5, durable="d"), refusals.DUPLICATE_DURABLE),
        (subscribe(5, durable="gone"), refusals.DUPLICATE_DURABLE),  # offline, but under another id
        (subscribe(3, durable="other"), Refusal("subscription id 3 belongs to another subscription")),
        (subscribe(3, durable="gone", client_id="you"), Refusal("subscription id 3 belongs to another subscription")),
        (subscribe(1), refusals.DUPLICATE_DURABLE),
        (subscribe(4), Refusal("subscription id 4 is not above all earlier ones")),
        (subscribe(5, last_sent=11), Refusal("subscription starts behind 11, the channel ends with 10")),
        (CloseSubscription(3), refusals.INVALID_SUBSCRIPTION),  # offline already
        (CloseSubscription(4), refusals.INVALID_SUBSCRIPTION),
        (Unsubscribe(4), refusals.INVALID_SUBSCRIPTION),
    ],
)
def test_refusals_change_nothing(machine, operation, refusal):
    machine.apply(connect("you"), subscribe(1), subscribe(2, durable="d"), subscribe(3, durable="gone"), subscribe(4))
    machine.apply(CloseSubscription(3), Unsubscribe(4))
    before = repr((machine.state.subscriptions, machine.state.durables, machine.state.clients, machine.state.channels))
    assert machine.one(operation) == refusal
    after = repr((machine.state.subscriptions, machine.state.durables, machine.state.clients, machine.state.channels))
    assert after == before
    assert machine.state.next_subscription_id == 5


@pytest.mark.spec("B283")
def test_resumed_durable_keeps_its_progress_and_takes_the_new_options(machine):
    machine.apply(subscribe(1, durable="d"))
    record = machine.state.subscriptions[1]
    machine.apply(Progress(1, 8, 3, ((5, 6),)), CloseSubscription(1))
    assert not record.is_online
    assert machine.state.clients["me"].subscription_ids == {}
    assert machine.one(Subscribe(1, 1, "me", "new", "new.ack", "d", "", 2, 60, last_sent=0)) is None
    assert machine.state.subscriptions[1] is record is machine.state.durables["me", 1, "d"]
    assert (record.inbox, record.ack_inbox, record.max_in_flight, record.ack_wait_s) == ("new", "new.ack", 2, 60)
    assert (record.last_sent, record.floor, record.acked) == (8, 3, Ranges([(5, 6)]))
    assert record.is_online
    assert list(machine.state.clients["me"].subscription_ids) == [1]


@pytest.mark.spec("B282")
def test_durable_outlives_its_client(machine):
    machine.apply(subscribe(1, durable="d"), CloseClient("me"))
    assert machine.one(subscribe(1, durable="d")) is refusals.UNKNOWN_CLIENT_ID
    machine.apply(connect("me"))
    assert machine.one(subscribe(1, durable="d")) is None
    assert machine.state.subscriptions[1].is_online


@pytest.mark.spec("B280", "B281")
def test_durables_are_identified_by_client_channel_and_name(machine):
    machine.apply(CreateChannel(2, "k", UNLIMITED), connect("a"), connect("a-k-x"))
    assert machine.one(subscribe(1, channel_id=2, client_id="a", durable="x-k-y")) is None
    assert machine.one(subscribe(2, channel_id=2, client_id="a-k-x", durable="y")) is None
    assert machine.one(subscribe(3, channel_id=1, client_id="a", durable="x-k-y")) is None


@pytest.mark.spec("B350")
@pytest.mark.parametrize(
    ("durable", "operation", "is_left"),
    [
        ("", CloseSubscription(1), False),
        ("", Unsubscribe(1), False),
        ("d", CloseSubscription(1), True),
        ("d", Unsubscribe(1), False),
    ],
)
def test_only_a_closed_durable_outlives_its_subscription(machine, durable, operation, is_left):
    machine.apply(subscribe(1, durable=durable))
    assert machine.one(operation) is None
    state = machine.state
    assert list(state.subscriptions) == list(state.channels["foo"].subscription_ids) == [1] * is_left
    assert len(state.durables) == is_left
    assert state.clients["me"].subscription_ids == {}
    assert all(not subscription.is_online for subscription in state.subscriptions.values())


@pytest.mark.spec("B288")
def test_unsubscribed_durable_loses_its_position(machine):
    machine.apply(subscribe(1, durable="d"), Progress(1, 9, 9, ()), CloseSubscription(1))
    assert machine.one(Unsubscribe(1)) is None
    assert machine.one(subscribe(2, durable="d", last_sent=2)) is None
    assert machine.state.durables["me", 1, "d"].floor == 2


LAST = 30


def subscribed():
    machine = Machine(*SETUP)
    machine.publish(1, messages(1, LAST))
    machine.apply(subscribe(1))
    return machine, machine.state.subscriptions[1]


def test_progress_advances_last_sent_and_the_ack_floor():
    machine, subscription = subscribed()
    assert machine.one(Progress(1, 9, 3, ((5, 6), (8, 8)))) is None
    assert (subscription.last_sent, subscription.floor, subscription.acked) == (9, 3, Ranges([(5, 6), (8, 8)]))
    assert list(subscription.acked.gaps(subscription.floor + 1, subscription.last_sent)) == [(4, 4), (7, 7), (9, 9)]


def test_acks_that_close_a_gap_advance_the_floor():
    machine, subscription = subscribed()
    machine.apply(Progress(1, 9, 3, ((5, 6),)))
    machine.apply(Progress(1, 9, 0, ((4, 4),)))
    assert (subscription.floor, len(subscription.acked)) == (6, 0)
    machine.apply(Progress(1, 9, 2, ((5, 9),)))
    assert (subscription.floor, len(subscription.acked)) == (9, 0)


@pytest.mark.spec("B286")
def test_older_report_changes_nothing():
    machine, subscription = subscribed()
    machine.apply(Progress(1, 9, 3, ((5, 6),)))
    assert machine.one(Progress(1, 2, 1, ())) is None
    assert (subscription.last_sent, subscription.floor, subscription.acked) == (9, 3, Ranges([(5, 6)]))


@pytest.mark.parametrize(
    ("operation", "refusal"),
    [
        (Progress(2, 9, 3, ()), refusals.INVALID_SUBSCRIPTION),
        (Progress(1, 9, 10, ()), Refusal("progress acks up to 10, sent is 9")),
        (Progress(1, 9, 3, ((5, 10),)), Refusal("progress acks up to 10, sent is 9")),
        (Progress(1, 31, 3, ()), Refusal("progress says 31 was sent, which is beyond the channel's end")),
        (Progress(1, 9, 3, ((6, 5),)), Refusal("progress acks ranges that are not ascending: ((6, 5),)")),
        (Progress(1, 9, 3, ((5, 6), (6, 7))), Refusal("progress acks ranges that are not ascending: ((5, 6), (6, 7))")),
        (Progress(1, 9, 3, ((0, 2),)), Refusal("progress acks ranges that are not ascending: ((0, 2),)")),
    ],
)
def test_report_with_unsent_or_nonexistent_messages_is_refused_as_a_whole(operation, refusal):
    machine, subscription = subscribed()
    machine.apply(Progress(1, 8, 2, ((4, 4),)))
    assert machine.one(operation) == refusal
    assert (subscription.last_sent, subscription.floor, subscription.acked) == (8, 2, Ranges([(4, 4)]))


def test_report_may_ack_what_an_earlier_report_marked_as_sent():
    machine, subscription = subscribed()
    machine.apply(Progress(1, 8, 2, ()))
    assert machine.one(Progress(1, 0, 7, ((8, 8),))) is None
    assert (subscription.last_sent, subscription.floor) == (8, 8)


@pytest.mark.spec("B245")
@pytest.mark.slow
@given(st.lists(st.tuples(st.integers(0, LAST), st.sets(st.integers(1, LAST))), max_size=6))
def test_acked_set_is_the_union_of_all_reports(reports):
    machine, subscription = subscribed()
    expected = set()
    for floor, acked in reports:
        ranges = Ranges((seq, seq) for seq in acked if seq > floor)
        assert machine.one(Progress(1, LAST, floor, tuple(ranges.ranges()))) is None
        expected |= acked | set(range(1, floor + 1))
        found = {seq for seq in range(1, LAST + 1) if seq <= subscription.floor or seq in subscription.acked}
        assert found == expected
        assert subscription.floor + 1 not in expected
