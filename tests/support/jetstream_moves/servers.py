"""The three nodes of a round and their NATS servers."""

import random
from contextlib import ExitStack
from pathlib import Path
from typing import Final

from tests.support.clients.raw_client import DEFAULT_CLUSTER_ID
from tests.support.jetstream_faults.topology import TOPOLOGIES as EXTERNAL_TOPOLOGIES
from tests.support.jetstream_faults.topology import Topology
from tests.support.jetstream_moves.checker import CHANNEL
from tests.support.network.nats_process import NatsProcess, nats_server_binary
from tests.support.network.ports import HOST, free_port
from tests.support.servers.three_nodes import ClusterNode, ThreeNodes

WORK_QUEUE: Final = "work-queue"
"""The topology `embedded`, in which the channel has `remove_acked`."""

TOPOLOGIES: Final = (*EXTERNAL_TOPOLOGIES, "embedded", WORK_QUEUE)

FORMATIONS_MAX: Final = 5


class Servers:
    """A cluster that mirrors CHANNEL, with a `Topology` of external NATS servers, or with embedded ones."""

    def __init__(self, kind: str, directory: Path, stack: ExitStack) -> None:
        self.is_work_queue = kind == WORK_QUEUE
        self._external = Topology(kind, nats_server_binary(), directory, stack) if kind in EXTERNAL_TOPOLOGIES else None
        settings = self._external.settings if self._external else "replicas: 3"
        config = directory / "server.conf"
        streaming = f'allow_data_requests: true, jetstream {{ mirror: ["{CHANNEL}"], {settings} }}'
        if self.is_work_queue:
            limits = f"store_limits {{ channels {{ {CHANNEL} {{ remove_acked: true }} }} }}"
            config.write_text(f"streaming {{ {streaming}, {limits} }}\n")
        else:
            config.write_text(f"streaming {{ {streaming} }}\n")
        self.cluster = ThreeNodes(
            cluster_id=DEFAULT_CLUSTER_ID,
            options=("-c", str(config)),
            monitoring=True,
            nats=self._external.front if self._external else NatsProcess(),  # the latter never starts
            directory=directory,
        )
        self._nodes = list(self.cluster.nodes.values())
        for node in self._nodes:
            stack.callback(node.kill)

        self.fronts: list[ClusterNode] | list[NatsProcess] = self._nodes
        """The processes to which STAN clients connect."""
        self.stores: list[ClusterNode] | list[NatsProcess] = self._nodes
        """The processes that run JetStream."""
        if self._external:
            self.fronts = [self._external.front]
            self.stores = self._external.nodes
        else:
            routes = [f"nats://{HOST}:{free_port()}" for _ in self._nodes]
            for node, route in zip(self._nodes, routes, strict=True):
                node.nats_url = None
                node.options += ("-cluster", route, "-routes", ",".join(routes))

    @property
    def processes(self) -> set[ClusterNode | NatsProcess]:
        return {*self._nodes, *self.fronts, *self.stores}

    def start(self) -> None:
        if self._external and not any(self._external.form() for _ in range(FORMATIONS_MAX)):
            raise RuntimeError("the NATS cluster did not form")
        self.cluster.start()

    def choose(self, role: str, chance: random.Random) -> ClusterNode | NatsProcess:
        """Return a process for one of `plan.SERVERS`. An embedded NATS server dies together with its node."""
        if role == "leader":
            return self.cluster.wait_leader()
        if role == "follower":
            return chance.choice(self.cluster.followers())
        return chance.choice(self.fronts if role == "nats" else self.stores)

    def revive(self, process: ClusterNode | NatsProcess) -> None:
        """Start a killed process, and wait until all nodes are ready."""
        if isinstance(process, ClusterNode):
            process.spawn()
        else:
            process.start()
        self.cluster.wait_ready()
