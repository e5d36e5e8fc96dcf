"""Queue groups across a kill or a graceful restart (B253, B271, B313, B316, B317, B352, B360-B368, B394)."""

import asyncio

import pytest

from server.protocol import stan_pb2 as pb
from tests.conformance.steps import (
    Clients,
    join,
    marks,
    payloads,
    publish_numbered,
    replicated,
    restart,
    settle,
    settle_all,
    wait_total,
)
from tests.conformance.virtual_time import VirtualServer, in_virtual_time
from tests.support.clients.raw_client import RawClient, RawSubscription
from tests.support.servers.server_process import ServerProcess

BOTH_ENDS = pytest.mark.parametrize("end", ["kill", "stop"])
LONG_S = 3600
"""An ack wait that no test sees the end of, seconds."""


@pytest.fixture
def server(restarted_server: ServerProcess) -> ServerProcess:
    """The restartable server, to which `clients` connects."""
    return restarted_server


class After:
    """The messages that queue members receive from now on."""

    def __init__(self, members: list[RawSubscription]) -> None:
        self._members = [(member, len(member.received)) for member in members]

    def of_each(self) -> list[list[pb.MsgProto]]:
        """Return the messages of each queue member, in order."""
        return [member.received[start:] for member, start in self._members]

    def of_all(self) -> list[pb.MsgProto]:
        """Return the messages of all queue members together."""
        return [message for received in self.of_each() for message in received]


# ---- pending


async def publish_old(client: RawClient, channel: str, count: int) -> None:
    """Publish messages, and wait until they are at least two seconds old."""
    await publish_numbered(client, channel, count)
    await asyncio.sleep(2)


@pytest.mark.spec("B361", "B363-B366")
@BOTH_ENDS
@in_virtual_time()
async def test_overdue_messages_are_redelivered_to_the_same_member_after_a_restart(
    clients: Clients, server: VirtualServer, channel: str, end: str
) -> None:
    client, other = await clients.connect(), await clients.connect()
    await publish_old(client, channel, 12)
    members = [await join(one, channel, ack_wait_s=2, max_in_flight=4) for one in (client, other, other)]
    await settle_all(client, other)
    assert [member.sequences for member in members] == [[1, 2, 3, 4], [5, 6, 7, 8], [9, 10, 11, 12]]
    for member, sequence in zip(members, (2, 8, 9), strict=True):
        member.ack(sequence)
    await other.nats.flush()
    await replicated(client)
    after = After(members)
    await server.restart(end)
    await settle_all(client, other)
    assert [marks(received) for received in after.of_each()] == [
        [(1, True, 1), (3, True, 1), (4, True, 1)],
        [(5, True, 1), (6, True, 1), (7, True, 1)],
        [(10, True, 1), (11, True, 1), (12, True, 1)],
    ]
    await publish_numbered(client, channel, 4)
    await settle_all(client, other)
    assert sorted(mark for mark in marks(after.of_all()) if mark[0] > 12) == [
        (13, False, 0), (14, False, 0), (15, False, 0)
    ]  # fmt: skip


@pytest.mark.spec("B361", "B363", "B366")
@BOTH_ENDS
@in_virtual_time()
async def test_only_unacked_messages_are_redelivered_after_a_restart(
    clients: Clients, server: VirtualServer, channel: str, end: str
) -> None:
    client = await clients.connect()
    members = [await join(client, channel, ack_wait_s=1) for _ in range(2)]
    await publish_numbered(client, channel, 8)
    await settle(client)
    members[0].ack(3)
    members[1].ack(2)
    await replicated(client)
    await server.end(end)
    after = After(members)
    await server.start()
    await wait_total(members, lambda _: {message.sequence for message in after.of_all()} >= {1, 4, 5, 6, 7, 8})
    assert all(message.redelivered and message.sequence not in (2, 3) for message in after.of_all())
    await publish_numbered(client, channel, 2)
    await settle(client)
    assert {(9, False, 0), (10, False, 0)} <= set(marks(after.of_all()))


@pytest.mark.spec("B363", "B364")
@BOTH_ENDS
@in_virtual_time()
async def test_ack_wait_counts_from_the_message_timestamp_after_a_restart(
    clients: Clients, server: VirtualServer, channel: str, end: str
) -> None:
    client = await clients.connect()
    await publish_old(client, channel, 2)
    short = await join(client, channel, "short", ack_wait_s=2)
    long = await join(client, channel, "long", ack_wait_s=LONG_S)
    await settle(client)
    await replicated(client)
    assert marks(short.received)[:2] == marks(long.received) == [(1, False, 0), (2, False, 0)]
    await server.end(end)
    after = After([short])
    await server.start()
    await settle(client)
    assert marks(after.of_all())[:2] == [(1, True, 1), (2, True, 1)]  # they are repeated after each ack wait
    assert len(long.received) == 2


