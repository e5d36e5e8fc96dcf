"""Queue groups with members whose clients fail heartbeats (B268, B269, B305, B306, B309, B312, B341, B342, B345)."""

import asyncio

import pytest

from server.protocol import stan_pb2 as pb
from tests.conformance.steps import (
    Clients,
    fail_heartbeats,
    join,
    marks,
    publish_numbered,
    settle_all,
    wait_heartbeats,
)
from tests.conformance.virtual_time import in_virtual_time

LONG_S = 3600
"""An ack wait that no test sees the end of, seconds."""

TOLERANT = ("-hbi", "200ms", "-hbt", "200ms", "-hbf", "100000")
"""Quick heartbeats, and no client is closed for failing them."""


@pytest.mark.spec("B305", "B306", "B342")
@in_virtual_time(*TOLERANT)
async def test_members_of_unresponsive_clients_are_chosen_last(clients: Clients, channel: str) -> None:
    healthy, silent = await clients.connect(), await clients.connect()
    avoided = await join(silent, channel)
    taken = await join(healthy, channel, max_in_flight=4)
    await fail_heartbeats(silent)
    later = await join(silent, channel)
    await publish_numbered(healthy, channel, 6)
    await settle_all(healthy, silent)
    assert taken.sequences == [1, 2, 3, 4]
    assert sorted(avoided.sequences + later.sequences) == [5, 6]


@pytest.mark.spec("B305", "B342")
@in_virtual_time(*TOLERANT)
async def test_members_are_chosen_again_once_their_client_answers_a_heartbeat(clients: Clients, channel: str) -> None:
    healthy, moody = await clients.connect(), await clients.connect()
    avoided, taken = await join(moody, channel), await join(healthy, channel)
    await fail_heartbeats(moody)
    await publish_numbered(healthy, channel, 3)
    await settle_all(healthy, moody)
    assert (avoided.sequences, taken.sequences) == ([], [1, 2, 3])
    moody.answers_heartbeats = True
    await wait_heartbeats(moody, 2)
    await publish_numbered(healthy, channel, 3)
    await settle_all(healthy, moody)
    assert (avoided.sequences, taken.sequences) == ([4, 5, 6], [1, 2, 3])


@pytest.mark.spec("B306", "B305")
@in_virtual_time(*TOLERANT)
async def test_messages_go_round_robin_when_all_clients_are_unresponsive(clients: Clients, channel: str) -> None:
    publisher = await clients.connect()
    silent = [await clients.connect() for _ in range(2)]
    members = [await join(client, channel) for client in silent]
    await asyncio.gather(*map(fail_heartbeats, silent))
    await publish_numbered(publisher, channel, 4)
    await settle_all(publisher, *silent)
    assert [member.sequences for member in members] == [[1, 3], [2, 4]]


@pytest.mark.spec("B269", "B309", "B268")
@in_virtual_time(*TOLERANT)
async def test_unresponsive_client_gets_redeliveries_only_as_a_queue_member(clients: Clients, channel: str) -> None:
    silent, healthy = await clients.connect(), await clients.connect()
    await fail_heartbeats(silent)
    member = await join(silent, channel, ack_wait_s=1)
    plain = await silent.subscribe(channel, start=pb.First, ack_wait_s=1, auto_ack=False)
    await publish_numbered(healthy, channel, 1)
    await member.wait_count(3)
    assert marks(member.received) == [(1, False, 0), (1, True, 1), (1, True, 2)]
    assert marks(plain.received) == [(1, False, 0)]


@pytest.mark.spec("B309", "B305")
@in_virtual_time(*TOLERANT)
async def test_redelivery_prefers_a_busier_member_to_an_unresponsive_one(clients: Clients, channel: str) -> None:
    silent, healthy = await clients.connect(), await clients.connect()
    await fail_heartbeats(silent)
    member = await join(silent, channel, ack_wait_s=1)
    await publish_numbered(healthy, channel, 1)
    await member.wait_count(1)
    other = await join(healthy, channel, ack_wait_s=LONG_S)
    await publish_numbered(healthy, channel, 3, first=2)
    await other.wait_until(lambda: 1 in other.sequences)
    await settle_all(healthy, silent)
    counts = [one.redeliveryCount for one in member.received]
    assert set(member.sequences) == {1}
    assert sorted(marks(other.received)) == [
        (1, True, len(counts)), (2, False, 0), (3, False, 0), (4, False, 0)
    ]  # fmt: skip


@pytest.mark.spec("B306", "B309")
@in_virtual_time(*TOLERANT)
async def test_redeliveries_go_round_robin_when_all_clients_are_unresponsive(clients: Clients, channel: str) -> None:
    publisher = await clients.connect()
    silent = [await clients.connect() for _ in range(2)]
    await asyncio.gather(*map(fail_heartbeats, silent))
    members = [await join(client, channel, ack_wait_s=1) for client in silent]
    await publish_numbered(publisher, channel, 1)
    for member in members:
        await member.wait_until(lambda m=member: any(one.redelivered for one in m.received))  # type: ignore[misc]
    counts = sorted(one.redeliveryCount for member in members for one in member.received)
    assert counts == list(range(len(counts)))


@pytest.mark.spec("B312", "B341", "B345")
@in_virtual_time("-hbi", "500ms", "-hbt", "500ms", "-hbf", "2")
async def test_pending_messages_of_a_timed_out_client_go_to_the_other_members(clients: Clients, channel: str) -> None:
    healthy, vanishing = await clients.connect(), await clients.connect()
    await join(vanishing, channel, ack_wait_s=LONG_S)
    await publish_numbered(healthy, channel, 3)
    other = await join(healthy, channel, ack_wait_s=LONG_S)
    await vanishing.nats.close()
    await other.wait_count(3)
    assert sorted(marks(other.received)) == [(1, True, 1), (2, True, 1), (3, True, 1)]
