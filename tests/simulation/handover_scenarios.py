"""Scripted scenarios for leadership transfers (B467). The final checks detect duplicated or reordered publishes."""

from unittest.mock import patch

from server.broker.ingest.parser import IngestParser
from server.node.leader.held_requests import HeldRequests
from server.node.role import handover
from server.node.role.handover import OVERLAP_S, Handover

from .client import PING_S, Client
from .defects import DEFECTS, Defect
from .scenarios import Scenario, scenario
from .violation import ViolationError


def _announced(world: Scenario) -> tuple[Client, str, str]:
    """Begin a transfer, and return a client, the leader and the successor shortly before the overlap ends."""
    world.network.places |= dict.fromkeys(world.hosts, 0.0)
    leader = world.begin().host.node_id
    client, successor = Client(world, "me"), world.others(leader)[0]
    world.do(client.connect())
    client.publish("a")
    world.wait(0.5)
    world.process(leader).give_way(successor)
    world.until(lambda: world.process(successor)._role._handover._held, "the successor holds nothing")
    world.wait(OVERLAP_S - 0.045)
    return client, leader, successor


def _publish_for(world: Scenario, client: Client, seconds: float) -> None:
    for _ in range(round(seconds / 0.002)):
        client.publish("a")
        world.wait(0.002)


@scenario()
def publishes_through_a_handover(world: Scenario) -> None:
    """Every publish during a leadership transfer gets its PubAck if there are no faults."""
    client, _, successor = _announced(world)
    _publish_for(world, client, 0.2)
    if world.serving().host.node_id != successor:
        raise ViolationError("B467", f"{successor} has not taken over")


@scenario(weather="planned")
def distant_client_through_a_handover(world: Scenario) -> None:
    """No publish or ping fails for a client whose NATS server is a round trip of 0.5 s away."""
    world.network.places |= dict.fromkeys(world.hosts, 0.0)
    leader, client = world.begin(), Client(world, "me")
    client.server = "distant"
    world.wait(0.25)
    world.do(client.connect())
    world.wait(PING_S - 0.1)
    leader.give_way()
    for _ in range(40):
        client.publish("a")
        world.wait(0.02)
    answered_at = client._confirmed_at
    world.wait(PING_S)
    if client._confirmed_at == answered_at:
        raise ViolationError("B467", "the successor has ignored a ping")


@scenario()
def handover_under_heavy_traffic(world: Scenario) -> None:
    """The overlap ends early, and no publish of a nearby client fails."""
    world.network.places |= dict.fromkeys(world.hosts, 0.0)
    leader, client = world.begin(), Client(world, "me")
    world.do(client.connect())
    with patch.object(handover, "OVERLAP_MAX_BYTES", 20_000):
        leader.give_way()
        _publish_for(world, client, OVERLAP_S / 2)
    if leader.serves_clients:
        raise ViolationError("B467", "the overlap has not ended early")


@scenario()
def successor_that_withdraws(world: Scenario) -> None:
    """The first candidate begins to shut down during the overlap. The second takes over, and no publish fails."""
    leader, client = world.begin(), Client(world, "me")
    world.do(client.connect())
    first = world.process(leader._role.step_down.candidates()[0])._role._handover
    leader.give_way()
    world.until(lambda: first._held, "the first candidate holds nothing")
    first.stop()
    for _ in range(2):
        world.wait(OVERLAP_S - 0.1)
        _publish_for(world, client, 0.15)


@scenario()
def handover_past_an_older_node(world: Scenario) -> None:
    """A leadership transfer fails no publish although the preferred successor ignores it, as release 0.6.0 does."""
    leader, client = world.begin(), Client(world, "me")
    older = world.process(leader._role.step_down.candidates()[0])._role._handover
    older._link.unsubscribe(
        next(sid for sid, one in older._link.connection._subscriptions.subjects.items() if one == older._subject)
    )
    world.do(client.connect())
    leader.give_way()
    world.wait(OVERLAP_S - 0.05)
    _publish_for(world, client, 0.3)


