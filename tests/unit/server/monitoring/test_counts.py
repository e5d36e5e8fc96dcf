"""The totals over all channels, and each subscription's count of lost messages."""

import json

import pytest

from server.broker.delivery.progress import UNREPORTED_MAX
from server.config.models.model import StoreLimits
from server.config.units import SECOND_NS
from server.monitoring.counts import SLICE_SIZE, Totals, lost_count, totals
from server.monitoring.endpoints.subscriptions import SubscriptionWriter
from server.monitoring.source import NO_DISPATCHERS
from server.protocol import stan_pb2 as pb
from store.entries.operations import CloseSubscription, DeleteChannel, Expire, GroupProgress, Limits, Progress
from store.machine.state import Channel, State
from tests.support.leader.harness import Leader, leading
from tests.unit.server.monitoring.page_harness import AUDIT, ORDERS, busy, crowded
from tests.unit.store.builders import SETUP, Machine, messages, subscribe

KEPT = 3
"""Messages that the channel keeps."""


def summed(state, between=lambda: None):
    """Return the totals, and the number of fragments that computing them yielded."""
    parts = totals(state)
    number = 0
    while True:
        try:
            part = next(parts)
        except StopIteration as stop:
            return stop.value, number
        assert part.text == ""
        number += 1
        between()


@pytest.mark.spec("O321", "O336")
def test_totals_sum_up_all_channels():
    assert summed(busy().state)[0] == Totals(msgs=13, counted_bytes=858, offline_groups=1, ever_stored=18)


def test_totals_of_an_empty_state_are_zero():
    assert summed(State()) == (Totals(0, 0, 0, 0), 0)


@pytest.mark.spec("O311")
def test_many_channels_are_summed_in_slices():
    for count, number in ((SLICE_SIZE, 0), (SLICE_SIZE + 1, 1), (2 * SLICE_SIZE, 1), (2 * SLICE_SIZE + 1, 2)):
        assert summed(crowded(count)) == (Totals(2 * count, 180 * count, 0, 5 * count), number)


@pytest.mark.spec("O311")
def test_totals_cover_the_channels_that_existed_at_the_start():
    state = crowded(2 * SLICE_SIZE)

    def between():
        state.channels.clear()
        state.channels["new"] = Channel(1 << 20, "new", Limits(0, 0, 0))

    assert summed(state, between)[0].msgs == 4 * SLICE_SIZE


@pytest.mark.spec("O317")
def test_totals_exclude_deleted_channels():
    machine = busy()
    machine.apply(DeleteChannel(AUDIT), DeleteChannel(ORDERS))
    assert summed(machine.state)[0] == Totals(msgs=3, counted_bytes=198, offline_groups=1, ever_stored=8)


@pytest.fixture
def leader():
    """A leader whose channels keep `KEPT` messages."""
    with leading(limits=StoreLimits(max_msgs=KEPT)) as leader:
        yield leader


def lost(leader: Leader) -> tuple[int, int]:
    """Return the lost count of the only subscription or queue group, as the leader and as a follower see it."""
    state = leader.store.state
    (record,) = (one for one in (*state.subscriptions.values(), *state.groups.values()) if not getattr(one, "slot", 0))
    channel = state.channels_by_id[record.channel_id]
    return lost_count(record, channel, leader.leadership.components.delivery.dispatchers), lost_count(
        record, channel, NO_DISPATCHERS
    )


@pytest.mark.spec("O342")
@pytest.mark.parametrize("group", ["", "g"])
def test_offline_durable_counts_removed_messages_as_lost(leader, group):
    me = leader.client()
    first = me.subscribe("foo", "in", durable="d", group=group)
    me.publish("foo", 2)
    me.ack(first, 1, 2)
    me.end("subclose", "foo", "in")
    me.publish("foo", KEPT)
    assert lost(leader) == (0, 0)
    me.publish("foo", 5)
    assert lost(leader) == (5, 5)
    me.subscribe("foo", "again", durable="d", group=group)
    assert leader.seqs("again") == [8, 9, 10]
    assert lost(leader) == (5, 0)


@pytest.mark.spec("O900")
@pytest.mark.parametrize("group", ["", "g"])
@pytest.mark.parametrize("cause", ["max_msgs", "max_bytes", "max_age", "purge"])
def test_removed_messages_that_an_offline_durable_has_not_acked_are_lost_once(group, cause):
    limits = {"max_msgs": {"max_msgs": 8}, "max_bytes": {"max_bytes": 9000}, "max_age": {"max_age_ns": 20 * SECOND_NS}}
    with leading(limits=StoreLimits(**limits.get(cause, {})), hb_interval_ns=10**18) as leader:
        me = leader.client()
        record = me.subscribe("foo", "in", durable="d", group=group)
        me.publish("foo", 6, bytes(1000))
        me.ack(record, 1, 3, 6)
        me.end("subclose", "foo", "in")
        me.publish("foo", 2, bytes(1000))
        leader.loop.move(15)
        assert lost(leader) == (0, 0)
        me.publish("foo", 8, bytes(1000))
        leader.loop.move(10)
        if cause == "purge":
            leader.leadership.components.batches.add(Expire(record.channel_id, 9))
            leader.feed(b"")
        assert (leader.channel("foo").first_seq, lost(leader)) == (9, (5, 5))
        leader.restart()
        assert lost(leader) == (5, 5)
        me.subscribe("foo", "again", durable="d", group=group)
        leader.loop.move(1)
        assert (leader.seqs("again"), lost(leader)) == (list(range(9, 17)), (5, 5))
        me.end("subclose", "foo", "again")
        assert lost(leader) == (5, 5)


