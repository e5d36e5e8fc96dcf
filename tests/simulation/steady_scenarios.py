"""Scripted scenarios in which a step must finish although traffic and expiry never pause (R21)."""

from typing import Final

from server.cluster.catch_up import rounds
from server.cluster.catch_up.rounds import is_little
from server.node.leader.proposer import Proposer
from server.node.role.handover import REPLY_TIMEOUT_S

from .defects import DEFECTS, Defect
from .scenarios import scenario
from .steady import MAX_AGE_S, Steady


def _move_away(world: Steady, node_id: str, round_trip_s: float) -> None:
    for other in world.others(node_id):
        world.network.slow(node_id, other, round_trip_s / 2)
        world.network.slow(other, node_id, round_trip_s / 2)


@scenario(Steady, weather="rough", round_trip_s=0.16)
def failover_while_messages_expire(world: Steady) -> None:
    world.load(MAX_AGE_S)
    world.crash_leader()


@scenario(Steady, weather="rough", round_trip_s=0.16, steady_channels=200)
def failover_while_many_channels_expire(world: Steady) -> None:
    world.load(MAX_AGE_S)
    world.crash_leader()


@scenario(Steady, weather="rough", node_counts=(1,), disk_s=(0.15,), steady_channels=20)
def restart_on_a_slow_disk_while_messages_expire(world: Steady) -> None:
    world.load(MAX_AGE_S)
    world.crash_all()


@scenario(Steady, weather="rough", round_trip_s=0.08)
def shutdown_of_a_busy_leader(world: Steady) -> None:
    """The successor is never idle. It must still report that it has answered the held requests, before the timeout."""
    world.load(1.0)
    (leader := world.serving()).stop()
    world.until(lambda: world.leader() and world.leader().serves_clients, "nobody took over")
    world.require_exit(leader, REPLY_TIMEOUT_S / 2)
    world.require_return(leader.host)


@scenario(Steady, weather="rough", round_trip_s=0.08)
def shutdown_of_a_busy_follower(world: Steady) -> None:
    world.load(1.0)
    world.stop_follower()


@scenario(Steady, weather="rough", steady_rate=200)
def distant_node_joins_a_busy_cluster(world: Steady) -> None:
    """The others commit so many entries per round trip that the new node always lacks more than a few."""
    world.load(0.0)
    (follower := world.follower()).kill()
    world.group.wipe(follower.host)
    _move_away(world, follower.host.node_id, 0.5)
    world.require_return(follower.host)


SHORT_ROUNDS: Final = {
    "calls.TOGETHER_MAX": 2,
    "supplier.RANGES_MAX": 0,
    "rounds.ROUND_S": 0.3,
    "rounds.PLANNING_SHARE": 1.0,
    "rounds.SMALL_BYTES": 0,
}


@scenario(Steady, weather="rough", disk_s=(0.05,), trailing_entries=3, steady_channels=20, copy_limits=SHORT_ROUNDS)
def distant_node_copies_many_busy_channels(world: Steady) -> None:
    """Each round of the copy runs out of time, and meanwhile every channel gets new messages."""
    world.load(2.0)
    (follower := world.follower()).kill()
    world.wait(2.0)
    _move_away(world, follower.host.node_id, 0.16)
    world.require_return(follower.host)


DEFECTS["promotion_drains"] = Defect(
    "a new leader waits until it has nothing to propose",
    lambda: [(Proposer, "barrier", Proposer.drain)],
    "failover_while_messages_expire",
    ("R21",),
)
DEFECTS["final_round_awaits_a_finished_one"] = Defect(
    "a copy begins its final round only after a round that has copied everything",
    lambda: [(rounds, "is_little", lambda *sizes, is_finished: is_finished and is_little(*sizes, is_finished=True))],
    "distant_node_copies_many_busy_channels",
    ("R21",),
)