@scenario()
def shutdown_during_a_handover(world: Scenario) -> None:
    client, leader, _ = _announced(world)
    process = world.process(leader)
    world.time.later(0.055, process.stop)
    _publish_for(world, client, 0.2)
    world.until(lambda: process.loop.is_dead, "the leader did not stop", 0.1)
    world.start(world.hosts[leader])


@scenario()
def reused_client_id_during_a_handover(world: Scenario) -> None:
    """During a leadership transfer, a connect that reuses a dead client's ID succeeds after waiting for that client."""
    client, _, _ = _announced(world)
    client.is_judged = client.is_connected = False
    client.disconnect()
    world.do(Client(world, "me").connect())


@scenario(weather="rough")
def successor_that_dies(world: Scenario) -> None:
    """A leader that is shutting down exits promptly although its chosen successor crashes."""
    leader = world.begin()
    successor = world.process(leader._role.step_down.candidates()[0])
    leader.stop()
    world.until(lambda: (held := successor._role._handover._held) and held.served, "no record arrived")
    world.wait(0.0005)
    successor.kill()
    world.until(lambda: leader.loop.is_dead, "the leader did not stop", 4)
    world.start(leader.host)
    world.start(successor.host)


@scenario(weather="rough")
def late_copy_at_the_successor(world: Scenario) -> None:
    """A publish that the old leader stored reaches the successor after the transfer, and must not be stored again."""
    client, _, successor = _announced(world)
    world.network.slow(client.server, successor, 1.0)
    client.publish("a")
    world.wait(2)


@scenario(weather="rough")
def publish_that_only_the_successor_receives(world: Scenario) -> None:
    """During a leadership transfer, the leader misses a publish and stores the next.

    The successor must not reorder them.
    """
    client, leader, _ = _announced(world)
    heal = world.network.cut([(client.server, leader)])
    client.publish("a")
    heal()
    client.publish("a")
    world.wait(3)


@scenario(weather="rough")
def third_leader_before_the_successor(world: Scenario) -> None:
    """The chosen successor is partitioned and buffers publishes that a third leader stores.

    It must not store them again.
    """
    client, leader, successor = _announced(world)
    world.until(lambda: world.process(successor)._role._handover._held.served, "no record arrived")
    heal = world.part(successor, world.others(successor))
    world.disturb(world.time.now, world.time.now + 6)
    world.until(lambda: world.leader() and world.leader().serves_clients, f"{leader} was not replaced")
    _publish_for(world, client, 0.02)
    heal()
    world.wait(1)
    world.serving()._role._handover = None  # as in release 0.6.0
    world.hand_over(successor)
    world.wait(1)


def _take_in_any_term(self, _term):
    return _TAKE(self, self._announced_term + 1)


_TAKE = Handover.take

DEFECTS["short_overlap"] = Defect(
    "a leader unsubscribes before distant clients reach its successor",
    lambda: [(handover, "OVERLAP_S", 0.4)],
    "distant_client_through_a_handover",
    ("R19",),
)
DEFECTS["forgotten_record"] = Defect(
    "a successor stops skipping served requests once it has released the held ones",
    lambda: [(IngestParser, "skip", lambda *_: None)],
    "late_copy_at_the_successor",
    ("R18",),
)
DEFECTS["overtaken_publish"] = Defect(
    "a successor stores a publish that precedes a served one",
    lambda: [(HeldRequests, "_after_served", lambda self, *_: [message for message, *_ in self._messages])],
    "publish_that_only_the_successor_receives",
    ("R5",),
)
DEFECTS["handover_in_any_term"] = Defect(
    "a successor serves the held requests although another leader came between",
    lambda: [(Handover, "take", _take_in_any_term)],
    "third_leader_before_the_successor",
    ("R18",),
)
