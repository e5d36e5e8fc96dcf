"""Runs cluster nodes as processes on one nats-server: starts, kills, pauses, stops and wipes them.

Whether a node leads is read from its log, as an operator would see it.
"""

import os
import re
import shutil
import tempfile
import time
from collections.abc import Iterable, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Final, Self

from server.runtime.loop_timing import BLOCKED_TEXT
from tests.support.checkers import log_allowances
from tests.support.cluster import leadership
from tests.support.cluster.base import ClusterBase
from tests.support.monitoring.pages import fetch
from tests.support.network.nats_process import NatsProcess
from tests.support.network.ports import free_port
from tests.support.servers.server_process import ServerProcess

CLUSTER_ID: Final = "three"
NODE_IDS: Final = ("a", "b", "c")

STEPPED_DOWN_TEXT: Final = "finished leader stepdown actions"
NO_QUORUM: Final = leadership.HELD_TEXT
"""The warning that a test may provoke by taking nodes down."""

PATIENT: Final = 'cluster { raft_heartbeat_timeout: "3s", raft_election_timeout: "3s", raft_lease_timeout: "2800ms" }'
"""Configuration for tests that need a stable leader. With the defaults, a stall of half a second costs the lease."""

BAD_LINE: Final = re.compile(r"\[(WRN|ERR|FTL)\]|Traceback")
"""Matches lines that a healthy cluster never logs."""

EXPECTED_LINES: Final = (
    "Options without effect together with --nats_server: -a -p",  # ServerProcess gives them
    *(["the address space is limited", BLOCKED_TEXT] if "TEST_EMULATED" in os.environ else []),  # tools/checks/arm64
    "Duplicate durable subscription registration",
    " request for missing ",
    '" in close request',
    "cannot be reached for 10 seconds",  # depends only on how long a restart takes
)
"""Log lines that are always allowed.

Test clients retry a request that the leader did not answer, and the retry is refused if the request had succeeded.
"""


class ClusterNode(ServerProcess):
    """A cluster node whose directories survive restarts until `wipe` is called."""

    def __init__(
        self, node_id: str, nats_url: str | None, home: Path, *, cluster_id: str, options: Sequence[str]
    ) -> None:
        self.node_id = node_id
        self.home = home
        self.log_path = home / "log"
        super().__init__(
            directory=home / "data",
            nats_url=nats_url,
            cluster_id=cluster_id,
            options=("-clustered", "-cluster_node_id", node_id, "-cluster_log_path", str(self.log_path), *options),
        )
        self.name = home.name

    @property
    def server(self) -> Self:
        """The process of the streaming server, which is this object."""
        return self

    @property
    def leads_in(self) -> int:
        """The term in which this node leads, or 0 if it does not lead or is paused."""
        return leadership.leads_in(self.lines) if self.is_running and not self.is_paused else 0

    def is_ready(self) -> bool:
        """Return whether the node is ready, and is in contact with a leader. The node needs a monitoring port."""
        try:
            return fetch(f"{self.monitoring_url}/healthz?kind=ready&leader=1").status == 200
        except OSError:
            return False

    def wipe(self) -> None:
        assert self._process is None
        shutil.rmtree(self.home, ignore_errors=True)


class ThreeNodes(ClusterBase[ClusterNode]):
    """A cluster of real processes on one nats-server. Entering the context manager starts all nodes.

    With `peers`, the nodes form a cluster through --cluster_peers. Otherwise, each node's `extra` options determine how
    it joins one. `directory`, a temporary one by default, holds the data of all nodes and is removed at the end.
    `is_patient` selects the PATIENT timeouts, and `monitoring` gives each node a monitoring port.
    """

    def __init__(
        self,
        node_ids: Sequence[str] = NODE_IDS,
        *,
        cluster_id: str = CLUSTER_ID,
        options: Sequence[str] = (),
        peers: bool = True,
        is_patient: bool = False,
        monitoring: bool = False,
        nats: NatsProcess | None = None,
        directory: Path | None = None,
    ) -> None:
        self.cluster_id = cluster_id
        self.options = (*options, *(("-cluster_peers", ",".join(node_ids)) if peers else ()))
        self._directory = directory or Path(tempfile.mkdtemp(prefix="streaming-cluster-"))
        if is_patient:
            (self._directory / "stan.conf").write_text(f"streaming {{ {PATIENT} }}")
            self.options = ("-sc", str(self._directory / "stan.conf"), *self.options)
        self._monitoring = monitoring
        self._owns_nats = nats is None
        self.nats = NatsProcess() if nats is None else nats
        self.nodes = {}
        for node_id in node_ids:
            self.make(node_id)

    def start(self) -> None:
        """Start all nodes, and wait for a leader and for the readiness of the nodes that have a monitoring port."""
        if self._owns_nats:
            self.nats.start()
        for node in self.nodes.values():
            node.spawn()
        if self.nodes:
            self.wait_ready()

    def wait_ready(self) -> None:
        """Wait for a leader, and until every running node that has a monitoring port is ready.

        A quorum does not need every node, so the others may still be starting when there is a leader.
        """
        self.wait_leader()
        self.wait_until(lambda: all(node.is_ready() for node in self.running if node.monitoring_port), "readiness")

    @property
    def url(self) -> str:
        return self.nats.url

    @property
    def running(self) -> list[ClusterNode]:
        """The nodes that are running and not paused."""
        return [node for node in self.nodes.values() if node.is_running and not node.is_paused]

    def make(self, node_id: str, *, extra: Sequence[str] = (), name: str = "") -> ClusterNode:
        """Create a node with its own directories, without starting it. Use `name` if it shares another node's ID."""
        node = ClusterNode(
            node_id,
            self.nats.url,
            self._directory / (name or node_id),
            cluster_id=self.cluster_id,
            options=(*self.options, *extra),
        )
        if self._monitoring:
            node.monitoring_port = free_port()
        self.nodes[name or node_id] = node
        return node

    def close(self) -> None:
        """Kill all processes and delete their data, even if the check of one node's log fails."""
        with ExitStack() as cleanup:
            cleanup.callback(shutil.rmtree, self._directory, ignore_errors=True)
            if self._owns_nats:
                cleanup.callback(self.nats.kill)
            for node in reversed(self.nodes.values()):
                cleanup.callback(node.kill)


def bad_lines(nodes: Iterable[ClusterNode], *, allowed: Sequence[str] = ()) -> list[str]:
    """Return the warnings, errors and tracebacks so far that no test has allowed, each with its node and its test.

    A cluster that several tests share is checked against the `may_log` marker of the test that was running when the
    line was written. A test that has its own cluster can pass the `allowed` strings instead.
    """
    found = []
    wall_offset_ns = time.time_ns() - time.monotonic_ns()
    for node in nodes:
        for line in node.records:
            if BAD_LINE.search(line.text):
                test, marked = log_allowances.at(leadership.moment_of(line, wall_offset_ns))
                if not any(text in line.text for text in (*EXPECTED_LINES, *allowed, *marked)):
                    found.append(f"{test}: {node.name}: {line.text}")
    return found
