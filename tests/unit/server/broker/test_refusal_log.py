"""Log lines for refused requests (O214, O220, O221)."""

import logging

import pytest

from server.config.models.channel_limits import ChannelLimits
from server.config.models.model import StoreLimits
from server.config.units import quote
from server.nats.reader import Message
from server.protocol import responses
from server.protocol import stan_pb2 as pb
from tests.support.leader.harness import CLUSTER_ID, Client, leading

TOO_LONG = "has 256 bytes, and the maximum is 255"
SUBSCRIBE = f"_STAN.sub.{CLUSTER_ID}"


@pytest.fixture
def errors(caplog):
    """Return a function that returns the ERR log lines since its last call."""

    def take():
        lines = [one.getMessage() for one in caplog.records if one.levelno == logging.ERROR]
        caplog.clear()
        return lines

    return take


@pytest.mark.spec("O221")
@pytest.mark.parametrize(
    ("fields", "line"),
    [
        ({"clientID": ""}, f"Missing ClientID in subscription request from {SUBSCRIBE}"),
        ({"ackWaitInSecs": 0}, f"[Client:me] Invalid AckWait (0) in subscription request from {SUBSCRIBE}"),
        ({"maxInFlight": -1}, f"[Client:me] Invalid MaxInflight (-1) in subscription request from {SUBSCRIBE}"),
        ({"startPosition": 9}, f"[Client:me] Invalid StartPosition (9) in subscription request from {SUBSCRIBE}"),
        ({"subject": "foo.*"}, f'[Client:me] Invalid channel "foo.*" in subscription request from {SUBSCRIBE}'),
        (
            {"subject": "x" * 256},
            f"[Client:me] Invalid channel {quote('x' * 256)} in subscription request from {SUBSCRIBE}: it {TOO_LONG}",
        ),
        (
            {"durableName": "é" * 128},
            (
                f"Invalid Subscription request from {SUBSCRIBE}: {responses.INVALID_SUBSCRIPTION_REQUEST}:"
                f" the durable name {TOO_LONG}"
            ),
        ),
        ({"inbox": ""}, f"Invalid Subscription request from {SUBSCRIBE}: {responses.INVALID_SUBSCRIPTION_REQUEST}"),
        ({"clientID": "nobody"}, f"Unable to add subscription for foo: {responses.UNKNOWN_CLIENT_ID}"),
        (
            {"qGroup": "g", "durableName": "a:b"},
            '[Client:me] Invalid DurableName ("a:b") for queue subscriber from foo',
        ),
    ],
)
def test_invalid_subscribe_is_logged(leader, errors, fields, line):
    leader.feed(leader.client().subscribe_bytes("foo", "in", fields=fields))
    assert errors() == [line]


@pytest.mark.spec("O214", "O221")
def test_subscribe_refused_for_a_conflict_or_a_limit_is_logged(errors):
    with leading(limits=StoreLimits(max_channels=1, max_subs=1)) as leader:
        me = leader.client()
        me.subscribe("foo", "in", durable="d")
        leader.feed(me.subscribe_bytes("foo", "in2", durable="d"))
        assert errors() == ["[Client:me] Duplicate durable subscription registration"]
        leader.feed(me.subscribe_bytes("foo", "in3"))
        assert errors() == [
            f"Unable to store subscription [me:in3] on [foo]: {responses.TOO_MANY_SUBSCRIPTIONS}",
            f"Unable to add subscription for foo: {responses.TOO_MANY_SUBSCRIPTIONS}",
        ]
        leader.feed(me.subscribe_bytes("bar", "in4"))
        assert errors()[0] == f'Creating channel "bar" failed: {responses.TOO_MANY_CHANNELS}'
        leader.feed(me.subscribe_bytes("FOO", "in5"))
        assert errors()[0] == f'Creating channel "FOO" failed: {responses.case_conflict("FOO", "foo")}'


@pytest.mark.spec("O221")
@pytest.mark.parametrize(("verb", "name"), [("unsub", "unsub"), ("subclose", "sub close")])
def test_refused_unsubscribe_and_close_requests_are_logged(leader, errors, verb, name):
    me, you = leader.client(), leader.client("you")
    me.subscribe("foo", "in")
    leader.feed(leader.message(f"_STAN.{verb}.{CLUSTER_ID}", b"\xff", "r"))
    leader.feed(me.end_bytes(verb, "bar", "in") + me.end_bytes(verb, "foo", "other") + you.end_bytes(verb, "foo", "in"))
    assert errors() == [
        f"Invalid {name} request from _STAN.{verb}.{CLUSTER_ID}",
        f"[Client:me] {name} request missing subject bar",
        f"[Client:me] {name} request for missing inbox other",
        f"[Client:you] {name} request for missing client",
    ]


@pytest.mark.spec("O221")
def test_refused_connect_and_close_requests_are_logged(leader, errors):
    leader.feed(leader.message(f"_STAN.discover.{CLUSTER_ID}", b"\xff", "r"))
    leader.loop.move(1)
    leader.feed(Client(leader, "me").connect_bytes(heartbeatInbox=""))
    leader.feed(Client(leader, "a.b").connect_bytes())
    leader.feed(leader.message(f"_STAN.close.{CLUSTER_ID}", b"\xff", "r"))
    leader.feed(Client(leader, "me").close_bytes())
    assert errors() == [
        "[Client:?] Invalid conn request: ClientID=, Inbox=, err=<nil>",
        "[Client:?] Invalid conn request: ClientID=me, Inbox=, err=<nil>",
        "[Client:a.b] Invalid ClientID, only alphanumeric and `-` or `_` characters allowed",
        f"Received invalid close request, subject=_STAN.close.{CLUSTER_ID}",
        'Unknown client "me" in close request',
    ]


