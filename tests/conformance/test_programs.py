"""What well-known programs assume about the server, beyond the rules that the other conformance tests cover.

Their assumptions about the monitoring endpoints are in tests/unit/server/monitoring/test_consumers.py.
"""

import asyncio
import time
from itertools import pairwise

import pytest

from server.protocol import stan_pb2 as pb
from tests.conformance.steps import Clients, accepted, join, publish_numbered, settle
from tests.conformance.virtual_time import VirtualServer, in_virtual_time
from tests.support.clients.raw_client import RawClient, RawSubscription


async def argo_sensor(client: RawClient, channel: str) -> RawSubscription:
    return await join(client, channel, "s", durable_name="s", start=pb.NewOnly, ack_wait_s=1, max_in_flight=4)


@pytest.mark.spec("B203")
@pytest.mark.asyncio
async def test_argo_events_finds_each_event_newer_than_the_one_before(clients: Clients, channel: str) -> None:
    """A sensor discards other events, and those that are dated before it last reset its conditions."""
    sources = [await clients.connect() for _ in range(3)]
    sensor = await sources[0].subscribe(channel)
    reset_ns = time.time_ns()
    await accepted([source.publish_nowait(channel, b"event") for _ in range(200) for source in sources])
    times = [reset_ns, *(event.timestamp for event in await sensor.take(600))]
    assert all(float(earlier) < float(later) for earlier, later in pairwise(times))


@pytest.mark.spec("B203")
@in_virtual_time()
async def test_argo_events_frees_its_window_of_older_events(client: RawClient, channel: str) -> None:
    """A sensor for `a && b` holds the newest `a`, and takes one with the same timestamp for its redelivery."""
    sensor = await argo_sensor(client, channel)
    await accepted([client.publish_nowait(channel, data) for data in [b"a"] * 8 + [b"b"]])
    held_ns = 0
    while (event := await sensor.next()).data == b"a":
        assert event.redeliveryCount < 5, "the window is full of events that the sensor cannot tell apart"
        if event.timestamp < held_ns:
            sensor.ack(event.sequence)
        held_ns = max(held_ns, event.timestamp)


@in_virtual_time()
async def test_argo_events_holds_an_event_and_recognises_it_by_its_timestamp(
    clients: Clients, server: VirtualServer, channel: str
) -> None:
    """The event returns once per ack wait without a limit, also after a restart and to the sensor's successor."""
    first, second = await clients.connect(), await clients.connect()
    sensor = await argo_sensor(first, channel)
    await publish_numbered(first, channel, 1)
    copies = await sensor.take(400)  # longer than the heartbeats need to close a silent client
    await server.restart("kill")
    copies += await sensor.take(2)
    assert (await first.close()).error == ""
    successor = await argo_sensor(second, channel)
    copies += await successor.take(1)
    assert {(one.subject, one.sequence, one.timestamp) for one in copies} == {(channel, 1, copies[0].timestamp)}
    successor.ack(1)
    await asyncio.sleep(3)
    assert successor.sequences == [1]


@pytest.mark.spec("B127")
@pytest.mark.parametrize("unsubscribes_first", [True, False])
@in_virtual_time()
async def test_dapr_unsubscribes_while_it_closes_its_connection(
    clients: Clients, channel: str, unsubscribes_first: bool
) -> None:
    """Both requests are answered in either order, and another replica gets the unfinished messages."""
    leaving, staying = await clients.connect(), await clients.connect()
    member = await join(leaving, channel, durable_name="d")
    await publish_numbered(staying, channel, 3)
    other = await join(staying, channel, durable_name="d")
    requests = [leaving.unsubscribe(member), leaving.close()]
    replies = await asyncio.gather(*(requests if unsubscribes_first else reversed(requests)))
    assert [reply.error for reply in replies] == ["", "" if unsubscribes_first else "stan: invalid subscription"]
    assert [one.sequence for one in await other.take(3)] == [1, 2, 3]


@in_virtual_time()
async def test_openfaas_worker_keeps_a_large_job_for_its_whole_ack_wait(clients: Clients, channel: str) -> None:
    """Workers do not detect duplicates. Each starts at the first message, so a finished job must not return."""
    workers, job = [await clients.connect() for _ in range(3)], bytes(range(256)) * 1400
    options = {"durable_name": "d", "max_in_flight": 1, "ack_wait_s": 60}
    busy = await join(workers[0], channel, **options)
    await accepted([workers[2].publish_nowait(channel, job) for _ in range(2)])
    idle = await join(workers[1], channel, auto_ack=True, **options)
    await asyncio.sleep(59)
    assert [(one.sequence, one.data) for one in (*busy.received, *idle.received)] == [(1, job), (2, job)]
    busy.ack(1)
    for worker in workers[:2]:
        assert (await worker.close()).error == ""
    later = await join(workers[2], channel, **options)
    await settle(workers[2])
    assert (busy.sequences, later.sequences) == ([1], [])


@in_virtual_time()
async def test_benthos_resumes_after_closing_only_its_socket(clients: Clients, channel: str) -> None:
    """It closes NATS first, so its close request is never sent. It starts at the last message by configuration."""
    before = await clients.connect("benthos")
    durable = await before.subscribe(channel, durable_name="d", start=pb.LastReceived, auto_ack=False)
    await publish_numbered(before, channel, 4)
    for sequence in (3, 1):
        durable.ack(sequence)
    await before.nats.flush()
    await before.nats.close()
    after = await clients.connect("benthos")
    resumed = await after.subscribe(channel, durable_name="d", start=pb.LastReceived)
    await settle(after)
    assert (resumed.error, resumed.sequences) == ("", [2, 4])


@in_virtual_time()
async def test_knative_retries_its_fixed_client_id_without_harming_the_holder(clients: Clients, channel: str) -> None:
    """One dispatcher has a durable for each subscriber of a channel. A former one must learn that it was closed."""
    holder = await clients.connect("dispatcher")
    removed, kept = [await holder.subscribe(channel, durable_name=name, auto_ack=name == "a") for name in "ab"]
    for _ in range(3):
        with pytest.raises(ConnectionRefusedError, match="stan: clientID already registered"):
            await clients.connect("dispatcher")
        await publish_numbered(holder, channel, 1)
    assert (await holder.unsubscribe(removed)).error == ""
    holder.answers_heartbeats = False
    successor = await clients.connect("dispatcher")
    assert (await holder.ping()).error
    resumed = await successor.subscribe(channel, durable_name="b")
    await settle(successor)
    assert kept.sequences == resumed.sequences == [1, 2, 3]


@pytest.mark.parametrize("group", ["", "g"])
@in_virtual_time()
async def test_watermill_fixes_a_position_by_subscribing_and_closing(
    client: RawClient, server: VirtualServer, channel: str, group: str
) -> None:
    """The durable has never received a message, but its position survives a restart."""
    durable = await client.subscribe(channel, durable_name="d", queue_group=group)
    assert (await client.close_subscription(durable)).error == ""
    await publish_numbered(client, channel, 2)
    await server.restart("kill")
    resumed = await client.subscribe(channel, durable_name="d", queue_group=group)
    assert [one.sequence for one in await resumed.take(2)] == [1, 2]
