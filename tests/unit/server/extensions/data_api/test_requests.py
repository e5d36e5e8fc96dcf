"""Requests with arbitrary content, and the log lines for requests that make changes."""

import pytest

from server.config.channel_limits import ChannelLimits
from server.config.model import StoreLimits
from server.protocol.data_requests import MoveChannel, MoveStatus
from tests.support.data_requests import answers, ask, refusal, send, send_bytes
from tests.support.leader_harness import leading


@pytest.fixture
def leader():
    """A leader that takes requests of operators."""
    with leading(allow_data_requests=True) as leader:
        yield leader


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
def test_malformed(leader, payload, error):
    """O581: whatever comes is answered."""
    send_bytes(leader, "read.channels", payload)
    (answer,) = answers(leader)
    assert answer["error"].startswith(error)


def test_each_leadership_has_its_own_token(leader):
    """O643: it is the same for all requests to one leader."""
    token = ask(leader, "read.leader")
    assert ask(leader, "read.leader", channel="foo") == token
    with leading(allow_data_requests=True) as successor:
        assert ask(successor, "read.leader") not in (None, token)


def test_unknown_verb(leader):
    """The error lists the allowed verbs."""
    error = refusal(leader, "change.everything")
    assert error.startswith('unknown request "change.everything", allowed: ')
    assert "change.channels.delete" in error


def test_answer_that_nats_would_not_carry(leader):
    """Sending it would end the server's connection."""
    leader.client().publish("foo")
    leader.parser.set_max_payload(100)
    assert refusal(leader, "read.channels", channel="foo").startswith("the reply exceeds NATS max_payload: ")


def test_changes_are_logged(leader, caplog):
    """O581: every change, refused or not, is logged on one line with the requester, the action and the result.

    A request cannot inject a second line or make the line long.
    """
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


def test_waiting_is_logged_once_a_minute(leader, caplog):
    """O581: the tool that moves a channel polls for its progress."""
    caplog.set_level("INFO", "server.extensions.data_api")
    verbs = leader.leadership.components.extensions[-1].verbs
    verbs[MoveChannel.verb] = MoveChannel, lambda _request, done: done(MoveStatus(state="moving"))
    for seconds in (0, 1, 58, 1):
        leader.loop.move(seconds)
        ask(leader, "change.channels.move", channel="foo", to="eu")
    assert [one.name for one in caplog.records].count("server.extensions.data_api.service") == 2


def test_channels_are_divided_among_servers():
    """O581, B140: the server that owns the channel replies; a pattern would match only some of the channels."""
    limits = StoreLimits(channels={"foo": ChannelLimits()})
    with leading(allow_data_requests=True, partitioning=True, limits=limits) as leader:
        for verb in ("read.channels", "change.channels.delete", "read.durables", "read.messages"):
            send(leader, verb, channel="bar")
            assert answers(leader) == []
        assert refusal(leader, "read.channels", channel="foo") == 'there is no channel "foo"'
        assert refusal(leader, "read.channels", channel="*") == (
            'channel cannot be "*", allowed: names without wildcards, since the channels are partitioned'
        )
