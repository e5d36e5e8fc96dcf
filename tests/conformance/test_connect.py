"""Connect requests: response subjects, validation, duplicate client IDs and names.

Covers B1-B7, B21, B24, B40-B48, B50-B55 and B60.
"""

import asyncio

import pytest

from server.protocol import stan_pb2 as pb
from tests.conformance.steps import Clients, ask, ask_close, ask_connect, listen, new_name, settle
from tests.conformance.virtual_time import in_virtual_time
from tests.support.clients.raw_client import ClientIdentity, RawClient
from tests.support.network.raw_nats import RawNats

INVALID_REQUEST = "stan: invalid connection request"
INVALID_CLIENT_ID = "stan: invalid clientID: only alphanumeric and `-` or `_` characters allowed"
ALREADY_REGISTERED = "stan: clientID already registered"
REPLACED = "client has been replaced or is no longer registered"


def connect_request(nats: RawNats, client_id: str, **fields: object) -> pb.ConnectRequest:
    """Build a valid request whose heartbeat inbox has no subscriber. `fields` override or extend it."""
    request = pb.ConnectRequest(clientID=client_id, heartbeatInbox=nats.new_inbox(), protocol=1, connID=b"conn")
    for name, value in fields.items():
        setattr(request, name, value)
    return request


@pytest.mark.spec("B1-B7", "B12", "B21", "B42")
@pytest.mark.asyncio
@pytest.mark.parametrize(("interval", "max_out"), [(5, 88), (0, 0), (7, -1)])
async def test_response_has_the_subjects_protocol_and_ping_settings(
    clients: Clients, interval: int, max_out: int
) -> None:
    nats = await clients.nats()
    request = connect_request(nats, new_name("client"), pingInterval=interval, pingMaxOut=max_out)
    assert await ask_connect(nats, request) == pb.ConnectResponse(
        pubPrefix="_STAN.pub.test-cluster",
        subRequests="_STAN.sub.test-cluster",
        unsubRequests="_STAN.unsub.test-cluster",
        closeRequests="_STAN.close.test-cluster",
        subCloseRequests="_STAN.subclose.test-cluster",
        pingRequests="_STAN.discover.test-cluster.pings",
        pingInterval=interval,
        pingMaxOut=max_out,
        protocol=1,
    )


@pytest.mark.spec("B21", "B42")
@pytest.mark.asyncio
async def test_protocol_0_client_gets_no_ping_fields(clients: Clients) -> None:
    nats = await clients.nats()
    answer = await ask_connect(
        nats, connect_request(nats, new_name("client"), protocol=0, pingInterval=5, pingMaxOut=3)
    )
    assert answer == pb.ConnectResponse(
        pubPrefix="_STAN.pub.test-cluster",
        subRequests="_STAN.sub.test-cluster",
        unsubRequests="_STAN.unsub.test-cluster",
        closeRequests="_STAN.close.test-cluster",
        subCloseRequests="_STAN.subclose.test-cluster",
        protocol=1,
    )


@pytest.mark.spec("B42")
@pytest.mark.asyncio
@pytest.mark.parametrize(("protocol", "gets_pings"), [(-1, False), (0, False), (1, True), (2, True), (2**31 - 1, True)])
async def test_ping_fields_are_returned_from_protocol_1_on(clients: Clients, protocol: int, gets_pings: bool) -> None:
    nats = await clients.nats()
    answer = await ask_connect(nats, connect_request(nats, new_name("client"), protocol=protocol, pingInterval=5))
    assert (answer.error, answer.protocol) == ("", 1)
    assert (bool(answer.pingRequests), answer.pingInterval) == (gets_pings, 5 if gets_pings else 0)


