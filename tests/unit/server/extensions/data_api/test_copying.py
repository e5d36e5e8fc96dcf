"""Copies are published again: in order, with new sequences and times, within the limits of their channel."""

import pytest

from server.config.channel_limits import ChannelLimits
from server.config.model import StoreLimits
from server.extensions.data_api import republishing
from server.extensions.data_api.republishing import CHUNK_MAX_COUNT, CHUNKS_IN_FLIGHT_MAX, REQUEST_BUDGET_NS
from server.protocol import responses
from server.protocol.stan_pb2 import MsgProto
from store.entries.operations import Append, CleanStop
from store.errors import UnreadableError
from tests.support.data_requests import answers, ask, refusal, send
from tests.support.leader_harness import MAX_PAYLOAD, Leader, damage, leading

COPY = "change.messages.copy"


@pytest.fixture
def leader():
    """Channel foo has messages 1 to 5."""
    with leading(allow_data_requests=True) as leader:
        me = leader.client()
        leader.feed(b"".join(me.publish_bytes("foo", b"%d" % number) for number in range(1, 6)))
        leader.take()
        yield leader


def done(count: int, behind: int, last: int) -> dict[str, object]:
    """The answer when nothing was in the way."""
    return {"count": count, "next": behind, "last": last, "damage": []}


def stored(leader: Leader, name: str) -> list[tuple[int, bytes]]:
    """What a subscriber gets from the beginning."""
    leader.client("reader").subscribe(name, f"in.{name}")
    return [(one.sequence, one.data) for one in leader.received(f"in.{name}")]


def test_subscribers_get_them_like_new_ones(leader: Leader):
    """O591: With the reply that they had, and the time of now."""
    me = leader.client("you")
    me.subscribe("bar", "in")
    me.publish("bar", data=b"0")
    leader.loop.move(60)
    leader.take()
    assert ask(leader, COPY, channel="foo", target="bar", first=2, last=4) == done(3, 5, 4)
    found = leader.received("in")
    assert [(one.sequence, one.subject, one.data) for one in found] == [
        (2, "bar", b"2"),
        (3, "bar", b"3"),
        (4, "bar", b"4"),
    ]
    assert {one.timestamp for one in found} == {leader.wall_ns()}
    assert not any(one.redelivered for one in found)


def test_a_channel_into_itself_ends_where_it_ended(leader: Leader):
    """Copies are not copied."""
    assert ask(leader, COPY, channel="foo", target="foo") == done(5, 6, 5)
    assert stored(leader, "foo") == [(seq + 1, b"%d" % (seq % 5 + 1)) for seq in range(10)]


def test_many_go_in_pieces(leader: Leader):
    """Messages are copied in time slices so that other work can run, and only a bounded number wait for the log."""
    leader.client("you").publish("many", 2 * CHUNKS_IN_FLIGHT_MAX * CHUNK_MAX_COUNT)
    leader.take()
    leader.log.applied.clear()
    leader.log.is_applying_at_once = False
    send(leader, COPY, channel="many", target="bar")
    assert leader.leadership.components.channels.by_name["bar"].seq == CHUNKS_IN_FLIGHT_MAX * CHUNK_MAX_COUNT
    assert answers(leader) == []
    leader.log.is_applying_at_once = True
    leader.log.apply_next()
    leader.loop.run()
    (answer,) = answers(leader)
    count = 2 * CHUNKS_IN_FLIGHT_MAX * CHUNK_MAX_COUNT
    assert answer["result"] == done(count, count + 1, count)
    sizes = [one.count for entry in leader.log.applied for one in entry if isinstance(one, Append)]
    assert sum(sizes) == count
    assert max(sizes) <= CHUNKS_IN_FLIGHT_MAX * CHUNK_MAX_COUNT


