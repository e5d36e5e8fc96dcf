"""How `channelsz` and `clientsz` list subscriptions."""

import json

import pytest

from server.config.models.model import StoreLimits
from server.monitoring.endpoints.subscriptions import FORMAT_US, SLICE_SIZE, SubscriptionWriter
from store.entries.operations import (
    CloseClient,
    CloseSubscription,
    CreateChannel,
    DeleteChannel,
    Progress,
    Unsubscribe,
)
from tests.support.leader.harness import leading
from tests.support.leader.monitored_leader import source_of
from tests.unit.server.monitoring.page_harness import ORDERS, OVERHEAD, busy, group_progress
from tests.unit.store.builders import SETUP, Machine, connect, messages, subscribe


@pytest.fixture
def machine():
    """A state machine with the clients `me` and `you`, and 20 messages in the channel `foo`."""
    machine = Machine(*SETUP, connect("you"))
    machine.publish(1, messages(1, 20))
    return machine


def finished(parts):
    """Run a `look_up` generator, and return its result and the number of fragments that it yielded."""
    number = 0
    while True:
        try:
            assert next(parts).text == ""
        except StopIteration as stop:
            return stop.value, number
        number += 1


def entries_of(texts, state, channel_id=1):
    """Return the subscriptions and offline queue groups that are listed for a channel."""
    channel = state.channels_by_id[channel_id]
    return finished(texts.look_up_channel(state, channel))[0]


def shown(machine, channel_id=1):
    """Return the JSON objects of a channel's subscription list."""
    texts = SubscriptionWriter("")
    return [json.loads(texts.fragment(one).text) for one in entries_of(texts, machine.state, channel_id)]


def figures(machine):
    """Return `last_sent`, `pending_count` and `is_stalled` for each subscription of channel 1."""
    return [(one["last_sent"], one["pending_count"], one["is_stalled"]) for one in shown(machine)]


PLAIN = """\
{
    "client_id": "me",
    "inbox": "inbox",
    "ack_inbox": "ack.1.inbox",
    "durable_name": "d",
    "is_durable": true,
    "is_offline": false,
    "max_inflight": 10,
    "ack_wait": 30,
    "last_sent": 4,
    "pending_count": 0,
    "is_stalled": false,
    "lost_count": 0
  }"""


@pytest.mark.spec("O340")
def test_entry_has_its_keys_in_order_and_indented(machine):
    machine.apply(subscribe(1, durable="d", last_sent=4))
    texts = SubscriptionWriter("  ")
    (entry,) = entries_of(texts, machine.state)
    assert texts.fragment(entry).text == PLAIN


@pytest.mark.spec("O340")
@pytest.mark.parametrize(
    ("durable", "queue_group", "names", "is_durable"),
    [
        ("", "", {}, False),
        ("d", "", {"durable_name": "d"}, True),
        ("", "q", {"queue_name": "q"}, False),
        ("d", "q", {"queue_name": "d:q"}, True),
    ],
)
def test_empty_names_are_omitted_and_queue_name_includes_the_durable_name(
    machine, durable, queue_group, names, is_durable
):
    machine.apply(subscribe(1, durable=durable, queue_group=queue_group))
    (one,) = shown(machine)
    assert {key: one[key] for key in ("durable_name", "queue_name") if key in one} == names
    assert one["is_durable"] is is_durable


@pytest.mark.spec("O340")
@pytest.mark.parametrize(
    ("last_sent", "floor", "acked", "pending", "is_stalled"),
    [
        (4, 0, (), 0, False),
        (5, 4, (), 1, False),
        (12, 4, ((6, 7), (10, 10)), 5, False),
        (13, 4, (), 9, False),
        (14, 4, (), 10, True),
        (20, 4, (), 16, True),
        (20, 4, ((6, 11),), 10, True),
        (20, 4, ((6, 12),), 9, False),
        (20, 20, (), 0, False),
    ],
)
def test_plain_subscription_reports_its_pending_count_and_stall(machine, last_sent, floor, acked, pending, is_stalled):
    machine.apply(subscribe(1, last_sent=4), Progress(1, last_sent, floor, acked))
    assert figures(machine) == [(last_sent, pending, is_stalled)]


