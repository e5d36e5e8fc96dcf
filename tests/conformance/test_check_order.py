"""Which error is reported for a request with several faults (B40, B41, B60-B66, B82-B85, B90-B94, B101, B105, B120).

The faults of each operation are listed in the order in which the server must detect them. Each fault is sent alone, and
then combined with each later fault that can occur in the same request.
"""

import itertools
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager
from dataclasses import dataclass

import pytest

from server.protocol import stan_pb2 as pb
from tests.conformance.steps import (
    Clients,
    join,
    listen,
    new_name,
    subscription_request,
)
from tests.conformance.virtual_time import in_virtual_time
from tests.support.clients.raw_client import RawClient

FREE, FULL = "free.channel", "full.channel"
"""The only two channels that may exist: with one place for a subscription left, and with none."""

MAX_SUBSCRIPTIONS = 2
DURABLE = "d"
"""Online for the client, on both channels."""

UNDECODABLE_TAIL = b"\xff"
"""A field number without end: whatever it follows does not decode."""

type Request = pb.ConnectRequest | pb.PubMsg | pb.SubscriptionRequest | pb.UnsubscribeRequest | pb.CloseRequest


@dataclass(frozen=True)
class Fault[R: Request]:
    """A fault and its error text. `spoil` injects it into a request; `None` means that the request is undecodable."""

    name: str
    text: str
    spoil: Callable[[R], None] | None = None


def _set(name: str, value: object) -> Callable[[object], None]:
    return lambda request: setattr(request, name, value)


def _extend(name: str, text: str) -> Callable[[object], None]:
    return lambda request: setattr(request, name, getattr(request, name) + text)


def _upper(request: pb.SubscriptionRequest | pb.PubMsg) -> None:
    request.subject = request.subject.upper()


def _colon(request: pb.SubscriptionRequest) -> None:
    request.qGroup, request.durableName = "g", "a:b"


def _unknown_connid(message: pb.PubMsg) -> None:
    message.connID = b"nobody"


def _unknown_client(message: pb.PubMsg) -> None:
    message.connID, message.clientID = b"", "nobody"


def case_conflict(name: str) -> str:
    """Return the B63 error for a name that differs from an existing channel only in case."""
    return f'rejecting channel "{name.upper()}" because channel "{name}" alreay exists (different cases not allowed)'


INVALID_CONNECT = "stan: invalid connection request"
CONNECT: list[Fault[pb.ConnectRequest]] = [
    Fault("undecodable", INVALID_CONNECT),
    Fault("no heartbeat inbox", INVALID_CONNECT, _set("heartbeatInbox", "")),
    Fault("heartbeat inbox", INVALID_CONNECT, _set("heartbeatInbox", "in box")),
    Fault(
        "client id",
        "stan: invalid clientID: only alphanumeric and `-` or `_` characters allowed",
        _extend("clientID", "\n"),
    ),
    Fault("in use", "stan: clientID already registered", _set("clientID", "holder")),
]

INVALID_PUBLISH = "stan: invalid publish request"
PUBLISH: list[Fault[pb.PubMsg]] = [
    Fault("undecodable", INVALID_PUBLISH),
    Fault("no guid", INVALID_PUBLISH, _set("guid", "")),
    Fault("channel", INVALID_PUBLISH, _extend("subject", "/")),
    Fault("unknown connID", INVALID_PUBLISH, _unknown_connid),
    Fault("unknown client", INVALID_PUBLISH, _unknown_client),
    Fault("case", case_conflict(FREE), _upper),
    Fault("too many channels", "too many channels", _extend("subject", ".new")),
]