def test_one_request_does_not_go_on_for_ever(leader: Leader, monkeypatch):
    """Its answer says where the next one begins."""
    monkeypatch.setattr(republishing, "CHUNK_MAX_COUNT", 2)
    monkeypatch.setattr(republishing, "CHUNKS_IN_FLIGHT_MAX", 1)
    leader.log.is_applying_at_once = False
    send(leader, COPY, channel="foo", target="bar")
    leader.loop.now_ns += REQUEST_BUDGET_NS
    leader.log.is_applying_at_once = True
    leader.log.apply_next()
    leader.loop.run()
    (answer,) = answers(leader)
    assert answer["result"] == done(2, 3, 5)


def test_limits_of_the_target_hold():
    """The target's oldest messages are removed to stay within its limits."""
    limits = StoreLimits(channels={"bar": ChannelLimits(max_msgs=2)})
    with leading(limits=limits, allow_data_requests=True) as leader:
        leader.client().publish("foo", 5)
        leader.take()
        assert ask(leader, COPY, channel="foo", target="bar") == done(5, 6, 5)
        assert (leader.channel("bar").first_seq, leader.channel("bar").last_seq) == (4, 5)


def test_what_refuses_a_publish_refuses_a_copy():
    """O591: The answer says which message it was, and why."""
    with leading(limits=StoreLimits(max_channels=1), allow_data_requests=True) as leader:
        leader.client().publish("foo")
        leader.take()
        answer = ask(leader, COPY, channel="foo", target="bar")
        assert answer == done(0, 1, 1) | {"stopped": f"message 1: {responses.TOO_MANY_CHANNELS}"}
        assert "different cases" in ask(leader, COPY, channel="foo", target="FOO")["stopped"]
        leader.leadership.refuse_publishes(responses.LOW_DISK_SPACE)
        assert responses.LOW_DISK_SPACE in ask(leader, COPY, channel="foo", target="foo")["stopped"]
        assert list(leader.store.state.channels) == ["foo"]


def test_a_message_that_gets_too_large(leader: Leader):
    """With the longer name it would not fit into a NATS message; those before it are copied."""
    me = leader.client("you")
    me.publish("s")
    me.publish("s", data=b"x" * (MAX_PAYLOAD - 100))
    leader.take()
    assert leader.channel("s").last_seq == 2
    answer = ask(leader, COPY, channel="s", target="t" * 200)
    assert answer == done(1, 2, 2) | {"stopped": f"message 2: {responses.MAX_PAYLOAD}"}


def test_damage_is_left_out_and_named(leader: Leader):
    """The messages after the damage are still copied."""
    leader.client("you").publish("foo")
    leader.take()
    damage(leader, [2])
    answer = ask(leader, COPY, channel="foo", target="bar")
    ((first, last, text),) = answer["damage"]
    assert (first, "channel foo, sequence 2 is damaged" in text) == (2, True)
    assert answer["count"] == 6 - (last - first + 1)
    assert answer["next"] == 7


def test_store_that_fails_while_damage_is_skipped(leader: Leader, monkeypatch):
    """The request reports how far it got, and the node keeps running."""

    def next_block(*_arguments):
        raise UnreadableError("channel 1, sequence 2", "connection lost")

    monkeypatch.setattr(republishing, "CHUNK_MAX_COUNT", 1)
    monkeypatch.setattr(type(leader.store), "next_block", next_block)
    damage(leader, [2])
    answer = ask(leader, COPY, channel="foo", target="bar")
    assert "connection lost" in answer.pop("stopped")
    assert answer == done(1, 2, 5)


@pytest.mark.parametrize("chunk_count", [1, CHUNK_MAX_COUNT])
def test_imported_reply_subject_that_is_not_utf8(leader: Leader, monkeypatch, chunk_count):
    """The original server accepts such a message, and an import keeps it. The copy stops there, but not the node."""
    monkeypatch.setattr(republishing, "CHUNK_MAX_COUNT", chunk_count)
    components = leader.leadership.components
    message = MsgProto(
        sequence=6, subject="foo", reply="??", timestamp=leader.store.state.channels["foo"].last_timestamp_ns
    )
    components.batches.append(
        components.channels.by_name["foo"], [message.SerializeToString().replace(b"??", b"\xff\xfe", 1)]
    )
    leader.client("you").publish("foo")
    leader.take()
    answer = ask(leader, COPY, channel="foo", target="bar")
    assert answer == done(5, 6, 7) | {"stopped": "message 6: its reply subject is not valid UTF-8"}


