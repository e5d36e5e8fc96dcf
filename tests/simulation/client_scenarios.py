"""Scripted scenarios in which a client acts or a leader crashes at the worst moment of a move or a dead letter."""

import asyncio
from collections.abc import Callable
from dataclasses import replace

from store.entries.operations import SetExtensionState
from tests.support.checkers.history import Kind, Received

from .client import SUBJECTS, Client, Subscription
from .scenarios import Scenario, scenario
from .violation import ViolationError


def _two_groups(world: Scenario, *names: str) -> list[Client]:
    """Form two cluster groups 20 ms apart, and connect clients next to the donor, the recipient, and far from both."""
    world.network.places |= {"eu1": 0.0, "us1": 0.02, "c0": 0.0, "c1": 0.02, "c2": 0.04}
    world.form()
    clients = [Client(world, name) for name in names]
    for number, client in enumerate(clients):
        client.server = f"c{number}"
        world.do(client.connect())
    return clients


def _expect_all_acked(world: Scenario) -> None:
    world.wait(3.0)
    if not all(one.ack_count for one in world.history.publishes.values()) or not world.counts["moves"]:
        raise ViolationError("R19", "the channel did not move, or a publish was not acknowledged")


async def _publish(client: Client, count: int, interval_s: float) -> None:
    for _ in range(count):
        client.publish("a")
        await asyncio.sleep(interval_s)


def _move_under_load(world: Scenario, operator: Client, publish: Callable[[], object]) -> None:
    """Move a channel, and call `publish` at intervals that are shorter than any step of the move (O476)."""
    world.do(_publish(operator, 1, 0.1))
    world.do(operator.command("change.channels.move", channel="a", to="us"))
    end = limit = world.time.now + 5.0
    while world.time.now < min(end, limit):
        if not world.groups[1].leader().store.state.homes:
            end = world.time.now + 1.0
        publish()
        world.wait(0.025)
    _expect_all_acked(world)


@scenario(node_counts=(1, 1))
def move_with_publishers(world: Scenario) -> None:
    """A channel moves while two clients publish, one of which uses a new reply inbox for every publish."""
    near, there, far = _two_groups(world, "near", "there", "far")
    _move_under_load(world, near, lambda: (there.renew_ack_inbox(), there.publish("a"), far.publish("a")))


@scenario(node_counts=(1, 1))
def move_with_unresponsive_clients(world: Scenario) -> None:
    """A dead client delays neither other clients nor the next channel move, and a blocked one loses nothing (O770)."""
    near, blocked, dead = _two_groups(world, "near", "blocked", "dead")
    blocked.is_blocked = dead.is_blocked = True
    _move_under_load(world, near, lambda: near.publish("a"))
    blocked.publish("a")  # it precedes the answer to the heartbeat
    blocked.unblock()
    _expect_all_acked(world)
    world.do(near.command("change.channels.move", channel="a", to="eu"))
    world.do(_publish(blocked, 40, 0.025))
    if world.groups[0].leader().store.state.homes != {"a": "eu"}:
        raise ViolationError("O770", "the channel did not move back")
    _expect_all_acked(world)


@scenario(node_counts=(1, 1))
def move_with_a_subscriber(world: Scenario) -> None:
    """A durable that receives and acks while its channel moves misses nothing, and gets no acked message again."""
    (near,) = _two_groups(world, "near")
    world.do(Subscription(near, world.record("a", Kind.DURABLE), lambda: 0.03).open())
    _move_under_load(world, near, lambda: near.publish("a"))


@scenario(node_counts=(1, 1))
def move_with_extension_state(world: Scenario) -> None:
    """The state that extensions store with a channel moves with it to the other cluster group (O700)."""
    (near,) = _two_groups(world, "near")
    world.do(_publish(near, 1, 0.1))
    donor, recipient = (group.leader() for group in world.groups)
    operation = SetExtensionState(donor.store.state.channels["a"].channel_id, "position", b"1")
    donor.loop.call_soon(donor._stages.router.leadership.components.batches.add, operation)
    _move_under_load(world, near, lambda: near.publish("a"))
    if (found := recipient.store.state.channels["a"].extension_state) != {"position": b"1"}:
        raise ViolationError("O700", f"the channel arrived with {found}")


