"""Queue groups in the replicated state: joining, leaving, progress."""

from array import array

import pytest
from hypothesis import given
from hypothesis import strategies as st

from store.entries.holders import SLOT_MAX
from store.entries.operations import (
    BeginLeadership,
    CleanStop,
    CloseClient,
    CloseSubscription,
    CreateChannel,
    DeleteChannel,
    GroupProgress,
    Progress,
    SetDelays,
    Unsubscribe,
)
from store.machine import queue_groups, refusals, subscribers, subscribers_pb2
from store.machine.state import FormerMember, Refusal
from tests.support.stores.store_digest import digest_state
from tests.unit.store.builders import SETUP, START_NS, UNLIMITED, Machine, connect, messages, subscribe


@pytest.fixture
def machine():
    """Return a state with the clients `me` and `you`, and 20 messages in channel `foo`."""
    machine = Machine(*SETUP, connect("you"))
    machine.publish(1, messages(1, 20))
    return machine


def progress(last_sent, sent="", *, group_id=1, floor=0, acked=(), moved=(), first=1):
    """Build a progress report. `sent` has the holder's slot, as one digit, for each sequence from `first`."""
    return GroupProgress(group_id, last_sent, floor, acked, moved, first, array("H", map(int, sent)).tobytes())


def held(machine, group_id=1):
    """Return the pending sequences by slot."""
    group = machine.state.groups[group_id]
    found: dict[int, list[int]] = {}
    for seq in group.holders.held():
        found.setdefault(group.holders.at(seq), []).append(seq)
    return found


def member(number, group="g", **options):
    return subscribe(number, queue_group=group, inbox=f"in{number}", **options)


@pytest.mark.spec("B300", "B303", "B222")
def test_first_member_sets_the_start_position_for_all(machine):
    machine.apply(member(1, last_sent=4), member(2, last_sent=11, client_id="you"))
    (group,) = machine.state.groups.values()
    assert (group.holders.floor, group.holders.last, group.maybe_sent_to) == (4, 4, 0)
    assert [(slot, one.subscription_id) for slot, one in group.members.items()] == [(1, 1), (2, 2)]
    assert [one.is_online for one in group.members.values()] == [True, True]
    assert machine.one(progress(8, "1202", first=5)) is None
    assert (group.holders.floor, group.holders.last, held(machine)) == (4, 8, {1: [5], 2: [6, 8]})


@pytest.mark.spec("B300-B302")
def test_queue_group_is_identified_by_channel_durable_name_and_group_name(machine):
    machine.apply(CreateChannel(2, "bar", UNLIMITED))
    machine.apply(
        member(1, "g"),
        member(2, "d:g"),
        member(3, "g", durable="d"),
        member(4, "g", durable="d", client_id="you"),
        member(5, "g", channel_id=2),
        member(6, "h", durable="d"),
        subscribe(7, durable="d"),
    )
    assert {key: sorted(one.members) for key, one in machine.state.groups_by_key.items()} == {
        (1, "", "g"): [1],
        (1, "", "d:g"): [1],
        (1, "d", "g"): [1, 2],
        (2, "", "g"): [1],
        (1, "d", "h"): [1],
    }
    assert list(machine.state.durables) == [("me", 1, "d")]
    assert list(machine.state.channels["foo"].group_ids) == [1, 2, 3, 6]


@pytest.mark.spec("B245", "B310")
def test_progress_applies_acks_reassignments_and_deliveries_together(machine):
    machine.apply(member(1), member(2))
    assert machine.one(progress(6, "121212")) is None
    assert machine.one(progress(9, "021", floor=1, acked=(2, 4), moved=((3, 2),), first=7)) is None
    assert held(machine) == {1: [5, 9], 2: [3, 6, 8]}
    assert machine.state.groups[1].holders.floor == 2
    assert machine.one(progress(12, floor=12)) is None
    assert (machine.state.groups[1].holders.floor, held(machine)) == (12, {})


@pytest.mark.spec("B394")
@pytest.mark.parametrize(
    ("operation", "text"),
    [
        (progress(21, "1", first=7), "progress says 21 was sent, which is beyond the channel's end"),
        (progress(8, floor=9), "progress acks up to 9, sent is 8"),
        (progress(8, acked=(9,)), "progress acks up to 9, sent is 8"),
        (progress(6, acked=(7,)), "progress acks up to 7, sent is 6"),
        (progress(9, "11", first=8), "progress says who holds 8 to 9, known is 6, sent is 9"),
        (progress(9, "11", first=6), "progress says who holds 6 to 7, known is 6, sent is 9"),
        (progress(9, "1111", first=7), "progress says who holds 7 to 10, known is 6, sent is 9"),
        (progress(9, "11", first=7, group_id=3), refusals.INVALID_SUBSCRIPTION.text),
        (Progress(1, 9, 9, ()), refusals.INVALID_SUBSCRIPTION.text),
    ],
)
def test_progress_that_would_lose_messages_is_refused(machine, operation, text):
    machine.apply(member(1), member(2))
    machine.apply(progress(6, "121212"))
    before = digest_state(machine.state)
    assert machine.one(operation) == Refusal(text)
    assert digest_state(machine.state) == before


