"""Delivery of new messages and max in flight (B230-B243, B422)."""

import pytest

from server.protocol import stan_pb2 as pb
from tests.conformance.steps import Clients, accepted, marks, new_name, payloads, publish_numbered, settle
from tests.conformance.virtual_time import in_virtual_time
from tests.support.clients.raw_client import ClientIdentity, RawClient, RawSubscription
from tests.support.servers.server_process import ServerProcess

LIBRARY_WINDOW = 16384
"""Publishes that every library lets be under way, and node-nats-streaming's default max in flight. Source: B148."""


@pytest.mark.spec("B230", "B240")
@pytest.mark.asyncio
async def test_every_subscription_gets_every_message_once_in_order(clients: Clients, channel: str) -> None:
    client, other = await clients.connect(), await clients.connect()
    subscriptions = [await client.subscribe(channel) for _ in range(3)] + [await other.subscribe(channel)]
    await publish_numbered(client, channel, 200)
    await settle(client)
    await settle(other)
    for subscription in subscriptions:
        assert marks(subscription.received) == [(sequence, False, 0) for sequence in range(1, 201)]
        assert payloads(subscription.received) == [b"%d" % number for number in range(1, 201)]


@pytest.mark.spec("B201")
@pytest.mark.asyncio
async def test_messages_stay_stored_after_all_subscribers_acked_them(client: RawClient, channel: str) -> None:
    await publish_numbered(client, channel, 5)
    for durable_name in ("", "d"):
        reader = await client.subscribe(channel, start=pb.First, durable_name=durable_name)
        await reader.wait_count(5)
        await client.unsubscribe(reader)
    late = await client.subscribe(channel, start=pb.First)
    assert marks(await late.take(5)) == [(sequence, False, 0) for sequence in range(1, 6)]


@pytest.mark.spec("B215", "B230")
@pytest.mark.asyncio
async def test_backlog_is_delivered_in_order(client: RawClient, channel: str) -> None:
    await publish_numbered(client, channel, 1000)
    subscription = await client.subscribe(channel, start=pb.First, max_in_flight=100)
    await subscription.wait_count(1000)
    await settle(client)
    assert subscription.sequences == list(range(1, 1001))


@pytest.mark.spec("B230")
@pytest.mark.asyncio
async def test_catching_up_during_publishes_skips_and_repeats_nothing(clients: Clients, channel: str) -> None:
    client, publisher = await clients.connect(), await clients.connect()
    await publish_numbered(publisher, channel, 500)
    subscription = await client.subscribe(channel, start=pb.First, max_in_flight=7)
    acks = [publisher.publish_nowait(channel, b"x") for _ in range(500)]
    await accepted(acks)
    await subscription.wait_count(1000)
    assert subscription.sequences == list(range(1, 1001))


@pytest.mark.spec("B232")
@pytest.mark.asyncio
async def test_full_subscription_waits_for_acks(client: RawClient, channel: str) -> None:
    subscription = await client.subscribe(channel, max_in_flight=4, auto_ack=False)
    await publish_numbered(client, channel, 10)
    await settle(client)
    assert subscription.sequences == [1, 2, 3, 4]
    subscription.ack(2)
    await settle(client)
    assert subscription.sequences == [1, 2, 3, 4, 5]
    for sequence in (1, 3, 4):
        subscription.ack(sequence)
    await settle(client)
    assert subscription.sequences == list(range(1, 9))
    await publish_numbered(client, channel, 5)
    await settle(client)
    assert subscription.sequences == list(range(1, 9))


@pytest.mark.spec("B232")
@pytest.mark.asyncio
async def test_max_in_flight_applies_across_separate_publishes(client: RawClient, channel: str) -> None:
    subscription = await client.subscribe(channel, max_in_flight=2, auto_ack=False)
    for count in range(1, 5):
        await publish_numbered(client, channel, 1)
        await settle(client)
        assert len(subscription.received) == min(count, 2)
    for sequence in range(1, 5):
        subscription.ack(sequence)
        await settle(client)
    assert subscription.sequences == [1, 2, 3, 4]


@pytest.mark.spec("B233", "B241")
@pytest.mark.asyncio
async def test_stalled_subscription_delays_no_publisher_or_other_subscription(clients: Clients, channel: str) -> None:
    client, other = await clients.connect(), await clients.connect()
    stalled = await client.subscribe(channel, max_in_flight=1, auto_ack=False)
    neighbours = [await client.subscribe(channel), await other.subscribe(channel)]
    await publish_numbered(other, channel, 300)
    await settle(client)
    await settle(other)
    assert stalled.sequences == [1]
    for neighbour in neighbours:
        assert neighbour.sequences == list(range(1, 301))