@pytest.mark.spec("B24")
@pytest.mark.asyncio
async def test_success_is_an_empty_payload_without_headers(client: RawClient, channel: str) -> None:
    removed, closed = await client.subscribe(channel), await client.subscribe(channel)
    subjects, client_id = client.subjects, client.identity.client_id
    for subject, request in (
        (subjects.unsubRequests, pb.UnsubscribeRequest(clientID=client_id, subject=channel, inbox=removed.ack_inbox)),
        (subjects.subCloseRequests, pb.UnsubscribeRequest(clientID=client_id, subject=channel, inbox=closed.ack_inbox)),
        (subjects.pingRequests, pb.Ping(connID=client.identity.conn_id)),
        (subjects.closeRequests, pb.CloseRequest(clientID=client_id)),
    ):
        answer = await client.nats.request(subject, request.SerializeToString())
        assert (subject, answer.data, answer.headers) == (subject, b"", b"")


@pytest.mark.spec("B40")
@in_virtual_time()
async def test_inbox_is_checked_before_the_client_id_and_its_uniqueness(client: RawClient) -> None:
    taken = client.identity.client_id
    cases = [
        (connect_request(client.nats, "not valid", heartbeatInbox=""), INVALID_REQUEST),
        (connect_request(client.nats, taken, heartbeatInbox=""), INVALID_REQUEST),
        (connect_request(client.nats, "not valid"), INVALID_CLIENT_ID),
        (connect_request(client.nats, taken), ALREADY_REGISTERED),
    ]
    for request, error in cases:
        assert await ask_connect(client.nats, request) == pb.ConnectResponse(error=error)


@pytest.mark.spec("B41")
@pytest.mark.asyncio
@pytest.mark.parametrize(
    "inbox", ["a b", "a.*", "a.>", "*", ">", "a..b", ".a", "a.", "a\tb", "a\r\nPUB b 0\r\n\r\n", " "]
)
async def test_connect_is_refused_if_the_heartbeat_inbox_is_not_a_valid_publish_subject(
    clients: Clients, inbox: str
) -> None:
    """A heartbeat sent to such a subject would break the server's connection to NATS."""
    nats = await clients.nats()
    answer = await ask_connect(nats, connect_request(nats, new_name("client"), heartbeatInbox=inbox))
    assert answer == pb.ConnectResponse(error=INVALID_REQUEST)


@pytest.mark.spec("B41")
@pytest.mark.asyncio
async def test_protocol_connid_and_ping_settings_are_not_validated(clients: Clients) -> None:
    nats = await clients.nats()
    request = connect_request(
        nats, new_name("client"), protocol=2**31 - 1, connID=b"\x00\xff" * 500, pingInterval=-(2**31), pingMaxOut=-5
    )
    probes = listen(nats, request.heartbeatInbox)
    assert (await ask_connect(nats, request)).error == ""
    await nats.flush()
    assert probes == []


@pytest.mark.spec("B43")
@pytest.mark.asyncio
async def test_client_can_publish_immediately_after_the_response(clients: Clients, channel: str) -> None:
    for _ in range(10):
        client = await clients.connect()
        assert (await client.publish(channel, b"x")).error == ""


@pytest.mark.spec("B45")
@pytest.mark.asyncio
async def test_client_without_connid_can_publish_and_subscribe(clients: Clients, channel: str) -> None:
    client = await clients.connect(identity=ClientIdentity(new_name("client"), conn_id=b"", protocol=0))
    subscription = await client.subscribe(channel)
    assert (await client.publish(channel, b"x")).error == ""
    assert (await subscription.next()).data == b"x"


@pytest.mark.spec("B46")
@pytest.mark.asyncio
async def test_shared_connid_stays_valid_when_one_client_closes(clients: Clients) -> None:
    conn_id = new_name("conn").encode()
    first = await clients.connect(identity=ClientIdentity(new_name("client"), conn_id=conn_id))
    second = await clients.connect(identity=ClientIdentity(new_name("client"), conn_id=conn_id))
    await first.close()
    assert (await second.ping()).error == ""