INVALID_SUBSCRIPTION_REQUEST = "stan: invalid subscription request"
SUBSCRIBE: list[Fault[pb.SubscriptionRequest]] = [
    Fault("undecodable", INVALID_SUBSCRIPTION_REQUEST),
    Fault("no client id", "stan: clientID missing", _set("clientID", "")),
    Fault("ack wait", "stan: invalid ack wait time, should be >= 1s", _set("ackWaitInSecs", 0)),
    Fault("max in flight", "stan: invalid MaxInflight, should be >= 1", _set("maxInFlight", -1)),
    Fault("start position", "stan: invalid start position", _set("startPosition", 5)),
    Fault("channel", "stan: invalid subject", _extend("subject", ".")),
    Fault("inbox", INVALID_SUBSCRIPTION_REQUEST, _set("inbox", "")),
    Fault("long durable name", INVALID_SUBSCRIPTION_REQUEST, _extend("durableName", "x" * 256)),
    Fault("long group", INVALID_SUBSCRIPTION_REQUEST, _extend("qGroup", "x" * 256)),
    Fault("unknown client", "stan: unknown clientID", _set("clientID", "nobody")),
    Fault("case", case_conflict(FREE), _upper),
    Fault("too many channels", "too many channels", _extend("subject", ".new")),
    Fault("colon", "stan: durable name of a durable queue subscriber can't contain the character ':'", _colon),
    Fault("duplicate durable", "stan: duplicate durable registration", _set("durableName", DURABLE)),
    Fault("full", "too many subscriptions per channel", _set("subject", FULL)),
]

END: list[Fault[pb.UnsubscribeRequest]] = [
    Fault("undecodable", "stan: invalid unsubscribe request"),
    Fault("channel", "stan: unknown channel", _set("subject", "unknown")),
    Fault("no subscription", "stan: invalid subscription", _set("inbox", "_INBOX.none")),
    Fault("unknown client", "stan: unknown clientID", _set("clientID", "nobody")),
]

CLOSE: list[Fault[pb.CloseRequest]] = [
    Fault("undecodable", "stan: invalid close request"),
    Fault("unknown client", "stan: unknown clientID", _set("clientID", "nobody")),
]

IMPOSSIBLE = {
    frozenset(names)
    for names in (
        ("no heartbeat inbox", "heartbeat inbox"),
        ("client id", "in use"),  # a registered client has a valid ID
        ("unknown connID", "unknown client"),
        ("channel", "case"),  # an existing channel has a valid name
        ("channel", "full"),
        ("case", "too many channels"),  # "case" already has both faults: the limit is reached
        ("case", "full"),
        ("too many channels", "full"),
        ("too many channels", "duplicate durable"),
        ("case", "duplicate durable"),
        ("long durable name", "duplicate durable"),
        ("long group", "duplicate durable"),  # a queue member cannot be a duplicate durable
        ("colon", "duplicate durable"),
        ("no client id", "duplicate durable"),
        ("unknown client", "duplicate durable"),
    )
}
"""Faults that no request has together."""

type Case[R: Request] = tuple[Fault[R], ...]


def every[R: Request](
    faults: list[Fault[R]],
) -> Iterator[tuple[Case[R], str]]:
    """Yield each single fault and each compatible pair of faults, in list order, with its name."""
    for case in (*itertools.combinations(faults, 1), *itertools.combinations(faults, 2)):
        names = [fault.name for fault in case]
        if frozenset(names) not in IMPOSSIBLE:
            yield case, " and ".join(names)


def spoilt[R: Request](request: R, case: Case[R]) -> bytes:
    """Inject all faults of the case into the request, in reverse order so that the first is never overwritten."""
    tail = b""
    for fault in reversed(case):
        if fault.spoil is None:
            tail = UNDECODABLE_TAIL
        else:
            fault.spoil(request)
    return request.SerializeToString() + tail


LIMITED = in_virtual_time("-mc", "2", "-msu", str(MAX_SUBSCRIPTIONS))


@asynccontextmanager
async def holder(clients: Clients) -> AsyncIterator[RawClient]:
    """Provide the sender of the faulty requests, which has a durable on both channels and must keep them."""
    client = await clients.connect("holder")
    for channel in (FREE, FULL):
        assert (await client.subscribe(channel, durable_name=DURABLE, auto_ack=False)).error == ""
    assert (await client.subscribe(FULL)).error == ""
    yield client
    for channel in (FREE, FULL):
        resumed = await client.subscribe(channel, durable_name=DURABLE)
        assert resumed.error == "stan: duplicate durable registration"  # the requests changed nothing


@pytest.mark.spec("B40", "B41", "B60", "B120")
@LIMITED
async def test_connect_reports_the_first_failing_check(clients: Clients) -> None:
    async with holder(clients) as client:
        for case, name in every(CONNECT):
            request = pb.ConnectRequest(clientID=new_name("client"), heartbeatInbox=client.nats.new_inbox(), protocol=1)
            answer = await client.nats.request(client.connect_subject, spoilt(request, case))
            assert pb.ConnectResponse.FromString(answer.data) == pb.ConnectResponse(error=case[0].text), name


