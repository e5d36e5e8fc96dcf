"""Scripted scenarios with two cluster groups: one misses a client's requests, or a channel moves between them."""

import asyncio
import json
from collections.abc import Callable, Coroutine
from typing import Any
from unittest.mock import patch

from tests.support.checkers.history import Kind, Outcome

from .client import PUBACK_MAX_S, Client, Subscription
from .host import EPOCH_NS
from .profile import CLUSTER_ID
from .scenarios import Scenario, scenario
from .violation import ViolationError


def _without_nats(world: Scenario, work: Callable[[], Coroutine[Any, Any, Any]]) -> None:
    """Let a client act while the first cluster group's node has no connection to NATS."""
    leader = world.serving()
    world.network.offline.add(leader.host.node_id)
    for socket in leader.sockets:
        socket.abort()
    world.do(work())
    world.network.offline.clear()
    world.until(lambda: leader.serves_clients, "the leader did not reconnect")
    world.wait(3.0)


def _without_route(world: Scenario, client: Client, work: Callable[[], Coroutine[Any, Any, Any]]) -> None:
    """Let a client act while its route to the first cluster group is down, which that cluster group cannot notice."""
    heal = world.network.cut([(client.server, "eu1")])
    world.do(work())
    world.wait(1.0)
    heal()


def _client(world: Scenario) -> Client:
    world.form()
    return Client(world, "me")


def _subscribe(world: Scenario, client: Client) -> bool:
    """Subscribe, and return whether that succeeded. If so, the subscription must outlast the heartbeat timeout."""
    recording = world.record("a", Kind.PLAIN)
    sent_at = world.time.now
    if not world.do(Subscription(client, recording).open()):
        recording.is_abandoned = True
        if world.time.now >= sent_at + client.request_s:
            raise ViolationError("O793", "the subscribe request got no reply")
        return False
    world.wait(8.0)
    guid = client.publish("a")
    world.wait(2.0)
    if not recording.seen or not world.history.publishes[guid].ack_count:
        raise ViolationError("O793", "the subscription was accepted, but the client is not served")
    return True


def _expect_service(world: Scenario, client: Client) -> None:
    if not _subscribe(world, client):
        raise ViolationError("O794", "the subscription was refused although another cluster group knows the client")


async def _reconnect(client: Client) -> None:
    await client.close()
    await client.connect()


@scenario(node_counts=(1, 1), weather="rough")
def missed_close_and_connect(world: Scenario) -> None:
    """One cluster group misses a client's close and reconnect, but must still serve its subscription (O793, O794)."""
    client = _client(world)
    world.do(client.connect())
    _without_nats(world, lambda: _reconnect(client))
    _expect_service(world, client)
    world.history.recordings[0].is_abandoned = True
    _without_route(world, client, lambda: _reconnect(client))
    _expect_service(world, client)


@scenario(node_counts=(1, 1), weather="rough")
def missed_connect(world: Scenario) -> None:
    """A cluster group that missed a client's connect looks the client up in the other cluster group (O794)."""
    subscriber, publisher = _client(world), Client(world, "publisher")
    _without_nats(world, subscriber.connect)
    _expect_service(world, subscriber)
    _without_route(world, publisher, publisher.connect)
    guid = publisher.publish("a")
    world.until(lambda: world.history.publishes[guid].ack_count, "the publish was not acknowledged")


@scenario(node_counts=(1, 1), weather="rough")
def missed_close(world: Scenario) -> None:
    """A cluster group misses a client's close. The client's next connection must replace the stale one (B50)."""
    client = _client(world)
    world.do(client.connect())
    _without_nats(world, client.close)
    world.do(client.connect())
    _expect_service(world, client)


@scenario(node_counts=(1, 1), weather="rough")
def missed_close_and_connect_with_nobody_to_ask(world: Scenario) -> None:
    """A cluster group missed a reconnect and cannot reach the other.

    It refuses subscriptions until the next connect (O793).
    """
    client = _client(world)
    world.do(client.connect())
    _without_nats(world, lambda: _reconnect(client))
    heal = world.part("eu1", ["us1"])
    if _subscribe(world, client):
        raise ViolationError("O793", "the subscription was accepted for the earlier connection")
    world.do(client.connect())
    _expect_service(world, client)
    heal()


@scenario(node_counts=(1, 1))
def idle_client_subscribes_during_a_move(world: Scenario) -> None:
    """A subscribe request that the donor forwards during a channel move is served without a heartbeat first (O793)."""
    client = _client(world)
    world.do(client.connect())
    client.publish("a")
    world.wait(2.0)
    world.do(client.command("change.channels.move", channel="a", to="us"))
    world.until(lambda: world.serving().store.state.homes, "the channel was not released")
    _expect_service(world, client)


