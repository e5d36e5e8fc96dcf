"""Limiting the bytes in transit to a client."""

import asyncio

import pytest

from server.protocol import stan_pb2 as pb
from tests.conformance.virtual_time import in_virtual_time

PACED = ("--pacing", "always")
either_kind = pytest.mark.parametrize("group", ["", "g"])


async def unconfirmed_window(client, group):
    for _ in range(6):
        await client.publish("jobs", bytes(600_000))
    client.answers_heartbeats = False
    jobs = await client.subscribe("jobs", start=pb.First, queue_group=group, auto_ack=False)
    await asyncio.sleep(2)
    return jobs


async def sent_after_an_interruption(client, group, lasting_s=6):
    """Return how many messages a client gets without confirming any, after it has missed probes and has returned."""
    jobs = await unconfirmed_window(client, group)
    await asyncio.sleep(lasting_s - 2)
    client.answers_heartbeats = True
    await asyncio.sleep(1)
    client.answers_heartbeats = False
    for _ in range(6):
        await client.publish("jobs", bytes(600_000))
    await asyncio.sleep(2)
    return len(jobs.sequences) - 6


@pytest.mark.spec("B465")
@either_kind
@in_virtual_time()
async def test_new_client_gets_all_its_large_messages_without_answering_flow_control_probes(client, group):
    """The server sends heartbeats as probes, to learn whether its deliveries have arrived.

    A single-threaded client cannot answer one until it has handled all earlier messages, so the server must not wait
    for the answer.
    """
    assert (await unconfirmed_window(client, group)).sequences == [1, 2, 3, 4, 5, 6]


@pytest.mark.spec("B465")
@either_kind
@in_virtual_time()
async def test_a_client_is_paced_after_a_long_interruption(client, group):
    assert await sent_after_an_interruption(client, group) == 1


@pytest.mark.spec("B465")
@in_virtual_time()
async def test_a_client_is_not_paced_after_a_short_interruption(client):
    assert await sent_after_an_interruption(client, "", lasting_s=2) == 6


@pytest.mark.spec("B465")
@pytest.mark.parametrize(("is_dropped", "expected"), [(True, [1]), (False, [1, 2, 3, 4, 5, 6])])
@in_virtual_time()
async def test_flow_control_carries_over_to_a_clients_next_connection_unless_it_closed_cleanly(
    clients, is_dropped, expected
):
    """The server limits the bytes in transit to a client that misses heartbeats during large deliveries.

    NATS may have dropped such a client as a slow consumer, and a new burst would get it dropped again.
    """
    first = await clients.connect("reader")
    await unconfirmed_window(first, "")
    await asyncio.sleep(5)
    await (first.nats.close() if is_dropped else first.close())
    await asyncio.sleep(1)
    second = await clients.connect("reader")
    second.answers_heartbeats = False
    jobs = await second.subscribe("jobs", start=pb.First, auto_ack=False)
    await asyncio.sleep(2)
    assert jobs.sequences == expected


@pytest.mark.spec("B465")
@in_virtual_time(*PACED)
async def test_acks_confirm_the_bytes_of_a_client_that_ignores_probes(client):
    client.answers_heartbeats = False
    for _ in range(3):
        await client.publish("jobs", bytes(600_000))
    readers = [await client.subscribe("jobs", start=pb.First) for _ in range(2)]
    await asyncio.sleep(1)
    assert [reader.sequences for reader in readers] == [[1, 2, 3]] * 2


@pytest.mark.spec("B465")
@in_virtual_time("--pacing", "never")
async def test_pacing_can_be_turned_off(client):
    assert await sent_after_an_interruption(client, "") == 6


@pytest.mark.spec("B465")
@in_virtual_time()
async def test_a_client_that_answers_every_probe_late_is_not_paced(client):
    client.answers_heartbeats = False

    def answer_slowly(probe):
        asyncio.get_running_loop().call_later(15, client.nats.publish, probe.reply, b"")

    client.nats.subscribe(client.identity.heartbeat_inbox, answer_slowly)
    jobs = await client.subscribe("jobs", ack_wait_s=600, auto_ack=False)
    for count in (6, 12):
        for _ in range(6):
            await client.publish("jobs", bytes(600_000))
        await asyncio.sleep(1)
        assert len(jobs.sequences) == count
        await asyncio.sleep(40)


