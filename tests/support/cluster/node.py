"""One node as in production: its own nats-server, a streaming server that uses it, and a disk for its data.

The nats-servers of all nodes are joined by routes. The streaming server keeps its data (`-dir`) and its journal
(`-cluster_log_path`) on the node's disk, and both survive restarts unless a fault removes them. Nodes of several
cluster groups can share a machine, including its nats-server and disk.
"""

import os
import shutil
import struct
import sys
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from server.nats.embedded.binary import find
from tests.support.clients.builds import shared_library
from tests.support.cluster import churn, leadership
from tests.support.cluster.call_faults import CallFaults
from tests.support.cluster.disks import Disk
from tests.support.cluster.namespaces import Place
from tests.support.servers.processes import LoggedProcess

REPOSITORY: Final = Path(__file__).resolve().parents[3]

NATS_READY_TEXT: Final = "Server is ready"
STARTED_TEXT: Final = "Message store is"
"""The log line that shows that the store is open (O208). It is the last startup line of a follower (O424)."""

SIGTERM_STATUS: Final = 143
"""The exit status of a graceful shutdown by SIGTERM (O225)."""

ROUTE_PING_S: Final = 2
"""A route that is unresponsive for twice this many seconds is reconnected. Otherwise TCP backoff would delay it."""

DATA: Final = "data"
LOG: Final = "log"


@dataclass(frozen=True, slots=True)
class NodeSettings:
    """The settings that all nodes of a cluster share. Without `clustered`, the single node is a standalone server."""

    cluster_id: str = "test-cluster"
    clustered: bool = True
    options: tuple[str, ...] = ()
    """Additional arguments for the streaming server."""
    is_clock_faked: bool = False
    """Whether the streaming servers get their wall clock from wall_clock.c."""
    group: str = ""
    """The name of the cluster group, if several clusters share the cluster ID."""
    channels: tuple[str, ...] = ()
    """The channels of the cluster group."""
    has_churn: bool = False
    """Whether the store is compacted as often as `churn` allows."""
    speeds: tuple[str, ...] = ()
    """The paths that are forced, although the server would choose them by measured time."""


