"""The cluster's identity, and when progress counts as exact."""

import pytest

from store.entries.operations import BeginLeadership, CleanStop, CloseSubscription, CreateChannel, InitCluster, Limits
from store.machine import cluster
from store.machine.state import Refusal
from tests.unit.store.builders import Machine, append, connect, messages, subscribe


def test_cluster_identity_is_set_only_once():
    machine = Machine()
    assert machine.one(InitCluster("c", "t")) is None
    assert machine.one(InitCluster("c", "t")) is None
    assert machine.one(InitCluster("c", "other")) == Refusal('cluster is initialized as "c" already')
    assert machine.one(InitCluster("other", "t")) == Refusal('cluster is initialized as "c" already')
    assert (machine.state.cluster_id, machine.state.ack_inbox_token) == ("c", "t")


@pytest.mark.parametrize("operation", [InitCluster("", "t"), InitCluster("c", "")])
def test_incomplete_cluster_identity_is_refused(operation):
    machine = Machine()
    assert isinstance(machine.one(operation), Refusal)
    assert (machine.state.cluster_id, machine.state.ack_inbox_token) == ("", "")


def test_clean_stop_makes_progress_exact_until_the_next_operation():
    machine = Machine()
    assert not machine.state.progress_is_exact
    machine.apply(connect("a"), CleanStop())
    assert machine.state.progress_is_exact
    machine.apply(connect("a"))  # refused, but it shows that a leader was active
    assert not machine.state.progress_is_exact
    machine.apply(CleanStop(), connect("b"))
    assert not machine.state.progress_is_exact
    machine.apply(CleanStop())
    machine.apply()
    assert not machine.state.progress_is_exact


def test_newest_configuration_is_stored_and_progress_stays_exact():
    machine = Machine(CleanStop())
    machine.state.changes.is_cluster_changed = False
    for content in (b"\0\1", b"", b"later"):
        cluster.configure(machine.state, content)
        assert machine.state.configuration == content
    assert machine.state.changes.is_cluster_changed
    assert machine.state.progress_is_exact


@pytest.fixture
def machine():
    """Return a state with ten messages, and subscriptions that were sent three, five (offline) and all of them."""
    machine = Machine()
    operation, block = append(1, 1, messages(1, 10))
    machine.apply(
        InitCluster("c", "t"), CreateChannel(1, "foo", Limits(0, 0, 0)), connect("me"), operation, blocks=[block]
    )
    machine.apply(subscribe(1, last_sent=3), subscribe(2, durable="off", last_sent=5), subscribe(3, last_sent=10))
    machine.apply(CloseSubscription(2))
    return machine


def maybe_sent(machine):
    return [machine.state.subscriptions[number].maybe_sent_to for number in (1, 2, 3)]


@pytest.mark.spec("B394")
@pytest.mark.parametrize(("send_ahead", "expected"), [(4, 7), (7, 10), (100, 10), (0, 0)])
def test_new_leader_marks_messages_as_possibly_sent_after_an_unclean_stop(machine, send_ahead, expected):
    """A leader may deliver a limited number of messages before it records the deliveries in the Raft log.

    After a crash, the new leader assumes that each online subscription received that many, and flags them as
    redelivered.
    """
    assert machine.one(BeginLeadership(send_ahead)) is None
    assert maybe_sent(machine) == [expected, 0, 0]


def test_clean_stop_marks_no_messages_as_possibly_sent(machine):
    machine.one(CleanStop())
    machine.one(BeginLeadership(100))
    assert maybe_sent(machine) == [0, 0, 0]


@pytest.mark.spec("B394")
def test_clean_stop_applies_only_to_the_next_leader(machine):
    machine.one(CleanStop())
    machine.one(BeginLeadership(100))
    machine.one(BeginLeadership(4))
    assert maybe_sent(machine) == [7, 0, 0]


def test_later_leader_does_not_clear_the_possibly_sent_mark(machine):
    machine.one(BeginLeadership(7))
    machine.one(BeginLeadership(1))
    assert maybe_sent(machine) == [10, 0, 0]