@pytest.mark.spec("B465")
@either_kind
@in_virtual_time(*PACED)
async def test_subscriptions_of_a_client_share_one_limit_on_bytes_in_transit(client, group):
    """A heartbeat reply confirms that earlier deliveries have arrived.

    Without replies, three subscriptions get one large message in total. With replies, each gets all messages, even
    though none is acked.
    """
    for _ in range(6):
        await client.publish("jobs", bytes(600_000))
    client.answers_heartbeats = False
    readers = [
        await client.subscribe("jobs", start=pb.First, queue_group=group * number, auto_ack=False)
        for number in (1, 2, 3)
    ]
    await asyncio.sleep(2)
    assert [reader.sequences for reader in readers] == [[1], [], []]
    client.answers_heartbeats = True
    await readers[0].wait_count(6)
    assert all(reader.sequences for reader in readers)
    await asyncio.sleep(1)
    assert [reader.sequences for reader in readers] == [[1, 2, 3, 4, 5, 6]] * 3


@pytest.mark.spec("B465", "B284")
@either_kind
@in_virtual_time(*PACED)
async def test_paced_redeliveries_precede_new_messages(client, group):
    first = await client.subscribe("jobs", durable_name="d", queue_group=group, auto_ack=False)
    for _ in range(7):
        await client.publish("jobs", bytes(600_000))
    await first.wait_count(7)
    await client.close_subscription(first)
    await client.publish("jobs", b"new")
    resumed = await client.subscribe("jobs", durable_name="d", queue_group=group, auto_ack=False)
    await resumed.wait_count(8)
    assert resumed.sequences == list(range(1, 9))


@pytest.mark.spec("B466")
@either_kind
@in_virtual_time(*PACED)
async def test_redeliveries_on_a_slow_link_do_not_starve_new_messages(client, group):
    for _ in range(8):
        await client.publish("jobs", bytes(600_000))
    client.answers_heartbeats = False

    def answer_slowly(probe):
        asyncio.get_running_loop().call_later(1.2, client.nats.publish, probe.reply, b"")

    client.nats.subscribe(client.identity.heartbeat_inbox, answer_slowly)
    jobs = await client.subscribe("jobs", start=pb.First, queue_group=group, ack_wait_s=1, auto_ack=False)
    await asyncio.sleep(20)
    assert set(jobs.sequences) == set(range(1, 9))
    assert jobs.sequences.index(1, 1) < jobs.sequences.index(8)


@pytest.mark.spec("B466")
@either_kind
@in_virtual_time(*PACED)
async def test_a_paced_redelivery_gets_a_full_ack_wait(client, group):
    await client.publish("jobs", bytes(600_000))
    client.answers_heartbeats = False
    jobs = await client.subscribe("jobs", start=pb.First, queue_group=group, ack_wait_s=4, auto_ack=False)
    await asyncio.sleep(7)
    client.answers_heartbeats = True
    await asyncio.sleep(3.5)
    assert jobs.sequences == [1, 1]


@pytest.mark.spec("B466", "B363")
@in_virtual_time(*PACED)
async def test_a_restart_redelivers_large_messages_to_the_same_queue_member(server, clients):
    """Redelivery to a different queue member would process the messages twice."""
    holder, other = await clients.connect(), await clients.connect()
    for _ in range(6):
        await holder.publish("jobs", bytes(600_000))
    await asyncio.sleep(10)
    jobs = await holder.subscribe("jobs", start=pb.First, queue_group="g", ack_wait_s=5, auto_ack=False)
    await jobs.wait_count(6)
    idle = await other.subscribe("jobs", queue_group="g")
    await asyncio.sleep(0.1)
    await server.restart("kill")
    await asyncio.sleep(2)
    assert (jobs.sequences, idle.sequences) == ([1, 2, 3, 4, 5, 6] * 2, [])
