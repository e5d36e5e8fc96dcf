"""A model of three nodes that heal, in which the server's own `next_state` and `obstacle` make the decisions.

The channel has two messages. Every node starts with any combination of damage. Nodes then take rounds, stop, start and
win elections in any order, and a limit or a purge removes the messages. A node learns of its damage only in a round.
"""

from collections.abc import Iterator
from functools import cache
from itertools import combinations_with_replacement, product
from types import SimpleNamespace
from typing import NamedTuple

from server.node.repair import healing
from server.node.repair.healing import ClusterFacts, HealingStage, HealingState, Observation

NAMES = "abc"
BOTH = 0b11
"""Sets of messages are bit masks. The lowest bit is the older message."""

SOUND, STORE, FILES, SET_ASIDE = range(4)
"""A node's other damage: none, some that it can run with, some that fails its start, and the same in `damaged.N`."""


class Node(NamedTuple):
    """`bad` holds the node's damaged messages."""

    bad: int
    files: int
    is_up: bool = True
    is_leader: bool = False
    state: HealingState = HealingState()

    @property
    def votes(self) -> bool:
        return self.is_up and self.files < FILES

    @property
    def is_damaged(self) -> bool:
        return bool(self.bad or self.files)


World = tuple[Node, ...]


changed = cache(Node._replace)


def normal(nodes: list[Node]) -> World:
    """Depose a leader that has no quorum, and sort the nodes, whose names do not matter."""
    if sum(node.votes for node in nodes) < 2:
        nodes = [changed(node, is_leader=False) for node in nodes]
    return tuple(sorted(nodes))


def starts() -> set[World]:
    kinds = [Node(bad, files) for bad, files in product(range(BOTH + 1), (SOUND, STORE, FILES))]
    return {normal(list(nodes)) for nodes in combinations_with_replacement(kinds, 3)}


def damaged_on_all(nodes) -> int:
    bad = BOTH
    for node in nodes:
        bad &= node.bad
    return bad


def elect(nodes, at: int) -> list[Node]:
    return [changed(node, is_leader=number == at) for number, node in enumerate(nodes)]


def electable(nodes) -> list[int]:
    return [at for at, node in enumerate(nodes) if node.votes and node.state.stage is not HealingStage.REPLACING]


def take_round(world, at: int) -> list[Node]:
    """Do the work of the node's stage, observe the result, and enter the next stage."""
    nodes = list(world)
    node = before = nodes[at]
    stage = node.state.stage
    leader = next((one for one in nodes if one.is_leader), None)
    ready = [number for number, one in enumerate(nodes) if one.votes and one.state.stage is HealingStage.INTACT]
    if stage in (HealingStage.REPLACING, HealingStage.REBUILDING):
        if leader is not None and not leader.is_damaged:  # the receiver verifies a snapshot
            node = changed(node, bad=0, files=SOUND)
    elif stage in (HealingStage.REPAIRING, HealingStage.STEPPING_DOWN, HealingStage.WAITING):
        node = changed(node, bad=damaged_on_all(one for one in nodes if one.votes))
    has_repaired = node != before
    if stage is HealingStage.STEPPING_DOWN and node.is_leader and ready:
        nodes = elect(nodes, ready[0])
        node = changed(node, is_leader=False)
    seen = Observation(
        is_open=node.files != FILES,
        is_damaged=node.votes and node.is_damaged,
        has_repaired=has_repaired,
        has_set_aside=node.files == SET_ASIDE,
        successor=NAMES[ready[0]] if ready and node.is_leader else "",
        obstacle=healing.obstacle(NAMES[at], _cluster(nodes), None) if node.is_damaged else "",
    )
    state = healing.next_state(node.state, seen)._replace(obstacle="")
    nodes[at] = changed(node, state=state, files=SET_ASIDE if state.stage is HealingStage.REBUILDING else node.files)
    return nodes


def _cluster(nodes: list[Node]) -> ClusterFacts:
    up = [name for name, node in zip(NAMES, nodes, strict=True) if node.votes]
    for name, node in zip(NAMES, nodes, strict=True):
        if node.is_leader:
            facts = SimpleNamespace(damage=node.state.stage is not HealingStage.INTACT, snapshot_space=None)
            return ClusterFacts(name, NAMES, up, {name: facts})
    return ClusterFacts("", NAMES, up, {})


def successors(world: World) -> Iterator[World]:
    """Yield the result of each possible event, and check that a round is safe."""
    for at, node in enumerate(world):
        others = [*world[:at], *world[at + 1 :]]
        if node.is_up:
            nodes = take_round(world, at)
            assert damaged_on_all(nodes) == damaged_on_all(world), f"the last copy of a message was lost: {world}"
            assert nodes[at].votes or not node.votes, f"a node that could open its files lost its vote: {world}"
            if nodes[at].files == SET_ASIDE != node.files:
                assert all(other.votes for other in others), f"files were moved without a quorum: {world}"
            yield normal(nodes)
        if all(other.is_up for other in others):
            yield normal([*others, Node(node.bad, node.files, is_up=not node.is_up)])
    for at in electable(world):
        yield normal(elect(world, at))
    for kept in (0b10, 0):
        yield normal([changed(node, bad=node.bad & kept) for node in world])


def sweep(world: World) -> World:
    """Return the world after an election, if one is needed, and a round on each running node."""
    nodes = list(world)
    if not any(node.is_leader for node in nodes) and electable(nodes):
        nodes = list(normal(elect(nodes, electable(nodes)[-1])))  # the most damaged node wins
    for at, node in enumerate(list(nodes)):
        if node.is_up:
            nodes = take_round(nodes, at)
    return normal(nodes)


def exception(world: World) -> str:
    """Return the row of the design notes' table that lets damage remain, or "" if there is none."""
    voters = [node for node in world if node.votes]
    if not all(node.is_up for node in world):
        return "a node is down"
    if len(voters) < 2:
        return "two nodes cannot open their files"
    if damaged_on_all(voters):
        return "no running node has a message"
    return "every node has other damage" if all(node.files for node in world) else ""


def check_end(world: World) -> None:
    """Check the promise in a world that no further round changes."""
    voters = [node for node in world if node.votes]
    assert len(voters) < 2 or any(node.is_leader for node in world), f"a quorum has no leader: {world}"
    assert all(node.bad == damaged_on_all(voters) for node in voters), f"a message is not repaired: {world}"
    assert all(node.state.stage is not HealingStage.REPLACING for node in world), f"a node applies nothing: {world}"
    assert exception(world) or not any(node.is_damaged for node in world), f"damage remains: {world}"


def explore() -> tuple[set[HealingStage], set[str]]:
    """Check every reachable world. Return the stages that occurred, and the reasons for damage that remained."""
    known = starts()
    pending = list(known)
    settling: set[World] = set()
    reasons = set()
    while pending:
        world = pending.pop()
        new = set(successors(world)) - known
        known |= new
        pending += new
        path = []
        while world not in settling and world not in path:
            path.append(world)
            world = sweep(world)
        if world in path:
            assert world == path[-1], f"the nodes never come to rest: {path}"
            check_end(world)
            if any(node.is_damaged for node in world):
                reasons.add(exception(world))
        settling.update(path)
    return {node.state.stage for world in known for node in world}, reasons