@pytest.mark.spec("O900")
@pytest.mark.parametrize("group", ["", "g"])
def test_lost_count_does_not_fall_while_a_resumed_durable_drops_its_removed_messages(group):
    """Prometheus would take that for a reset, and count the messages again."""
    count = 2 * UNREPORTED_MAX
    with leading(limits=StoreLimits(max_msgs=count)) as leader:
        me = leader.client()
        me.subscribe("foo", "in", durable="d", group=group, max_in_flight=count)
        me.publish("foo", count)
        leader.loop.move(1)
        me.end("subclose", "foo", "in")
        me.publish("foo", count - 10)
        leader.log.is_applying_at_once = False
        leader.feed(me.subscribe_bytes("foo", "again", durable="d", group=group))
        totals = []
        while leader.log.proposed:
            leader.log.apply_next()
            totals.append(lost(leader))
            leader.loop.move(0.1)
        assert {own for own, _ in totals} == {count - 10}
        assert (totals[0][1], totals[-1][1]) == (0, count - 10)


@pytest.mark.spec("O900")
@pytest.mark.parametrize("group", ["", "g"])
def test_removed_message_is_not_lost_while_its_subscriber_can_ack_it(leader, group):
    me = leader.client()
    record = me.subscribe("foo", "in", durable="d", group=group)
    for _ in range(2):
        me.publish("foo", KEPT)
    me.ack(record, 2)
    assert lost(leader) == (0, 0)
    me.close()
    assert lost(leader) == (2, 2)


@pytest.mark.spec("O342")
@pytest.mark.parametrize("group", ["", "g"])
def test_stalled_subscriber_counts_each_removed_message_once(leader, group):
    me = leader.client()
    held = me.subscribe("foo", "in", group=group, max_in_flight=2, ack_wait_s=4)
    me.publish("foo", 2)
    me.publish("foo", KEPT)
    assert lost(leader)[0] == 0
    me.publish("foo", 4)
    assert lost(leader)[0] == 4
    me.ack(held, 2)
    assert leader.seqs("in") == [1, 2, 7]
    assert lost(leader)[0] == 4
    leader.loop.move(5)
    assert leader.seqs("in") == ["7r1", 8]
    assert lost(leader)[0] == 5


@pytest.mark.spec("O342")
def test_messages_removed_after_delivery_are_not_counted_as_lost(leader):
    me = leader.client()
    me.subscribe("foo", "in")
    for _ in range(5):
        me.publish("foo", KEPT)
    assert leader.seqs("in") == list(range(1, 5 * KEPT + 1))
    (record,) = leader.store.state.subscriptions.values()
    assert record.last_sent < leader.channel("foo").first_seq - 1
    assert lost(leader) == (0, 0)


@pytest.mark.spec("O342")
def test_messages_removed_before_subscribing_are_not_counted_as_lost(leader):
    me = leader.client()
    me.publish("foo", 10)
    me.subscribe("foo", "in", durable="d", start=pb.First)
    assert lost(leader) == (0, 0)


@pytest.mark.spec("O342")
@pytest.mark.parametrize("group", ["", "g"])
def test_lost_count_survives_a_leader_change_and_a_close(leader, group):
    me = leader.client()
    me.subscribe("foo", "in", durable="d", group=group, max_in_flight=1, ack_wait_s=4)
    me.publish("foo")
    me.publish("foo", KEPT + 2)
    leader.loop.move(5)
    assert leader.seqs("in") == [1, 4]
    leader.loop.move(1)  # until that is replicated
    assert lost(leader) == (3, 3)
    leader.restart()
    assert lost(leader) == (3, 3)
    me.end("subclose", "foo", "in")
    assert lost(leader) == (3, 3)
    me.subscribe("foo", "again", durable="d", group=group)
    assert lost(leader) == (3, 3)


@pytest.mark.spec("O342")
@pytest.mark.parametrize("group", ["", "g"])
def test_follower_shows_the_replicated_lost_count(group):
    machine = Machine(*SETUP)
    state = machine.state

    def shown() -> int:
        texts = SubscriptionWriter("")
        list(texts.look_up(state, state.subscriptions, state.groups))
        (entry,) = state.subscriptions.values() or state.groups.values()
        return json.loads(texts.fragment(entry).text)["lost_count"]

    machine.publish(1, messages(1, 10))
    progress = GroupProgress(1, 4, 4, (), (), 0, b"", lost=3) if group else Progress(1, 4, 4, (), lost=3)
    machine.apply(subscribe(1, durable="d", queue_group=group), progress, Expire(1, 7))
    assert shown() == 3
    machine.apply(CloseSubscription(1))
    assert shown() == 3 + 2


@pytest.mark.spec("O311")
def test_lost_count_is_zero_if_the_channel_was_deleted(leader):
    me = leader.client()
    me.subscribe("foo", "in", durable="d")
    me.close()
    (record,) = leader.store.state.subscriptions.values()
    assert lost_count(record, None, NO_DISPATCHERS) == 0