@pytest.mark.spec("B146")
@pytest.mark.asyncio
async def test_connect_with_the_cluster_id_as_client_id_is_handled_normally(clients: Clients) -> None:
    """A starting server sends such a request to detect a running server with the same cluster ID."""
    nats = await clients.nats()
    probe = pb.ConnectRequest(clientID="test-cluster", heartbeatInbox=nats.new_inbox())
    answer = await ask_connect(nats, probe)
    assert (answer.error, answer.closeRequests, answer.pubPrefix) == (
        "",
        "_STAN.close.test-cluster",
        "_STAN.pub.test-cluster",
    )
    assert (await ask_connect(nats, probe)).error == ""  # its inbox has no responders, so it is replaced
    close = pb.CloseRequest(clientID="test-cluster")
    assert await ask(nats, answer.closeRequests, close, pb.CloseResponse.FromString) == pb.CloseResponse()


@pytest.mark.spec("B48", "O261")
@pytest.mark.asyncio
async def test_number_of_clients_is_unlimited(clients: Clients) -> None:
    nats = await clients.nats()
    names = [new_name("client") for _ in range(300)]
    answers = await asyncio.gather(*(ask_connect(nats, connect_request(nats, name)) for name in names))
    assert {answer.error for answer in answers} == {""}


@pytest.mark.spec("B50")
@in_virtual_time()
async def test_client_id_of_a_responsive_client_is_refused(client: RawClient, clients: Clients, channel: str) -> None:
    heartbeats = listen(client.nats, client.identity.heartbeat_inbox)
    with pytest.raises(ConnectionRefusedError, match=ALREADY_REGISTERED):
        await clients.connect(client.identity.client_id)
    await settle(client)
    assert [(message.data, bool(message.reply)) for message in heartbeats] == [(b"", True)]
    assert (await client.ping()).error == ""
    assert (await client.publish(channel, b"x")).error == ""


@pytest.mark.spec("B50", "B54")
@in_virtual_time()
async def test_unresponsive_client_is_replaced_and_loses_its_subscriptions(
    client: RawClient, clients: Clients, channel: str
) -> None:
    old_subscription = await client.subscribe(channel)
    client.answers_heartbeats = False
    new = await clients.connect(client.identity.client_id)
    assert client.heartbeats == 1
    assert (await client.ping()).error == REPLACED
    assert (await client.publish(channel, b"old")).error == "stan: invalid publish request"
    assert (await client.close_subscription(old_subscription)).error == "stan: invalid subscription"
    assert (await new.ping()).error == ""
    assert (await new.publish(channel, b"new")).error == ""
    await settle(new)
    await client.nats.flush()
    assert old_subscription.received == []


@pytest.mark.spec("B50")
@in_virtual_time()
async def test_durable_survives_the_replacement_of_its_client(
    client: RawClient, clients: Clients, channel: str
) -> None:
    durable = await client.subscribe(channel, durable_name="d", auto_ack=False)
    for number in (b"1", b"2"):
        await client.publish(channel, number)
    await durable.wait_count(2)
    durable.ack(1)
    await settle(client)
    client.answers_heartbeats = False
    new = await clients.connect(client.identity.client_id)
    resumed = await new.subscribe(channel, durable_name="d")
    assert resumed.error == ""
    message = await resumed.next()
    assert (message.sequence, message.redelivered) == (2, True)


@pytest.mark.spec("B51")
@in_virtual_time()
async def test_disconnected_client_is_replaced_without_waiting_for_a_timeout(clients: Clients) -> None:
    silent, vanished, nats = await clients.connect(), await clients.connect(), await clients.nats()
    silent.answers_heartbeats = False
    await vanished.nats.close()
    order: list[tuple[str, str]] = []

    async def connect(name: str, client_id: str) -> None:
        order.append((name, (await ask_connect(nats, connect_request(nats, client_id))).error))

    await asyncio.gather(connect("silent", silent.identity.client_id), connect("vanished", vanished.identity.client_id))
    assert order == [("vanished", ""), ("silent", "")]


@pytest.mark.spec("B52")
@in_virtual_time()
async def test_probe_of_a_duplicate_client_id_delays_no_other_connect(clients: Clients) -> None:
    silent, nats = await clients.connect(), await clients.nats()
    silent.answers_heartbeats = False
    order: list[tuple[str, str]] = []

    async def connect(name: str, client_id: str) -> None:
        order.append((name, (await ask_connect(nats, connect_request(nats, client_id))).error))

    await asyncio.gather(
        connect("first", silent.identity.client_id),
        connect("same id", silent.identity.client_id),
        connect("other id", new_name("client")),
    )
    assert order == [("same id", ALREADY_REGISTERED), ("other id", ""), ("first", "")]


