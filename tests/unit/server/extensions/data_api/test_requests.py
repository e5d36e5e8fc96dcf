"""Requests with arbitrary content, and the log lines for requests that make changes."""

import pytest

from server.config.models.channel_limits import ChannelLimits
from server.config.models.model import StoreLimits
from server.extensions.data_api.service import BARRIER
from server.protocol import responses
from server.protocol.data_requests import MoveChannel, MoveDurable, MoveStatus
from server.protocol.group_requests import Scrub, ScrubStarted
from tests.support.leader.data_requests import answers, ask, refusal, send, send_bytes
from tests.support.leader.harness import leading


@pytest.fixture
def leader():
    """Yield a leader that accepts data API requests."""
    with leading(allow_data_requests=True) as leader:
        yield leader


@pytest.mark.spec("O581")
@pytest.mark.parametrize(
    ("payload", "error"),
    [
        (b"{", "request is not valid JSON: "),
        (b"[" * 10**5, "request is not valid JSON: "),
        (b"\xff", "request is not valid JSON: "),
        (b"9" * 5000, "request is not valid JSON: "),
        (b"[]", "request is not a JSON object"),
        (b"null", "request is not a JSON object"),
        (b"", "channel cannot be null"),
    ],
)
def test_malformed_request_gets_an_error_reply(leader, payload, error):
    send_bytes(leader, "read.channels", payload)
    (answer,) = answers(leader)
    assert answer["error"].startswith(error)


@pytest.mark.spec("O643")
def test_each_leadership_has_its_own_token(leader):
    token = ask(leader, "read.leader")
    assert ask(leader, "read.leader", channel="foo") == token
    with leading(allow_data_requests=True) as successor:
        assert ask(successor, "read.leader") not in (None, token)


def test_unknown_verb_gets_a_list_of_the_allowed_ones(leader):
    error = refusal(leader, "change.everything")
    assert error.startswith('unknown request "change.everything", allowed: ')
    assert "change.channels.delete" in error


def test_reply_above_the_max_payload_is_replaced_by_an_error(leader):
    """Sending the reply would make NATS close the server's connection."""
    leader.client().publish("foo")
    leader.parser.set_max_payload(100)
    assert refusal(leader, "read.channels", channel="foo").startswith("the reply exceeds NATS max_payload: ")


@pytest.mark.spec("O581")
def test_every_admin_change_is_logged_on_one_line_with_requester_and_result(leader, caplog):
    """Refused changes are logged too, and a request cannot inject a second line or make the line long."""
    caplog.set_level("INFO", "server.extensions.data_api")
    leader.client().publish("foo", 3)
    ask(leader, "read.channels", channel="foo")
    fields = {"channel": "foo", "id": leader.channel("foo").channel_id}
    ask(leader, "change.channels.purge", **fields, first=3, **{"from": "ann@desk\nx"})
    refusal(leader, "change.channels.purge", channel="x" * 10**5, **{"from": "y" * 10**5})
    first, second = [one.getMessage() for one in caplog.records if one.name == "server.extensions.data_api.service"]
    assert first == (
        'data request: verb=change.channels.purge from="ann@desk\\nx"'
        ' request={"channel": "foo", "id": 1, "first": 3} result={"messages": 2, "first": 3}'
    )
    assert "result=refused: id cannot be null" in second
    assert len(second) < 1000


@pytest.mark.spec("O581")
def test_polling_for_a_channel_move_is_logged_once_a_minute(leader, caplog):
    caplog.set_level("INFO", "server.extensions.data_api")
    verbs = leader.leadership.components.extensions[-1].verbs
    verbs[MoveChannel.verb] = MoveChannel, lambda _request, done: done(MoveStatus(state="moving"))
    for seconds in (0, 1, 58, 1):
        leader.loop.move(seconds)
        ask(leader, "change.channels.move", channel="foo", to="eu")
    assert [one.name for one in caplog.records].count("server.extensions.data_api.service") == 2