@scenario(node_counts=(1, 1))
def ack_ahead_of_a_close(world: Scenario) -> None:
    """A durable acks and then closes during a channel move.

    The ack must count, although the close overtakes it (B126).
    """
    _ack_and_close_during_a_move(world, Kind.DURABLE)


@scenario(node_counts=(1, 1))
def queue_ack_ahead_of_a_close(world: Scenario) -> None:
    """A queue group's last member acks and then closes during a channel move. The ack must still count (R12)."""
    _ack_and_close_during_a_move(world, Kind.GROUP)


@scenario(node_counts=(1, 1))
def queue_ack_ahead_of_a_close_with_members_left(world: Scenario) -> None:
    """A queue member acks and then closes during a channel move. No other member may get that message (B126)."""
    leaving, staying = _two_groups(world, "leaving", "staying")
    recording = world.record("a", Kind.GROUP, ack_wait_s=3)
    first = Subscription(leaving, recording, lambda: 1000.0)
    world.do(first.open())
    world.do(_publish(leaving, 2, 0.1))
    world.do(Subscription(staying, recording).open())
    world.do(leaving.command("change.channels.move", channel="a", to="us"))
    world.until(lambda: world.serving().store.state.homes, "the channel was not released")
    first.ack(2)
    world.do(first.end(SUBJECTS.close))
    world.wait(2.0)
    _expect_all_acked(world)
    if (found := [one.sequence for one in recording.events if isinstance(one, Received)]) != [1, 2, 1]:
        raise ViolationError("R11", f"the queue group received {found}")


def _ack_and_close_during_a_move(world: Scenario, kind: Kind) -> None:
    (client,) = _two_groups(world, "me")
    recording = world.record("a", kind, ack_wait_s=30)
    first = Subscription(client, recording, lambda: 1000.0)
    world.do(first.open())
    world.do(_publish(client, 2, 0.1))
    world.do(client.command("change.channels.move", channel="a", to="us"))
    world.until(lambda: world.serving().store.state.homes, "the channel was not released")
    first.ack(2)
    world.do(first.end(SUBJECTS.close))
    world.do(client.connect())
    world.do(Subscription(client, recording).open())
    _expect_all_acked(world)
    if (found := [one.sequence for one in recording.events if isinstance(one, Received)]) != [1, 2, 1]:
        raise ViolationError("R11", f"the durable received {found}")


@scenario(node_counts=(1, 1))
def publishes_that_reach_the_recipient_late(world: Scenario) -> None:
    """During a channel move, publishes that the donor has stored reach the recipient late.

    None is stored twice (R2, O476).
    """
    client = _two_groups(world, "near", "there", "far")[2]
    world.do(_publish(client, 1, 1.0))
    world.network.slow("c2", "us1", 5.0)
    world.network.slow("us1", "eu1", 0.1)
    world.profile = replace(world.profile, weather="rough")
    world.do(client.command("change.channels.move", channel="a", to="us"))
    world.do(_publish(client, 150, 0.01))
    world.wait(12.0)
    _expect_all_acked(world)


@scenario(weather="rough")
def crash_at_a_dead_letter(world: Scenario) -> None:
    """The leader crashes just after proposing a dead letter. Exactly one dead letter must be stored (B277)."""
    leader, client = world.begin(), Client(world, "me")
    recording = world.record("jobs", Kind.DURABLE, ack_wait_s=1)
    world.do(client.connect())
    world.do(Subscription(client, recording).open())
    client.publish("jobs", is_poison=True)
    world.until(lambda: any(getattr(one, "count", 0) for one in recording.events), "there was no redelivery")
    world.wait(0.9)
    last = leader.log[-1][1]
    world.until(lambda: leader.log[-1][1] > last, "the message was not given up")
    world.wait(0.0002)
    leader.kill()
    world.until(world.leader, "nobody else leads")
    world.start(leader.host)
    world.wait(4.0)
