"""Copies are published again: in order, with new sequences and times, within the limits of their channel."""

import pytest

from server.admin.access.retries import REQUEST_TIMEOUT_S
from server.broker.ingest.open_batch import TIMESTAMP_STEP_NS
from server.config.models.channel_limits import ChannelLimits
from server.config.models.model import StoreLimits
from server.extensions.data_api import republishing
from server.extensions.data_api.republishing import (
    CHUNK_MAX_COUNT,
    CHUNKS_IN_FLIGHT_MAX,
    REQUEST_BUDGET_NS,
    SPACE_WAIT_NS,
)
from server.protocol import responses
from server.protocol.stan_pb2 import MsgProto
from store.entries.operations import Append, CleanStop
from store.errors import UnreadableError
from tests.support.leader.data_requests import answers, ask, refusal, send
from tests.support.leader.harness import MAX_PAYLOAD, Leader, damage, leading

COPY = "change.messages.copy"


@pytest.fixture
def leader():
    """Yield a leader whose channel foo has messages 1 to 5."""
    with leading(allow_data_requests=True) as leader:
        me = leader.client()
        leader.feed(b"".join(me.publish_bytes("foo", b"%d" % number) for number in range(1, 6)))
        leader.take()
        yield leader


def done(count: int, behind: int, last: int) -> dict[str, object]:
    """Return the reply that a successful copy gets."""
    return {"count": count, "next": behind, "last": last, "damage": []}


def stored(leader: Leader, name: str) -> list[tuple[int, bytes]]:
    """Return the sequence and data of every message in a channel."""
    leader.client("reader").subscribe(name, f"in.{name}")
    return [(one.sequence, one.data) for one in leader.received(f"in.{name}")]


@pytest.mark.spec("O591")
def test_copies_are_delivered_as_new_messages_with_the_current_time(leader: Leader):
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
    assert [one.timestamp - leader.wall_ns() for one in found] == [0, TIMESTAMP_STEP_NS, 2 * TIMESTAMP_STEP_NS]
    assert not any(one.redelivered for one in found)


def test_copying_a_channel_into_itself_does_not_copy_the_copies(leader: Leader):
    assert ask(leader, COPY, channel="foo", target="foo") == done(5, 6, 5)
    assert stored(leader, "foo") == [(seq + 1, b"%d" % (seq % 5 + 1)) for seq in range(10)]


def test_large_copy_is_done_in_bounded_chunks(leader: Leader):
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


def test_copy_replies_after_its_time_budget_with_the_next_sequence(leader: Leader, monkeypatch):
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


def test_limits_of_the_target_channel_apply_to_copies():
    limits = StoreLimits(channels={"bar": ChannelLimits(max_msgs=2)})
    with leading(limits=limits, allow_data_requests=True) as leader:
        leader.client().publish("foo", 5)
        leader.take()
        assert ask(leader, COPY, channel="foo", target="bar") == done(5, 6, 5)
        assert (leader.channel("bar").first_seq, leader.channel("bar").last_seq) == (4, 5)


@pytest.mark.spec("O591")
def test_copy_stops_with_the_reason_wherever_a_publish_would_be_refused():
    with leading(limits=StoreLimits(max_channels=1), allow_data_requests=True) as leader:
        leader.client().publish("foo")
        leader.take()
        answer = ask(leader, COPY, channel="foo", target="bar")
        assert answer == done(0, 1, 1) | {
            "stopped": f"message 1: {responses.TOO_MANY_CHANNELS}",
            "stopped_code": "refused",
        }
        assert "different cases" in ask(leader, COPY, channel="foo", target="FOO")["stopped"]
        leader.leadership.refuse_publishes(responses.LOW_DISK_SPACE)
        assert responses.LOW_DISK_SPACE in ask(leader, COPY, channel="foo", target="foo")["stopped"]
        assert list(leader.store.state.channels) == ["foo"]


