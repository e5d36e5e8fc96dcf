"""Dead letters are republished to their source and removed from their channel in one log entry."""

import pytest

from server.config.models.model import StoreLimits
from server.extensions.data_api import republishing
from server.protocol import responses
from server.protocol.dead_letter import DeadLetter
from store.entries.operations import Append, Expire
from tests.support.leader.data_requests import answers, ask, refusal, send
from tests.support.leader.harness import Client, Leader, damage, leading

REPLAY = "change.dead_letters.replay"


def bury(client: Client, *letters: DeadLetter) -> None:
    """Publish dead letters to the channel `dead`, in the format that the server uses."""
    for letter in letters:
        data = f"{letter.channel}:{letter.sequence}".encode()
        client.leader.feed(client.publish_bytes("dead", data, message_reply=letter.encode()))


@pytest.fixture
def leader():
    """Yield a leader whose channel `dead` has three dead letters from two channels."""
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
    """Return the sequence, data and reply subject of every message in a channel."""
    leader.client(f"reader-{name}").subscribe(name, f"in.{name}")
    return [(one.sequence, one.data, one.reply) for one in leader.received(f"in.{name}")]


@pytest.mark.spec("O592")
def test_replay_appends_dead_letters_to_their_original_channels(leader: Leader):
    """A missing channel is recreated, and each message gets its original reply subject back."""
    assert ask(leader, REPLAY, channel="dead") == done(3, 4, 3)
    assert stored(leader, "a")[3:] == [(4, b"a:2", "answers"), (5, b"a:3", "")]
    assert stored(leader, "b") == [(1, b"b:7", "")]
    assert stored(leader, "dead") == []
    (entry,) = [one for one in leader.log.applied if any(isinstance(operation, Append) for operation in one)]
    assert any(isinstance(operation, Expire) for operation in entry)
    assert ask(leader, REPLAY, channel="dead") == done(0, 4, 3)


def test_replay_up_to_a_sequence_leaves_the_later_dead_letters(leader: Leader):
    assert ask(leader, REPLAY, channel="dead", last=1) == done(1, 2, 1)
    assert [one[0] for one in stored(leader, "dead")] == [2, 3]


@pytest.mark.spec("O592")
@pytest.mark.parametrize("committed", [0, 1])
def test_failover_during_a_replay_neither_loses_nor_duplicates_a_dead_letter(leader: Leader, committed, monkeypatch):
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


def test_second_replay_is_refused_while_the_first_is_running(leader: Leader):
    leader.log.is_applying_at_once = False
    send(leader, REPLAY, channel="dead")
    assert refusal(leader, REPLAY, channel="dead") == 'dead letters of "dead" are already being replayed'
    leader.log.is_applying_at_once = True
    leader.log.apply_next()
    (answer,) = answers(leader)
    assert answer["result"] == done(3, 4, 3)


def test_replay_stops_at_a_message_that_is_not_a_dead_letter(leader: Leader):
    me = leader.client("you")
    me.publish("dead")
    bury(me, DeadLetter("a", 9))
    leader.take()
    answer = ask(leader, REPLAY, channel="dead")
    assert answer == done(3, 4, 5) | {"stopped": "message 4: not a dead letter", "stopped_code": "refused"}
    assert [one[0] for one in stored(leader, "dead")] == [4, 5]


def test_replay_stops_at_a_damaged_message(leader: Leader, monkeypatch):
    damage(leader, [2], "dead")
    answer = ask(leader, REPLAY, channel="dead")
    assert (answer["count"], answer["next"]) == (1, 2)
    assert "dead, sequence 2 is damaged" in ask(leader, REPLAY, channel="dead")["stopped"]


def test_replay_stops_at_a_dead_letter_with_an_invalid_channel_name(leader: Leader):
    """Any publisher can forge a dead letter, so its origin cannot be trusted."""
    bury(leader.client("you"), DeadLetter("a.*", 1))
    leader.take()
    assert (
        ask(leader, REPLAY, channel="dead")["stopped"]
        == f'message 4: channel cannot be "a.*", allowed: {republishing.CHANNEL_ALLOWED}'
    )


def test_replay_of_a_dead_letter_into_its_own_channel_terminates(leader: Leader):
    leader.client("you").publish("other")
    bury(leader.client("him"), DeadLetter("dead", 1))
    leader.take()
    assert ask(leader, REPLAY, channel="dead") == done(4, 5, 4)
    assert [one[:2] for one in stored(leader, "dead")] == [(5, b"dead:1")]


def test_dead_letters_that_arrive_during_a_replay_stay_and_cause_no_limit_warning(leader: Leader, monkeypatch, caplog):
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
def test_invalid_request_is_refused_with_the_reason(leader: Leader, fields, text):
    assert refusal(leader, REPLAY, **fields) == text


@pytest.mark.spec("B479")
@pytest.mark.parametrize("limit", [{"max_msgs": 1}, {"max_bytes": 1}, {"max_age_ns": 10**9}])
@pytest.mark.parametrize("durable", ["", "d"])
def test_dead_letters_that_limits_remove_are_lost_unless_a_durable_accounts_for_them(leader, caplog, limit, durable):
    """The limit applies first to the stored letters, and then to a new one. Channel `a` loses messages too."""
    me = leader.client("you")
    me.subscribe("dead", "in", durable=durable)
    leader.leadership.adopt_limits(StoreLimits(max_deliveries=1, dead_letters="dead", **limit))
    for _ in range(2):
        leader.loop.move(2)
        removed = leader.channel("dead").first_seq - 1
        assert removed >= 2
        assert leader.leadership.components.refusal_log.lost_dead_letters == (0 if durable else removed)
        bury(me, DeadLetter("a", 9))
    assert caplog.text.count('The limits of channel "dead" are removing dead letters') == (0 if durable else 1)


@pytest.mark.spec("B479")
@pytest.mark.parametrize(("verb", "fields"), [(REPLAY, {}), ("change.channels.purge", {"id": 2, "first": 4})])
def test_dead_letters_that_an_operator_removes_are_not_lost(leader, verb, fields):
    leader.leadership.adopt_limits(StoreLimits(max_deliveries=1, dead_letters="dead"))
    ask(leader, verb, channel="dead", **fields)
    bury(leader.client("you"), DeadLetter("a", 9))
    assert (leader.channel("dead").count, leader.leadership.components.refusal_log.lost_dead_letters) == (1, 0)


@pytest.mark.spec("B474")
def test_replay_reports_a_full_queue_without_stopping(leader):
    leader.leadership.adopt_limits(StoreLimits(refuse_when_full=True, max_msgs=4))
    leader.loop.run()
    send(leader, REPLAY, channel="dead")
    leader.loop.move(5)
    assert [one["result"] for one in answers(leader)] == [done(2, 3, 3) | {"full": "a"}]
    me = leader.client("you")
    me.ack(me.subscribe("a", "in", durable="d"), 1)
    assert ask(leader, REPLAY, channel="dead") == done(1, 4, 3)
