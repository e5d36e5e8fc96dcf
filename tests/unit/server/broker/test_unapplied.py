"""How requests see clients and subscriptions whose changes are decided but not yet applied."""

import pytest

from server.broker.ingest.parser import IngestParser
from server.broker.unapplied import UnappliedChanges
from store.entries.operations import CloseSubscription, Unsubscribe
from store.machine.state import group_key
from tests.unit.store.builders import SETUP, Machine, connect, subscribe


@pytest.fixture
def machine():
    """Create a state machine with the clients `me` and `other` and the channel `foo`.

    The channel has a plain subscription, an offline durable, and a durable queue group with two members.
    """
    return Machine(
        *SETUP,
        connect("other", b"conn"),
        subscribe(1),
        subscribe(2, durable="d"),
        CloseSubscription(2),
        subscribe(3, durable="d", queue_group="g"),
        subscribe(4, durable="d", queue_group="g", client_id="other"),
    )


@pytest.fixture
def unapplied(machine):
    return UnappliedChanges(machine.state, IngestParser(1024))


def applied(machine, subscription_id):
    return machine.state.subscriptions[subscription_id]


@pytest.mark.spec("B345")
def test_a_closing_client_is_unknown_unless_the_close_is_refused(unapplied):
    other = unapplied.client("other")
    assert unapplied.client_of_connection(b"conn") is other is not None
    unapplied.begin_client_close("other")
    assert unapplied.client("other") is unapplied.client_of_connection(b"conn") is None
    unapplied.finish_client_close("other")
    assert unapplied.client("other") is other
    assert unapplied.client("nobody") is unapplied.client_of_connection(b"none") is None


def test_subscription_ids_are_never_reused_even_across_leaders(machine, unapplied):
    assert [unapplied.new_subscription_id() for _ in range(2)] == [5, 6]
    machine.apply(subscribe(9))
    assert unapplied.new_subscription_id() == 10


@pytest.mark.spec("B127")
def test_subscription_changes_are_visible_before_they_are_applied(machine, unapplied):
    plain, first, second = (applied(machine, one) for one in (1, 3, 4))
    new = subscribe(5, client_id="other")
    unapplied.register(new)
    assert unapplied.latest_with_inbox(1, new.inbox) is new
    assert unapplied.latest_with_inbox(1, "unknown") is None
    assert unapplied.registering(1, new.ack_inbox) is new
    unapplied.end(plain.ack_inbox, is_removed=True)
    unapplied.begin_client_close("other")
    assert unapplied.latest_with_inbox(1, new.inbox) is first
    assert unapplied.subscriptions_of(machine.state.clients["other"]) == [second, new]
    unapplied.end(second.ack_inbox, is_removed=False)
    assert unapplied.subscriptions_of(machine.state.clients["other"]) == [new]
    unapplied.end(first.ack_inbox, is_removed=False)
    assert unapplied.latest_with_inbox(1, new.inbox) is None


@pytest.mark.spec("B337")
def test_channel_with_a_subscription_under_way_is_in_use(machine, unapplied):
    machine.apply(*(CloseSubscription(one) for one in (1, 3, 4)))
    channel = machine.state.channels["foo"]
    assert not unapplied.has_online(channel)
    new = subscribe(5)
    unapplied.register(new)
    assert unapplied.has_online(channel)
    unapplied.registered(new)
    assert not unapplied.has_online(channel)


@pytest.mark.spec("B282", "B288")
def test_durable_lookup_sees_unapplied_subscribes_and_unsubscribes(machine, unapplied):
    key = ("me", 1, "d")
    assert unapplied.durable(key) is applied(machine, 2)
    again = subscribe(2, durable="d", inbox="again")
    unapplied.register(again)
    assert unapplied.durable(key) is again
    unapplied.end(again.ack_inbox, is_removed=False)
    assert unapplied.durable(key) is again
    unapplied.ended(again.ack_inbox)
    unapplied.end(again.ack_inbox, is_removed=True)
    assert unapplied.durable(key) is None


@pytest.mark.spec("B315", "B316")
def test_queue_group_is_offline_from_its_last_close_until_the_next_join(machine, unapplied):
    first, second = applied(machine, 3), applied(machine, 4)
    key = group_key(first)
    unapplied.end(first.ack_inbox, is_removed=False)
    assert (unapplied.is_offline(key), unapplied.will_exist(key)) == (False, True)
    unapplied.begin_client_close(second.client_id)
    assert (unapplied.is_offline(key), unapplied.will_exist(key)) == (True, False)
    unapplied.register(subscribe(5, durable="d", queue_group="g"))
    assert not unapplied.is_offline(key)


@pytest.mark.spec("B330", "B127")
@pytest.mark.parametrize(
    ("ending", "is_removed", "count"),
    [((), False, 4), ((1,), True, 3), ((3,), False, 3), ((3, 4), False, 3), ((3, 4), True, 2)],
)
def test_max_subs_counts_offline_durables_but_not_unsubscribes_that_are_still_unapplied(
    machine, unapplied, ending, is_removed, count
):
    for one in ending:
        unapplied.end(applied(machine, one).ack_inbox, is_removed=is_removed)
    assert [unapplied.can_add_subscription(1, maximum) for maximum in (count, count + 1)] == [False, True]
    unapplied.register(subscribe(5))
    assert not unapplied.can_add_subscription(1, count + 1)


def test_iteration_over_the_subscriptions_of_a_channel_tolerates_changes_between_its_steps(machine, unapplied):
    """The leader iterates over subscriptions in time slices, and applies log entries in between.

    An offline or removed subscription yields None instead of being skipped, so that no step takes long.
    """
    unapplied.register(new := subscribe(5))
    known = unapplied.known_in(1)
    assert next(known) is applied(machine, 1)
    machine.apply(Unsubscribe(3), new)
    unapplied.registered(new)
    assert list(known) == [None, None, applied(machine, 4), new]
