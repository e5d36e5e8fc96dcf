"""Scripted scenarios in which a slow route delivers a second copy of a request that has already been served."""

from tests.support.checkers.history import Kind

from .client import Client, Subscription
from .scenarios import Scenario, scenario
from .violation import ViolationError

STALL_S = 4.0
"""A delay that is longer than a whole channel move, and shorter than the heartbeat timeout."""


def _client(world: Scenario) -> Client:
    world.network.places |= {"eu1": 0.0, "us1": 0.02, "c0": 0.0, "c1": 0.0}
    world.form()
    client = Client(world, "me")
    world.do(client.connect())
    client.publish("a")
    world.wait(0.5)
    return client


def _move(world: Scenario, client: Client, to: str) -> None:
    world.do(client.command("change.channels.move", channel="a", to=to))


def _change_server(world: Scenario, client: Client) -> None:
    """Reconnect the client to another NATS server, so that its next messages overtake the delayed ones."""
    world.disturb(world.time.now, world.time.now + STALL_S)
    client.leave_for("c1")
    client.reconnect()


def _publish_until_all_has_arrived(world: Scenario, client: Client) -> None:
    world.network.heal()
    for _ in range(round(STALL_S + 1) * 4):
        world.wait(0.25)
        client.publish("a")


@scenario(node_counts=(1, 3), has_wildcard=True, weather="rough")
def late_publish_at_the_next_leader(world: Scenario) -> None:
    """A delayed copy of a publish reaches the next leader through another group's wildcard.

    It must be ignored (B457).
    """
    world.network.shared = {"us2": "eu1"}
    client, us = _client(world), world.groups[1]
    if us.leader().host.node_id != "us1":
        us.leader().give_way("us1")
        world.wait(2)
    _move(world, client, "us")
    world.wait(5)
    world.network.slow("c0", "eu1", 2.0)
    client.publish("a")
    world.wait(0.2)
    us.leader().give_way("us2")
    _publish_until_all_has_arrived(world, client)


def _overtake_forwarded_publishes(world: Scenario, channel: str) -> Client:
    """Move a channel, and let the client's marker arrive before the direct copies of its forwarded publishes."""
    client, recipient = _client(world), world.groups[1].leader().store.state
    client.publish(channel)
    world.wait(0.1)
    world.network.slow("c0", "us1", STALL_S)
    world.do(client.command("change.channels.move", channel=channel, to="us"))
    world.until(lambda: recipient.homes, "the channel did not move")
    for _ in range(40):
        client.publish(channel)
    world.wait(0.005)
    _change_server(world, client)
    return client


@scenario(node_counts=(1, 1), weather="rough")
def late_publish_after_the_cut(world: Scenario) -> None:
    """A client changes its NATS server during a channel move. Late copies of its publishes must be ignored (O770)."""
    _publish_until_all_has_arrived(world, _overtake_forwarded_publishes(world, "a"))


@scenario(node_counts=(1, 1), has_wildcard=True, weather="rough")
def late_publish_to_a_recreated_channel(world: Scenario) -> None:
    """A moved channel is deleted and recreated before late copies of publishes arrive. They must be ignored (O770)."""
    client = _overtake_forwarded_publishes(world, "other")
    world.wait(2.5)
    channels = world.groups[1].leader().store.state.channels
    world.do(client.command("change.channels.delete", channel="other", id=channels["other"].channel_id))
    client.publish("other")
    world.wait(STALL_S)
    if (found := channels["other"].count) != 1:
        raise ViolationError("R2", f"the new channel has {found} messages instead of 1")


@scenario(node_counts=(1, 1), has_wildcard=True, weather="rough")
def late_requests_at_a_former_owner(world: Scenario) -> None:
    """A channel returns to its former owner, which must ignore late copies of requests already served (O770)."""
    client = _client(world)
    _move(world, client, "us")
    world.wait(5)
    world.network.slow("c0", "eu1", STALL_S)
    client.publish("a")
    world.do(Subscription(client, world.record("a", Kind.PLAIN)).open())
    _change_server(world, client)
    world.wait(0.1)
    _move(world, client, "eu")
    _publish_until_all_has_arrived(world, client)
    if (found := len(world.groups[0].leader().store.state.subscriptions)) != 1:
        raise ViolationError("O770", f"one subscribe request has created {found} subscriptions")