@pytest.mark.spec("O221")
@pytest.mark.parametrize(
    ("message", "shown"),
    [
        (b"\xff", 'clientID:"" guid:"" subject:""'),
        (pb.PubMsg(clientID="me", subject="foo"), 'clientID:"me" guid:"" subject:"foo"'),
        (pb.PubMsg(clientID="me", guid="g", subject="foo.*"), 'clientID:"me" guid:"g" subject:"foo.*"'),
        (pb.PubMsg(clientID="nobody", guid="g", subject="foo"), 'clientID:"nobody" guid:"g" subject:"foo"'),
    ],
)
def test_refused_publish_is_logged_with_client_and_channel_but_without_data(leader, errors, message, shown):
    leader.client()
    if isinstance(message, pb.PubMsg):
        message.data = b"secret"
    leader.feed(leader.message(f"_STAN.pub.{CLUSTER_ID}.foo", message, "acks"))
    assert errors() == [f"Received invalid client publish message {shown}"]


@pytest.mark.spec("O220")
def test_publish_that_cannot_be_stored_is_logged_with_its_nats_subject(errors):
    with leading(limits=StoreLimits(max_channels=1)) as leader:
        me = leader.client()
        leader.feed(me.publish_bytes("foo") + me.publish_bytes("bar"))
        assert errors() == [
            f'Creating channel "bar" failed: {responses.TOO_MANY_CHANNELS}',
            (
                f'[Client:me] Error processing message for subject "_STAN.pub.{CLUSTER_ID}.bar": '
                f"{responses.TOO_MANY_CHANNELS}"
            ),
        ]


@pytest.mark.spec("O221", "B110")
@pytest.mark.parametrize("is_traced", [False, True])
def test_an_ack_is_logged_only_if_its_channel_is_unknown(leader, errors, caplog, is_traced):
    if is_traced:
        caplog.set_level(5, logger="server")
        leader.leadership.adopt_trace()
    me = leader.client()
    me.publish("bar")
    me.publish("foo")
    subscription = me.subscribe("foo", "in")
    for ack in (pb.Ack(subject="bar", sequence=1), pb.Ack(subject="nothing", sequence=7)):
        leader.feed(leader.message(subscription.ack_inbox, ack, ""))
    assert errors() == ["Unable to process ack seq=7, channel nothing not found"]
    leader.loop.move(1)
    leader.feed(leader.message(subscription.ack_inbox, b"\xff", ""))
    assert errors() == ["Unable to process ack seq=0, channel  not found"]
    assert leader.delivery().pending == 1


@pytest.mark.spec("O221", "B143")
def test_a_request_that_waits_for_its_connect_is_logged_only_when_it_times_out(errors):
    with leading(limits=StoreLimits(channels={"foo": ChannelLimits()}), partitioning=True) as leader:
        late = Client(leader, "late")
        requests = late.publish_bytes("foo") + late.subscribe_bytes("foo", "in") + late.close_bytes()
        leader.feed(requests)
        leader.loop.move(0.5)
        assert errors() == []
        leader.loop.move(1)
        assert sorted(errors()) == [
            'Received invalid client publish message clientID:"late" guid:"g" subject:"foo"',
            'Unknown client "late" in close request',
            '[Client:late] Rejecting subscription on "foo": connection not created yet',
        ]


@pytest.mark.spec("O221")
def test_each_kind_of_refusal_is_logged_once_per_second_with_a_count(leader, errors):
    me = leader.client()
    me.publish("foo")
    for _ in range(2):
        for number in range(100):
            leader.feed(
                me.subscribe_bytes(f"foo.{number}.", "in")
                + me.subscribe_bytes("FOO"[: number % 3 + 1] + f"{number}", "in", ack_wait_s=0)
                + me.end_bytes("unsub", f"bar{number}", "x" * 100_000)
            )
        leader.loop.move(1)
    lines = errors()
    assert len(lines) == 6
    assert [line.endswith(" (99 similar ones not shown)") for line in lines] == [False] * 3 + [True] * 3
    leader.feed(me.end_bytes("unsub", "foo", "x" * 100_000))
    (line,) = errors()
    assert len(line) <= 1000


@pytest.mark.spec("O214")
def test_case_conflicts_of_different_channels_share_one_log_rate_limit(leader, errors):
    me = leader.client()
    leader.feed(b"".join(me.publish_bytes(f"foo{number}") for number in range(10)))
    leader.feed(b"".join(me.publish_bytes(f"FOO{number}") for number in range(10)))
    assert len(errors()) == 2


@pytest.mark.spec("B400")
def test_requests_that_fail_because_leadership_ended_are_not_logged_as_refused(leader, errors):
    """The state machine has not refused them, and the next leader may accept them."""
    me = leader.client()
    me.publish("foo")
    leader.log.is_applying_at_once = False
    leader.feed(me.subscribe_bytes("foo", "in") + Client(leader, "you").connect_bytes())
    leader.lose()
    assert leader.answer("r.sub.in", pb.SubscriptionResponse).error in responses.LOST
    assert errors() == []


@pytest.mark.spec("O221")
def test_a_request_with_a_non_text_subject_is_logged_and_answered(leader, errors):
    roles = leader.leadership.components
    for handle in (
        roles.subscriptions.subscribe,
        roles.subscriptions.unsubscribe,
        roles.subscriptions.close,
        roles.clients.close,
    ):
        handle(Message(0, b"_STAN.test-clust\xe5r", b"reply", b"", b"\xff"))
    leader.loop.run()
    assert len(leader.take("reply")) == 4
    assert all("_STAN.test-clust\ufffdr" in line for line in errors())
