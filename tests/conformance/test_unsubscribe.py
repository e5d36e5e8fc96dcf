"""Unsubscribe and close of a subscription (B100-B104, B239, B350)."""

import pytest

from server.protocol import stan_pb2 as pb
from tests.conformance.steps import Clients, ask, publish_numbered, settle
from tests.support.clients.raw_client import RawClient, RawSubscription

BOTH = pytest.mark.parametrize("subject", ["unsubRequests", "subCloseRequests"])
"""Runs a test for both unsubscribe and close, which use the same request message (B100)."""


async def end(client: RawClient, subject: str, request: pb.UnsubscribeRequest) -> str:
    """Send the request to the subject in the given ConnectResponse field, and return the response's error."""
    answer = await ask(client.nats, getattr(client.subjects, subject), request, pb.SubscriptionResponse.FromString)
    assert answer.ackInbox == ""
    return answer.error


def request_for(client: RawClient, subscription: RawSubscription, **fields: object) -> pb.UnsubscribeRequest:
    """Build a valid request that names the ack inbox. `fields` override or extend it."""
    request = pb.UnsubscribeRequest(
        clientID=client.identity.client_id, subject=subscription.channel, inbox=subscription.ack_inbox
    )
    for name, value in fields.items():
        setattr(request, name, value)
    return request


@pytest.mark.spec("B100", "B104", "B239")
@BOTH
@pytest.mark.asyncio
async def test_delivery_stops_and_a_second_request_fails(client: RawClient, channel: str, subject: str) -> None:
    ended, other = await client.subscribe(channel), await client.subscribe(channel)
    await publish_numbered(client, channel, 1)
    await settle(client)
    assert await end(client, subject, request_for(client, ended)) == ""
    await publish_numbered(client, channel, 1)
    await settle(client)
    assert [ended.sequences, other.sequences] == [[1], [1, 2]]
    assert await end(client, subject, request_for(client, ended)) == "stan: invalid subscription"


@pytest.mark.spec("B100")
@BOTH
@pytest.mark.asyncio
async def test_close_or_unsubscribe_request_may_identify_the_subscription_by_its_delivery_inbox(
    client: RawClient, channel: str, subject: str
) -> None:
    """A client that missed the subscribe response does not know the ack inbox."""
    ended = await client.subscribe(channel)
    assert await end(client, subject, request_for(client, ended, inbox=ended.inbox)) == ""
    assert await end(client, subject, request_for(client, ended)) == "stan: invalid subscription"


@pytest.mark.spec("B18", "B100")
@BOTH
@pytest.mark.asyncio
async def test_close_or_unsubscribe_request_without_a_reply_subject_takes_effect(
    client: RawClient, channel: str, subject: str
) -> None:
    """stan.go sends such a request when its subscribe request has timed out."""
    ended = await client.subscribe(channel)
    request = request_for(client, ended, inbox=ended.inbox)
    client.nats.publish(getattr(client.subjects, subject), request.SerializeToString())
    await settle(client)
    assert await end(client, subject, request_for(client, ended)) == "stan: invalid subscription"


@pytest.mark.spec("B101")
@BOTH
@pytest.mark.asyncio
async def test_channel_is_checked_before_the_subscription_and_its_owner(
    client: RawClient, clients: Clients, channel: str, subject: str
) -> None:
    subscription = await client.subscribe(channel)
    other = await clients.connect()
    cases = [
        (
            request_for(client, subscription, subject="unknown", inbox="_INBOX.no", clientID="no"),
            "stan: unknown channel",
        ),
        (request_for(client, subscription, subject="", inbox=""), "stan: unknown channel"),
        (request_for(client, subscription, inbox="_INBOX.no", clientID="no"), "stan: invalid subscription"),
        (request_for(client, subscription, inbox=""), "stan: invalid subscription"),
        (request_for(client, subscription, clientID="no"), "stan: unknown clientID"),
        (request_for(client, subscription, clientID=""), "stan: unknown clientID"),
        (request_for(other, subscription), "stan: unknown clientID"),
    ]
    for request, error in cases:
        assert (request, await end(client, subject, request)) == (request, error)
    await publish_numbered(client, channel, 1)
    await settle(client)
    assert subscription.sequences == [1]


@pytest.mark.spec("B100")
@BOTH
@pytest.mark.asyncio
async def test_subscription_is_looked_up_in_the_requests_channel(client: RawClient, channel: str, subject: str) -> None:
    subscription = await client.subscribe(channel)
    await publish_numbered(client, f"{channel}.other", 1)
    request = request_for(client, subscription, subject=f"{channel}.other")
    assert await end(client, subject, request) == "stan: invalid subscription"


@pytest.mark.spec("B102")
@BOTH
@pytest.mark.asyncio
async def test_durable_name_is_ignored(client: RawClient, channel: str, subject: str) -> None:
    subscription = await client.subscribe(channel)
    assert await end(client, subject, request_for(client, subscription, durableName="other")) == ""


@pytest.mark.spec("B102")
@BOTH
@pytest.mark.asyncio
async def test_offline_durable_cannot_be_unsubscribed_or_closed(client: RawClient, channel: str, subject: str) -> None:
    durable = await client.subscribe(channel, durable_name="d")
    await client.close_subscription(durable)
    for inbox in (durable.ack_inbox, durable.inbox):
        request = request_for(client, durable, inbox=inbox, durableName="d")
        assert await end(client, subject, request) == "stan: invalid subscription"
    await publish_numbered(client, channel, 1)
    resumed = await client.subscribe(channel, durable_name="d", start=pb.NewOnly)
    assert (await resumed.next()).sequence == 1


@pytest.mark.spec("B103")
@pytest.mark.asyncio
async def test_acks_sent_just_before_the_close_take_effect(client: RawClient, channel: str) -> None:
    durable = await client.subscribe(channel, durable_name="d", auto_ack=False)
    await publish_numbered(client, channel, 4)
    await durable.wait_count(4)
    for sequence in (1, 2, 4):
        durable.ack(sequence)
    assert (await client.close_subscription(durable)).error == ""
    resumed = await client.subscribe(channel, durable_name="d", auto_ack=False)
    await settle(client)
    assert resumed.sequences == [3]


@pytest.mark.spec("B351")
@pytest.mark.asyncio
async def test_pending_messages_stay_stored_after_an_unsubscribe(client: RawClient, channel: str) -> None:
    ended = await client.subscribe(channel, auto_ack=False)
    await publish_numbered(client, channel, 3)
    await ended.wait_count(3)
    assert (await client.unsubscribe(ended)).error == ""
    reader = await client.subscribe(channel, start=pb.First)
    await settle(client)
    assert [(message.sequence, message.redelivered) for message in reader.received] == [
        (1, False),
        (2, False),
        (3, False),
    ]
