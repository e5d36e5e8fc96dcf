"""Durable subscriptions (B222, B252, B271, B280-B293). Restart (B291) is in test_restart.py."""

import asyncio

import pytest

from server.protocol import stan_pb2 as pb
from tests.conformance.steps import Clients, marks, new_name, publish_numbered, settle
from tests.conformance.virtual_time import in_virtual_time
from tests.support.clients.raw_client import RawClient, RawSubscription
from tests.support.servers.server_process import ServerProcess

DUPLICATE = "stan: duplicate durable registration"


async def durable_with_pending(
    client: RawClient, channel: str, *, pending: int, acked: int, ack_wait_s: int = 30
) -> RawSubscription:
    """Create the offline durable `d`, which has acked `acked` messages and has `pending` more unacked."""
    durable = await client.subscribe(channel, durable_name="d", auto_ack=False, ack_wait_s=ack_wait_s)
    await publish_numbered(client, channel, acked + pending)
    await durable.wait_count(acked + pending)
    for sequence in range(1, acked + 1):
        durable.ack(sequence)
    assert (await client.close_subscription(durable)).error == ""
    return durable


@pytest.mark.spec("B280")
@pytest.mark.asyncio
async def test_durable_is_identified_by_client_channel_and_name(clients: Clients, channel: str) -> None:
    one, two = await clients.connect(), await clients.connect()
    durables = [
        await one.subscribe(channel, durable_name="d"),
        await one.subscribe(channel, durable_name="e"),
        await one.subscribe(f"{channel}.other", durable_name="d"),
        await two.subscribe(channel, durable_name="d"),
    ]
    assert [durable.error for durable in durables] == [""] * 4
    assert (await one.subscribe(channel, durable_name="d")).error == DUPLICATE


@pytest.mark.spec("B281")
@pytest.mark.asyncio
async def test_durables_whose_concatenated_identities_are_equal_are_distinct(clients: Clients) -> None:
    client_id, channel = new_name("client"), new_name("k")
    one = await clients.connect(client_id)
    two = await clients.connect(f"{client_id}-{channel}-x")
    assert (await one.subscribe(channel, durable_name=f"x-{channel}-y")).error == ""
    assert (await two.subscribe(channel, durable_name="y")).error == ""


@pytest.mark.spec("B222", "B283", "B284", "B286", "B287")
@pytest.mark.asyncio
async def test_resume_sends_pending_messages_before_new_ones(client: RawClient, channel: str) -> None:
    await durable_with_pending(client, channel, acked=2, pending=3)
    await publish_numbered(client, channel, 2)
    resumed = await client.subscribe(channel, durable_name="d", start=pb.NewOnly, auto_ack=False)
    await settle(client)
    assert marks(resumed.received) == [
        (3, True, 1), (4, True, 1), (5, True, 1), (6, False, 0), (7, False, 0)
    ]  # fmt: skip


@pytest.mark.spec("B222")
@pytest.mark.asyncio
@pytest.mark.parametrize("start", [pb.First, pb.LastReceived, pb.SequenceStart, pb.TimeDeltaStart])
async def test_start_position_is_ignored_on_resume(client: RawClient, channel: str, start: pb.StartPosition) -> None:
    await durable_with_pending(client, channel, acked=3, pending=0)
    await publish_numbered(client, channel, 2)
    resumed = await client.subscribe(
        channel, durable_name="d", start=start, start_sequence=1, start_time_delta_ns=10**18
    )
    await settle(client)
    assert marks(resumed.received) == [(4, False, 0), (5, False, 0)]


@pytest.mark.spec("B271", "B284")
@pytest.mark.asyncio
async def test_redelivery_count_rises_with_each_resume(client: RawClient, channel: str) -> None:
    for count in range(1, 4):
        if count == 1:
            await durable_with_pending(client, channel, acked=0, pending=2)
        resumed = await client.subscribe(channel, durable_name="d", auto_ack=False)
        assert marks(await resumed.take(2)) == [(1, True, count), (2, True, count)]
        await client.close_subscription(resumed)