def test_copy_stops_at_a_message_that_the_longer_channel_name_makes_too_large(leader: Leader):
    me = leader.client("you")
    me.publish("s")
    me.publish("s", data=b"x" * (MAX_PAYLOAD - 100))
    leader.take()
    assert leader.channel("s").last_seq == 2
    answer = ask(leader, COPY, channel="s", target="t" * 200)
    assert answer == done(1, 2, 2) | {"stopped": f"message 2: {responses.MAX_PAYLOAD}", "stopped_code": "refused"}


def test_damaged_messages_are_skipped_and_reported(leader: Leader):
    leader.client("you").publish("foo")
    leader.take()
    damage(leader, [2])
    answer = ask(leader, COPY, channel="foo", target="bar")
    ((first, last, text),) = answer["damage"]
    assert (first, "channel foo, sequence 2 is damaged" in text) == (2, True)
    assert answer["count"] == 6 - (last - first + 1)
    assert answer["next"] == 7


def test_store_failure_while_skipping_damage_stops_the_copy_but_not_the_node(leader: Leader, monkeypatch):

    def next_block(*_arguments):
        raise UnreadableError("channel 1, sequence 2", "connection lost")

    monkeypatch.setattr(republishing, "CHUNK_MAX_COUNT", 1)
    monkeypatch.setattr(type(leader.store.reads), "next_block", next_block)
    damage(leader, [2])
    answer = ask(leader, COPY, channel="foo", target="bar")
    assert "connection lost" in answer.pop("stopped")
    assert answer.pop("stopped_code") == "refused"
    assert answer == done(1, 2, 5)


@pytest.mark.parametrize("chunk_count", [1, CHUNK_MAX_COUNT])
def test_reply_subject_that_is_not_utf8_stops_the_copy_but_not_the_node(leader: Leader, monkeypatch, chunk_count):
    """nats-streaming-server accepts such a message, so an imported channel may contain one."""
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
    assert answer == done(5, 6, 7) | {
        "stopped": "message 6: its reply subject is not valid UTF-8",
        "stopped_code": "refused",
    }


def test_copies_in_flight_are_reported_as_uncertain_when_leadership_ends(leader: Leader):
    leader.log.is_applying_at_once = False
    send(leader, COPY, channel="foo", target="bar")
    leader.lose()
    (answer,) = answers(leader)
    assert answer["result"] == done(0, 1, 5) | {
        "stopped": responses.OUTCOME_UNKNOWN,
        "uncertain": 6,
        "stopped_code": "outcome_unknown",
    }


def test_graceful_stop_interrupts_a_copy_and_reports_its_progress(leader: Leader, monkeypatch):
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


def test_copy_from_or_into_a_channel_that_is_being_deleted_stops(leader: Leader):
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
def test_invalid_request_is_refused_with_the_reason(leader: Leader, fields, text):
    assert refusal(leader, COPY, **fields) == text


@pytest.mark.spec("O662")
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
def test_range_beyond_the_channel_copies_the_stored_messages_within_it(leader: Leader, fields, result):
    assert ask(leader, COPY, channel="foo", target="bar", **fields) == done(*result)


def test_copying_an_empty_channel_does_not_create_the_target(leader: Leader):
    leader.client("you").subscribe("empty", "in")
    assert ask(leader, COPY, channel="empty", target="bar", first=1) == done(0, 1, 0)
    assert "bar" not in leader.store.state.channels


@pytest.mark.spec("O617")
@pytest.mark.parametrize(
    ("limits", "last", "is_refused"),
    [({}, 4000, True), ({}, 1500, False), ({"max_msgs": 1500}, 4000, False), ({"max_bytes": 1 << 21}, 4000, False)],
)
def test_copy_is_refused_only_if_the_growth_of_its_target_does_not_fit_on_disk(limits, last, is_refused):
    with leading(allow_data_requests=True, limits=StoreLimits(channels={"bar": ChannelLimits(**limits)})) as leader:
        leader.client().publish("foo", 4000, data=bytes(1000))
        leader.disk.spare_bytes = 2 << 20
        fields = {"channel": "foo", "target": "bar", "last": last}
        text = ask(leader, "read.messages.copy", **fields)
        assert ("the copy needs 4 MiB" in text) is is_refused
        if is_refused:
            assert refusal(leader, COPY, **fields) == text
        else:
            assert ask(leader, COPY, **fields)["count"] == last


