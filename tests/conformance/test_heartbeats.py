"""Heartbeats and the effects of missing them (B8, B44, B47, B73, B74, B242, B268, B293, B340-B347)."""

import asyncio

import pytest

from tests.conformance.steps import Clients, is_probe, listen, marks, new_name, publish_numbered, settle, start_ticks
from tests.conformance.virtual_time import VirtualServer, in_virtual_time, logged
from tests.support.clients.raw_client import ClientIdentity, RawClient, RawSubscription
from tests.support.network.nats_process import NatsProcess
from tests.support.network.raw_nats import NatsMessage
from tests.support.servers.server_process import ServerProcess

REPLACED = "client has been replaced or is no longer registered"
CLOSED_TIMEOUT_S = 30.0


class Heart:
    """Answers a client's heartbeats according to a plan with one item per heartbeat, and then stops answering.

    Probes (B450) are not counted. They are answered if the last heartbeat was.
    """

    def __init__(self, client: RawClient, *plan: bool) -> None:
        client.answers_heartbeats = False
        self.beats: list[NatsMessage] = []
        self._nats = client.nats
        self._plan = iter(plan)
        self._is_answering = False
        self._changed = asyncio.Event()
        client.nats.subscribe(client.identity.heartbeat_inbox, self._beat)

    async def wait_beats(self, count: int) -> None:
        async with asyncio.timeout(CLOSED_TIMEOUT_S):
            while len(self.beats) < count:
                self._changed.clear()
                await self._changed.wait()

    def _beat(self, message: NatsMessage) -> None:
        if not is_probe(message):
            self.beats.append(message)
            self._is_answering = next(self._plan, False)
        if self._is_answering:
            self._nats.publish(message.reply)
        self._changed.set()


async def wait_timed_out(caplog: pytest.LogCaptureFixture, client: RawClient) -> None:
    """O216: wait until the server logs that it closed the client for missed heartbeats."""
    await logged(caplog, f"[Client:{client.identity.client_id}] Timed out on heartbeats")


@pytest.mark.spec("B8", "B73", "B340-B342", "B345", "B347", "O216")
@in_virtual_time("-hbi", "500ms", "-hbt", "500ms", "-hbf", "2")
async def test_client_is_closed_after_three_consecutive_missed_heartbeats(
    clients: Clients, channel: str, caplog: pytest.LogCaptureFixture
) -> None:
    """The server sends the heartbeats, and each reply resets the count.

    A disconnected client reaches three misses sooner than one that hangs, because NATS reports "no responders" before
    the heartbeat times out.
    """
    identity = ClientIdentity(new_name("client"), ping_interval_s=1, ping_max_out=1)
    healthy = await clients.connect(identity=identity)
    heartbeats = listen(healthy.nats, healthy.identity.heartbeat_inbox)
    silent, vanished, moody = await clients.connect(), await clients.connect(), await clients.connect()
    silent_heart, moody_heart = Heart(silent), Heart(moody, False, False, True, False, False, True)
    subscription = await silent.subscribe(channel)
    durable = await silent.subscribe(channel, durable_name="d", auto_ack=False)
    await publish_numbered(healthy, channel, 2)
    await durable.wait_count(2)
    await vanished.nats.close()
    order: list[str] = []

    async def timed_out(name: str, client: RawClient) -> None:
        await wait_timed_out(caplog, client)
        order.append(name)

    await asyncio.gather(timed_out("silent", silent), timed_out("vanished", vanished))
    assert order == ["vanished", "silent"]
    assert len(silent_heart.beats) == 3
    assert (await silent.ping()).error == REPLACED
    assert (await silent.publish(channel, b"x")).error == "stan: invalid publish request"
    assert (await silent.subscribe(channel)).error == "stan: unknown clientID"
    await publish_numbered(healthy, channel, 1)
    await settle(healthy)
    await silent.nats.flush()
    assert subscription.sequences == [1, 2]
    again = await clients.connect(silent.identity.client_id)
    resumed = await again.subscribe(channel, durable_name="d")
    assert [(m.sequence, m.redelivered) for m in await resumed.take(3)] == [(1, True), (2, True), (3, False)]
    await moody_heart.wait_beats(6)
    assert (await moody.ping()).error == ""
    assert (await healthy.ping()).error == ""
    assert len(heartbeats) >= 3
    assert {(message.data, message.headers, bool(message.reply)) for message in heartbeats} == {(b"", b"", True)}


@pytest.mark.spec("B343")
@in_virtual_time("-hbi", "300ms", "-hbt", "1h", "-hbf", "0")
async def test_unanswered_heartbeat_delays_no_request_or_other_heartbeat(clients: Clients, channel: str) -> None:
    silent, healthy = await clients.connect(), await clients.connect()
    silent_heart, healthy_heart = Heart(silent), Heart(healthy, *[True] * 1000)
    await silent_heart.wait_beats(1)
    beats = len(healthy_heart.beats)
    reader = await healthy.subscribe(channel)
    await publish_numbered(healthy, channel, 10)
    await reader.wait_count(10)
    assert (await silent.ping()).error == ""
    await healthy_heart.wait_beats(beats + 3)
    assert len(silent_heart.beats) == 1
    assert (await healthy.ping()).error == ""