@pytest.mark.spec("B284", "B285")
@pytest.mark.asyncio
async def test_resume_sends_all_pending_messages_regardless_of_max_in_flight(client: RawClient, channel: str) -> None:
    await durable_with_pending(client, channel, acked=0, pending=5)
    await publish_numbered(client, channel, 3)
    resumed = await client.subscribe(channel, durable_name="d", max_in_flight=2, auto_ack=False)
    await settle(client)
    assert resumed.sequences == [1, 2, 3, 4, 5]
    for sequence in (1, 2, 3):
        resumed.ack(sequence)
    await settle(client)
    assert resumed.sequences == [1, 2, 3, 4, 5]
    resumed.ack(4)
    await settle(client)
    assert resumed.sequences == [1, 2, 3, 4, 5, 6]


@pytest.mark.spec("B283")
@in_virtual_time()
async def test_resume_uses_the_ack_wait_and_inbox_of_the_new_request(client: RawClient, channel: str) -> None:
    old = await durable_with_pending(client, channel, acked=0, pending=1, ack_wait_s=1000)
    resumed = await client.subscribe(channel, durable_name="d", ack_wait_s=1, auto_ack=False)
    assert marks(await resumed.take(3)) == [(1, True, 1), (1, True, 2), (1, True, 3)]
    assert old.sequences == [1]


@pytest.mark.spec("B252")
@pytest.mark.asyncio
async def test_ack_on_the_previous_ack_inbox_is_ignored_after_a_resume(client: RawClient, channel: str) -> None:
    old = await durable_with_pending(client, channel, acked=0, pending=2)
    resumed = await client.subscribe(channel, durable_name="d", auto_ack=False)
    assert resumed.ack_inbox != old.ack_inbox
    await resumed.take(2)
    old.ack(1)
    resumed.ack(2)
    await client.close_subscription(resumed)
    again = await client.subscribe(channel, durable_name="d", auto_ack=False)
    await settle(client)
    assert again.sequences == [1]


@pytest.mark.spec("B282")
@in_virtual_time()
async def test_offline_durable_gets_nothing(client: RawClient, channel: str) -> None:
    durable = await durable_with_pending(client, channel, acked=0, pending=2, ack_wait_s=1)
    clock = await client.subscribe(channel, ack_wait_s=1, auto_ack=False)
    await publish_numbered(client, channel, 1)
    await clock.wait_count(2)
    await settle(client)
    assert durable.sequences == [1, 2]


@pytest.mark.spec("B287")
@pytest.mark.asyncio
async def test_messages_removed_while_offline_are_skipped(limited_server: ServerProcess, channel: str) -> None:
    async with Clients(limited_server.url) as clients:
        client = await clients.connect()
        await durable_with_pending(client, channel, acked=1, pending=2)
        await publish_numbered(client, channel, 5)
        resumed = await client.subscribe(channel, durable_name="d", max_in_flight=1)
        await resumed.wait_count(5)
        await settle(client)
        assert marks(resumed.received) == [(sequence, False, 0) for sequence in (4, 5, 6, 7, 8)]


@pytest.mark.spec("B288")
@pytest.mark.asyncio
async def test_unsubscribe_deletes_the_durable(client: RawClient, channel: str) -> None:
    durable = await client.subscribe(channel, durable_name="d", auto_ack=False)
    await publish_numbered(client, channel, 3)
    await durable.wait_count(3)
    assert (await client.unsubscribe(durable)).error == ""
    anew = await client.subscribe(channel, durable_name="d", start=pb.SequenceStart, start_sequence=2)
    await settle(client)
    assert marks(anew.received) == [(2, False, 0), (3, False, 0)]


@pytest.mark.spec("B290")
@pytest.mark.asyncio
async def test_only_one_of_several_concurrent_requests_for_a_durable_succeeds(client: RawClient, channel: str) -> None:
    inbox = client.nats.new_inbox()
    requests = [client.subscribe(channel, durable_name="d", inbox=inbox) for _ in range(4)]
    results = await asyncio.gather(*requests)
    assert sorted(result.error for result in results) == ["", DUPLICATE, DUPLICATE, DUPLICATE]
    assert (await client.subscribe(channel, durable_name="d", inbox=inbox)).error == DUPLICATE
    (online,) = [result for result in results if not result.error]
    assert (await client.close_subscription(online)).error == ""
    resumed = await client.subscribe(channel, durable_name="d")
    assert resumed.error == ""
    await publish_numbered(client, channel, 1)
    assert marks(await resumed.take(1)) == [(1, False, 0)]