@pytest.mark.spec("B53")
@pytest.mark.asyncio
async def test_connect_retry_with_the_same_client_id_replaces_the_abandoned_first_attempt(clients: Clients) -> None:
    """The client missed the first response, and no longer listens on that attempt's heartbeat inbox."""
    nats, client_id = await clients.nats(), new_name("client")
    first = connect_request(nats, client_id, connID=b"first attempt")
    assert (await ask_connect(nats, first)).error == ""
    client = await clients.connect(client_id)
    assert (await client.ping()).error == ""


@pytest.mark.spec("B55")
@in_virtual_time()
async def test_replaced_client_can_still_publish_and_close_by_client_id(
    client: RawClient, clients: Clients, channel: str
) -> None:
    client.answers_heartbeats = False
    new = await clients.connect(client.identity.client_id)
    message = client.publish_message(channel, b"x")
    message.connID = b""
    assert (await client.publish_raw(channel, message.SerializeToString())).error == ""
    assert (await client.close()).error == ""
    assert (await new.ping()).error == REPLACED


@pytest.mark.spec("B55")
@in_virtual_time()
async def test_replaced_client_can_close_the_subscriptions_of_its_replacement(
    client: RawClient, clients: Clients, channel: str
) -> None:
    """A client is replaced when a new connection takes over its client ID.

    A request to close a subscription carries only the client ID, so the server cannot tell the two clients apart.
    """
    client.answers_heartbeats = False
    new = await clients.connect(client.identity.client_id)
    subscription = await new.subscribe(channel)
    request = pb.UnsubscribeRequest(clientID=client.identity.client_id, subject=channel, inbox=subscription.ack_inbox)
    assert (await ask_close(client, request)).error == ""
    assert (await new.close_subscription(subscription)).error == "stan: invalid subscription"


@pytest.mark.spec("B60")
@pytest.mark.asyncio
@pytest.mark.parametrize("client_id", ["a", "A-Z_09", "-", "_", "0", "x" * 1024])
async def test_valid_client_ids_are_accepted(clients: Clients, client_id: str) -> None:
    nats = await clients.nats()
    assert (await ask_connect(nats, connect_request(nats, client_id))).error == ""
    request = pb.CloseRequest(clientID=client_id)
    await nats.request("_STAN.close.test-cluster", request.SerializeToString())


@pytest.mark.spec("B60")
@pytest.mark.asyncio
async def test_ids_above_1024_bytes_are_refused(clients: Clients) -> None:
    too_long = "stan: clientID, connID or guid is too long, the maximum is 1024 bytes"
    nats = await clients.nats()
    assert (await ask_connect(nats, connect_request(nats, "x" * 1025))).error == too_long
    request = connect_request(nats, new_name("client"), connID=b"c" * 1025)
    assert (await ask_connect(nats, request)).error == too_long

    client, channel = await clients.connect(), new_name("channel")
    for guid, error in (("é" * 512, ""), ("é" * 513, too_long)):
        message = client.publish_message(channel, b"data", guid=guid)
        assert await client.publish_raw(channel, message.SerializeToString()) == pb.PubAck(guid=guid, error=error)


@pytest.mark.spec("B60")
@pytest.mark.asyncio
@pytest.mark.parametrize(
    "client_id", ["", "abc\n", "\nabc", "a.b", "a b", "a*", ">", "é", "a\x00b", "a/b", "a:b", "\u0661", "a\r\n"]
)
async def test_invalid_client_ids_are_refused(clients: Clients, client_id: str) -> None:
    nats = await clients.nats()
    answer = await ask_connect(nats, connect_request(nats, client_id))
    assert answer == pb.ConnectResponse(error=INVALID_CLIENT_ID)
