"""The attributes that a plain subscription and a queue group share, compared with plain sets."""

from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from store.entries.holders import PAGE, Holders
from store.entries.operations import NO_LIMITS
from store.entries.ranges import Ranges
from store.machine.state import GAPS_PER_STEP, Channel, FormerMember, QueueGroup, State, Subscription

SEQUENCES = st.integers(1, 3 * PAGE)


def subscription(last_sent=0, pending=()):
    floor = min(pending, default=last_sent + 1) - 1
    acked = Ranges()
    for seq in range(floor + 1, last_sent + 1):
        if seq not in pending:
            acked.add(seq, seq)
    return Subscription(7, 1, "me", "in", "ack", "d", "", 1024, 30, True, last_sent, floor, acked)


def queue_group(last_sent=0, pending=()):
    return QueueGroup(7, 1, "d", "g", Holders.of(last_sent, dict.fromkeys(pending, 1)))


def member(subscription_id):
    return replace(subscription(), subscription_id=subscription_id, queue_group="g", group_id=7, slot=subscription_id)


both_kinds = pytest.mark.parametrize("build", [subscription, queue_group])


@both_kinds
@given(last_sent=st.integers(0, 3 * PAGE), candidates=st.sets(SEQUENCES), start=SEQUENCES, stop=SEQUENCES)
def test_position_and_counts_match_sets(build, last_sent, candidates, start, stop):
    sent = set(range(1, last_sent + 1))
    pending = candidates & sent
    consumer = build(last_sent, pending)

    assert consumer.last_sent == last_sent
    assert consumer.floor == min(pending, default=last_sent + 1) - 1
    assert consumer.pending_count() == len(pending)
    assert sum(consumer.unacked_in(range(start, stop))) == len(set(range(start, stop)) - (sent - pending))


@pytest.mark.parametrize(("build", "part_max"), [(subscription, GAPS_PER_STEP), (queue_group, PAGE // 2)])
def test_scattered_pending_messages_are_counted_in_bounded_parts(build, part_max):
    pending = set(range(1, 4 * PAGE, 2))
    parts = list(build(4 * PAGE, pending).unacked_in(range(1, 4 * PAGE + 1)))
    assert (sum(parts), max(parts)) == (len(pending), part_max)


def test_a_count_omits_messages_that_the_floor_passes_between_two_parts():
    consumer = subscription(1000, set(range(1, 1000, 2)))
    parts = consumer.unacked_in(range(1, 1001))
    assert [next(parts), next(parts)] == [0, GAPS_PER_STEP]

    consumer.floor = 998
    consumer.acked = Ranges()
    assert sum(parts) == 2


@given(first=st.integers(1, 20), count=st.integers(0, 20), seq=st.integers(0, 50))
def test_a_channel_counts_only_stored_messages(first, count, seq):
    stored = range(first, first + count)
    channel = Channel(1, "foo", NO_LIMITS, first_seq=stored.start, last_seq=stored.stop - 1)
    assert channel.count_after(seq) == sum(one > seq for one in stored)


def test_a_queue_group_has_the_names_and_state_of_a_subscription():
    group = queue_group()
    group.last_member = FormerMember(client_id="me", offline_since_ns=5)
    assert (group.consumer_id, group.client_id, group.queue_group) == (7, "", "g")
    assert (group.is_online, group.offline_since_ns) == (False, 5)

    group.members[7] = member(7)
    assert group.is_online
    assert [one.is_queue_member for one in (group, member(7), subscription())] == [False, True, False]


def test_a_lookup_never_returns_a_queue_member():
    group = queue_group()
    durable = replace(subscription(), subscription_id=9)
    ephemeral = replace(subscription(), subscription_id=10, durable_name="")
    state = State()
    state.groups[7] = group
    state.subscriptions |= {one.subscription_id: one for one in (member(7), member(8), durable, ephemeral)}

    assert [state.consumer(key) for key in range(7, 12)] == [group, None, durable, ephemeral, None]
    assert [state.durable(key) for key in range(7, 12)] == [group, None, durable, None, None]