@pytest.mark.spec("B307", "B360", "B367")
@BOTH_ENDS
@pytest.mark.asyncio
async def test_group_at_max_in_flight_waits_for_acks_after_a_restart(
    clients: Clients, server: ServerProcess, channel: str, end: str
) -> None:
    client = await clients.connect()
    members = [await join(client, channel, max_in_flight=2, ack_wait_s=LONG_S) for _ in range(2)]
    await publish_numbered(client, channel, 8)
    await settle(client)
    await replicated(client)
    await restart(server, end, client)
    await settle(client)
    assert [member.sequences for member in members] == [[1, 3], [2, 4]]
    members[1].ack(2)
    await members[1].wait_count(3)
    members[1].ack(1)  # the other member holds this message (B248)
    await members[0].wait_count(3)
    assert [member.sequences for member in members] == [[1, 3, 6], [2, 4, 5]]


@pytest.mark.spec("B253", "B317", "B366")
@pytest.mark.asyncio
async def test_graceful_restart_loses_no_ack_and_flags_no_new_message(
    clients: Clients, server: ServerProcess, channel: str
) -> None:
    client = await clients.connect()
    members = [await join(client, channel, max_in_flight=5, ack_wait_s=LONG_S) for _ in range(2)]
    await publish_numbered(client, channel, 16)
    await settle(client)
    for member in members:
        for sequence in member.sequences:
            member.ack(sequence)
    assert (await client.ping()).error == ""  # the server has now received the earlier acks
    await restart(server, "stop", client)
    await settle(client)
    assert sorted(sequence for member in members for sequence in member.sequences) == list(range(1, 17))
    assert not any(one.redelivered for member in members for one in member.received)


# ---- members that left


@pytest.mark.spec("B312", "B313", "B352")
@BOTH_ENDS
@in_virtual_time()
async def test_messages_of_a_member_that_left_just_before_a_restart_are_reassigned(
    clients: Clients, server: VirtualServer, channel: str, end: str
) -> None:
    client = await clients.connect()
    leaving = await join(client, channel, ack_wait_s=LONG_S)
    await publish_numbered(client, channel, 25)
    await leaving.wait_count(25)
    others = [await join(client, channel, ack_wait_s=1) for _ in range(2)]
    for sequence in range(5, 26, 5):
        leaving.ack(sequence)
    assert (await client.close_subscription(leaving)).error == ""
    await server.restart(end)
    wanted = {sequence for sequence in range(1, 26) if sequence % 5}
    await wait_total(others, lambda received: {one.sequence for one in received} >= wanted)
    assert {one.sequence for member in others for one in member.received} == wanted
    assert all(one.redelivered for member in others for one in member.received)
    assert len(leaving.received) == 25


@pytest.mark.spec("B314", "B315", "B345", "B350")
@BOTH_ENDS
@in_virtual_time()
async def test_removed_groups_and_members_stay_removed_after_a_restart(
    clients: Clients, server: VirtualServer, channel: str, end: str
) -> None:
    client, closed = await clients.connect(), await clients.connect()
    plain = await join(client, channel)
    removed = await join(client, channel, durable_name="removed")
    left = await join(closed, channel, "h", ack_wait_s=LONG_S)
    stayed = await join(client, channel, "h", ack_wait_s=2)
    await publish_numbered(client, channel, 2)
    await settle_all(client, closed)
    assert (left.sequences, stayed.sequences[:1]) == ([1], [2])
    stayed.ack(2)
    assert (await client.close_subscription(plain)).error == ""
    assert (await client.unsubscribe(removed)).error == ""
    assert (await closed.close()).error == ""
    await server.restart(end)
    await stayed.wait_until(lambda: 1 in stayed.sequences)
    for options in ({}, {"durable_name": "removed"}):
        again = await join(client, channel, **options)
        assert marks(await again.take(2)) == [(1, False, 0), (2, False, 0)]
    assert (await client.close_subscription(plain)).error == "stan: invalid subscription"
    await publish_numbered(client, channel, 1)
    await settle_all(client, closed)
    assert left.sequences == [1]
    assert (3, False, 0) in marks(stayed.received)


# ---- offline groups


@pytest.mark.spec("B368", "B291", "B316", "B317")
@BOTH_ENDS
@pytest.mark.parametrize("how", ["close", "connection"])
@in_virtual_time()
async def test_offline_group_stays_offline_and_resumable_after_a_restart(
    clients: Clients, server: VirtualServer, channel: str, end: str, how: str
) -> None:
    client, other = await clients.connect(), await clients.connect()
    first, second = [await join(other, channel, durable_name="d", ack_wait_s=1) for _ in range(2)]
    await publish_numbered(client, channel, 4)
    await settle_all(client, other)
    first.ack(1)
    if how == "close":
        assert (await other.close_subscription(first)).error == ""
        assert (await other.close_subscription(second)).error == ""
    else:
        assert (await other.close()).error == ""
    counts = len(first.received), len(second.received)
    await server.restart(end)
    await publish_numbered(client, channel, 1, first=5)
    await settle_all(client, other)
    assert (len(first.received), len(second.received)) == counts
    joined = await join(client, channel, durable_name="d", start=pb.NewOnly, max_in_flight=1)
    await settle(client)
    assert marks(joined.received) == [(2, True, 1), (3, True, 1), (4, True, 1)]
    for sequence in (2, 3, 4):
        joined.ack(sequence)
    await joined.wait_count(4)
    assert marks(joined.received)[3:] == [(5, False, 0)]