async def _move(operator: Client, channel: str, to: str) -> str:
    """Request a move until it has ended, as `stan-admin` does. Return its error, or "" if the channel has arrived."""
    request = json.dumps({"channel": channel, "to": to}).encode()
    while True:
        answer = json.loads(await operator.ask(f"_STAN.data.{CLUSTER_ID}.change.channels.move", request) or b"{}")
        if "error" in answer or answer.get("result", {}).get("state") == "here":
            return answer.get("error", "")
        await asyncio.sleep(0.2)


@scenario(node_counts=(1, 1), max_msgs=3)
def channel_outgrows_the_recipients_limit(world: Scenario) -> None:
    """A channel outgrows the recipient's `max_msgs` in the last phase of a move. The move must fail (O799)."""
    client = _client(world)
    limited, unlimited = (group.leader().store.state for group in world.groups)
    world.do(client.connect())
    client.publish("limited")
    world.wait(0.1)
    world.do(_move(client, "limited", "us"))
    world.wait(3.0)
    world.network.slow("eu1", "us1", 0.3)
    moving = world.loop.start(_move(client, "limited", "eu"))
    world.until(lambda: "limited" in limited.channels and limited.channels["limited"].count, "there is no copy")
    for _ in range(4):
        client.publish("limited")
    world.until(moving.done, "the move did not end")
    if "max_msgs is 3, and the channel has 5 messages" not in moving.result():
        raise ViolationError("O799", f"the move ended with {moving.result()!r}")
    world.until(lambda: "limited" not in limited.channels, "the copy was not discarded")
    client.publish("limited")
    world.until(lambda: unlimited.channels["limited"].count == 6, "the donor does not have all messages")


@scenario(node_counts=(1, 1), max_age_s=1)
def empty_channel_moves_to_a_slower_clock(world: Scenario) -> None:
    """The recipient gets no message, but its first timestamp must still follow the donor's last one (B203)."""
    client = _client(world)
    world.do(client.connect())
    donor, recipient = (group.leader().store.state for group in world.groups)
    client.publish("limited")
    world.until(lambda: not (client.open or donor.channels["limited"].count), "the message did not expire")
    with patch("tests.simulation.host.EPOCH_NS", EPOCH_NS - 5 * 10**9):
        if (error := world.do(_move(client, "limited", "us"))) or recipient.channels["limited"].count:
            raise ViolationError("O476", f"the channel did not arrive empty: {error}")
        client.publish("limited")
        world.until(lambda: recipient.channels["limited"].last_seq == 2, "the recipient stores nothing")


async def _publish(client: Client, is_over: Callable[[], bool], *, is_synchronous: bool) -> None:
    """Publish every 10 ms. A synchronous publisher also waits for each PubAck, and has a new reply subject for it."""
    # The interval is shorter than the pause of a move, so at least one publish waits for the whole pause.
    client.renews_ack_inbox = is_synchronous
    while not is_over():
        client.publish("a")
        await asyncio.sleep(0.01)
        while is_synchronous and client.open:
            await asyncio.sleep(0.002)


@scenario(node_counts=(3, 3), has_wildcard=True, places=(0.0, 0.005, 0.02), disk_s=(0.004,))
def healthy_moves_delay_publishers_briefly(world: Scenario) -> None:
    """While a channel moves to another cluster group and back, every publish is acknowledged within a second (O476)."""
    operator, synchronous, asynchronous = _client(world), Client(world, "synchronous"), Client(world, "asynchronous")
    synchronous.server, asynchronous.server = "c0", "c2"
    world.do(synchronous.connect())
    world.do(asynchronous.connect())
    for group in reversed(world.groups):
        state, is_over = group.leader().store.state, asyncio.Event()
        for client in (synchronous, asynchronous):
            world.loop.start(_publish(client, is_over.is_set, is_synchronous=client is synchronous))
        world.wait(0.2)
        if (error := world.do(_move(operator, "a", group.name))) or state.homes != {"a": group.name}:
            raise ViolationError("O476", f"the channel did not move to {group.name}: {error}")
        diversions = group.leader()._stages.router.leadership.components.partition.diversions
        world.until(lambda diversions=diversions: "a" not in diversions, "the fence remains")
        world.wait(0.2)
        is_over.set()
        world.until(lambda: not (synchronous.open or asynchronous.open), "publishes are open")
    for one in world.history.publishes.values():
        if one.outcome is not Outcome.OK or one.returned_ns - one.invoked_ns >= PUBACK_MAX_S * 1e9:
            raise ViolationError("O476", f"a publish failed or waited too long: {one}")