def test_leadership_ends_meanwhile(leader: Leader):
    """Copies that were not applied may or may not be stored, so they are not reported as stored."""
    leader.log.is_applying_at_once = False
    send(leader, COPY, channel="foo", target="bar")
    leader.lose()
    (answer,) = answers(leader)
    assert answer["result"] == done(0, 1, 5) | {"stopped": responses.OUTCOME_UNKNOWN, "uncertain": 6}


def test_an_orderly_stop_does_not_wait_for_all(leader: Leader, monkeypatch):
    """And what the next leader finds was stopped in order."""
    monkeypatch.setattr(republishing, "CHUNK_MAX_COUNT", 1)
    monkeypatch.setattr(republishing, "CHUNKS_IN_FLIGHT_MAX", 1)
    leader.log.is_applying_at_once = False
    send(leader, COPY, channel="foo", target="bar")
    leader.log.is_applying_at_once = True
    leader.loop.call_soon(leader.log.apply_next)
    leader.stop()
    (answer,) = answers(leader)
    assert answer["result"]["stopped"] == responses.NOT_LEADER
    assert answer["result"]["count"] == leader.channel("bar").last_seq == 1
    assert leader.log.applied[-1] == [CleanStop()]


def test_a_channel_that_is_being_deleted(leader: Leader):
    """Neither from it nor into it."""
    leader.client("you").publish("old")
    leader.take()
    leader.log.is_applying_at_once = False
    leader.leadership.components.channels.delete("old", lambda *_: None)
    assert ask(leader, COPY, channel="old", target="foo")["stopped"] == 'channel "old" is being deleted'
    assert responses.CHANNEL_IS_BEING_DELETED in ask(leader, COPY, channel="foo", target="old")["stopped"]
    leader.log.is_applying_at_once = True
    leader.log.apply_next()


@pytest.mark.parametrize(
    ("fields", "text"),
    [
        ({"channel": "no", "target": "bar"}, 'there is no channel "no"'),
        ({"channel": "foo"}, "target cannot be null, allowed: a string"),
        ({"channel": "foo", "target": "a b"}, f'channel cannot be "a b", allowed: {republishing.CHANNEL_ALLOWED}'),
        ({"channel": "foo", "target": "a.*"}, f'channel cannot be "a.*", allowed: {republishing.CHANNEL_ALLOWED}'),
        ({"channel": "foo", "target": "bar", "first": "1"}, 'first cannot be "1", allowed: a non-negative integer'),
    ],
)
def test_bad_requests(leader: Leader, fields, text):
    """The answer names what is wrong."""
    assert refusal(leader, COPY, **fields) == text


@pytest.mark.parametrize(
    ("fields", "result"),
    [
        ({"first": 0}, (5, 6, 5)),
        ({"first": 6}, (0, 6, 5)),
        ({"last": 6}, (5, 6, 5)),
        ({"last": 0}, (0, 1, 0)),
        ({"first": 4, "last": 3}, (0, 4, 3)),
    ],
)
def test_positions_outside_the_channel(leader: Leader, fields, result):
    """O662: the stored messages within the range are copied."""
    assert ask(leader, COPY, channel="foo", target="bar", **fields) == done(*result)


def test_nothing_to_copy(leader: Leader):
    """stan-admin 0.2.0 sends `first` even for an empty channel. The target is not created."""
    leader.client("you").subscribe("empty", "in")
    assert ask(leader, COPY, channel="empty", target="bar", first=1) == done(0, 1, 0)
    assert "bar" not in leader.store.state.channels
