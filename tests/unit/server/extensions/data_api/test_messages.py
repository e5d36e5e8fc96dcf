"""Operators can read stored messages, whatever state they are in."""

from base64 import b64decode

import pytest

from server.extensions.data_api.messages import REPLY_MAX_BYTES
from server.protocol.stan_pb2 import MsgProto
from store.entries.operations import Expire
from store.errors import UnreadableError
from tests.support.clocks.moved_loop import NS
from tests.support.leader.data_requests import ask, refusal
from tests.support.leader.harness import EPOCH_NS, Leader, damage, leading

READ = "read.messages"


@pytest.fixture
def leader():
    """Yield a leader whose channel foo has messages 1 to 5, published one second apart."""
    with leading(allow_data_requests=True) as leader:
        me = leader.client()
        for number in range(1, 6):
            me.publish("foo", data=b"%d" % number)
            leader.loop.move(1)
        leader.take()
        yield leader


def sequences(answer) -> list[int]:
    return [MsgProto.FromString(b64decode(one)).sequence for one in answer["messages"]]


@pytest.mark.spec("O590")
@pytest.mark.parametrize(
    ("fields", "expected", "behind"),
    [
        ({}, [1, 2, 3, 4, 5], 6),
        ({"first": 0, "count": 2}, [1, 2], 3),
        ({"first": 4}, [4, 5], 6),
        ({"first": 2, "to": 3}, [2, 3], 4),
        ({"last": 2}, [4, 5], 6),
        ({"last": 99}, [1, 2, 3, 4, 5], 6),
        ({"since": 0}, [1, 2, 3, 4, 5], 6),
        ({"since": 2**63 - 1}, [], 6),
        ({"count": 0}, [], 1),
        ({"first": 4, "since": 0, "last": 1}, [4, 5], 6),
        ({"since": 0, "last": 1}, [1, 2, 3, 4, 5], 6),
    ],
)
def test_read_selects_a_range_or_the_newest_messages_and_says_where_to_continue(
    leader: Leader, fields, expected, behind
):
    answer = ask(leader, READ, channel="foo", **fields)
    assert (sequences(answer), answer["next"]) == (expected, behind)


def test_read_from_a_time_includes_the_message_with_that_timestamp(leader: Leader):
    times = [MsgProto.FromString(b64decode(one)).timestamp for one in ask(leader, READ, channel="foo")["messages"]]
    assert times[0] >= EPOCH_NS
    assert times[2] - times[1] >= NS
    assert sequences(ask(leader, READ, channel="foo", since=times[2])) == [3, 4, 5]
    assert sequences(ask(leader, READ, channel="foo", since=times[2] + 1)) == [4, 5]


