"""Manages the nodes of one run: starts and stops them, tracks the leader, and undoes every fault.

`start` creates all resources and `close` removes them. Leftovers of an earlier run that crashed are removed first.
"""

import os
import shutil
import subprocess
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Final

from tests.support.cluster import capabilities, disks, namespaces
from tests.support.cluster.base import ClusterBase
from tests.support.cluster.capabilities import Capability
from tests.support.cluster.disks import Disk, ImageDisk, PlainDisk
from tests.support.cluster.leadership import Leadership, NodeLog, leaderships
from tests.support.cluster.link_faults import LinkFaults
from tests.support.cluster.namespaces import Loopback, Network
from tests.support.cluster.node import Node, NodeSettings
from tests.support.servers.log_reader import WaitError

NODES: Final = ("a", "b", "c")

REPLACE_AFTER_S: Final = 2.0
"""A node with damaged files is replaced by an empty one if it exits within this many seconds of starting."""

HEAL_RESTARTS: Final = 3
"""The number of times that `heal` restarts a node that exits by itself."""


class Cluster(ClusterBase[Node]):
    """Nodes that each have their own network namespace, nats-server and disk, so that faults can hit them.

    With `beside`, this is a second cluster group on the machines of that cluster, which must be started before this one
    and closed after it. `own_disks` replace the disks that the nodes of these names would get.
    """

    def __init__(
        self,
        names: Sequence[str] = NODES,
        settings: NodeSettings | None = None,
        *,
        beside: Cluster | None = None,
        own_disks: Mapping[str, Disk] | None = None,
    ) -> None:
        self.settings = settings or NodeSettings(clustered=len(names) > 1)
        self._own_disks = own_disks or {}
        self.directory = disks.run_directory()
        self.wall_offset_ns = time.time_ns() - time.monotonic_ns()
        self.network: Network | Loopback
        self.links: LinkFaults | None = None
        """The link fault injector, or None if this machine cannot partition (see `capabilities.missing`)."""
        self.nodes = {}
        if beside is not None:
            self.network, self.links = beside.network, beside.links
            self.nodes = {name: self._make_node(name, beside=node) for name, node in beside.nodes.items()}
            return
        missing = capabilities.missing()
        disks.remove_leftovers()
        if Capability.NAMESPACES in missing:
            self.network = Loopback(names)
        else:
            namespaces.remove_leftovers()
            self.network = network = Network(names)
            if Capability.FIREWALL not in missing:
                self.links = LinkFaults(network)
        try:
            for name in names:
                self.nodes[name] = self._make_node(name)
        except BaseException:
            self.close()
            raise

    @property
    def urls(self) -> tuple[str, ...]:
        """The NATS URLs for clients, one for each node."""
        return tuple(node.place.url for node in self.nodes.values())

    @property
    def kills(self) -> int:
        """The number of abrupt node deaths so far."""
        return sum(node.kills for node in self.nodes.values())

    def start(self) -> None:
        """Start all nats-servers, and then all streaming servers."""
        for node in self.nodes.values():
            if not node.nats.is_running:
                node.start_nats()
        for node in self.nodes.values():
            node.spawn()
        for node in self.nodes.values():
            node.wait_started()

    def close(self) -> None:
        """Stop every process and remove all created resources."""
        for node in self.nodes.values():
            node.close()
        self.network.close()
        shutil.rmtree(self.directory, ignore_errors=True)

    def leaderships(self) -> list[Leadership]:
        """Return every period of leadership so far, according to the logs."""
        for node in self.nodes.values():
            node.server.collect()
        now_ns = time.monotonic_ns()
        offset_ns = None if self.settings.is_clock_faked else self.wall_offset_ns
        return [
            one
            for name, node in self.nodes.items()
            for one in leaderships(
                name,
                NodeLog(node.server.records, node.server.runs, node.server.pauses),
                now_ns=now_ns,
                wall_offset_ns=offset_ns,
            )
        ]

    # ---- injecting and healing faults

    def power_cut(self, nodes: Sequence[Node]) -> None:
        """Cut and restore the power of these nodes simultaneously. Their processes are not restarted."""
        for node in nodes:
            for one in node.machine:
                one.kills += one.server.is_running
                one.server.expect_end()  # a failed write may make it exit first
            node.disk.cut_power()
        for node in nodes:
            for one in node.machine:
                one.end()
            node.nats.kill()
        for node in nodes:
            node.disk.restore_power()

    def heal(self) -> list[str]:
        """Undo every fault and start all stopped nodes. Return one line for each additional repair that was needed.

        A node with damaged files that does not start is replaced by an empty one, as an operator would do. Raises
        WaitError if an undamaged node does not stay up.
        """
        if self.links is not None:
            self.links.heal()
        done = []
        for node in self.nodes.values():
            node.disk.free()
            node.call_faults.detach()
            node.nats.resume()
            node.server.resume()
            if self.settings.is_clock_faked:
                node.set_clock(0)
            if not node.nats.is_running:
                node.start_nats()
        for node in self.nodes.values():
            done += self._raise_up(node)
        return done

    def unexpected_ends(self) -> list[str]:
        """Describe each process that exited although neither the test nor a fault stopped it."""
        for node in self.nodes.values():
            node.server.collect()
            node.nats.collect()
        return [
            f"{process.name} ended by itself with status {run.status}: {self._last_words(process.log.splitlines())}"
            for node in self.nodes.values()
            for process in (node.server, node.nats)
            for run in process.runs
            if run.ended_ns is not None and not run.is_expected_end
        ]

    def _raise_up(self, node: Node) -> list[str]:
        done: list[str] = []
        for _ in range(HEAL_RESTARTS):
            if node.server.is_running:
                break
            node.server.collect()
            try:
                node.start()
            except WaitError:
                if not node.is_damaged:
                    raise
            if node.is_damaged:
                with suppress(subprocess.TimeoutExpired):
                    node.server.wait_end(REPLACE_AFTER_S)
                    node.empty()
                    done.append(f"{node.name} did not start with damaged files and was replaced by an empty node")
        else:
            raise WaitError(f"{node.server.name} does not stay up in {HEAL_RESTARTS} starts", node.server.log)
        return done

    def _make_node(self, name: str, *, beside: Node | None = None) -> Node:
        return Node(
            self.network.places[name],
            list(self.network.places.values()),
            disk=self._make_disk(name) if beside is None else beside.disk,
            directory=self.directory,
            settings=self.settings,
            beside=beside,
        )

    def _make_disk(self, name: str) -> Disk:
        if name in self._own_disks:
            return self._own_disks[name]
        directory = self.directory / name
        return PlainDisk(directory) if Capability.IMAGE_DISKS in capabilities.missing() else ImageDisk(directory)

    @staticmethod
    def _last_words(texts: Sequence[str]) -> str:
        return next(
            (text for text in reversed(texts) if "[FTL]" in text or "[ERR]" in text), os.linesep.join(texts[-2:])
        )
