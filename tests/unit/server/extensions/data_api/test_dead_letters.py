"""Dead letters are republished to their source and removed from their channel in one log entry."""

import pytest

from server.extensions.data_api import republishing
from server.protocol import responses
from server.protocol.dead_letter import DeadLetter
from store.entries.operations import Append, Expire
from tests.support.data_requests import answers, ask, refusal, send
from tests.support.leader_harness import Client, Leader, damage, leading

REPLAY = "change.dead_letters.replay"


def bury(client: Client, *letters: DeadLetter) -> None:
    """Store them as the server does. A publisher may do the same."""
    for letter in letters:
        data = f"{letter.channel}:{letter.sequence}".encode()
        client.leader.feed(client.publish_bytes("dead", data, message_reply=letter.encode()))


@pytest.fixture
def leader():
    """Channel dead has three letters of two channels."""
    with leading(allow_data_requests=True) as leader:
        me = leader.client()
        me.publish("a", 3)
        bury(me, DeadLetter("a", 2, "d", deliveries=5, reply="answers"), DeadLetter("b", 7), DeadLetter("a", 3))
        leader.take()
        leader.log.applied.clear()
        yield leader


def done(count: int, behind: int, last: int) -> dict[str, object]:
    return {"count": count, "next": behind, "last": last, "damage": []}


def stored(leader: Leader, name: str) -> list[tuple[int, bytes, str]]:
    """What a subscriber gets from the beginning."""
    leader.client(f"reader-{name}").subscribe(name, f"in.{name}")
    return [(one.sequence, one.data, one.reply) for one in leader.received(f"in.{name}")]


def test_they_go_back(leader: Leader):
    """O592: To the end of their channels, which are made again if need be, with the reply that they had."""
    assert ask(leader, REPLAY, channel="dead") == done(3, 4, 3)
    assert stored(leader, "a")[3:] == [(4, b"a:2", "answers"), (5, b"a:3", "")]
    assert stored(leader, "b") == [(1, b"b:7", "")]
    assert stored(leader, "dead") == []
    (entry,) = [one for one in leader.log.applied if any(isinstance(operation, Append) for operation in one)]
    assert any(isinstance(operation, Expire) for operation in entry)
    assert ask(leader, REPLAY, channel="dead") == done(0, 4, 3)


def test_up_to_a_sequence(leader: Leader):
    """The others stay."""
    assert ask(leader, REPLAY, channel="dead", last=1) == done(1, 2, 1)
    assert [one[0] for one in stored(leader, "dead")] == [2, 3]


@pytest.mark.parametrize("committed", [0, 1])
def test_none_is_lost_or_doubled_at_a_failover(leader: Leader, committed, monkeypatch):
    """O592: this holds whatever happens to the entry in flight and to the entries after it."""
    monkeypatch.setattr(republishing, "CHUNK_MAX_COUNT", 1)
    leader.log.is_applying_at_once = False
    send(leader, REPLAY, channel="dead")
    leader.lose(committed=committed)
    (answer,) = answers(leader)
    assert answer["result"]["stopped"] == responses.OUTCOME_UNKNOWN
    leader.log.is_applying_at_once = True
    leader.regain()
    assert ask(leader, REPLAY, channel="dead")["count"] == 3 - committed
    assert len(stored(leader, "a")) == 5
    assert len(stored(leader, "b")) == 1
    assert stored(leader, "dead") == []


def test_those_on_their_way_are_not_sent_again(leader: Leader):
    """A second request is refused while the first is still running."""
    leader.log.is_applying_at_once = False
    send(leader, REPLAY, channel="dead")
    assert refusal(leader, REPLAY, channel="dead") == 'dead letters of "dead" are already being replayed'
    leader.log.is_applying_at_once = True
    leader.log.apply_next()
    (answer,) = answers(leader)
    assert answer["result"] == done(3, 4, 3)


def test_what_is_no_dead_letter_stays(leader: Leader):
    """Replay stops at a message that is not a dead letter and names it. Earlier messages are replayed."""
    me = leader.client("you")
    me.publish("dead")
    bury(me, DeadLetter("a", 9))
    leader.take()
    answer = ask(leader, REPLAY, channel="dead")
    assert answer == done(3, 4, 5) | {"stopped": "message 4: not a dead letter"}
    assert [one[0] for one in stored(leader, "dead")] == [4, 5]


def test_damage_is_not_thrown_away(leader: Leader, monkeypatch):
    """It ends ahead of it."""
    damage(leader, [2], "dead")
    answer = ask(leader, REPLAY, channel="dead")
    assert (answer["count"], answer["next"]) == (1, 2)
    assert "dead, sequence 2 is damaged" in ask(leader, REPLAY, channel="dead")["stopped"]


def test_a_letter_of_an_impossible_channel(leader: Leader):
    """Publishers can write one."""
    bury(leader.client("you"), DeadLetter("a.*", 1))
    leader.take()
    assert (
        ask(leader, REPLAY, channel="dead")["stopped"]
        == f'message 4: channel cannot be "a.*", allowed: {republishing.CHANNEL_ALLOWED}'
    )


def test_their_own_channel_as_source(leader: Leader):
    """It ends with those that were there."""
    leader.client("you").publish("other")
    bury(leader.client("him"), DeadLetter("dead", 1))
    leader.take()
    assert ask(leader, REPLAY, channel="dead") == done(4, 5, 4)
    assert [one[:2] for one in stored(leader, "dead")] == [(5, b"dead:1")]


def test_new_ones_between_two_pieces(leader: Leader, monkeypatch, caplog):
    """They stay, and what was taken out is not taken for a limit that was reached."""
    monkeypatch.setattr(republishing, "CHUNK_MAX_COUNT", 1)
    you = leader.client("you")
    leader.log.is_applying_at_once = False
    send(leader, REPLAY, channel="dead")
    leader.feed(you.publish_bytes("dead", message_reply=DeadLetter("a", 9).encode()), runs=False)
    leader.log.is_applying_at_once = True
    leader.log.apply_next()
    leader.loop.run()
    (answer,) = answers(leader)
    assert answer["result"] == done(3, 4, 3)
    assert [one[0] for one in stored(leader, "dead")] == [4]
    assert "Reached limits" not in caplog.text


@pytest.mark.parametrize(
    ("fields", "text"),
    [
        ({"channel": "no"}, 'there is no channel "no"'),
        ({"channel": "dead", "last": "x"}, 'last cannot be "x", allowed: a non-negative integer'),
    ],
)
def test_bad_requests(leader: Leader, fields, text):
    """The answer names what is wrong."""
    assert refusal(leader, REPLAY, **fields) == text
