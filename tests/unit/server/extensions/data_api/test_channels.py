"""Inspecting, deleting and purging channels, and the effect on clients."""

import pytest

from server.config.models.channel_limits import ChannelLimits
from server.config.models.model import StoreLimits
from server.extensions.data_api.channels import PURGE_BUDGET_NS, REPLY_MAX_CHANNELS
from server.protocol import responses
from server.protocol import stan_pb2 as pb
from store.entries.operations import CloseClient, DeleteChannel, Expire
from store.errors import CorruptionError
from tests.support.leader.data_requests import answers, ask, refusal, send
from tests.support.leader.harness import assert_ended, leading

S = 10**9

LARGE = b"x" * 900_000


@pytest.fixture
def leader():
    """Yield a leader that accepts data API requests."""
    with leading(allow_data_requests=True) as leader:
        yield leader


def look(leader, channel, **purge):
    """Return the channels that match a name or pattern."""
    return ask(leader, "read.channels", channel=channel, **purge)["channels"]


def named(leader, name="foo", **fields):
    """Return the request fields that identify a channel."""
    return {"channel": name, "id": leader.channel(name).channel_id, **fields}


def applied(leader, kind):
    return [one for operations in leader.log.applied for one in operations if isinstance(one, kind)]


def held(leader, name="foo"):
    channel = leader.channel(name)
    return channel.first_seq, channel.last_seq


# ---- inspect


def test_channel_patterns_match_like_nats_wildcards_but_internal_channels_need_their_prefix(leader):
    me = leader.client()
    for name in ("a", "a.b", "a.c", "a.b.c", "b.b", "_STAN.source.a"):
        me.publish(name)
    for pattern, found in (
        ("a", ["a"]),
        ("a.*", ["a.b", "a.c"]),
        ("a.>", ["a.b", "a.c", "a.b.c"]),
        ("*.b", ["a.b", "b.b"]),
        (">", ["a", "a.b", "a.c", "a.b.c", "b.b"]),
        ("x.>", []),
        ("*.source.a", []),
        ("_STAN.>", ["_STAN.source.a"]),
        ("_STAN.source.a", ["_STAN.source.a"]),
    ):
        assert [one["name"] for one in look(leader, pattern)] == found, pattern


def test_channel_info_counts_messages_and_subscriptions_including_offline_durables(leader):
    me = leader.client()
    me.publish("foo", 10)
    me.subscribe("foo", "one")
    me.subscribe("foo", "two", durable="d")
    me.subscribe("foo", "three", durable="d", group="g")
    me.end("subclose", "foo", "two")
    me.end("subclose", "foo", "three")
    (found,) = look(leader, "foo")
    assert (found["messages"], found["first"], found["last"]) == (10, 1, 10)
    assert (found["subscriptions"], found["online"]) == (3, 1)


@pytest.mark.parametrize(
    ("purge", "first_kept"),
    [
        ({}, 11),
        ({"keep": 3}, 8),
        ({"keep": 10}, 1),
        ({"keep": 11}, 1),
        ({"to": 4}, 5),
        ({"to": 10}, 11),
        ({"to": 0}, 1),
        ({"to": 99}, 11),
        ({"before": 0}, 11),
        ({"before": 1}, 1),
        ({"before": 2**62}, 11),
    ],
)
def test_channel_info_shows_the_first_message_that_a_purge_would_keep(leader, purge, first_kept):
    leader.client().publish("foo", 10)
    assert look(leader, "foo", **purge)[0]["first_kept"] == first_kept


def test_purge_by_time_keeps_the_messages_from_that_time_on(leader):
    me = leader.client()
    for _ in range(5):
        me.publish("foo")
        leader.loop.move(1)
    assert look(leader, "foo", before=leader.wall_ns() - 2 * S)[0]["first_kept"] == 4


def test_a_long_channel_list_takes_several_replies():
    with leading(allow_data_requests=True, limits=StoreLimits(max_channels=0)) as leader:
        me = leader.client()
        names = [f"c.{number}" for number in range(REPLY_MAX_CHANNELS + 1)]
        leader.feed(b"".join(map(me.publish_bytes, names)))
        first = ask(leader, "read.channels", channel="c.*")
        assert (len(first["channels"]), first["is_cut"]) == (REPLY_MAX_CHANNELS, True)
        rest = ask(leader, "read.channels", channel="c.*", after=first["channels"][-1]["id"])
        assert not rest["is_cut"]
        assert [one["name"] for one in first["channels"] + rest["channels"]] == names