@pytest.mark.spec("O617")
def test_range_of_small_messages_is_not_refused_for_the_size_of_the_others(leader: Leader):
    client = leader.client("bulk")
    client.publish("mixed", 40, data=bytes(100_000))
    client.publish("mixed", 400)
    leader.disk.spare_bytes = 2 << 20
    assert ask(leader, COPY, channel="mixed", target="bar", first=41)["count"] == 400


@pytest.fixture
def paused(leader: Leader):
    """Return a leader whose copy of foo to bar has lacked disk space for almost as long as it may wait."""
    leader.client("bulk").publish("foo", 4000, data=bytes(1000))
    leader.disk.store_shortage = lambda task, _size: "no room" if "step" in task else ""
    send(leader, COPY, channel="foo", target="bar")
    count = leader.channel("bar").count
    leader.loop.move((REQUEST_BUDGET_NS + SPACE_WAIT_NS) / 1e9 - 0.1)
    assert answers(leader) == []
    assert leader.channel("bar").count == count < 4000
    return leader


@pytest.mark.spec("O617")
def test_copy_stops_at_a_known_position_when_disk_space_runs_out(paused: Leader):
    paused.loop.move(0.2)
    (result,) = (answer["result"] for answer in answers(paused))
    assert result["stopped"] == "no room"
    assert result["next"] - 1 == paused.channel("bar").count < 4000


@pytest.mark.spec("O617")
def test_copy_continues_when_the_store_has_caught_up_and_frees_disk_space(paused: Leader):
    paused.disk.store_shortage = lambda _task, _size: ""
    paused.loop.move(0.05)
    (result,) = (answer["result"] for answer in answers(paused))
    assert "stopped" not in result
    assert ask(paused, COPY, channel="foo", target="bar", first=result["next"])["next"] == 4006
    assert paused.channel("bar").count == 4005


def test_copy_that_waits_for_disk_space_replies_before_the_command_times_out():
    assert (REQUEST_BUDGET_NS + SPACE_WAIT_NS) / 1e9 < REQUEST_TIMEOUT_S


@pytest.mark.spec("O1561")
@pytest.mark.parametrize(("oldest", "count"), [(5, 3), (6, 2)])
def test_copy_reports_the_messages_that_are_removed_ahead_of_it(leader: Leader, monkeypatch, oldest, count):
    monkeypatch.setattr(republishing, "CHUNK_MAX_COUNT", 2)
    monkeypatch.setattr(republishing, "CHUNKS_IN_FLIGHT_MAX", 1)
    leader.log.is_applying_at_once = False
    send(leader, COPY, channel="foo", target="bar")
    leader.leadership.components.channels.expired[leader.channel("foo").channel_id] = oldest
    leader.log.is_applying_at_once = True
    leader.log.apply_next()
    leader.loop.run()
    (answer,) = answers(leader)
    assert answer["result"] == done(count, 6, 5) | {"damage": [[3, oldest - 1, "a limit or a purge has removed them"]]}


@pytest.mark.spec("O1561")
@pytest.mark.parametrize(("first", "missing"), [(1, []), (2, [[2, 3]]), (4, [])])
def test_copy_reports_a_missing_start_unless_it_is_sequence_1(leader: Leader, first, missing):
    ask(leader, "change.channels.purge", channel="foo", id=1, first=4)
    result = ask(leader, COPY, channel="foo", target="bar", first=first)
    assert (result["count"], [gap[:2] for gap in result["damage"]]) == (2, missing)
