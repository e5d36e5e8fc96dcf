"""The context of a fault: the cluster, the clients, a random generator, and a list for violations that it detects."""

import random
from collections.abc import Coroutine
from dataclasses import dataclass, field

from tests.support.checkers.history import Violation
from tests.support.cluster.client_loop import ClientLoop
from tests.support.cluster.cluster import Cluster
from tests.support.cluster.load import Load
from tests.support.cluster.node import Node
from tests.support.servers.log_reader import WaitError


@dataclass(slots=True)
class Scene:
    """What a fault acts on, with helpers that choose its victims."""

    cluster: Cluster
    loop: ClientLoop
    load: Load
    chance: random.Random
    violations: list[Violation] = field(default_factory=list)
    takeovers_s: list[float] = field(default_factory=list)
    """The times from a leader's death to the first PubAck of a message that was sent after it."""

    @property
    def nodes(self) -> list[Node]:
        return list(self.cluster.nodes.values())

    def call[T](self, work: Coroutine[object, object, T], *, timeout_s: float) -> T:
        """Run a coroutine on the client loop and wait for it."""
        return self.loop.call(work, timeout_s=timeout_s)

    def leader(self) -> Node:
        """Return the leader, or a random node while there is none."""
        return self.cluster.find_leader() or self.chance.choice(self.nodes)

    def follower(self) -> Node:
        """Return a random follower, or the only node of a standalone server."""
        leader = self.cluster.find_leader()
        others = [node for node in self.nodes if node is not leader]
        return self.chance.choice(others or self.nodes)

    def may_lose_files(self, otherwise: Node) -> Node:
        """Return the node whose files are already damaged, or else `otherwise`. A quorum must keep its data."""
        return next((node for node in self.nodes if node.is_damaged), otherwise)

    def leader_or_follower(self) -> Node:
        """Return the leader or a follower, with equal probability."""
        return self.chance.choice((self.leader, self.follower))()

    def some_nodes(self) -> list[Node]:
        """Return the leader, a follower, two nodes or all nodes, with equal probability."""
        count = self.chance.choice((1, 1, 2, len(self.nodes)))
        if count == 1:
            return [self.leader_or_follower()]
        return self.chance.sample(self.nodes, min(count, len(self.nodes)))

    def others(self, node: Node) -> list[str]:
        return [other.name for other in self.nodes if other is not node]

    def bring_up(self, node: Node) -> str:
        """Start a node's stopped processes. A node with damaged files may stay down; `Cluster.heal` replaces it."""
        if not node.nats.is_running:
            node.start_nats()
        node.server.collect()
        if node.server.is_running:
            return f"{node.name} is up"
        try:
            node.start()
        except WaitError:
            if not node.is_damaged:
                raise
            return f"{node.name} does not start with damaged files"
        return f"{node.name} started"


def named(nodes: list[Node]) -> str:
    return ", ".join(node.name for node in nodes)