@pytest.mark.parametrize(
    ("fields", "error"),
    [
        ({}, "channel cannot be null, allowed: a string"),
        ({"channel": ["foo"]}, 'channel cannot be ["foo"], allowed: a string'),
        ({"channel": "nope"}, 'there is no channel "nope"'),
        ({"channel": "a.>.b"}, 'channel cannot be "a.>.b", allowed: 1 to 255 bytes'),
        ({"channel": "\ud800"}, 'channel cannot be "\\ud800", allowed: 1 to 255 bytes'),
        ({"channel": "x" * 10**5}, f'channel cannot be "{"x" * 199}..., allowed: 1 to 255 bytes'),
        ({"channel": "foo", "keep": -1}, "keep cannot be -1, allowed: a non-negative integer"),
        ({"channel": "foo", "keep": True}, "keep cannot be true, allowed: a non-negative integer"),
        ({"channel": "foo", "to": 2**63}, f"to cannot be {2**63}, allowed: a non-negative integer"),
        ({"channel": "foo", "to": 3, "keep": 1}, "to cannot be 3, allowed: either keep or to, not both"),
    ],
)
def test_invalid_request_gets_an_error_that_names_the_field(leader, fields, error):
    leader.client().publish("foo")
    assert refusal(leader, "read.channels", **fields).startswith(error)


def test_time_lookup_in_a_damaged_channel_names_the_channel(leader):
    leader.client().publish("foo", 10)

    def first_message_at_or_after(channel, _time_ns):
        raise CorruptionError(f"channel {channel.name}", "a block", "none")

    leader.store.reads.first_message_at_or_after = first_message_at_or_after
    assert refusal(leader, "read.channels", channel="foo", before=5).startswith('channel "foo" cannot be searched: ')


# ---- delete


@pytest.mark.spec("O582", "B336", "B339")
def test_deleting_a_channel_ends_its_subscriptions_and_the_next_use_recreates_it(leader):
    me = leader.client()
    me.publish("foo", 5)
    me.subscribe("foo", "plain")
    me.subscribe("foo", "durable", durable="d")
    me.subscribe("foo", "one", group="g")
    me.subscribe("foo", "two", group="g")
    leader.take()
    deleted = ask(leader, "change.channels.delete", **named(leader), close_clients=True)
    assert deleted.items() >= {"messages": 5, "subscriptions": 4, "closed": 1}.items()
    state, roles = leader.store.state, leader.leadership.components
    assert (state.channels, state.subscriptions, state.groups) == ({}, {}, {})
    assert (roles.delivery.dispatchers, leader.parser.ack_subjects) == ({}, {})
    assert state.clients == {}
    me = leader.client()
    leader.take()
    me.publish("foo", 2)
    assert [frame.subject for frame in leader.take()] == ["acks", "acks"]
    me.subscribe("foo", "durable", durable="d")
    assert leader.seqs("durable") == [1, 2]


@pytest.mark.spec("O582", "B339")
def test_operations_before_a_deletion_succeed_and_those_after_it_are_refused(leader):
    me = leader.client()
    for _ in range(3):
        me.publish("foo")
    leader.take()
    leader.log.is_applying_at_once = False
    me.publish("foo", 2)
    send(leader, "change.channels.delete", **named(leader))
    me.publish("foo")
    leader.feed(me.subscribe_bytes("foo", "late"))
    assert refusal(leader, "change.channels.delete", **named(leader)) == responses.CHANNEL_IS_BEING_DELETED
    leader.log.is_applying_at_once = True
    leader.log.apply_next()
    leader.loop.run()
    assert answers(leader) == [{"result": {"messages": 5, "subscriptions": 0}}]
    assert [ack.error for ack in leader.pub_acks()] == ["", "", responses.CHANNEL_IS_BEING_DELETED]
    assert leader.answer("r.sub.late", pb.SubscriptionResponse).error == responses.CHANNEL_IS_BEING_DELETED
    assert leader.delivery().subscriptions == 0
    assert leader.store.state.channels == {}


