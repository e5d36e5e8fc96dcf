"""Runs the nodes of a streaming server or of JetStream on test hosts, behind one interface."""

import json
import os
import time
from abc import ABC, abstractmethod
from collections.abc import Mapping
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Final

from benchmarks import service
from benchmarks.cold_rows import QUIET, TIMEOUT_S, Build
from benchmarks.loads import Load, Row, Target, Traffic
from benchmarks.systems import CLUSTER_ID, NATS_CONFIGURATION, STREAM, UNLIMITED, cluster_section, jetstream_request
from tests.support.clients.load_programs import GeneratorError
from tests.support.cluster import leadership
from tests.support.disks.hosts import Host
from tests.support.monitoring.pages import fetch, page
from tests.support.network.nats_process import NatsProcess, nats_server_binary
from tests.support.network.ports import HOST, free_port
from tests.support.servers.processes import LoggedProcess, wait_until
from tests.support.stores.cold_stores import AGE_NS, PAYLOAD, PREFIX, Contents, Period, add_messages

DATA: Final = "node"
"""The directory on a host that has all of its node's data."""

ACK_WAIT_S: Final = 30.0
"""The default of the client libraries."""


class NodeExitError(Exception):
    """A node has exited by itself, for example because it has exceeded its memory limit."""


class Cluster(ABC):
    """One node on each host, by name. A single node is a standalone server. `stack` kills the processes."""

    ELECTED_TEXT: str
    READY_PATH: str

    def __init__(self, hosts: Mapping[str, Host], stack: ExitStack) -> None:
        self.hosts = hosts
        self.nodes = {name: LoggedProcess(name) for name in hosts}
        self._monitoring = {name: free_port() for name in hosts}
        for node in self.nodes.values():
            stack.callback(node.kill)

    def start(self) -> None:
        for name in self.nodes:
            self.spawn(name)
        self.wait_ready()

    def form(self) -> None:
        """Start the nodes for the first time, and wait until they accept messages."""
        self.start()
        self.leader()

    def wait_ready(self) -> None:
        wait_until(lambda: all(map(self.is_ready, self.nodes)), "readiness", *self.nodes.values(), timeout_s=TIMEOUT_S)

    def stop(self) -> None:
        for node in self.nodes.values():
            node.stop()

    def is_ready(self, name: str) -> bool:
        """Return the result of a node's readiness probe. Raises NodeExitError unless all nodes are running."""
        for node in self.nodes.values():
            if not node.is_running:
                raise NodeExitError(f"node {node.name} has exited with status {node.wait_end()}: {node.lines[-3:]}")
        return bool(self._document(name, self.READY_PATH))

    def elections(self) -> int:
        return sum(node.log.count(self.ELECTED_TEXT) for node in self.nodes.values())

    def leader(self) -> str:
        if len(self.nodes) == 1:
            return next(iter(self.nodes))
        wait_until(lambda: any(map(self._leads, self.nodes)), "a leader", *self.nodes.values())
        return next(filter(self._leads, self.nodes))

    def _document(self, name: str, path: str) -> Row:
        """Return the document of a monitoring endpoint, or an empty one if the request fails."""
        with suppress(OSError):
            reply = fetch(f"http://{HOST}:{self._monitoring[name]}{path}")
            if reply.status == 200:
                return dict(json.loads(reply.text))
        return {}

    @abstractmethod
    def spawn(self, name: str) -> None: ...

    @abstractmethod
    def fill(self, contents: Contents) -> None:
        """Form the cluster, store the old messages on every node, and leave the nodes stopped."""

    @abstractmethod
    def target(self) -> Target: ...

    @abstractmethod
    def publisher(self) -> service.Publisher: ...

    @abstractmethod
    def position(self, name: str) -> int:
        """Return the sequence of the service's newest message on a node, or 0 if it is unknown."""

    @abstractmethod
    def count(self, channel: str) -> int:
        """Return the number of messages in a channel."""

    @abstractmethod
    def store_files(self, name: str) -> list[Path]:
        """Return the files and directories of a node's store, without its journal or Raft log."""

    @abstractmethod
    def received_bytes(self, name: str) -> int:
        """Return the size of the NATS messages that the most recently started node has received."""

    @abstractmethod
    def _leads(self, name: str) -> bool: ...