@pytest.mark.spec("B312", "B313")
def test_pending_messages_of_a_leaving_member_are_distributed_round_robin(machine):
    machine.apply(member(1), member(2), member(3), member(4))
    machine.apply(progress(10, "1323213211"))
    assert machine.one(CloseSubscription(3)) is None
    assert held(machine) == {1: [1, 2, 6, 9, 10], 2: [3, 4, 5, 8], 4: [7]}
    assert 3 not in machine.state.subscriptions
    assert machine.one(Unsubscribe(1)) is None
    assert held(machine) == {2: [1, 3, 4, 5, 6, 8, 10], 4: [2, 7, 9]}
    machine.apply(member(5))
    assert list(machine.state.groups[1].members) == [2, 4, 1]  # the lowest free slot, but last in the order
    machine.apply(CloseSubscription(4))
    assert held(machine) == {2: [1, 2, 3, 4, 5, 6, 8, 9, 10], 1: [7]}


@pytest.mark.spec("B345", "B312")
def test_closing_a_client_passes_its_members_messages_to_the_others(machine):
    machine.apply(member(1), member(2), member(3, client_id="you"))
    machine.apply(progress(6, "112233"))
    machine.apply(CloseClient("me"))
    assert held(machine) == {3: [1, 2, 3, 4, 5, 6]}


@pytest.mark.spec("B312")
@pytest.mark.slow
@given(
    st.lists(st.sampled_from(["me", "you"]), min_size=1, max_size=12),
    st.lists(st.integers(0, 12), max_size=60),
    st.sampled_from(["", "d"]),
    st.integers(0, 9),
)
def test_members_of_a_closing_client_leave_in_the_order_they_joined(owners, slots, durable, returning):
    slots = [slot for slot in slots if slot <= len(owners)]
    together, single = Machine(*SETUP, connect("you")), Machine(*SETUP, connect("you"))
    for machine in together, single:
        machine.publish(1, messages(1, 60))
        machine.apply(*(member(number, durable=durable, client_id=one) for number, one in enumerate(owners, 1)))
        sent = array("H", slots).tobytes()
        machine.apply(GroupProgress(1, len(slots), 0, (), (), 1, sent))
    numbers = [number for number, one in enumerate(owners, 1) if one == "me"]
    together.apply(CloseClient("me"), connect("me"))
    single.apply(*map(CloseSubscription, numbers), CloseClient("me"), connect("me"))
    assert digest_state(together.state) == digest_state(single.state)
    for machine in together, single:
        machine.apply(*(member(50 + number, durable=durable) for number in range(returning)))
    assert digest_state(together.state) == digest_state(single.state)


@pytest.mark.spec("B314", "B315", "B350")
@pytest.mark.parametrize(
    ("durable", "end", "stays"),
    [
        ("", CloseSubscription(1), False),
        ("", Unsubscribe(1), False),
        ("", CloseClient("me"), False),
        ("d", CloseSubscription(1), True),
        ("d", Unsubscribe(1), False),
        ("d", CloseClient("me"), True),
    ],
)
def test_group_outlives_its_last_member_only_if_durable_and_not_unsubscribed(machine, durable, end, stays):
    machine.apply(member(1, durable=durable))
    machine.apply(progress(6, "110110"))
    machine.apply(end)
    channel = machine.state.channels["foo"]
    assert machine.state.subscriptions == {}
    if not stays:
        assert (machine.state.groups, machine.state.groups_by_key, channel.group_ids) == ({}, {}, {})
        assert channel.offline_groups == 0
        machine.apply(connect("me") if isinstance(end, CloseClient) else CleanStop())
        machine.apply(member(2, durable=durable, last_sent=9))
        assert machine.state.groups[2].holders.last == 9
        return
    group = machine.state.groups[1]
    assert (group.members, group.holders.last, group.holders.held()) == ({}, 6, [1, 2, 4, 5])
    assert channel.offline_groups == 1
    machine.apply(member(2, durable="d", client_id="you", last_sent=15))
    assert (held(machine), group.holders.last, channel.offline_groups) == ({1: [1, 2, 4, 5]}, 6, 0)


@pytest.mark.spec("B316")
def test_first_member_to_join_an_offline_group_gets_all_pending_messages(machine):
    machine.apply(member(1, durable="d"), member(2, durable="d"))
    machine.apply(progress(4, "1221"))
    machine.apply(CloseSubscription(1), CloseSubscription(2))
    assert machine.state.groups[1].holders.held() == [1, 2, 3, 4]
    machine.apply(member(3, durable="d"), member(4, durable="d"))
    assert held(machine) == {1: [1, 2, 3, 4]}