@pytest.mark.spec("B204", "B235")
@pytest.mark.asyncio
async def test_stalled_subscription_skips_messages_that_limits_removed(
    limited_server: ServerProcess, channel: str
) -> None:
    async with Clients(limited_server.url) as clients:
        client = await clients.connect()
        subscription = await client.subscribe(channel, max_in_flight=1, auto_ack=False)
        await publish_numbered(client, channel, 1)
        await subscription.wait_count(1)
        await publish_numbered(client, channel, 11, first=2)
        await settle(client)
        assert subscription.sequences == [1]
        subscription.auto_ack = True
        subscription.ack(1)
        await subscription.wait_count(6)
        await settle(client)
        assert subscription.sequences == [1, 8, 9, 10, 11, 12]
        await publish_numbered(client, channel, 1)
        assert (await subscription.take(7))[-1].sequence == 13


@pytest.mark.spec("B237")
@in_virtual_time()
async def test_message_lost_in_transit_is_redelivered(clients: Clients, channel: str) -> None:
    client = await clients.connect()
    subscription = await client.subscribe(channel, ack_wait_s=1, auto_ack=False)
    client.nats.unsubscribe(subscription.nats_sid)
    await client.nats.flush()
    await publish_numbered(client, channel, 2)
    again = RawSubscription(client.nats, channel, subscription.inbox, auto_ack=True)
    again.accepted(subscription.ack_inbox)
    assert marks(await again.take(2)) == [(1, True, 1), (2, True, 1)]
    await publish_numbered(client, channel, 1)
    assert marks(await again.take(1)) == [(3, False, 0)]


@pytest.mark.spec("B243")
@in_virtual_time()
async def test_redelivered_flag_and_count_are_per_subscription(client: RawClient, channel: str) -> None:
    first = await client.subscribe(channel, ack_wait_s=1, auto_ack=False)
    await publish_numbered(client, channel, 1)
    assert marks(await first.take(2)) == [(1, False, 0), (1, True, 1)]
    second = await client.subscribe(channel, start=pb.First, auto_ack=False)
    assert marks(await second.take(1)) == [(1, False, 0)]


@pytest.mark.spec("B239")
@in_virtual_time()
async def test_redelivery_stops_when_the_subscription_ends(client: RawClient, channel: str) -> None:
    ended = [await client.subscribe(channel, ack_wait_s=1, auto_ack=False) for _ in range(2)]
    living = await client.subscribe(channel, ack_wait_s=1, auto_ack=False)
    await publish_numbered(client, channel, 3)
    for subscription in (*ended, living):
        await subscription.wait_count(3)
    await client.unsubscribe(ended[0])
    await client.close_subscription(ended[1])
    await living.wait_count(6)
    await settle(client)
    assert [subscription.sequences for subscription in ended] == [[1, 2, 3], [1, 2, 3]]


@pytest.mark.spec("B232")
@pytest.mark.asyncio
async def test_acking_subscribers_get_all_messages_with_any_max_in_flight(clients: Clients, channel: str) -> None:
    client = await clients.connect()
    subscriptions = [await client.subscribe(channel, max_in_flight=window) for window in (1, 2, 3, 10, 1000)]
    await publish_numbered(client, channel, 300)
    for subscription in subscriptions:
        await subscription.wait_count(300)
    await settle(client)
    for subscription in subscriptions:
        assert marks(subscription.received) == [(sequence, False, 0) for sequence in range(1, 301)]


@pytest.mark.spec("B148")
@pytest.mark.asyncio
async def test_server_supports_16384_publishes_in_flight_and_as_many_unacked_deliveries(
    clients: Clients, channel: str
) -> None:
    """No client library has a larger in-flight window. Like stan.java, the test client sends no connID."""
    client = await clients.connect(identity=ClientIdentity(new_name("client"), conn_id=b"", protocol=0))
    subscription = await client.subscribe(channel, max_in_flight=LIBRARY_WINDOW, ack_wait_s=3600, auto_ack=False)
    await accepted([client.publish_nowait(channel, b"x") for _ in range(LIBRARY_WINDOW + 1)])
    await subscription.wait_count(LIBRARY_WINDOW)
    await settle(client)
    assert subscription.sequences == list(range(1, LIBRARY_WINDOW + 1))
    for sequence in range(LIBRARY_WINDOW, 0, -1):
        subscription.ack(sequence)
        if sequence % 1024 == 0:
            await settle(client)  # acks have no response that would show the server's progress
    await settle(client)
    assert subscription.sequences[LIBRARY_WINDOW:] == [LIBRARY_WINDOW + 1]
