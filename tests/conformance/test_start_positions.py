"""Where a new subscription starts (B220-B224; B222 for durables is in test_durables.py)."""

import asyncio

import pytest

from server.protocol import stan_pb2 as pb
from tests.conformance.steps import Clients, accepted, publish_numbered, settle, start_ticks
from tests.conformance.virtual_time import in_virtual_time
from tests.support.clients.raw_client import RawClient
from tests.support.servers.server_process import ServerProcess

LONG_NS = 10**18
"""About 31 years, longer ago than any message."""

POSITIONS: list[tuple[pb.StartPosition, int, int]] = [
    (pb.NewOnly, 0, 0),
    (pb.LastReceived, 0, 0),
    (pb.First, 0, 0),
    (pb.SequenceStart, 0, 0),
    (pb.SequenceStart, 1, 0),
    (pb.SequenceStart, 3, 0),
    (pb.SequenceStart, 5, 0),
    (pb.SequenceStart, 6, 0),
    (pb.SequenceStart, 2**64 - 1, 0),
    (pb.TimeDeltaStart, 0, LONG_NS),
    (pb.TimeDeltaStart, 0, 2**63 - 1),
    (pb.TimeDeltaStart, 0, 0),
    (pb.TimeDeltaStart, 0, -LONG_NS),
    (pb.TimeDeltaStart, 0, -(2**63)),
]
"""(position, sequence, time delta in ns): one request each; the tests have the expected sequences in this order."""


async def first_sequences(client: RawClient, channel: str) -> list[int]:
    """Subscribe at every position, publish one message, and return each subscription's first sequence."""
    subscriptions = [
        await client.subscribe(channel, start=start, start_sequence=sequence, start_time_delta_ns=delta_ns)
        for start, sequence, delta_ns in POSITIONS
    ]
    assert [subscription.error for subscription in subscriptions] == [""] * len(POSITIONS)
    await publish_numbered(client, channel, 1)
    await settle(client)
    for subscription in subscriptions:
        got = subscription.sequences
        assert got == list(range(got[0], got[-1] + 1))
    return [subscription.sequences[0] for subscription in subscriptions]


@pytest.mark.spec("B220")
@pytest.mark.asyncio
async def test_first_delivered_sequence_for_each_start_position(client: RawClient, channel: str) -> None:
    await publish_numbered(client, channel, 5)
    assert await first_sequences(client, channel) == [6, 5, 1, 1, 1, 3, 5, 6, 6, 1, 1, 6, 6, 6]


@pytest.mark.spec("B220")
@pytest.mark.asyncio
async def test_every_position_starts_at_the_next_message_on_an_empty_channel(client: RawClient, channel: str) -> None:
    assert await first_sequences(client, channel) == [1] * len(POSITIONS)


@pytest.mark.spec("B220")
@pytest.mark.asyncio
async def test_sequence_before_the_oldest_message_starts_at_the_oldest(
    limited_server: ServerProcess, channel: str
) -> None:
    async with Clients(limited_server.url) as clients:
        client = await clients.connect()
        await publish_numbered(client, channel, 8)
        expected = {(pb.First, 0): 4, (pb.SequenceStart, 1): 4, (pb.SequenceStart, 4): 4, (pb.SequenceStart, 6): 6}
        for (start, sequence), first in expected.items():
            subscription = await client.subscribe(channel, start=start, start_sequence=sequence)
            await settle(client)
            assert subscription.sequences == list(range(first, 9))
            await client.unsubscribe(subscription)


@pytest.mark.spec("B202", "B220")
@in_virtual_time("-ma", "1s")
async def test_every_position_starts_at_the_next_message_after_all_expired(clients: Clients, channel: str) -> None:
    client = await clients.connect()
    await publish_numbered(client, channel, 5)
    await asyncio.sleep(1.5)
    assert await first_sequences(client, channel) == [6] * len(POSITIONS)


@pytest.mark.spec("B220", "B221")
@in_virtual_time()
async def test_time_delta_starts_at_the_first_message_within_the_delta(client: RawClient, channel: str) -> None:
    ticks = await start_ticks(client)
    await publish_numbered(client, channel, 2)
    await ticks.next()
    await ticks.next()
    await publish_numbered(client, channel, 2)
    everything = await client.subscribe(channel, start=pb.First)
    stamps = [message.timestamp for message in await everything.take(4)]
    middle_ns = (stamps[1] + stamps[2]) // 2
    subscription = await client.subscribe(channel, start=pb.TimeDeltaStart, start_time_delta_ns=stamps[3] - middle_ns)
    await settle(client)
    assert subscription.sequences == [3, 4]


@pytest.mark.spec("B224")
@pytest.mark.asyncio
async def test_subscribing_during_publishes_skips_and_repeats_nothing(clients: Clients, channel: str) -> None:
    publisher, client = await clients.connect(), await clients.connect()
    acks: list[asyncio.Future[pb.PubAck]] = []
    subscriptions = []
    for round_number in range(10):
        acks += [publisher.publish_nowait(channel, b"%d" % number) for number in range(100)]
        start = (pb.First, pb.NewOnly, pb.LastReceived)[round_number % 3]
        subscriptions.append(await client.subscribe(channel, start=start))
    await accepted(acks)
    await settle(client)
    for subscription in subscriptions:
        first = subscription.sequences[0] if subscription.sequences else 1001
        assert subscription.sequences == list(range(first, 1001))
    assert [subscription.sequences[0] for subscription in subscriptions[::3]] == [1] * 4