@pytest.mark.spec("B63", "B90-B93", "B120")
@LIMITED
async def test_publish_reports_the_first_failing_check(clients: Clients) -> None:
    async with holder(clients) as client:
        for case, name in every(PUBLISH):
            message = client.publish_message(FREE, b"data")
            payload = spoilt(message, case)
            answer = await client.publish_raw(message.subject, payload)
            assert answer.error == case[0].text, name
            if case[0].spoil is not None:
                assert answer.guid == message.guid, name


@pytest.mark.spec("B94", "B93")
@LIMITED
async def test_publish_on_the_wrong_subject_is_refused_before_the_channel_checks(clients: Clients) -> None:
    async with holder(clients) as client:
        for fault in PUBLISH[5:]:
            message = client.publish_message(FREE, b"data")
            answer = await client.publish_raw(FULL, spoilt(message, (fault,)))
            assert answer == pb.PubAck(guid=message.guid, error=INVALID_PUBLISH), fault.name


@pytest.mark.spec("B60-B66", "B82-B85", "B120")
@LIMITED
async def test_subscribe_reports_the_first_failing_check(clients: Clients) -> None:
    async with holder(clients) as client:
        for case, name in every(SUBSCRIBE):
            payload = spoilt(subscription_request(client, FREE), case)
            answer = await client.nats.request(client.subjects.subRequests, payload)
            assert pb.SubscriptionResponse.FromString(answer.data) == pb.SubscriptionResponse(error=case[0].text), name


@pytest.mark.spec("B82-B85")
@LIMITED
async def test_joining_a_durable_queue_group_reports_the_first_failing_check(clients: Clients) -> None:
    async with holder(clients) as client:
        for case, name in every(SUBSCRIBE[:13] + SUBSCRIBE[14:]):
            payload = spoilt(subscription_request(client, FREE, qGroup="g", durableName=DURABLE), case)
            answer = await client.nats.request(client.subjects.subRequests, payload)
            assert pb.SubscriptionResponse.FromString(answer.data) == pb.SubscriptionResponse(error=case[0].text), name


@pytest.mark.spec("B101", "B102", "B120")
@pytest.mark.parametrize("subject", ["unsubRequests", "subCloseRequests"])
@LIMITED
async def test_unsubscribe_and_close_report_the_first_failing_check(clients: Clients, subject: str) -> None:
    async with holder(clients) as client:
        for case, name in every(END):
            member = await join(client, FREE, "ending")
            request = pb.UnsubscribeRequest(
                clientID=client.identity.client_id, subject=FREE, inbox=member.ack_inbox, durableName=DURABLE
            )
            answer = await client.nats.request(getattr(client.subjects, subject), spoilt(request, case))
            assert pb.SubscriptionResponse.FromString(answer.data) == pb.SubscriptionResponse(error=case[0].text), name
            assert (await client.close_subscription(member)).error == "", name


@pytest.mark.spec("B105", "B120")
@LIMITED
async def test_connection_close_reports_the_first_failing_check(clients: Clients) -> None:
    async with holder(clients) as client:
        for case, name in every(CLOSE):
            request = pb.CloseRequest(clientID=client.identity.client_id)
            answer = await client.nats.request(client.subjects.closeRequests, spoilt(request, case))
            assert pb.CloseResponse.FromString(answer.data) == pb.CloseResponse(error=case[0].text), name
            assert (await client.ping()).error == "", name


@pytest.mark.spec("B71", "B72", "B120")
@LIMITED
async def test_unknown_ping_gets_an_error_and_undecodable_ping_no_response(clients: Clients) -> None:
    async with holder(clients) as client:
        reply = client.nats.new_inbox()
        answers = listen(client.nats, reply)
        for conn_id in (b"nobody", client.identity.conn_id):
            payload = pb.Ping(connID=conn_id).SerializeToString()
            client.nats.publish(client.subjects.pingRequests, payload + UNDECODABLE_TAIL, reply=reply)
        client.nats.publish(client.subjects.pingRequests, pb.Ping(connID=b"nobody").SerializeToString(), reply=reply)
        assert (await client.ping()).error == ""
        assert [pb.PingResponse.FromString(answer.data) for answer in answers] == [
            pb.PingResponse(error="client has been replaced or is no longer registered")
        ]
