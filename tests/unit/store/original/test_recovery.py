"""Covers store/original/recovery.py: converting the original server's clients and subscriptions."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from store.errors import InvariantError
from store.machine.state import State
from store.original import recovery as module
from store.original.messages import Run
from store.original.original_pb2 import ClientInfo, SubState
from store.original.recovery import Recovery
from store.original.stored import ChannelState, StoredSubscription
from store.original.target import DryRunTarget

FIRST, LAST = 3, 40
LIVING = ("a", "b")


def stored(number, client, pending=(), **fields):
    """Return a stored subscription that by default was sent all messages up to 20."""
    fields = {"max_in_flight": 10, "ack_wait_s": 30, "last_sent": 20, "ack_inbox": f"ack{number}"} | fields
    return StoredSubscription(SubState(id=number, client_id=client, inbox=f"in{number}", **fields), set(pending))


def recovered(*subscriptions, clients=LIVING):
    """Import into a channel `foo` with messages 3 to 40, and return the state and the reported changes."""
    survey = DryRunTarget()
    survey.append(survey.channel("foo", FIRST), Run(FIRST, [b"x"] * (LAST + 1 - FIRST), 0))
    peer_infos = {
        name: ClientInfo(client_id=name, heartbeat_inbox=f"hb.{name}", conn_id=name.encode()) for name in clients
    }
    recovery = Recovery(survey.state, peer_infos)
    survey.apply(
        list(
            recovery.operations(
                {"foo": ChannelState({subscription.state.id: subscription for subscription in subscriptions})}
            )
        )
    )
    return survey.state, [change.what for change in recovery.changes]


def pending(state: State, subscription):
    """Return the pending sequences of a plain subscription."""
    return [
        seq
        for first, last in subscription.acked.gaps(subscription.floor + 1, subscription.last_sent)
        for seq in range(first, last + 1)
    ]


@pytest.mark.spec("B282", "B284")
@given(st.sets(st.integers(1, 20)), st.booleans(), st.booleans())
def test_pending_messages_are_kept_and_only_durables_survive_without_a_client(seqs, is_durable, is_living):
    subscription = stored(1, "a" if is_living else "gone", seqs, durable_name="d" if is_durable else "")
    state, changes = recovered(subscription)
    if not is_living and not is_durable:
        assert state.subscriptions == {}
        assert changes == ["dropped: it is not durable, and its client is not registered"]
        return
    (found,) = state.subscriptions.values()
    assert (found.is_online, found.last_sent, found.ack_inbox) == (is_living, 20, "ack1")
    assert pending(state, found) == sorted(seq for seq in seqs if seq >= FIRST)
    assert bool(changes) == bool(seqs & {1, 2})
    assert list(state.clients) == list(LIVING)


@pytest.mark.spec("B283")
def test_closed_durable_of_a_connected_client_stays_offline():
    state, _ = recovered(stored(1, "a", [5], durable_name="d", is_closed=True), stored(2, "a"))
    assert [(subscription.durable_name, subscription.is_online) for subscription in state.subscriptions.values()] == [
        ("d", False),
        ("", True),
    ]
    assert list(state.clients["a"].subscription_ids) == [2]


def test_later_copy_of_a_durable_stored_twice_wins():
    state, changes = recovered(stored(1, "a", [5], durable_name="d"), stored(2, "a", [6], durable_name="d"))
    (found,) = state.subscriptions.values()
    assert pending(state, found) == [6]
    assert changes == ["dropped: the same durable was stored again later"]


@pytest.mark.spec("B303", "B312")
@pytest.mark.slow
@pytest.mark.parametrize("is_durable", [True, False])
@given(holders=st.dictionaries(st.integers(FIRST, 20), st.integers(1, 2)), chunk=st.integers(1, 30))
def test_queue_members_keep_their_pending_messages(is_durable, holders, chunk):
    group = "d:g" if is_durable else "g"
    members = [
        stored(
            number,
            client,
            [seq for seq, holder in holders.items() if holder == number],
            queue_group=group,
            is_durable=is_durable,
            last_sent=20 - number,
        )
        for number, client in enumerate(LIVING, 1)
    ]
    for subscription in members:
        subscription.state.last_sent = max(subscription.state.last_sent, *subscription.pending, 0)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(module, "HOLDERS_MAX", chunk)
        state, _ = recovered(*members)
    (found,) = state.groups.values()
    assert (found.durable_name, found.name) == ("d" if is_durable else "", "g")
    assert [found.members[slot].client_id for slot in (1, 2)] == list(LIVING)
    assert {seq: found.holders.at(seq) for seq in found.holders.held()} == holders
    assert found.holders.last == max(subscription.state.last_sent for subscription in members)


@pytest.mark.spec("B315", "B316", "O340")
def test_durable_group_without_members_keeps_its_pending_messages():
    state, changes = recovered(stored(1, "", [4, 9], queue_group="d:g", is_durable=True, max_in_flight=7))
    (found,) = state.groups.values()
    assert (found.members, found.holders.held(), found.holders.last) == ({}, [4, 9], 20)
    assert (found.last_member.client_id, found.last_member.inbox, found.last_member.max_in_flight) == ("", "in1", 7)
    assert (state.subscriptions, changes, list(state.clients)) == ({}, [], list(LIVING))


@pytest.mark.spec("B345")
def test_import_keeps_the_pending_messages_of_durable_queue_members_without_a_client():
    """The original server deletes a client before its queue members, and may have crashed in between."""
    ghost = {"queue_group": "d:g", "is_durable": True}
    state, changes = recovered(stored(1, "gone", [4], **ghost), stored(2, "a", [5], **ghost))
    (found,) = state.groups.values()
    assert ([subscription.client_id for subscription in found.members.values()], found.holders.held(), changes) == (
        ["a"],
        [4, 5],
        [],
    )
    state, changes = recovered(stored(1, "gone", [4], **ghost), stored(2, "lost", [5], **ghost))
    (found,) = state.groups.values()
    assert (found.members, found.holders.held(), changes) == ({}, [4, 5], [])


def test_messages_of_an_offline_member_are_distributed_to_the_online_ones():
    group = {"queue_group": "d:g", "is_durable": True}
    state, _ = recovered(stored(1, "", [4, 5, 6], **group), stored(2, "a", [6, 7], **group), stored(3, "b", **group))
    (found,) = state.groups.values()
    assert {seq: found.holders.at(seq) for seq in found.holders.held()} == {4: 1, 5: 2, 6: 1, 7: 1}


@pytest.mark.spec("B314")
def test_non_durable_group_without_clients_is_dropped():
    state, changes = recovered(stored(1, "gone", [4], queue_group="a:b"))
    assert (state.groups, changes) == ({}, ["dropped: its client is not registered"])


@pytest.mark.spec("B394")
def test_import_does_not_mark_new_messages_as_redelivered():
    assert recovered(stored(1, "a"))[0].progress_is_exact


@pytest.mark.spec("B44", "B46")
def test_clients_are_imported_with_their_fields():
    state, _ = recovered()
    found = state.clients_by_conn_id[b"b"]
    assert (found.client_id, found.heartbeat_inbox) == ("b", "hb.b")


def test_inconsistent_progress_aborts_the_import():
    with pytest.raises(InvariantError, match="imported state is inconsistent"):
        recovered(stored(1, "a", last_sent=LAST + 1))