@pytest.mark.spec("O340")
def test_queue_members_report_their_own_pending_and_the_groups_last_sent(machine):
    machine.apply(
        subscribe(1, queue_group="q"),
        subscribe(2, queue_group="q", client_id="you"),
        subscribe(3, queue_group="q"),
        group_progress(1, 14, "11011221111111"),
    )
    assert figures(machine) == [(14, 11, True), (14, 2, False), (14, 0, False)]
    machine.apply(group_progress(1, 14, acked=(1, 2)))
    assert figures(machine) == [(14, 9, False), (14, 2, False), (14, 0, False)]


@pytest.mark.spec("O340", "B267")
@pytest.mark.parametrize("options", [{}, {"durable": "d"}, {"group": "g"}, {"durable": "d", "group": "g"}])
def test_removed_message_counts_as_pending_until_its_redelivery_is_due(options):
    with leading(limits=StoreLimits(max_msgs=3)) as leader:
        me = leader.client()
        me.subscribe("foo", "in", max_in_flight=5, ack_wait_s=4, **options)
        me.subscribe("foo", "offline", max_in_flight=5, ack_wait_s=4, durable="offline", group=options.get("group", ""))
        for _ in range(10):
            me.publish("foo")
        me.end("subclose", "foo", "offline")
        leader.loop.move(1)  # endpoints show the replicated state
        assert figures(leader.store) == [(5, 5, True), (5, 5, True)]
        leader.loop.move(5)
        assert figures(leader.store) == [(10, 3, False), (5, 5, True)]


@pytest.mark.spec("O342")
def test_messages_removed_before_delivery_are_reported_as_lost():
    with leading(limits=StoreLimits(max_msgs=3)) as leader:
        me = leader.client()
        me.subscribe("foo", "in", max_in_flight=1)
        for group in ("", "g"):
            me.subscribe("foo", f"away{group}", durable="d", group=group)
            me.end("subclose", "foo", f"away{group}")
        for _ in range(10):
            me.publish("foo")
        state = leader.store.state
        texts = SubscriptionWriter("", source_of(leader))
        entries = entries_of(texts, state)
        assert [json.loads(texts.fragment(one).text)["lost_count"] for one in entries] == [6, 7, 7]
        assert [one["lost_count"] for one in shown(leader.store)] == [0, 7, 7]


@pytest.mark.spec("O335", "O340")
def test_pending_messages_of_a_departed_member_count_for_the_others(machine):
    machine.apply(
        subscribe(1, queue_group="q"),
        subscribe(2, queue_group="q"),
        subscribe(3, queue_group="q"),
        group_progress(1, 5, "11122"),
        CloseSubscription(1),
    )
    assert sum(pending for _, pending, _ in figures(machine)) == 5


@pytest.mark.spec("O340")
def test_durable_and_non_durable_group_of_one_name_have_separate_progress(machine):
    machine.apply(
        subscribe(1, queue_group="q"),
        subscribe(2, queue_group="q", durable="d"),
        group_progress(1, 3, "111"),
        group_progress(2, 1, "1"),
    )
    assert figures(machine) == [(3, 3, False), (1, 1, False)]


@pytest.mark.spec("O334", "O340")
def test_offline_durable_is_listed_with_its_last_client(machine):
    machine.apply(subscribe(1, durable="d"), Progress(1, 3, 1, ()), CloseClient("me"))
    (one,) = shown(machine)
    assert (one["client_id"], one["is_offline"], one["last_sent"], one["pending_count"]) == ("me", True, 3, 2)


@pytest.mark.spec("O321", "O334", "O340")
def test_offline_durable_group_is_listed_as_its_last_member(machine):
    machine.apply(
        subscribe(1, queue_group="q", durable="d"),
        subscribe(2, queue_group="q", durable="d"),
        group_progress(1, 20, "1" * 15 + "2" * 5),
        CloseClient("me"),
    )
    assert shown(machine) == [
        {
            "client_id": "me",
            "inbox": "inbox",
            "ack_inbox": "ack.2.inbox",
            "queue_name": "d:q",
            "is_durable": True,
            "is_offline": True,
            "max_inflight": 10,
            "ack_wait": 30,
            "last_sent": 20,
            "pending_count": 20,
            "is_stalled": True,
            "lost_count": 0,
        }
    ]