@pytest.mark.spec("B301", "B302", "B360")
@BOTH_ENDS
@pytest.mark.asyncio
async def test_groups_with_similar_names_stay_distinct_after_a_restart(
    clients: Clients, server: ServerProcess, channel: str, end: str
) -> None:
    client = await clients.connect()
    members = [
        await join(client, channel, group, durable_name=durable_name, auto_ack=True)
        for group, durable_name in (("g", "d"), ("g", ""), ("d:g", ""), ("g", "d"), ("g", ""), ("d:g", ""))
    ]
    await publish_numbered(client, channel, 2)
    await settle(client)
    await replicated(client)
    await restart(server, end, client)
    await publish_numbered(client, channel, 20, first=3)
    await wait_total(members, lambda received: len({(one.sequence, one.data) for one in received}) >= 22)
    await settle(client)
    for number in range(3):
        one, two = members[number], members[number + 3]
        assert set(one.sequences) | set(two.sequences) == set(range(1, 23))
        assert not {message.sequence for message in one.received if not message.redelivered} & {
            message.sequence for message in two.received if not message.redelivered
        }


# ---- kills under load


def check_flow(members: list[RawSubscription]) -> None:
    """B394, B420: a sequence is delivered at most once without the flag, and the flag agrees with the count."""
    unmarked = [one.sequence for member in members for one in member.received if not one.redelivered]
    assert len(unmarked) == len(set(unmarked))
    assert all(one.redelivered == (one.redeliveryCount > 0) for member in members for one in member.received)


@pytest.mark.spec("B394", "B415", "B420")
@pytest.mark.slow
@pytest.mark.asyncio
async def test_kills_under_load_lose_no_acked_publish_and_flag_every_duplicate(
    clients: Clients, server: ServerProcess, channel: str
) -> None:
    client, publisher = await clients.connect(), await clients.connect()
    members = [
        await client.subscribe(channel, queue_group="g", start=pb.First, auto_ack=number != 0, ack_wait_s=1)
        for number in range(3)
    ]
    promised: set[bytes] = set()
    for number in range(4):
        texts = [b"%d" % sequence for sequence in range(1000 * number, 1000 * number + 400)]
        acks = [publisher.publish_nowait(channel, text) for text in texts]
        count = sum(len(member.received) for member in members)
        await wait_total(members, lambda received, seen=count: len(received) > seen + 50)  # type: ignore[misc]
        server.kill()
        await client.nats.flush()
        await publisher.nats.flush()
        promised |= {text for text, ack in zip(texts, acks, strict=True) if ack.done() and not ack.result().error}
        server.start()
    await publish_numbered(publisher, channel, 1, first=9999)
    reader = await publisher.subscribe(channel, start=pb.First)
    await reader.wait_until(lambda: b"9999" in payloads(reader.received))
    assert promised <= set(payloads(reader.received))
    wanted = set(reader.sequences)
    await wait_total(members, lambda received: {one.sequence for one in received} == wanted)
    check_flow(members)


@pytest.mark.spec("B313", "B394")
@pytest.mark.slow
@pytest.mark.asyncio
async def test_kills_while_members_join_and_leave_lose_no_message(
    clients: Clients, server: ServerProcess, channel: str
) -> None:
    client, visitor = await clients.connect(), await clients.connect()
    members = [await join(client, channel, durable_name="d", ack_wait_s=1) for _ in range(2)]
    acked: set[int] = set()
    for number in range(4):
        visiting = await join(visitor, channel, durable_name="d", ack_wait_s=LONG_S)
        members.append(visiting)
        await publish_numbered(client, channel, 60, first=60 * number + 1)
        for sequence in visiting.sequences[::3]:
            visiting.ack(sequence)
            acked.add(sequence)
        closing = asyncio.ensure_future(visitor.close_subscription(visiting, timeout_s=3600))
        await visitor.nats.flush()
        if number % 2:
            assert (await closing).error == ""
        server.kill()
        await client.nats.flush()
        await visitor.nats.flush()
        server.start()
        if not closing.done():
            closing.cancel()
            answer = await visitor.close_subscription(visiting)  # the first close may have been lost
            assert answer.error in ("", "stan: invalid subscription")
    wanted = set(range(1, 241))
    stayed = members[:2]
    await wait_total(stayed, lambda received: {one.sequence for one in received} | acked == wanted)
    check_flow(members)