@pytest.mark.spec("O581", "B140")
def test_with_partitioning_only_the_channel_owner_answers_admin_requests_and_wildcards_are_refused():
    """Each server knows only its own channels, so the answer to a wildcard request would be incomplete."""
    limits = StoreLimits(channels={"foo": ChannelLimits()})
    with leading(allow_data_requests=True, partitioning=True, limits=limits) as leader:
        for verb in ("read.channels", "change.channels.delete", "read.durables", "read.messages"):
            send(leader, verb, channel="bar")
            assert answers(leader) == []
        assert refusal(leader, "read.channels", channel="foo") == 'there is no channel "foo"'
        assert refusal(leader, "read.channels", channel="*") == (
            'channel cannot be "*", allowed: names without wildcards, since the channels are partitioned'
        )


CHANGES = {
    "change.channels.purge": {"id": 1, "first": 3},
    "change.durables.remove": {"id": 1},
    "change.durables.reset": {"id": 1, "to": "sequence", "value": 1},
    "change.durables.close_and_reset": {"id": 1, "next": 1},
    "change.channels.delete": {"id": 1},
    "change.messages.copy": {"target": "bar"},
    "change.clients.close": {"client": "me"},
}

NOTHING_TO_DO = [
    ("change.channels.purge", {"id": 1, "first": 0}),
    ("change.channels.purge", {"id": 9, "first": 2}),
    ("change.channels.delete", {"id": 9}),
    ("change.durables.remove", {"id": 0}),
    ("change.dead_letters.replay", {"last": 0}),
    ("change.messages.copy", {"target": "bar", "last": 0}),
]


@pytest.fixture
def stocked(leader):
    """A leader whose channel `foo` has three messages and an offline durable. Both have the ID 1."""
    me = leader.client()
    me.publish("foo", 3)
    me.subscribe("foo", "in", durable="d")
    me.end("subclose", "foo", "in")
    leader.loop.move(0.1)
    return leader


def resume_log(leader):
    leader.log.is_applying_at_once = True
    leader.log.apply_next()
    leader.loop.run()


@pytest.mark.spec("O1200")
@pytest.mark.parametrize("verb", CHANGES)
def test_change_with_an_entry_of_its_own_needs_no_second_one(stocked, verb):
    before = len(stocked.log.applied)
    ask(stocked, verb, **CHANGES[verb], channel="foo")
    (operations,) = stocked.log.applied[before:]
    assert BARRIER not in operations


@pytest.mark.spec("O1200")
@pytest.mark.parametrize(("verb", "fields"), NOTHING_TO_DO)
def test_request_with_nothing_to_do_succeeds_only_after_a_commit(stocked, verb, fields):
    stocked.log.is_applying_at_once = False
    send(stocked, verb, channel="foo", **fields)
    assert answers(stocked) == []
    resume_log(stocked)
    assert [list(answer) for answer in answers(stocked)] == [["result"]]
    assert list(stocked.log.applied[-1]) == [BARRIER]
    assert stocked.store.state.channels["foo"].count == 3


@pytest.mark.spec("O1200")
def test_repeated_removal_has_an_unknown_outcome_if_the_first_never_commits(stocked):
    stocked.log.is_applying_at_once = False
    for _ in range(2):
        send(stocked, "change.durables.remove", channel="foo", id=1)
    assert answers(stocked) == []
    stocked.lose()
    stocked.loop.run()
    assert answers(stocked) == [{"error": responses.OUTCOME_UNKNOWN, "code": "outcome_unknown"}] * 2


@pytest.mark.spec("O1200")
@pytest.mark.parametrize(
    ("kind", "fields", "result"),
    [
        (MoveChannel, {"channel": "foo", "to": "eu"}, MoveStatus(state="moving")),
        (MoveDurable, {"channel": "foo", "id": 1, "poll": True}, None),
        (Scrub, {}, ScrubStarted(started=["a"], refused={})),
    ],
)
def test_polls_and_scrubs_are_answered_while_the_log_stalls(leader, kind, fields, result):
    leader.leadership.components.extensions[-1].verbs[kind.verb] = kind, lambda _request, done: done(result)
    leader.log.is_applying_at_once = False
    send(leader, kind.verb, **fields)
    assert [list(answer) for answer in answers(leader)] == [["result"]]


@pytest.mark.parametrize(("name", "hint"), [("a-b", 'did you mean "a.b"?'), ("a.b,c", "does not separate channels")])
def test_stream_name_or_list_in_place_of_a_channel_gets_a_hint(name, hint):
    with leading(allow_data_requests=True) as leader:
        leader.client().publish("a.b")
        assert refusal(leader, "read.channels", channel=name).endswith(hint)
