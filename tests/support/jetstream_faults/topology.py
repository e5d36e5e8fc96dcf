"""The NATS servers of the JetStream fault test, and the faults that can be injected into them."""

import json
import shutil
import urllib.request
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any, Final

from tests.support.network.nats_process import NatsProcess
from tests.support.network.ports import HOST, free_port
from tests.support.network.tcp_line import TcpLine
from tests.support.servers.log_reader import WaitError
from tests.support.servers.processes import wait_until

TOPOLOGIES: Final = ("leaf", "cluster")

MAX_PAYLOAD: Final = 128 * 1024
"""The `max_payload` of every NATS server. It is low so that messages near it are cheap."""

FORMATION_S: Final = 15.0
"""Time after which a new cluster without a leader is abandoned, in seconds."""

TIMEOUT_S: Final = 120.0


class Topology:
    """The NATS server `front`, which the streaming server and its clients use, and the `nodes` that run JetStream.

    With `leaf`, the front is a leaf node of the only node, its hub. With `cluster`, three nodes replicate the streams,
    and the streaming server connects to them itself. Either way, it reaches JetStream only through `links`.
    """

    def __init__(self, kind: str, binary: str, directory: Path, stack: ExitStack) -> None:
        self.is_cluster = kind == "cluster"
        self._binary, self._stack = binary, stack
        self._live, self._saved = directory / "jetstream", directory / "jetstream-saved"
        self._monitoring_ports: list[int] = []
        self.routes: list[TcpLine] = []
        if self.is_cluster:
            ports = [free_port() for _ in range(3)]
            self.routes = [stack.enter_context(TcpLine(port)) for port in ports]
            self.nodes = [self._cluster_node(index, port) for index, port in enumerate(ports)]
            self.links = [stack.enter_context(TcpLine(node.port)) for node in self.nodes]
            self.front = self._process("front", "")
            self.settings = f"replicas: 3, url: {_urls(self.links)}"
            """The keys of the streaming server's `jetstream` section that lead to the nodes."""
        else:
            port = free_port()
            self.nodes = [self._node("hub", f'leafnodes {{ listen: "{HOST}:{port}" }}', ", domain: hub")]
            self.links = [stack.enter_context(TcpLine(port))]
            self.front = self._process("front", f"leafnodes {{ remotes: [{{ urls: {_urls(self.links)} }}] }}")
            self.settings = "domain: hub"

    def _cluster_node(self, index: int, port: int) -> NatsProcess:
        routes = _urls(self.routes)  # including its own, because NATS takes their number as the size of the cluster
        # Neither the other nodes nor the streaming server may learn an address that bypasses the lines.
        addresses = f'listen: "{HOST}:{port}", advertise: "{HOST}:{self.routes[index].entrance}", no_advertise: true'
        return self._node(f"node-{index}", f"cluster {{ name: test, {addresses}, routes: {routes} }}")

    def _node(self, name: str, configuration: str, domain: str = "") -> NatsProcess:
        self._monitoring_ports.append(port := free_port())
        storage = f"jetstream {{ store_dir: {json.dumps(str(self._live / name))}, max_file_store: 100GB{domain} }}"
        return self._process(name, f'http: "{HOST}:{port}"\n{storage}\n{configuration}')

    def _process(self, name: str, configuration: str) -> NatsProcess:
        text = f"server_name: {name}\nmax_payload: {MAX_PAYLOAD}\n{configuration}\n"
        process = NatsProcess(configuration=text, binary=self._binary)
        process.name = name
        self._stack.callback(process.kill)
        return process

    def form(self) -> bool:
        """Start all servers without data. Return whether JetStream soon has a leader that knows every node.

        The first election of a NATS 2.10 cluster sometimes never ends, or leaves a node out for good.
        """
        self.kill_nodes()
        shutil.rmtree(self._live, ignore_errors=True)
        self.start()
        with suppress(WaitError):
            wait_until(self._is_formed, "the NATS cluster has formed", timeout_s=FORMATION_S)
            return True
        return False

    def _is_formed(self) -> bool:
        if not self.is_cluster:
            return True
        for node, port in zip(self.nodes, self._monitoring_ports, strict=True):
            view = _jetstream_page(port).get("meta_cluster", {})
            if view.get("leader") == node.name:
                return sum(one["current"] for one in view.get("replicas", ())) == len(self.nodes) - 1
        return False

    def start(self) -> None:
        """Start the NATS servers that are not running."""
        for process in (*self.nodes, self.front):
            if not process.is_running:
                process.start()

    def kill_nodes(self) -> None:
        """Kill all nodes, without giving any of them time to react to the loss of another."""
        for node in self.nodes:
            node.pause()
        for node in self.nodes:
            node.kill()

    def save_directory(self) -> None:
        """Copy JetStream's files as a power cut would leave them if they had all been fsynced."""
        shutil.rmtree(self._saved, ignore_errors=True)
        for node in self.nodes:
            node.pause()
        wait_until(lambda: all(_is_stopped(node.pid) for node in self.nodes), "the nodes are paused")
        shutil.copytree(self._live, self._saved)
        for node in self.nodes:
            node.resume()

    def roll_back(self) -> None:
        """Kill the nodes, and restart them with the files that `save_directory` copied."""
        self.kill_nodes()
        shutil.rmtree(self._live)
        shutil.copytree(self._saved, self._live)
        self.start()

    def disagreement(self) -> str:
        """Describe how the nodes' replicas of the streams differ, or return "" if they do not."""
        states = [_stream_states(port) for port in self._monitoring_ports]
        return "" if all(state == states[0] for state in states) else str(states)


def _urls(lines: Sequence[TcpLine]) -> str:
    return json.dumps([f"nats://{HOST}:{line.entrance}" for line in lines])


def _is_stopped(pid: int) -> bool:
    """Return whether every thread of a process has obeyed SIGSTOP."""
    with suppress(FileNotFoundError, ProcessLookupError):  # a thread has just exited
        return all(") T " in path.read_text() for path in Path(f"/proc/{pid}/task").glob("*/stat"))
    return False


def _jetstream_page(port: int) -> dict[str, Any]:
    with urllib.request.urlopen(f"http://{HOST}:{port}/jsz?streams=true", timeout=TIMEOUT_S) as answer:
        return dict(json.load(answer))


def _stream_states(port: int) -> dict[str, tuple[int, int]]:
    """Return the number of messages and the last sequence of each stream replica on one node."""
    accounts = _jetstream_page(port).get("account_details", ())
    streams = (stream for account in accounts for stream in account.get("stream_detail", ()))
    return {stream["name"]: (stream["state"]["messages"], stream["state"]["last_seq"]) for stream in streams}