@pytest.mark.spec("O582")
def test_subscribes_in_flight_prevent_a_deletion_unless_their_clients_are_closed(leader):
    me = leader.client()
    me.publish("foo", 2)
    leader.log.is_applying_at_once = False
    leader.feed(me.subscribe_bytes("foo", "plain") + me.subscribe_bytes("foo", "member", group="g"))
    assert look(leader, "foo")[0]["clients"] == 1
    assert "pass --close-clients" in refusal(leader, "change.channels.delete", **named(leader))
    send(leader, "change.channels.delete", **named(leader), close_clients=True)
    leader.log.is_applying_at_once = True
    leader.log.apply_next()
    leader.loop.run()
    assert leader.answer("r.sub.plain", pb.SubscriptionResponse).error == ""
    assert leader.seqs("plain") + leader.seqs("member") == []
    assert (leader.leadership.components.delivery.dispatchers, leader.parser.ack_subjects) == ({}, {})
    assert answers(leader)[0]["result"].items() >= {"messages": 2, "closed": 1}.items()


@pytest.mark.spec("O582")
@pytest.mark.parametrize("names", [{}, {"durable": "d"}, {"group": "g"}])
def test_online_subscriber_prevents_a_deletion_and_keeps_receiving(leader, names):
    me = leader.client()
    me.subscribe("foo", "in", **names)
    assert refusal(leader, "change.channels.delete", **named(leader)).startswith('client "me" subscribes to it')
    me.publish("foo")
    assert leader.seqs("in") == [1]
    me.end("subclose", "foo", "in")
    assert ask(leader, "change.channels.delete", **named(leader))["messages"] == 1
    assert list(leader.store.state.clients) == ["me"]


@pytest.mark.spec("O582")
def test_subscribers_are_closed_before_the_deletion_is_proposed_and_other_clients_stay(leader):
    leader.client("other").subscribe("bar", "elsewhere")
    leader.client().subscribe("foo", "in")
    ask(leader, "change.channels.delete", **named(leader), close_clients=True)
    assert [[type(one) for one in entry] for entry in leader.log.applied[-2:]] == [[CloseClient], [DeleteChannel]]
    assert list(leader.store.state.clients) == ["other"]


@pytest.mark.spec("O661")
def test_channel_deletion_is_refused_if_messages_arrived_after_the_confirmed_last_sequence(leader):
    """A message counts as soon as the leader has accepted it, even before its entry is applied."""
    me = leader.client()
    me.publish("foo", 2)
    leader.log.is_applying_at_once = False
    me.publish("foo")
    refused = refusal(leader, "change.channels.delete", **named(leader), last=2)
    assert refused.startswith("its last sequence is now 3, not 2")
    leader.log.is_applying_at_once = True
    leader.log.apply_next()
    assert ask(leader, "change.channels.delete", **named(leader), last=3) == {"messages": 3, "subscriptions": 0}


def test_deleting_a_channel_while_its_client_closes_leaves_no_state(leader):
    me = leader.client()
    me.publish("foo", 3)
    for number in range(5):
        me.subscribe("foo", f"in{number}", durable=f"d{number}")
    leader.log.is_applying_at_once = False
    leader.feed(me.close_bytes())
    send(leader, "change.channels.delete", **named(leader))
    leader.log.is_applying_at_once = True
    leader.log.apply_next()
    leader.loop.run()
    state = leader.store.state
    assert (state.channels, state.subscriptions, state.clients) == ({}, {}, {})
    assert leader.leadership.components.delivery.dispatchers == {}


def test_repeated_deletion_spares_a_recreated_channel(leader):
    me = leader.client()
    me.publish("foo")
    request = named(leader)
    ask(leader, "change.channels.delete", **request)
    me.publish("foo", 2)
    assert ask(leader, "change.channels.delete", **request) == {"messages": 0, "subscriptions": 0}
    assert ask(leader, "change.channels.purge", **request, first=2) == {"messages": 0, "first": 2, "is_deleted": True}
    assert held(leader) == (1, 2)


@pytest.mark.parametrize("is_told_first", [True, False])
def test_channel_and_subscriptions_stay_if_leadership_ends_before_the_deletion_is_applied(leader, is_told_first):
    me = leader.client()
    me.subscribe("foo", "in", durable="d")
    me.publish("foo", 2)
    me.end("subclose", "foo", "in")
    leader.take()
    leader.log.is_applying_at_once = False
    send(leader, "change.channels.delete", **named(leader))
    leader.lose(is_told_first=is_told_first)
    leader.loop.run()
    assert answers(leader) == [{"error": responses.OUTCOME_UNKNOWN, "code": "outcome_unknown"}]
    assert_ended(leader)
    leader.log.is_applying_at_once = True
    leader.regain()
    me.subscribe("foo", "in", durable="d")
    me.publish("foo")
    assert leader.seqs("in")[-1] == 3