@pytest.mark.spec("B394")
def test_messages_reported_for_a_departed_member_go_to_the_others(machine):
    machine.apply(member(1), member(2), member(3))
    machine.apply(progress(2, "12"))
    machine.apply(CloseSubscription(2))
    assert machine.one(progress(8, "222132", first=3, moved=((1, 2),))) is None
    assert held(machine) == {1: [1, 2, 4, 6, 8], 3: [3, 5, 7]} or held(machine) == {1: [1, 2, 4, 6], 3: [3, 5, 7, 8]}


@pytest.mark.spec("B336")
def test_deleting_a_channel_removes_its_queue_groups(machine):
    machine.apply(member(1), member(2, "h", durable="d"))
    machine.apply(CloseSubscription(2), DeleteChannel(1))
    assert (machine.state.groups, machine.state.groups_by_key, machine.state.subscriptions) == ({}, {}, {})


@pytest.mark.spec("B394")
def test_unclean_stop_marks_possibly_sent_messages_of_online_groups_only(machine):
    machine.apply(member(1), member(2, "off", durable="d"), CloseSubscription(2))
    machine.apply(progress(6, "1"))
    machine.apply(BeginLeadership(9))
    assert [one.maybe_sent_to for one in machine.state.groups.values()] == [15, 0]
    machine.apply(CleanStop())
    machine.apply(BeginLeadership(11))
    assert machine.state.groups[1].maybe_sent_to == 15


def test_queue_member_beyond_the_maximum_group_size_is_refused(machine, monkeypatch):
    """The number that identifies a member within its queue group is stored in two bytes."""
    monkeypatch.setattr(queue_groups, "SLOT_MAX", 2)
    machine.apply(member(1), member(2))
    before = digest_state(machine.state)
    assert machine.one(member(3)) == refusals.TOO_MANY_SUBSCRIPTIONS
    assert digest_state(machine.state) == before
    assert SLOT_MAX == 2**16 - 1


@pytest.mark.spec("O340")
@pytest.mark.parametrize("end", [[CloseSubscription(1), CloseSubscription(2)], [CloseClient("me")]])
def test_offline_group_remembers_its_last_member(machine, end):
    machine.apply(member(1, durable="d"), member(2, durable="d"))
    group = machine.state.groups[1]
    machine.apply(*end)
    assert group.last_member == FormerMember("me", "in2", "ack.2.in2", 10, 30, START_NS)
    machine.apply(member(3, durable="d", client_id="you"))
    assert group.last_member == FormerMember()


@pytest.mark.spec("O743")
@pytest.mark.parametrize("end", [[CloseSubscription(number) for number in (1, 2, 3)], [CloseClient("me")]])
def test_offline_group_remembers_the_sum_of_its_members_max_inflight(machine, end):
    machine.apply(*(member(number, durable="d") for number in (1, 2, 3)))
    group = machine.state.groups[1]
    machine.apply(*end)
    assert (group.peak_in_flight, group.max_in_flight) == (30, 0)
    machine.apply(member(4, durable="d", client_id="you"), CloseSubscription(4))
    assert group.peak_in_flight == 0


def test_last_member_is_stored_only_while_the_queue_group_is_empty():
    machine = Machine(*SETUP, subscribe(1, queue_group="g", durable="d"))
    group = machine.state.groups[1]
    assert not subscribers_pb2.Group.FromString(subscribers.encode_group(group)).HasField("last_member")
    machine.apply(CloseSubscription(1))
    assert subscribers_pb2.Group.FromString(subscribers.encode_group(group)).HasField("last_member")


def two_members_with_one_message_each():
    machine = Machine(*SETUP, *(subscribe(number, queue_group="g", durable="d") for number in (1, 2)))
    machine.publish(1, messages(1, 2))
    machine.apply(GroupProgress(1, 2, 0, (), (), 1, b"\1\0\2\0"))
    return machine


@pytest.mark.parametrize("leaving", [CloseSubscription(1), CloseClient("me")])
def test_inherited_messages_are_marked_for_storage(leaving):
    machine = two_members_with_one_message_each()
    machine.state.changes.group_progress.clear()
    machine.apply(leaving)
    assert machine.state.groups[1].holders.counts() == {2: 2}
    assert machine.state.changes.group_progress == {1}


def test_delay_that_an_ack_removes_is_marked_for_storage():
    machine = two_members_with_one_message_each()
    machine.apply(SetDelays(1, ((1, 99),)))
    machine.state.changes.counts.clear()
    machine.apply(GroupProgress(1, 2, 1, (), (), 3, b""))
    assert (machine.state.groups[1].delays.at(1), machine.state.changes.counts) == (0, {1})