class StreamingCluster(Cluster):
    """The nodes share a NATS server outside their hosts. A change of `options` applies from their next start."""

    ELECTED_TEXT = leadership.BECAME_TEXT
    READY_PATH = "/healthz?kind=ready&leader=1"

    def __init__(self, build: Build, hosts: Mapping[str, Host], stack: ExitStack) -> None:
        self.options: list[str] = [*QUIET]
        self._server = build.server
        self._nats_monitoring = f"{HOST}:{free_port()}"
        configuration = f'{NATS_CONFIGURATION}http: "{self._nats_monitoring}"\n'
        self._nats = stack.enter_context(NatsProcess(configuration=configuration))
        self._earlier_connections: set[int] = set()
        super().__init__(hosts, stack)

    def spawn(self, name: str) -> None:
        self._earlier_connections = set(self._sent_by_connection())
        host = self.hosts[name]
        home = host.directory / DATA
        words = ["-a", HOST, "-m", str(self._monitoring[name]), "-ns", self._nats.url, "-hbi", "1h", *UNLIMITED]
        words += ["-st", "FILE", "-dir", str(home / "data"), *self.options]
        if len(self.nodes) > 1:
            words += ["-clustered", "-cluster_node_id", name, "-cluster_peers", ",".join(self.nodes)]
            words += ["-cluster_log_path", str(home / "log")]
        environment = {**os.environ, **self._server.environment}
        self.nodes[name].execute(host.command(*self._server.command, *words), environment=environment)

    def fill(self, contents: Contents) -> None:
        self.form()
        time.sleep(1)  # The followers apply the entry that initialises the store.
        self.stop()
        period = Period(time.time_ns() - AGE_NS, time.time_ns())
        for host in self.hosts.values():
            add_messages(host.directory / DATA / "data", contents, period)
            host.reboot()

    def target(self) -> Target:
        return Target(self._nats.port, CLUSTER_ID)

    def publisher(self) -> service.Publisher:
        return service.stan_publisher(self._nats.url, ACK_WAIT_S)

    def position(self, name: str) -> int:
        return int(self._document(name, f"/streaming/channelsz?channel={service.CHANNEL}").get("last_seq", 0))

    def count(self, channel: str) -> int:
        return int(self._document(self.leader(), f"/streaming/channelsz?channel={channel}")["msgs"])

    def store_files(self, name: str) -> list[Path]:
        return [path for path in (self.hosts[name].directory / DATA / "data").rglob("*") if "journal" not in path.parts]

    def received_bytes(self, _name: str) -> int:
        return sum(size for cid, size in self._sent_by_connection().items() if cid not in self._earlier_connections)

    def _sent_by_connection(self) -> dict[int, int]:
        connections = page(f"http://{self._nats_monitoring}/connz?state=all")["connections"]
        return {one["cid"]: one["out_bytes"] for one in connections}

    def _leads(self, name: str) -> bool:
        return leadership.serving_since_ns(self.nodes[name].latest_records) is not None


class OriginalCluster(StreamingCluster):
    """The original has no readiness probe, and `fill` cannot write its store."""

    READY_PATH = "/streaming/serverz"

    def __init__(self, build: Build, hosts: Mapping[str, Host], stack: ExitStack) -> None:
        super().__init__(build, hosts, stack)
        self.options.clear()

    def is_ready(self, name: str) -> bool:
        return super().is_ready(name) and any(map(self._leads, self.nodes))


class JetStreamCluster(Cluster):
    """One stream with a replica on each node and the default fsync interval. Clients connect to its leader."""

    ELECTED_TEXT = "new stream leader"
    READY_PATH = "/healthz"

    def __init__(self, hosts: Mapping[str, Host], stack: ExitStack) -> None:
        super().__init__(hosts, stack)
        self._ports = {name: free_port() for name in hosts}
        self._routes = {name: free_port() for name in hosts}

    def spawn(self, name: str) -> None:
        host = self.hosts[name]
        file = host.directory / "nats.conf"
        file.write_text(
            f'{NATS_CONFIGURATION}server_name: "{name}"\n'
            f'listen: "{HOST}:{self._ports[name]}"\nhttp: "{HOST}:{self._monitoring[name]}"\n'
            f'jetstream {{ store_dir: "{host.directory / DATA}", max_file_store: 1TB }}\n'
            + (cluster_section(self._routes[name], list(self._routes.values())) if len(self.nodes) > 1 else "")
        )
        memory_bytes = int((host.cgroups["memory"] / "memory.limit_in_bytes").read_text())
        environment = os.environ | {"GOMEMLIMIT": str(memory_bytes * 3 // 4)}  # Go does not read the cgroup's limit.
        self.nodes[name].execute(host.command(nats_server_binary(), "-c", str(file)), environment=environment)

    def form(self) -> None:
        def is_created() -> bool:
            stream = {"name": STREAM, "subjects": [f"{STREAM}.>"], "storage": "file", "num_replicas": len(self.nodes)}
            with suppress(GeneratorError):
                return bool(jetstream_request(self._ports["a"], f"STREAM.CREATE.{STREAM}", stream, timeout_s=1))
            return False

        self.start()
        wait_until(is_created, "the stream", *self.nodes.values())

    def fill(self, contents: Contents) -> None:
        self.form()
        count = contents.channels * contents.count
        load = Load(len(PAYLOAD), len(PAYLOAD), window=500, channels=contents.channels, in_turn=True)
        with Traffic(self.target(), load, f"{STREAM}.{PREFIX}") as traffic:
            traffic.send(count=count)
        wait_until(lambda: min(map(self.position, self.nodes)) == count, "full replicas", timeout_s=TIMEOUT_S)
        os.sync()  # Otherwise the shutdown could time out.
        self.stop()

    def target(self) -> Target:
        return Target(self._ports[self.leader()])

    def publisher(self) -> service.Publisher:
        return service.jetstream_publisher(f"nats://{HOST}:{self.target().port}", ACK_WAIT_S)

    def position(self, name: str) -> int:
        return int(self._stream(name).get("state", {}).get("last_seq", 0))

    def count(self, channel: str) -> int:
        info = jetstream_request(self.target().port, f"STREAM.INFO.{STREAM}", {"subjects_filter": channel})
        return int(info["state"]["subjects"][channel])

    def store_files(self, name: str) -> list[Path]:
        return list((self.hosts[name].directory / DATA / "jetstream" / "$G").rglob("*"))

    def received_bytes(self, name: str) -> int:
        return int(self._document(name, "/varz")["in_bytes"])

    def _leads(self, name: str) -> bool:
        return bool(self._stream(name).get("cluster", {}).get("leader") == name)

    def _stream(self, name: str) -> Row:
        accounts = self._document(name, "/jsz?streams=1").get("account_details", ())
        return next((stream for account in accounts for stream in account.get("stream_detail", ())), {})