def test_deletion_gets_not_leader_if_leadership_ends_while_subscriptions_are_stopped(leader):
    me = leader.client()
    for number in range(20):
        me.subscribe("foo", f"in{number}")
    leader.take()
    send(leader, "change.channels.delete", runs=False, **named(leader), close_clients=True)
    leader.lose()
    leader.loop.run()
    assert answers(leader) == [{"error": responses.NOT_LEADER, "code": "not_leader"}]
    assert_ended(leader)
    assert len(leader.store.state.subscriptions) == 20


def test_deleted_channel_is_no_longer_checked_for_expiry_or_inactivity():
    limits = StoreLimits(channels={"foo": ChannelLimits(max_age_ns=5 * S, max_inactivity_ns=5 * S)})
    with leading(allow_data_requests=True, limits=limits, hb_interval_ns=10**15) as leader:
        leader.client().publish("foo")
        ask(leader, "change.channels.delete", **named(leader))
        leader.loop.move(10)
        assert applied(leader, Expire) == []
        assert len(applied(leader, DeleteChannel)) == 1


# ---- purge


@pytest.mark.spec("O583")
def test_purged_messages_count_as_acked_and_delivery_continues(leader):
    me = leader.client()
    subscription = me.subscribe("foo", "in", max_in_flight=2)
    me.publish("foo", 5)
    assert leader.seqs("in") == [1, 2]
    assert ask(leader, "change.channels.purge", **named(leader), first=6) == {"messages": 5, "first": 6}
    me.publish("foo")
    leader.loop.move(31)
    me.ack(subscription, 1, 2)
    assert 6 in leader.seqs("in")
    assert held(leader) == (6, 6)


@pytest.mark.spec("O583")
def test_large_purge_is_split_into_several_log_entries_and_can_be_continued(leader):
    """One log entry removes at most 16 MB.

    If the purge takes over a second, the server replies with the sequence that it has reached, and the caller repeats
    the request.
    """
    leader.client().publish("foo", 60, LARGE)
    leader.log.is_applying_at_once = False
    send(leader, "change.channels.purge", **named(leader), first=56)
    while leader.log.proposed:
        leader.loop.move(0.6 * PURGE_BUDGET_NS / S)
        leader.log.apply_next()
        leader.loop.run()
    (answer,) = answers(leader)
    reached = answer["result"]["first"]
    assert 1 < reached < 56
    assert held(leader) == (reached, 60)
    leader.log.is_applying_at_once = True
    assert ask(leader, "change.channels.purge", **named(leader), first=56) == {"messages": 56 - reached, "first": 56}
    removed = [one.first_seq for one in applied(leader, Expire)]
    assert len(removed) == 3


def test_next_leader_can_finish_an_interrupted_purge(leader):
    leader.client().publish("foo", 60, LARGE)
    leader.log.is_applying_at_once = False
    send(leader, "change.channels.purge", **named(leader), first=56)
    leader.log.apply_next()
    leader.loop.run()
    reached = held(leader)[0]
    assert 1 < reached < 56
    leader.lose()
    leader.loop.run()
    assert answers(leader) == [{"error": responses.OUTCOME_UNKNOWN, "code": "outcome_unknown"}]
    assert held(leader) == (reached, 60)
    leader.log.is_applying_at_once = True
    leader.regain()
    assert ask(leader, "change.channels.purge", **named(leader), first=56) == {"messages": 56 - reached, "first": 56}


def test_graceful_stop_interrupts_a_purge_and_reports_its_progress(leader):
    leader.client().publish("foo", 60, LARGE)
    send(leader, "change.channels.purge", runs=False, **named(leader), first=56)
    leader.stop()
    (answer,) = answers(leader)
    assert answer["result"]["first"] == held(leader)[0] < 56


def test_purge_beyond_the_last_sequence_is_refused(leader):
    leader.client().publish("foo", 3)
    assert refusal(leader, "change.channels.purge", **named(leader), first=5) == (
        "first cannot be 5, allowed: 0 to 4 (the last sequence plus one)"
    )
    assert ask(leader, "change.channels.purge", **named(leader), first=1) == {"messages": 0, "first": 1}
    assert held(leader) == (1, 3)
