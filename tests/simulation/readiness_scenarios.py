"""Scripted scenarios for O648: if every other node is ready, stopping one never stops the service."""

from typing import Final

from raft.consensus.catch_up import LAG_MAX_TIMEOUTS
from raft.engine import Timing
from server.monitoring.node_status import NO_LEADER, NOT_A_MEMBER, NOT_IN_SYNC
from server.monitoring.status.reports import NodeReports
from server.monitoring.status.view import StatusView

from .scenarios import Scenario, scenario
from .simulation import FAILOVER_S
from .violation import ViolationError

DETECTION_S: Final = LAG_MAX_TIMEOUTS * Timing().election_max_s + 0.5
"""The time after which readiness must reflect a fault, in seconds."""

NO_SNAPSHOT: Final = "which answers: it could not be made: simulated failure"
NO_COPY: Final = "the leader answers: simulated failure"


def commit(world: Scenario, text: str) -> None:
    """Require that the cluster commits a new entry."""
    world.until(lambda: world.leader() and world.leader().serves_clients, text, FAILOVER_S)
    leader = world.serving()
    world.propose(leader, 1)
    index = leader.log[-1][1]
    world.until(lambda: leader.node.last_applied >= index, text, FAILOVER_S)


def roll(world: Scenario) -> list[str]:
    """Restart each node whose peers are all ready, as an operator would, and return the IDs of those nodes."""
    restarted = []
    for node_id, host in world.hosts.items():
        if not any(world.process(one).unready for one in world.others(node_id)):
            host.process.kill()
            commit(world, f"all other nodes were ready, but without {node_id} nothing was committed")
            world.start(host)
            world.time.run_until(lambda host=host: not host.process.unready, world.time.now + 2.0)
            restarted.append(node_id)
    return restarted


def problems(world: Scenario) -> dict[tuple[str, str], str]:
    """Return the problems that the leader's status lists, by kind and node, given the reports of all running nodes."""
    view = StatusView(world.serving()._source, lambda: 0)
    view.reports = NodeReports(b"", "reports")
    for process in world.group.running():
        view.reports.receive(view.reports.encode(StatusView(process._source, lambda: 0).report(), 10_000), 0)
    document = view.document()
    try:
        while True:
            next(document)
    except StopIteration as end:
        return {(one["kind"], one["node"]): one["text"] for one in end.value["problems"]}


def recover(world: Scenario) -> None:
    """Let snapshots succeed, and require that all nodes become ready and that no problem remains."""
    world.pace.snapshot_failure = 0.0
    world.settle(lambda: "".join(one.unready for one in world.group.running()))
    assert problems(world) == {}


def outrun(world: Scenario, *, is_wiped: bool) -> str:
    """Restart n3 after the entries that it needs are trimmed, while snapshots fail.

    Return the problem listed for n3.
    """
    world.begin("n1")
    world.process("n3").kill()
    if is_wiped:
        world.group.wipe(world.hosts["n3"])
    world.pace.snapshot_failure = 1.0
    for _ in range(3):
        world.propose(world.serving(), 5)
        world.wait(0.8)
    world.start(world.hosts["n3"])
    end = world.time.now + 3.0
    if world.time.run_until(lambda: not world.process("n3").unready, end):
        raise ViolationError("O648", "n3 is ready without the state")
    found = problems(world)
    assert list(found) == [("not_ready", "n3")], found
    assert roll(world) == ["n3"]
    recover(world)
    return found["not_ready", "n3"]


@scenario(trailing_entries=0, snapshot_nodes=(1,))
def follower_without_a_snapshot(world: Scenario) -> None:
    """A follower that needs a snapshot is not ready while the leader cannot make one, and the status says why."""
    text = outrun(world, is_wiped=False)
    assert (text.startswith(NOT_IN_SYNC), text.endswith(NO_SNAPSHOT)) == (True, True), text


@scenario(trailing_entries=0)
def follower_without_a_copy(world: Scenario) -> None:
    """A follower that lacks messages is not ready while the leader cannot supply them, and the status says why."""
    text = outrun(world, is_wiped=False)
    assert (text.startswith(NOT_IN_SYNC), text.endswith(NO_COPY)) == (True, True), text


@scenario(trailing_entries=0)
def replacement_without_a_snapshot(world: Scenario) -> None:
    """A wiped node is not ready while the leader cannot supply its messages, and the status says why."""
    text = outrun(world, is_wiped=True)
    assert (text.startswith(NOT_A_MEMBER), text.endswith(NO_COPY)) == (True, True), text


@scenario(trailing_entries=0)
def peers_of_a_single_member(world: Scenario) -> None:
    """After an import or restore, empty peers neither vote nor are ready until they have the state (O649)."""
    first, second, third = world.hosts.values()
    world.start(second)
    world.wait(1.0)
    assert second.process.unready == NOT_A_MEMBER
    peers, first.peers = first.peers, ("n1",)
    second.process.kill()
    world.start(first)
    commit(world, "n1 does not serve")
    world.wait(1.0)
    first.process.kill()
    first.peers, world.pace.snapshot_failure = peers, 1.0
    world.start(first)
    commit(world, "n1 does not serve")
    assert list(problems(world)) == [("not_member", "n2"), ("not_member", "n3")]
    world.start(second)
    world.start(third)
    world.wait(3.0)
    commit(world, "an empty node is needed for the quorum")
    assert first.process.node.configuration.node_ids == ("n1",)
    assert problems(world)["not_ready", "n2"].endswith(NO_COPY)
    assert roll(world) == []
    recover(world)
    assert roll(world) == ["n1", "n2", "n3"]


@scenario(node_counts=(5,))
def followers_that_fall_behind(world: Scenario) -> None:
    """A follower that loses its leader or whose disk hangs becomes unready, while the other nodes stay ready.

    They stay ready although one of them is too slow ever to hold the newest entry, and the leader is replaced.
    """
    world.begin("n1")
    heal = world.part("n2", ["n1"])
    world.hosts["n3"].speed.base_s, world.hosts["n4"].speed.base_s = 20.0, 0.3
    world.network.slow("n1", "n4", 0.1)

    def stay_ready(seconds: float, *node_ids: str) -> None:
        for _ in range(round(seconds / 0.25)):
            if world.leader() is not None:
                world.propose(world.serving(), 1)
            world.wait(0.25)
            if unready := {one: reason for one in node_ids if (reason := world.process(one).unready)}:
                raise ViolationError("O648", f"healthy nodes are not ready: {unready}")

    stay_ready(DETECTION_S + 0.5, "n1", "n4", "n5")
    assert [world.process(one).unready for one in ("n2", "n3")] == [NO_LEADER, NOT_IN_SYNC]
    heal()
    world.network.heal()
    world.hosts["n3"].speed.base_s = world.hosts["n4"].speed.base_s = 0.001
    world.process("n3").kill()
    world.start(world.hosts["n3"])
    recover(world)
    world.hand_over("n5")
    stay_ready(0.5, *world.hosts)
    world.process("n5").kill()
    stay_ready(3.0, *world.others("n5"))
    world.start(world.hosts["n5"])


@scenario()
def follower_that_was_paused(world: Scenario) -> None:
    """A follower that was partitioned during a long pause must not become ready from old heartbeats in its socket."""
    world.begin("n1")
    world.process("n3").loop.pause(DETECTION_S)
    world.wait(0.5)
    heal = world.part("n3", ["n1", "n2"])
    commit(world, "two nodes do not commit")
    world.wait(DETECTION_S)
    if not world.process("n3").unready:
        raise ViolationError("O648", "n3 is ready although it lacks old commits")
    heal()
    recover(world)
