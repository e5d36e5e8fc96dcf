"""The donor gives up a channel only once the recipient has copied all of it (O476)."""

import json
from collections.abc import Iterator
from typing import Any

import pytest

from server.broker.ingest.live_channel import LiveChannel
from server.config.channel_limits import ChannelLimits
from server.config.cluster import ClusterOptions
from server.config.model import StoreLimits
from server.extensions.moves.side import RESTART_S
from server.protocol import stan_pb2 as pb
from store.entries.operations import DeleteChannel, OfferChannel, SetExtensionState, Subscribe
from store.machine import channels
from tests.support.leader_harness import CLUSTER_ID, Leader, assert_ended, leading


@pytest.fixture
def leader() -> Iterator[Leader]:
    """Yield the donor's leader."""
    limits = StoreLimits(channels={"foo": ChannelLimits()})
    with leading(
        limits=limits, partitioning=True, store="FILE", dir="unused", cluster=ClusterOptions(group="us")
    ) as leader:
        yield leader
        leader.lose()
        leader.loop.run()
        assert_ended(leader)


def ask(leader: Leader, verb: str, **fields: object) -> Any:
    """What the leader of the other group hears."""
    leader.feed(leader.message(f"_STAN.raft.{CLUSTER_ID}.move.us.{verb}", json.dumps(fields).encode(), f"r.{verb}"))
    (answer,) = leader.take(f"r.{verb}")
    return json.loads(answer.payload)


def offer(leader: Leader, to: str) -> None:
    """As the log says it."""
    leader.leadership.components.batches.add(OfferChannel(leader.channel("foo").channel_id, to))
    leader.loop.run()


def test_only_whom_it_is_offered_may_copy_a_channel(leader: Leader) -> None:
    """A group that was cut off while the move was taken back drops its copy."""
    leader.client().publish("foo", 3)
    offer(leader, "asia")
    for _ in range(2):
        answer = ask(leader, "release", channel="foo", to="eu", copy=8)
        assert answer == {"error": 'group "us" offers no channel "foo"', "is_gone": True}
        offer(leader, "")
    assert leader.store.state.homes == {}


def test_an_offer_that_fails_unexpectedly_is_repeated(leader: Leader) -> None:
    """A malformed reply must not leave the move unfinished until the next leader change."""
    offers = f"_STAN.raft.{CLUSTER_ID}.move.eu.offer"
    leader.client().publish("foo", 3)
    offer(leader, "eu")
    leader.crash()
    leader.restart()
    (request,) = leader.take(offers)
    leader.feed(leader.message(request.reply, b"{}", ""))
    leader.loop.move(RESTART_S)
    assert (len(leader.take(offers)), leader.fatal) == (1, [])


def test_extension_state_is_not_given_to_an_earlier_release(leader: Leader) -> None:
    """O702: such a recipient states no level, and would drop the values."""
    leader.client().publish("foo", 3)
    leader.leadership.components.batches.add(SetExtensionState(leader.channel("foo").channel_id, "k", b"v"))
    offer(leader, "eu")
    for verb in ("read", "release", "subscriptions"):
        answer = ask(leader, verb, channel="foo", to="eu", copy=8, first=1, offset=0)
        assert answer == {"error": 'channel "foo" needs feature level 4: upgrade group "eu"', "is_gone": False}
    assert leader.store.state.homes == {}
    assert ask(leader, "release", channel="foo", to="eu", copy=8, level=4) == {}


def test_offer_is_refused_until_its_level_is_in_effect(leader: Leader) -> None:
    """O702: otherwise the donor would release a channel that this cluster group cannot adopt."""
    leader.leadership.components.batches.claim_level = lambda level: "waiting" if level > 2 else ""
    answer = ask(leader, "offer", channel="bar", origin="eu", first=1, required_level=4)
    assert answer["error"] == 'group "us" cannot receive "bar": waiting'
    assert not leader.store.state.arriving


def test_the_end_of_an_earlier_move_ends_no_later_one(leader: Leader) -> None:
    """The message may have waited in a NATS server while the channel came back."""
    leader.client().publish("foo", 3)
    offer(leader, "eu")
    assert ask(leader, "release", channel="foo", to="eu", copy=8) == {}
    assert "error" in ask(leader, "taken", channel="foo", copy=7)
    assert leader.channel("foo").last_seq == 3
    assert ask(leader, "taken", channel="foo", copy=8) == {}
    assert "foo" not in leader.store.state.channels


def test_the_end_of_a_move_is_enough(leader: Leader) -> None:
    """What was said before it may be lost: the channel goes all the same, and what clients sent is passed on first."""
    client = leader.client()
    client.publish("foo", 3)
    offer(leader, "eu")
    assert ask(leader, "release", channel="foo", to="eu", copy=8) == {}
    leader.take()
    client.publish("foo")
    leader.feed(leader.message(f"_STAN.raft.{CLUSTER_ID}.move.us.end", b'{"channel": "foo", "copy": 8}', "r.end"))
    assert [one.subject for one in leader.take()] == [f"_STAN.raft.{CLUSTER_ID}.move.eu.passed.publish.foo", "r.end"]
    assert "foo" not in leader.store.state.channels


def test_the_next_leader_hears_acks_that_the_other_group_needs(leader: Leader) -> None:
    """The channel had come from there: its subscriptions have ack inboxes of that group."""
    leader.client().publish("foo", 3)
    inbox = "_INBOX.eu.1"
    channel_id = leader.channel("foo").channel_id
    leader.leadership.components.batches.add(Subscribe(1, channel_id, "me", "in", inbox, "", "", 9, 30, last_sent=0))
    offer(leader, "eu")
    assert ask(leader, "release", channel="foo", to="eu", copy=8) == {}
    leader.crash()
    leader.restart()
    ack = pb.Ack(subject="foo", sequence=1).SerializeToString()
    leader.feed(leader.message(inbox, ack, ""))
    assert ask(leader, "taken", channel="foo", copy=8) == {}
    passed = f"_STAN.raft.{CLUSTER_ID}.move.eu.passed.ack.foo"
    assert [(one.reply, one.payload) for one in leader.take(passed)] == [(inbox, ack)]
    leader.feed(leader.message(inbox, b"", ""))
    assert leader.take(passed) == []  # NATS says that nobody listens there


def test_publishes_for_a_channel_that_has_moved_come_no_more(leader: Leader) -> None:
    """The list names it. A leader that follows before the other group has the channel still listens."""
    publishes = f"_STAN.pub.{CLUSTER_ID}.foo"
    leader.client().publish("foo", 3)
    offer(leader, "eu")
    assert ask(leader, "release", channel="foo", to="eu", copy=8) == {}
    leader.crash()
    leader.restart()
    assert publishes in leader.nats.subjects.values()
    assert ask(leader, "end", channel="foo", copy=8) == {}
    assert publishes not in leader.nats.subjects.values()
    leader.crash()
    leader.restart()
    assert publishes not in leader.nats.subjects.values()


def test_a_channel_goes_while_the_next_leader_takes_up_subscriptions(leader: Leader) -> None:
    """There may be 100,000, and the other group says meanwhile that it has the channel."""
    for inbox in ("one", "two"):
        leader.client(inbox).subscribe("foo", inbox)
    leader.crash()
    roles, number = leader.build().components, leader.channel("foo").channel_id
    list(roles.channels.recover())
    engine = roles.engine
    steps = engine.recover(lambda name: LiveChannel(name, number, 0))
    next(steps)
    channels.delete(leader.store.state, DeleteChannel(number))
    assert list(steps) == []
