"""The base class of clusters of real processes, which finds the leader from the nodes' logs and cleans up."""

import time
from collections.abc import Callable
from types import TracebackType
from typing import Final, Protocol, Self

from tests.support.cluster import leadership
from tests.support.servers.processes import START_TIMEOUT_S, LoggedProcess, wait_until

LEASE_MAX_NS: Final = 3_000_000_000
"""A leader reports a lost quorum within this time, even with the lease of `three_nodes.PATIENT`."""


class Member(Protocol):
    """What `ClusterBase` needs to know about a node."""

    @property
    def server(self) -> LoggedProcess:
        """The process of the node's streaming server."""

    @property
    def leads_in(self) -> int:
        """The term in which the node leads, or 0."""


class ClusterBase[N: Member]:
    """A cluster of real processes. Use it as a context manager, or call `start` and `close`."""

    nodes: dict[str, N]

    def start(self) -> None:
        """Start all processes."""
        raise NotImplementedError

    def close(self) -> None:
        """Kill all processes, and remove everything that was created for them."""
        raise NotImplementedError

    def __enter__(self) -> Self:
        try:
            self.start()
        except BaseException:
            self.close()
            raise
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def __getitem__(self, name: str) -> N:
        return self.nodes[name]

    def find_leader(self) -> N | None:
        """Return the node that has the leader's role, with or without a quorum. Of two, the later term wins."""
        leads = {term: node for node in list(self.nodes.values()) if (term := node.leads_in)}
        return leads[max(leads)] if leads else None

    def has_quorum(self, leader: N) -> bool:
        """Return whether a quorum confirms this leader, so that it serves clients.

        A leader notices the loss of its quorum only when its lease expires. If too many nodes were interrupted since
        its last report, that report therefore counts only after a whole lease has passed without another.
        """
        now_ns = time.monotonic_ns()
        since_ns = leadership.serving_since_ns(leader.server.latest_records)
        if since_ns is None or leader.server.is_paused:
            return False

        servers = [node.server for node in list(self.nodes.values()) if node.server.runs]
        steady = [server for server in servers if server.has_run_since(since_ns)]
        if 2 * len(steady) > len(servers):
            return True
        interrupted_ns = max(server.interrupted_ns for server in servers)
        return interrupted_ns < since_ns or now_ns - interrupted_ns > LEASE_MAX_NS

    def wait_leader(self, *, other_than: N | None = None, timeout_s: float = START_TIMEOUT_S) -> N:
        """Wait for a leader that has a quorum and is not `other_than`, and return it. Raises WaitError."""
        leader = None

        def is_there() -> bool:
            nonlocal leader
            leader = self.find_leader()
            return leader not in (None, other_than) and self.has_quorum(leader)

        self.wait_until(is_there, "a leader with a quorum", timeout_s=timeout_s)
        assert leader is not None
        return leader

    def followers(self) -> list[N]:
        """Wait for a leader, and return all other nodes, including those that are down."""
        leader = self.wait_leader()
        return [node for node in self.nodes.values() if node is not leader]

    def wait_until(self, condition: Callable[[], object], what: str, *, timeout_s: float = START_TIMEOUT_S) -> None:
        """Poll until `condition` holds. Raises WaitError with the end of each node's log."""
        wait_until(condition, what, *(node.server for node in self.nodes.values()), timeout_s=timeout_s)