@pytest.mark.spec("O316", "O334")
def test_resumed_group_is_listed_only_through_its_new_member(machine):
    machine.apply(
        subscribe(1, queue_group="q", durable="d"),
        group_progress(1, 3, "111"),
        CloseSubscription(1),
        subscribe(2, queue_group="q", durable="d", client_id="you"),
    )
    assert [(one["client_id"], one["pending_count"]) for one in shown(machine)] == [("you", 3)]


@pytest.mark.spec("O321")
@pytest.mark.parametrize("end", [Unsubscribe(1), CloseSubscription(1)])
def test_non_durable_group_without_members_is_not_listed(machine, end):
    machine.apply(subscribe(1, queue_group="q"), end)
    assert shown(machine) == []


@pytest.mark.spec("O334")
def test_subscriptions_are_followed_by_offline_durables_and_then_by_each_queue_group():
    """KEDA decodes each poll over the last, so a plain entry must not take the index of a member that left."""
    machine = busy()
    machine.apply(CloseSubscription(6), subscribe(8, channel_id=ORDERS, client_id="shop", inbox="in.8"))
    for number, name in ((9, "others"), (10, "workers")):
        machine.apply(subscribe(number, channel_id=ORDERS, client_id="shop", queue_group=name, inbox=f"in.{number}"))
    listed = [one["inbox"] for one in shown(machine, ORDERS)]
    assert listed == ["in.1", "in.3", "in.8", "in.2", "in.4", "in.5", "in.10", "in.9", "in.6"]


@pytest.mark.spec("O311", "O332")
def test_entries_are_still_written_if_their_channel_is_deleted_after_the_lookup():
    machine = busy()
    texts = SubscriptionWriter("")
    entries = entries_of(texts, machine.state, ORDERS)
    machine.apply(DeleteChannel(ORDERS))
    assert machine.state.channels_by_id.get(ORDERS) is None
    gone = [json.loads(texts.fragment(one).text) for one in entries]
    assert [one["inbox"] for one in gone] == ["in.1", "in.3", "in.2", "in.4", "in.5", "in.6"]


@pytest.mark.spec("O311")
def test_many_subscriptions_are_looked_up_in_slices():
    machine = Machine(*SETUP, CreateChannel(2, "bar", OVERHEAD))
    machine.apply(*(subscribe(number) for number in range(1, SLICE_SIZE + 3)))
    channel = machine.state.channels_by_id[1]
    parts = SubscriptionWriter("").look_up(machine.state, channel.subscription_ids)
    next(parts)
    machine.apply(Unsubscribe(1), Unsubscribe(SLICE_SIZE + 1), subscribe(SLICE_SIZE + 3))
    entries, left = finished(parts)
    assert left == 1
    assert [one.subscription_id for one in entries] == [*range(1, SLICE_SIZE + 1), SLICE_SIZE + 2]


@pytest.mark.spec("O311")
def test_many_groups_are_looked_up_in_slices():
    machine = Machine(*SETUP)
    machine.apply(
        *(subscribe(number, queue_group=f"q{number}", durable="d") for number in range(1, SLICE_SIZE + 3)),
        CloseClient("me"),
        connect("me"),
    )
    parts = SubscriptionWriter("").look_up(machine.state, (), machine.state.channels_by_id[1].group_ids)
    next(parts)
    machine.apply(subscribe(SLICE_SIZE + 3, queue_group=f"q{SLICE_SIZE + 1}", durable="d"))
    entries, left = finished(parts)
    assert left == 1
    assert [one.group_id for one in entries] == [*range(1, SLICE_SIZE + 1), SLICE_SIZE + 2]


@pytest.mark.spec("O311")
def test_cost_of_counting_pending_messages_is_charged_once_per_group(machine):
    machine.apply(
        *(subscribe(number, queue_group="q") for number in range(1, 4)), group_progress(1, 20, "12312312312312312312")
    )
    texts = SubscriptionWriter("")
    first, *later = [texts.fragment(one).cost_us for one in entries_of(texts, machine.state)]
    assert first > FORMAT_US
    assert later == [FORMAT_US, FORMAT_US]


@pytest.mark.spec("O311")
def test_estimated_cost_grows_with_the_number_of_acked_ranges(machine):
    machine.apply(subscribe(1), subscribe(2), Progress(2, 20, 0, ((2, 2), (4, 4), (6, 6))))
    texts = SubscriptionWriter("")
    plain, ranged = [texts.fragment(one).cost_us for one in entries_of(texts, machine.state)]
    assert plain == FORMAT_US < ranged
