"""Acks (B110, B111, B245-B247, B250, B251, B254)."""

import asyncio

import pytest

from server.protocol import stan_pb2 as pb
from tests.conformance.steps import marks, new_name, publish_numbered, settle, start_ticks
from tests.conformance.virtual_time import in_virtual_time
from tests.support.clients.raw_client import RawClient, RawSubscription
from tests.support.leader.harness import leading


async def full_subscription(client: RawClient, channel: str, *, max_in_flight: int = 3) -> RawSubscription:
    """Create a subscription with `MaxInflight` pending messages, on a channel that holds ten."""
    subscription = await client.subscribe(channel, max_in_flight=max_in_flight, auto_ack=False)
    await publish_numbered(client, channel, 10)
    await settle(client)
    assert subscription.sequences == list(range(1, max_in_flight + 1))
    return subscription


@pytest.mark.spec("B245")
@pytest.mark.asyncio
async def test_ack_removes_only_its_own_message_from_pending(client: RawClient, channel: str) -> None:
    subscription = await full_subscription(client, channel)
    subscription.ack(3)
    await settle(client)
    assert subscription.sequences == [1, 2, 3, 4]
    subscription.ack(1)
    await settle(client)
    assert subscription.sequences == [1, 2, 3, 4, 5]


@pytest.mark.spec("B246")
@pytest.mark.asyncio
async def test_acks_of_sequences_that_are_not_pending_are_ignored(client: RawClient, channel: str) -> None:
    subscription = await full_subscription(client, channel)
    subscription.ack(2)
    await settle(client)
    assert subscription.sequences == [1, 2, 3, 4]
    for sequence in (2, 5, 10, 0, 11, 2**63, 2**64 - 1):
        subscription.ack(sequence)
    await settle(client)
    assert subscription.sequences == [1, 2, 3, 4]
    for sequence in (1, 3, 4):
        subscription.ack(sequence)
    await settle(client)
    assert subscription.sequences == [1, 2, 3, 4, 5, 6, 7]


@pytest.mark.spec("B247")
@pytest.mark.asyncio
async def test_ack_applies_only_to_the_subscription_that_owns_the_inbox(client: RawClient, channel: str) -> None:
    first = await client.subscribe(channel, max_in_flight=1, auto_ack=False)
    second = await client.subscribe(channel, max_in_flight=1, auto_ack=False)
    await publish_numbered(client, channel, 3)
    await settle(client)
    first.ack(1)
    await settle(client)
    assert [first.sequences, second.sequences] == [[1, 2], [1]]


@pytest.mark.spec("B110", "B111")
@pytest.mark.asyncio
@pytest.mark.parametrize("named", ["other channel", "unknown channel", "no channel"])
async def test_ack_with_the_wrong_channel_is_ignored(client: RawClient, channel: str, named: str) -> None:
    other = new_name("channel")
    await publish_numbered(client, other, 2)
    subscription = await full_subscription(client, channel)
    subscription.ack(1, channel={"other channel": other, "unknown channel": "unknown", "no channel": ""}[named])
    await settle(client)
    assert subscription.sequences == [1, 2, 3]
    subscription.ack(1)
    await settle(client)
    assert subscription.sequences == [1, 2, 3, 4]


@pytest.mark.spec("B110")
@pytest.mark.asyncio
@pytest.mark.parametrize("payload", [b"", b"dummy", b"\xff" * 20, b"\x0a\x7fx", b"\x10\x01"])
async def test_malformed_acks_are_ignored(client: RawClient, channel: str, payload: bytes) -> None:
    subscription = await full_subscription(client, channel)
    answers: list[bytes] = []
    reply = client.nats.new_inbox()
    client.nats.subscribe(reply, lambda message: answers.append(message.data))
    client.nats.publish(subscription.ack_inbox, payload, reply=reply)
    await settle(client)
    assert (subscription.sequences, answers) == ([1, 2, 3], [])
    subscription.ack(1)
    await settle(client)
    assert subscription.sequences == [1, 2, 3, 4]


