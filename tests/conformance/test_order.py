"""Ordering of pipelined requests from one client (B125-B127)."""

import pytest

from server.protocol import stan_pb2 as pb
from tests.conformance.steps import Clients, listen, marks, publish_numbered, settle, subscription_request
from tests.support.clients.raw_client import RawClient


def close_request(client: RawClient) -> bytes:
    return pb.CloseRequest(clientID=client.identity.client_id).SerializeToString()


@pytest.mark.spec("B92", "B126")
@pytest.mark.asyncio
async def test_publishes_before_a_connection_close_are_stored(
    client: RawClient, clients: Clients, channel: str
) -> None:
    leaving = await clients.connect()
    before = [leaving.publish_nowait(channel, b"%d" % number) for number in range(1, 101)]
    closed = listen(leaving.nats, reply := leaving.nats.new_inbox())
    leaving.nats.publish(leaving.subjects.closeRequests, close_request(leaving), reply=reply)
    assert {(await ack).error for ack in before} == {""}
    await settle(client)
    await leaving.nats.flush()
    assert [answer.data for answer in closed] == [b""]
    reader = await client.subscribe(channel, start=pb.First)
    await settle(client)
    assert [int(message.data) for message in reader.received] == list(range(1, 101))


@pytest.mark.spec("B127", "B345")
@pytest.mark.asyncio
async def test_publishes_after_a_connection_close_are_refused(
    client: RawClient, clients: Clients, channel: str
) -> None:
    leaving = await clients.connect()
    await publish_numbered(leaving, channel, 1)
    leaving.nats.publish(leaving.subjects.closeRequests, close_request(leaving))
    after = [leaving.publish_nowait(channel, b"after") for _ in range(10)]
    assert {(await ack).error for ack in after} == {"stan: invalid publish request"}
    reader = await client.subscribe(channel, start=pb.First)
    await settle(client)
    assert reader.sequences == [1]


@pytest.mark.spec("B126")
@pytest.mark.asyncio
@pytest.mark.parametrize("end", ["subscription close", "connection close"])
async def test_acks_before_a_close_take_effect(clients: Clients, channel: str, end: str) -> None:
    client = await clients.connect()
    durable = await client.subscribe(channel, durable_name="d", auto_ack=False)
    await publish_numbered(client, channel, 100)
    await durable.wait_count(100)
    for sequence in range(1, 100):
        durable.ack(sequence)
    if end == "subscription close":
        assert (await client.close_subscription(durable)).error == ""
    else:
        assert (await client.close()).error == ""
        client = await clients.connect(client.identity.client_id)
    resumed = await client.subscribe(channel, durable_name="d", auto_ack=False)
    await settle(client)
    assert marks(resumed.received) == [(100, True, 1)]


@pytest.mark.spec("B126")
@pytest.mark.asyncio
async def test_pipelined_subscription_close_and_connection_close_both_succeed(
    client: RawClient, clients: Clients, channel: str
) -> None:
    leaving = await clients.connect()
    durable = await leaving.subscribe(channel, durable_name="d")
    answers = listen(leaving.nats, reply := leaving.nats.new_inbox())
    request = pb.UnsubscribeRequest(clientID=leaving.identity.client_id, subject=channel, inbox=durable.ack_inbox)
    leaving.nats.publish(leaving.subjects.subCloseRequests, request.SerializeToString(), reply=reply)
    leaving.nats.publish(leaving.subjects.closeRequests, close_request(leaving), reply=reply)
    await leaving.nats.flush()
    await settle(client)
    await leaving.nats.flush()
    assert [answer.data for answer in answers] == [b"", b""]


@pytest.mark.spec("B126")
@pytest.mark.asyncio
@pytest.mark.parametrize("publisher", ["the same client", "another client"])
async def test_new_only_subscription_starts_after_every_acked_publish(
    client: RawClient, clients: Clients, channel: str, publisher: str
) -> None:
    other = client if publisher == "the same client" else await clients.connect()
    for number in range(1, 11):
        await publish_numbered(other, channel, 1)
        subscription = await client.subscribe(channel)
        await publish_numbered(other, channel, 1)
        assert (await subscription.next()).sequence == 2 * number
        await client.unsubscribe(subscription)


@pytest.mark.spec("B125", "B127")
@pytest.mark.asyncio
async def test_new_only_subscription_starts_after_earlier_pipelined_publishes(client: RawClient, channel: str) -> None:
    inbox = client.nats.new_inbox()
    received = listen(client.nats, inbox)
    acks = [client.publish_nowait(channel, b"before") for _ in range(20)]
    request = subscription_request(client, channel, inbox=inbox)
    client.nats.publish(client.subjects.subRequests, request.SerializeToString(), reply=client.nats.new_inbox())
    acks += [client.publish_nowait(channel, b"after") for _ in range(20)]
    for ack in acks:
        assert (await ack).error == ""
    await settle(client)
    assert [pb.MsgProto.FromString(message.data).sequence for message in received] == list(range(21, 41))