class Node:
    """A node's processes and files. `peers` are the places of all nodes, including this one.

    `beside` is a node of another cluster group on the same machine.
    """

    def __init__(
        self,
        place: Place,
        peers: Sequence[Place],
        *,
        disk: Disk,
        directory: Path,
        settings: NodeSettings,
        beside: Node | None = None,
    ) -> None:
        self.name = place.node
        self.node_id = place.node
        """The `-cluster_node_id`, which equals `name` until disks are swapped."""
        self.place = place
        self.disk = disk
        self.settings = settings
        self.suffix = f"-{settings.group}" if settings.group else ""
        """The suffix for names that must differ between the nodes of one machine."""
        self.nats = LoggedProcess(f"nats-{self.name}") if beside is None else beside.nats
        self.server = LoggedProcess(f"server-{self.name}{self.suffix}")
        self.machine: list[Node] = [] if beside is None else beside.machine
        """The nodes that share nats-server and disk, this one included."""
        self.machine.append(self)
        self.call_faults = CallFaults()
        self.is_damaged = False
        """Whether the node's files were damaged, so that it may refuse to start and be replaced by an empty node."""
        self.kills = 0
        """The number of abrupt deaths: kill -9 and power cuts."""
        self._peers = [peer for peer in peers if peer.node != self.name]
        self._names = [peer.node for peer in peers]
        self._nats_file = directory / f"nats-{self.name}.conf"
        self._clock_file = directory / f"clock-{self.name}"
        self._channels_file = directory / f"channels-{self.name}{self.suffix}.conf"

    @property
    def leads_in(self) -> int:
        """The term in which this node leads, or 0. A paused leader still counts, so that further faults can hit it."""
        return leadership.leads_in(self.server.lines) if self.server.is_running else 0

    @property
    def data_directory(self) -> Path:
        return self.disk.path / f"{DATA}{self.suffix}"

    @property
    def log_directory(self) -> Path:
        """The directory of the journal: `-cluster_log_path`, or the data directory of a standalone server."""
        return self.disk.path / f"{LOG}{self.suffix}" if self.settings.clustered else self.data_directory

    @property
    def directories(self) -> tuple[Path, ...]:
        """All directories in which the node stores data."""
        return (self.data_directory, self.log_directory) if self.settings.clustered else (self.data_directory,)

    # ---- the nats-server

    def start_nats(self) -> None:
        """Start the node's nats-server, and wait until it accepts clients."""
        self._nats_file.write_text(self._nats_configuration())
        self.nats.execute(
            [*self.place.prefix, str(find()), "-c", str(self._nats_file)], directory=self._nats_file.parent
        )
        self.nats.wait_for_log(NATS_READY_TEXT)

    def _nats_configuration(self) -> str:
        place = self.place
        routes = "".join(f'    "nats://{peer.host}:{peer.route_port}"\n' for peer in self._peers)
        address = "0.0.0.0" if place.namespace else place.host  # the C programs connect to loopback
        return (
            f'server_name: "{self.name}"\n'
            f'listen: "{address}:{place.client_port}"\n'
            "cluster {\n"
            f'  name: "{self.settings.cluster_id}"\n'
            f'  listen: "{place.host}:{place.route_port}"\n'
            f'  ping_interval: "{ROUTE_PING_S}s"\n'
            "  ping_max: 2\n"
            "  no_advertise: true\n"
            f"  routes: [\n{routes}  ]\n"
            "}\n"
        )

    # ---- the streaming server

    def spawn(self) -> None:
        """Start the streaming server without waiting."""
        module, words = "server", self._words()
        if self.settings.speeds:
            module, words = "tests.support.clocks.speeds", [",".join(self.settings.speeds), *words]
        if self.settings.is_clock_faked:
            command = [*self.place.prefix, sys.executable, "-m", module, *words]
            self.server.execute(command, environment=self._environment(), directory=REPOSITORY)
        else:
            self.server.fork_server(words, namespace=self.place.namespace, module=module)
        if self.is_damaged:
            self.server.expect_end()

    def start(self) -> None:
        """Start the streaming server, and wait until it has opened its store. Raises WaitError."""
        self.spawn()
        self.wait_started()

    def wait_started(self) -> None:
        """Wait until the streaming server has opened its store. Raises WaitError."""
        self.server.wait_for_log(STARTED_TEXT)

    def kill(self) -> None:
        """Kill the streaming server with SIGKILL, and count the kill."""
        self.kills += self.server.is_running
        self.end()

    def end(self) -> None:
        """Kill a streaming server whose death has already been counted."""
        self.call_faults.detach()
        self.server.kill()

    def _words(self) -> list[str]:
        settings = self.settings
        words = ["-a", "127.0.0.1", "-ns", self.place.url]
        words += ["-cid", settings.cluster_id, "-st", "FILE", "-dir", str(self.data_directory)]
        if settings.clustered:
            words += ["-clustered", "-cluster_node_id", self.node_id, "-cluster_peers", ",".join(self._names)]
            words += ["-cluster_log_path", str(self.log_directory), "-cluster_raft_logging"]
        entries = [f'"{channel}": {{}}' for channel in settings.channels]
        if settings.has_churn:
            entries += churn.channel_entries(settings.group)
            words += churn.OPTIONS
        if entries or settings.group:
            block = f"partitioning: {bool(settings.group)}, store_limits {{ channels {{ {', '.join(entries)} }} }}"
            self._channels_file.write_text(f"streaming {{ {block} }}\n")
            words += ["-c", str(self._channels_file)]
        if settings.group:
            words += ["-cluster_group", settings.group, "-allow_data_requests"]
        return [*words, *settings.options]

    def _environment(self) -> dict[str, str]:
        """Return the process environment, with a wall clock that `set_clock` can shift."""
        if not self._clock_file.exists():
            self.set_clock(0)
        return os.environ | {
            "LD_PRELOAD": str(shared_library(Path(__file__).with_name("wall_clock.c"))),
            "WALL_CLOCK_OFFSET": str(self._clock_file),
        }

    def set_clock(self, offset_s: int) -> None:
        """Shift the streaming server's wall clock by `offset_s`. This requires `is_clock_faked`."""
        assert self.settings.is_clock_faked
        descriptor = os.open(self._clock_file, os.O_RDWR | os.O_CREAT)
        try:
            os.pwrite(descriptor, struct.pack("=q", offset_s), 0)  # in place: the server has it mapped
        finally:
            os.close(descriptor)

    # ---- its files

    def empty(self) -> None:
        """Delete all data of the stopped streaming server."""
        assert not self.server.is_running
        for directory in self.directories:
            shutil.rmtree(directory, ignore_errors=True)
        self.is_damaged = False

    def swap_directories(self, other: Node) -> None:
        """Swap the files, and therefore the node IDs, of two stopped nodes (O405)."""
        assert not self.server.is_running
        assert not other.server.is_running
        for mine, theirs in zip(self.directories, other.directories, strict=True):
            aside = mine.with_name(f"{mine.name}-aside")
            shutil.move(mine, aside)
            shutil.move(theirs, mine)
            shutil.move(aside, theirs)
        self.node_id, other.node_id = other.node_id, self.node_id
        self.is_damaged, other.is_damaged = other.is_damaged, self.is_damaged

    def close(self) -> None:
        """Kill both processes and remove the disk."""
        self.call_faults.detach()
        self.server.kill()
        self.nats.kill()
        self.disk.close()