@pytest.mark.spec("B110", "B252")
@pytest.mark.asyncio
async def test_acks_on_unknown_inboxes_are_ignored(client: RawClient, channel: str) -> None:
    subscription = await full_subscription(client, channel)
    closed = await client.subscribe(channel, start=pb.First, max_in_flight=1, auto_ack=False)
    await closed.next()
    await client.close_subscription(closed)
    closed.ack(1)
    prefix = subscription.ack_inbox.rpartition(".")[0]
    client.nats.publish(f"{prefix}.unknown", pb.Ack(subject=channel, sequence=1).SerializeToString())
    await settle(client)
    assert (subscription.sequences, closed.sequences) == ([1, 2, 3], [1])


@pytest.mark.spec("B110")
@pytest.mark.asyncio
async def test_acks_are_never_answered(client: RawClient, channel: str) -> None:
    subscription = await full_subscription(client, channel)
    reply = client.nats.new_inbox()
    answers: list[bytes] = []
    client.nats.subscribe(reply, lambda message: answers.append(message.data))
    ack = pb.Ack(subject=channel, sequence=1).SerializeToString()
    client.nats.publish(subscription.ack_inbox, ack, reply=reply)
    await settle(client)
    assert (subscription.sequences, answers) == ([1, 2, 3, 4], [])


@pytest.mark.spec("B250", "B270")
@in_virtual_time()
async def test_ack_stops_the_redelivery_of_only_that_message(client: RawClient, channel: str) -> None:
    subscription = await client.subscribe(channel, ack_wait_s=1, auto_ack=False)
    await publish_numbered(client, channel, 2)
    assert marks(await subscription.take(4)) == [(1, False, 0), (2, False, 0), (1, True, 1), (2, True, 1)]
    subscription.ack(1)
    assert marks(await subscription.take(1)) == [(2, True, 2)]
    await publish_numbered(client, channel, 1)
    assert marks(await subscription.take(2)) == [(3, False, 0), (2, True, 3)]


@pytest.mark.spec("B251")
@in_virtual_time()
async def test_acks_do_not_postpone_the_redelivery_of_other_messages(client: RawClient, channel: str) -> None:
    subscription = await client.subscribe(channel, ack_wait_s=1, auto_ack=False)
    await publish_numbered(client, channel, 1)
    await subscription.take(1)
    ticks = await start_ticks(client)  # sent after message 1, and never acked
    latest = 1
    while len(ticks.received) < 3:
        await publish_numbered(client, channel, 1)
        latest += 1
        while (await subscription.next()).sequence != latest:
            pass
        subscription.ack(latest)
        await asyncio.sleep(0.05)
    # Two ticks take longer than the first message's ack wait.
    redelivered = [message for message in subscription.received if message.redelivered]
    assert marks(redelivered)[:1] == [(1, True, 1)]


@pytest.mark.spec("B251", "B260")
def test_steady_traffic_does_not_postpone_redelivery() -> None:
    with leading() as leader:
        me = leader.client()
        subscription = me.subscribe("foo", "in", ack_wait_s=1)
        me.publish("foo")
        received = leader.seqs("in")
        for sequence in range(2, 260):
            leader.loop.move(0.01)
            me.publish("foo")
            received += leader.seqs("in")
            me.ack(subscription, sequence)
        assert [one for one in received if isinstance(one, str)] == ["1r1", "1r2"]


@pytest.mark.spec("B254")
@pytest.mark.asyncio
async def test_max_in_flight_of_one_delivers_each_message_after_the_previous_ack(
    client: RawClient, channel: str
) -> None:
    subscription = await client.subscribe(channel, max_in_flight=1, auto_ack=False)
    await publish_numbered(client, channel, 5)
    for sequence in range(1, 6):
        assert (await subscription.next()).sequence == sequence
        await settle(client)
        assert len(subscription.received) == sequence
        subscription.ack(sequence)