def test_a_long_range_takes_several_replies(leader: Leader):
    leader.client("you").publish("big", 20, b"x" * (REPLY_MAX_BYTES // 8))
    first = ask(leader, READ, channel="big")
    assert 0 < len(first["messages"]) < 20
    assert first["end"] == 20
    assert sequences(ask(leader, READ, channel="big", first=first["next"]))[0] == first["next"]


def test_a_large_message_is_read_in_parts(leader: Leader):
    data = bytes(range(256)) * 3900
    leader.client("you").publish("big", 1, data)
    found, size = b"", 1
    while len(found) < size:
        answer = ask(leader, READ, channel="big", first=1, offset=len(found))
        size = answer["size"]
        (part,) = answer["messages"]
        found += b64decode(part)
    assert MsgProto.FromString(found).data == data


@pytest.mark.spec("O590")
def test_read_reports_damage_and_where_the_next_readable_block_begins(leader: Leader):
    damage(leader, [2])
    assert sequences(ask(leader, READ, channel="foo")) == [1]
    answer = ask(leader, READ, channel="foo", first=2)
    assert (answer["first"], answer["messages"]) == (2, [])
    assert "channel foo, sequence 2 is damaged" in answer["damage"]
    assert answer["next"] > 2


def test_unreachable_database_is_an_error_and_not_reported_as_damage(leader: Leader, monkeypatch):

    def read_messages(*_: object) -> None:
        raise UnreadableError("channel foo, sequence 1", "gone")

    monkeypatch.setattr(leader.store.reads, "read_messages", read_messages)
    assert "sequence 1" in refusal(leader, READ, channel="foo")


def test_read_skips_removed_messages(leader: Leader):
    leader.leadership.components.batches.add(Expire(leader.channel("foo").channel_id, 4))
    leader.loop.run()
    answer = ask(leader, READ, channel="foo", first=2)
    assert (answer["first"], sequences(answer)) == (4, [4, 5])
    answer = ask(leader, READ, channel="foo", first=2, to=2)
    assert (answer["first"], answer["next"], answer["messages"]) == (3, 3, [])


@pytest.mark.parametrize(
    ("fields", "text"),
    [
        ({}, "channel cannot be null, allowed: a string"),
        ({"channel": 7}, "channel cannot be 7, allowed: a string"),
        ({"channel": "no"}, 'there is no channel "no"'),
        ({"channel": "foo", "first": 6}, 'there is no message 6 in channel "foo", which has messages 1 to 5'),
        ({"channel": "foo", "first": "x"}, 'first cannot be "x", allowed: a non-negative integer'),
        ({"channel": "foo", "count": -1}, "count cannot be -1, allowed: a non-negative integer"),
        ({"channel": "foo", "last": 1.5}, "last cannot be 1.5, allowed: a non-negative integer"),
        ({"channel": "foo", "since": [1]}, "since cannot be [1], allowed: a non-negative integer"),
    ],
)
def test_invalid_request_is_refused_with_the_allowed_values(leader: Leader, fields, text):
    assert refusal(leader, READ, **fields) == text


def search(leader: Leader, text: bytes, channel: str = "foo", **fields):
    answer = ask(leader, READ, channel=channel, contains=text.hex(), **fields)
    return answer["first"], sequences(answer), answer["next"]


@pytest.mark.spec("O993")
def test_search_matches_only_payloads_within_the_range(leader: Leader):
    assert search(leader, b"3") == (1, [3], 6)
    assert search(leader, b"3", count=1) == (1, [3], 4)
    assert search(leader, b"3", to=2) == (1, [], 3)
    assert search(leader, b"3", first=4) == (4, [], 6)
    for text in (b"foo", b"\x013", b"3\x28"):  # the subject, and the payload with the bytes around it
        assert search(leader, text) == (1, [], 6)
    leader.leadership.components.batches.add(Expire(leader.channel("foo").channel_id, 4))
    leader.loop.run()
    assert search(leader, b"3", first=2) == (4, [], 6)
    assert search(leader, b"3", first=2, to=2) == (3, [], 3)


@pytest.mark.spec("O993")
@pytest.mark.parametrize("limit", ["STEP_MAX_BYTES", "STEP_MAX_NS"])
def test_search_step_is_bounded_but_makes_progress(leader: Leader, monkeypatch, limit):
    monkeypatch.setattr(f"store.persistence.search.{limit}", 0)
    assert [search(leader, b"2", first=seq) for seq in (1, 2)] == [(1, [], 2), (2, [2], 3)]


def test_search_leaves_a_match_that_does_not_fit_to_the_next_step(leader: Leader, monkeypatch):
    monkeypatch.setattr("store.persistence.search.SLICE_NS", 0)
    leader.client("you").publish("big", 3, b"x" * (REPLY_MAX_BYTES // 3))
    assert search(leader, b"x", "big") == (1, [1, 2], 3)


def test_search_refuses_invalid_bytes_and_too_many_searches(leader: Leader, monkeypatch):
    for value in ("", "3", "zz", "33\n", "33" * 1025):
        assert refusal(leader, READ, channel="foo", contains=value).endswith("allowed: 1 to 1024 bytes in hexadecimal")
    monkeypatch.setattr("server.extensions.data_api.messages.SEARCHES_MAX", 1)
    assert search(leader, b"3") == search(leader, b"3")
    monkeypatch.setattr("server.extensions.data_api.messages.SEARCHES_MAX", 0)
    assert "searches are already running" in refusal(leader, READ, channel="foo", contains="33")