@pytest.mark.spec("B47", "B74", "B242", "B268", "B293", "B342")
@in_virtual_time("-hbi", "3s", "-hbt", "200ms", "-hbf", "1")
async def test_redelivery_pauses_while_a_client_misses_heartbeats(
    clients: Clients, channel: str, caplog: pytest.LogCaptureFixture
) -> None:
    """Redelivery resumes once the client answers a heartbeat or is replaced.

    Four clients miss the first heartbeat, at 3 s. `recovers` answers the second, at 6.2 s, `never` answers none,
    `replaced` connects again and resumes its durable, and `pings` sends a ping, which triggers a heartbeat at once.
    """
    other = await clients.connect()
    recovers, never, replaced, pings = [await clients.connect() for _ in range(4)]
    hearts = {
        client: Heart(client, *plan)
        for client, plan in ((recovers, (False, True)), (never, ()), (replaced, ()), (pings, (False, True)))
    }
    durable = await replaced.subscribe(channel, durable_name="d", auto_ack=False, ack_wait_s=1)
    for heart in hearts.values():
        await heart.wait_beats(1)
    ticks = await start_ticks(other)
    await ticks.next()  # all four have now failed, and the next heartbeat is due in 2 s
    assert [len(heart.beats) for heart in hearts.values()] == [1] * 4
    assert (await pings.ping()).error == ""
    again = await clients.connect(replaced.identity.client_id)
    subscriptions = [await client.subscribe(channel, auto_ack=False, ack_wait_s=1) for client in (recovers, never)]
    resumed = await again.subscribe(channel, durable_name="d", auto_ack=False, ack_wait_s=1)
    await publish_numbered(other, channel, 1)
    for subscription in (*subscriptions, resumed):
        assert marks(await subscription.take(1)) == [(1, False, 0)]
    await settle(other)
    await pings.nats.flush()
    assert len(hearts[pings].beats) == 2
    assert len(hearts[recovers].beats) == 1
    # The new instance gets its redeliveries, and the failing clients get none.
    assert marks(await resumed.take(1)) == [(1, True, 1)]
    assert [len(subscription.received) for subscription in subscriptions] == [1, 1]
    await hearts[recovers].wait_beats(2)
    assert marks(await subscriptions[0].take(1)) == [(1, True, 1)]
    await wait_timed_out(caplog, never)
    await settle(other)
    await never.nats.flush()
    assert len(hearts[never].beats) == 2
    assert marks(subscriptions[1].received) == [(1, False, 0)]
    assert durable.received == []


@pytest.mark.spec("B44", "B365")
@in_virtual_time("-hbi", "500ms", "-hbt", "500ms", "-hbf", "1")
async def test_heartbeats_resume_after_a_restart(clients: Clients, server: VirtualServer, channel: str) -> None:
    client = await clients.connect()
    subscription = await client.subscribe(channel, ack_wait_s=1)
    await server.restart("kill")
    again = await clients.reconnected(client)
    heard = listen(again.nats, again.identity.heartbeat_inbox)
    received = RawSubscription(again.nats, channel, subscription.inbox, auto_ack=True)
    received.accepted(subscription.ack_inbox)
    ticks = await start_ticks(again)
    await ticks.next()
    await ticks.next()
    assert len(heard) >= 2
    assert (await again.ping()).error == ""
    await publish_numbered(again, channel, 1)
    assert (await received.next()).sequence == 1


@pytest.mark.spec("B362")
@pytest.mark.asyncio
async def test_client_gets_no_heartbeats_or_messages_after_a_memory_store_restarts(
    nats_process: NatsProcess, channel: str
) -> None:
    options = ("-hbi", "50ms")
    with ServerProcess(nats_url=nats_process.url, store="MEMORY", cluster_id="forgetful", options=options) as server:
        async with Clients(server.url) as clients:
            forgotten = await clients.connect(cluster_id="forgetful")
            subscription = await forgotten.subscribe(channel)
            await publish_numbered(forgotten, channel, 1)
            await subscription.wait_count(1)
            server.restart()
            await forgotten.nats.flush()
            heard = forgotten.heartbeats
            known = await clients.connect(cluster_id="forgetful")
            heart = Heart(known, *[True] * 1000)
            await publish_numbered(known, channel, 3)
            await heart.wait_beats(4)
            await settle(known)
            await forgotten.nats.flush()
            assert (forgotten.heartbeats, subscription.sequences) == (heard, [1])