@pytest.mark.spec("B286")
@pytest.mark.asyncio
async def test_repeated_close_and_resume_delivers_each_message_once(client: RawClient, channel: str) -> None:
    seen: list[tuple[int, bool, int]] = []
    for number in range(1, 11):
        durable = await client.subscribe(channel, durable_name="d", start=pb.First)
        await publish_numbered(client, channel, 5)
        await settle(client)
        assert len(durable.received) == (5 if number == 1 else 10)
        seen += marks(durable.received)
        await client.close_subscription(durable)
        await publish_numbered(client, channel, 5)
    assert seen == [(sequence, False, 0) for sequence in range(1, 96)]


@pytest.mark.spec("B292", "O39")
@pytest.mark.asyncio
async def test_replace_durable_closes_the_online_durable_and_resumes_it(
    replacing_server: ServerProcess, channel: str
) -> None:
    async with Clients(replacing_server.url) as clients:
        client = await clients.connect()
        old = await client.subscribe(channel, durable_name="d", auto_ack=False)
        await publish_numbered(client, channel, 3)
        await old.wait_count(3)
        old.ack(1)
        await client.nats.flush()
        new = await client.subscribe(channel, durable_name="d", auto_ack=False)
        assert new.error == ""
        assert marks(await new.take(2)) == [(2, True, 1), (3, True, 1)]
        assert (await client.close_subscription(old)).error == "stan: invalid subscription"
        await publish_numbered(client, channel, 1)
        assert marks(await new.take(1)) == [(4, False, 0)]
        await settle(client)
        assert old.sequences == [1, 2, 3]


@pytest.mark.spec("B280", "B292")
@pytest.mark.asyncio
async def test_replace_durable_does_not_affect_another_clients_durable(
    replacing_server: ServerProcess, channel: str
) -> None:
    async with Clients(replacing_server.url) as clients:
        one, two = await clients.connect(), await clients.connect()
        first, second = [await client.subscribe(channel, durable_name="d") for client in (one, two)]
        await publish_numbered(one, channel, 1)
        assert (await first.next()).sequence == (await second.next()).sequence == 1


@pytest.mark.spec("B292", "B301")
@pytest.mark.asyncio
async def test_replace_durable_does_not_affect_queue_groups_or_non_durables(
    replacing_server: ServerProcess, channel: str
) -> None:
    async with Clients(replacing_server.url) as clients:
        client = await clients.connect()
        members = [await client.subscribe(channel, durable_name="d", queue_group="g") for _ in range(2)]
        plain = [await client.subscribe(channel) for _ in range(2)]
        await publish_numbered(client, channel, 4)
        await settle(client)
        assert [member.sequences for member in members] == [[1, 3], [2, 4]]
        assert [subscription.sequences for subscription in plain] == [[1, 2, 3, 4]] * 2
        assert [(await client.close_subscription(one)).error for one in (*members, *plain)] == [""] * 4


@pytest.mark.spec("B282", "B283")
@in_virtual_time()
async def test_durable_keeps_its_state_after_close_client_close_or_replacement(clients: Clients, channel: str) -> None:
    client = await clients.connect()
    durable = await client.subscribe(channel, durable_name="d", auto_ack=False)
    await publish_numbered(client, channel, 3)
    await durable.wait_count(3)
    durable.ack(2)
    assert (await client.close_subscription(durable)).error == ""
    resumed = await client.subscribe(channel, durable_name="d", auto_ack=False)
    assert marks(await resumed.take(2)) == [(1, True, 1), (3, True, 1)]
    assert (await client.close()).error == ""
    client = await clients.connect(client.identity.client_id)
    resumed = await client.subscribe(channel, durable_name="d", auto_ack=False)
    assert marks(await resumed.take(2)) == [(1, True, 2), (3, True, 2)]
    client.answers_heartbeats = False
    new = await clients.connect(client.identity.client_id)
    resumed = await new.subscribe(channel, durable_name="d", auto_ack=False)
    assert marks(await resumed.take(2)) == [(1, True, 3), (3, True, 3)]
    await publish_numbered(new, channel, 1)
    assert marks(await resumed.take(1)) == [(4, False, 0)]