@pytest.mark.spec("B100", "B127")
@pytest.mark.asyncio
async def test_pipelined_close_finds_the_subscription_by_its_delivery_inbox(client: RawClient, channel: str) -> None:
    request = subscription_request(client, channel, durableName="d")
    close = pb.UnsubscribeRequest(clientID=client.identity.client_id, subject=channel, inbox=request.inbox)
    answers = listen(client.nats, reply := client.nats.new_inbox())
    client.nats.publish(client.subjects.subRequests, request.SerializeToString(), reply=reply)
    client.nats.publish(client.subjects.subCloseRequests, close.SerializeToString(), reply=reply)
    await settle(client)
    assert [pb.SubscriptionResponse.FromString(answer.data).error for answer in answers] == ["", ""]
    assert (await client.subscribe(channel, durable_name="d")).error == ""


@pytest.mark.spec("B127", "B345")
@pytest.mark.asyncio
async def test_pipelined_subscribe_and_connection_close_leave_the_durable_offline(
    clients: Clients, channel: str
) -> None:
    client = await clients.connect()
    request = subscription_request(client, channel, durableName="d")
    client.nats.publish(client.subjects.subRequests, request.SerializeToString(), reply=client.nats.new_inbox())
    assert (await client.close()).error == ""
    again = await clients.connect(client.identity.client_id)
    resumed = await again.subscribe(channel, durable_name="d")
    assert resumed.error == ""
    await publish_numbered(again, channel, 1)
    assert (await resumed.next()).sequence == 1


@pytest.mark.spec("B127", "B222", "B288")
@pytest.mark.asyncio
@pytest.mark.parametrize(("subject", "first"), [("unsubRequests", 5), ("subCloseRequests", 4)])
async def test_pipelined_subscribe_resumes_a_closed_durable_but_not_an_unsubscribed_one(
    client: RawClient, channel: str, subject: str, first: int
) -> None:
    durable = await client.subscribe(channel, durable_name="d", max_in_flight=3)
    await publish_numbered(client, channel, 3)
    await durable.wait_count(3)
    await settle(client)
    durable.auto_ack = False
    await publish_numbered(client, channel, 1)
    await durable.wait_count(4)
    end = pb.UnsubscribeRequest(clientID=client.identity.client_id, subject=channel, inbox=durable.ack_inbox)
    request = subscription_request(client, channel, durableName="d", startPosition=pb.NewOnly)
    received = listen(client.nats, request.inbox)
    answers = listen(client.nats, reply := client.nats.new_inbox())
    client.nats.publish(getattr(client.subjects, subject), end.SerializeToString(), reply=reply)
    client.nats.publish(client.subjects.subRequests, request.SerializeToString(), reply=reply)
    await settle(client)
    await publish_numbered(client, channel, 1)
    await settle(client)
    assert [pb.SubscriptionResponse.FromString(answer.data).error for answer in answers] == ["", ""]
    assert [pb.MsgProto.FromString(message.data).sequence for message in received] == list(range(first, 6))


@pytest.mark.spec("B126")
@pytest.mark.asyncio
async def test_publish_after_the_subscribe_response_is_delivered(
    client: RawClient, clients: Clients, channel: str
) -> None:
    other = await clients.connect()
    subscription = await client.subscribe(channel)
    await publish_numbered(other, channel, 1)
    assert (await subscription.next()).sequence == 1


@pytest.mark.spec("B125")
@pytest.mark.asyncio
async def test_pipelined_close_and_connect_leave_the_client_registered(clients: Clients, channel: str) -> None:
    client = await clients.connect()
    request = pb.ConnectRequest(
        clientID=client.identity.client_id, heartbeatInbox=client.identity.heartbeat_inbox, protocol=1, connID=b"new id"
    )
    answers = listen(client.nats, reply := client.nats.new_inbox())
    client.nats.publish(client.subjects.closeRequests, close_request(client), reply=reply)
    client.nats.publish(client.connect_subject, request.SerializeToString(), reply=reply)
    other = await clients.connect()
    await settle(other)
    await client.nats.flush()
    assert [pb.ConnectResponse.FromString(answer.data).error for answer in answers] == ["", ""]
    ping = await client.nats.request(client.subjects.pingRequests, pb.Ping(connID=b"new id").SerializeToString())
    assert ping.data == b""
