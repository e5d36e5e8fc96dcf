"""Scripted situations in which delivery counts, dead letters and replayed messages cross cluster groups."""

from tests.support.history import Kind, Received, Recording

from .client import SUBJECTS, Client, Subscription
from .scenarios import Scenario, scenario
from .violation import ViolationError


def _connect(world: Scenario) -> Client:
    world.form()
    client = Client(world, "me")
    world.do(client.connect())
    return client


def _move(world: Scenario, client: Client, channel: str, to: int) -> None:
    """Move a channel to the cluster group with the index `to`, and wait until the donor has deleted it."""
    world.do(client.command("change.channels.move", channel=channel, to=world.groups[to].name))
    donor = world.groups[1 - to].leader().store.state
    world.until(lambda: channel not in donor.channels, f"{channel} did not move")


def _counts(recording: Recording) -> list[int]:
    return [one.count for one in recording.events if isinstance(one, Received)]


@scenario(node_counts=(1, 1))
def move_with_redelivery_counts(world: Scenario) -> None:
    """The redelivery counts of a subscription, a queue group and an offline durable continue after a move (O795)."""
    client = _connect(world)
    recordings = [world.record("a", kind, ack_wait_s=1) for kind in (Kind.GROUP, Kind.PLAIN, Kind.DURABLE)]
    subscriptions = [Subscription(client, one) for one in recordings]
    for one in subscriptions:
        world.do(one.open())
    client.publish("a", is_poison=True)
    world.wait(2.5)
    world.do(subscriptions.pop().end(SUBJECTS.close_subscription))
    _move(world, client, "a", 1)
    subscriptions.append(Subscription(client, recordings[-1]))
    world.do(subscriptions[-1].open())
    world.wait(2.5)
    for one in subscriptions:
        one.ack(1)
    for counts in map(_counts, recordings):
        if len(counts) < 5 or counts != list(range(len(counts))):
            raise ViolationError("O795", f"the redelivery counts were {counts}")
