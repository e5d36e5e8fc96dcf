"""Creates a private network for each run: a bridge in one namespace, and one namespace per node on a veth pair.

No interface, address or open port is visible on the host. Names contain the PID of the creating process, so that the
next run can find and remove the leftovers of a run that crashed.
"""

import ctypes
import itertools
import os
import select
import signal
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from types import TracebackType
from typing import Final, Self

from tests.support.cluster.commands import NAME_PREFIX, TIMEOUT_S, CommandError, is_alive, maker_of, run
from tests.support.network.ports import HOST, free_port
from tests.support.servers.pidfd import pidfd_open

NAMESPACE_DIRECTORY: Final = Path("/run/netns")
"""The directory in which `ip netns` keeps its names."""

SUBNET: Final = "10.77.0"
"""The first three octets of all addresses, which exist only inside the namespaces."""

CLIENTS: Final = "clients"
"""The name of the bridge's namespace, from which clients reach every node."""

CLIENT_PORT: Final = 4222
ROUTE_PORT: Final = 6222
DEVICE: Final = "eth0"
"""The name of a node's network interface."""

BRIDGE: Final = "bridge"
"""The name of the bridge that joins the nodes' links, in the clients' namespace."""

CLONE_NEWNET: Final = 0x40000000
"""The setns flag for a network namespace, from sched.h."""

_runs = itertools.count(1)


@dataclass(frozen=True, slots=True)
class Place:
    """The network namespace and addresses of one node. `namespace` is empty if the node runs on the host."""

    node: str
    namespace: str
    host: str
    client_port: int
    route_port: int

    @property
    def url(self) -> str:
        """The NATS URL for clients and for the node's own streaming server."""
        return f"nats://{self.host}:{self.client_port}"

    @property
    def prefix(self) -> tuple[str, ...]:
        """The prefix that runs a command in this place. The command keeps its PID and sees the host's mounts."""
        return entering(self.namespace)


class Loopback:
    """The fallback network without namespaces. All nodes use the loopback address, and links cannot be broken."""

    def __init__(self, nodes: Sequence[str]) -> None:
        self.places = {node: Place(node, "", HOST, free_port(), free_port()) for node in nodes}
        self.clients_namespace = ""

    def close(self) -> None:
        """Do nothing, because no resources were created."""


class Network:
    """The network namespaces of one run. `close` removes them, and kills every process that is still in them."""

    def __init__(self, nodes: Sequence[str]) -> None:
        self._base = f"{NAME_PREFIX}-{os.getpid()}-{next(_runs)}"
        self.clients_namespace = f"{self._base}-{CLIENTS}"
        self.places = {
            node: Place(node, f"{self._base}-{node}", f"{SUBNET}.{number}", CLIENT_PORT, ROUTE_PORT)
            for number, node in enumerate(nodes, start=1)
        }
        self.addresses = {CLIENTS: f"{SUBNET}.254"} | {node: place.host for node, place in self.places.items()}
        try:
            self._make_bridge()
            for place in self.places.values():
                self._make_node(place)
        except BaseException:
            self.close()
            raise

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def close(self) -> None:
        """Kill the processes left in the namespaces, and remove the namespaces with their interfaces."""
        for name in (*(place.namespace for place in self.places.values()), self.clients_namespace):
            remove_namespace(name)

    def namespace_of(self, node: str) -> str:
        return self.clients_namespace if node == CLIENTS else self.places[node].namespace

    def port_of(self, node: str) -> str:
        """Return the name of the interface in the clients' namespace that leads to a node."""
        assert node in self.places, node
        return f"to-{node}"

    def _make_bridge(self) -> None:
        run("ip", "netns", "add", self.clients_namespace)
        inside = ("ip", "-n", self.clients_namespace)
        run(*inside, "link", "add", BRIDGE, "type", "bridge")
        run(*inside, "addr", "add", f"{self.addresses[CLIENTS]}/24", "dev", BRIDGE)
        run(*inside, "link", "set", BRIDGE, "up")
        run(*inside, "link", "set", "lo", "up")

    def _make_node(self, place: Place) -> None:
        port = self.port_of(place.node)
        run("ip", "netns", "add", place.namespace)
        bridge = ("ip", "-n", self.clients_namespace)
        pair = ("type", "veth", "peer", "name", DEVICE, "netns", place.namespace)
        run(*bridge, "link", "add", port, *pair)
        run(*bridge, "link", "set", port, "master", BRIDGE, "up")
        inside = ("ip", "-n", place.namespace)
        run(*inside, "addr", "add", f"{place.host}/24", "dev", DEVICE)
        run(*inside, "link", "set", DEVICE, "up")
        run(*inside, "link", "set", "lo", "up")


def entering(namespace: str) -> tuple[str, ...]:
    """Return the prefix that runs a command in a namespace. `ip netns exec` would also copy the mounts."""
    return ("nsenter", f"--net={NAMESPACE_DIRECTORY / namespace}") if namespace else ()


def enter_namespace(namespace: str) -> None:
    """Move the calling thread, and no other, into a namespace, in which its new sockets are then created."""
    library = ctypes.CDLL(None, use_errno=True)
    descriptor = os.open(NAMESPACE_DIRECTORY / namespace, os.O_RDONLY)
    try:
        if library.setns(descriptor, CLONE_NEWNET):
            raise OSError(ctypes.get_errno(), f"setns: {namespace}")
    finally:
        os.close(descriptor)


def remove_namespace(name: str) -> None:
    """Kill the processes in one of the harness's namespaces and remove it. A missing namespace is not an error.

    Another run may be removing the same leftover at the same time, so any step may already have been done.
    """
    assert maker_of(name) is not None, name
    path = NAMESPACE_DIRECTORY / name
    with suppress(CommandError):  # a crash may have left the name without a namespace
        for pid in run("ip", "netns", "pids", name).split():
            if int(pid) != os.getpid():
                _kill(int(pid))
    try:
        run("ip", "netns", "del", name)
    except CommandError:
        if path.exists():
            raise


def _kill(pid: int) -> None:
    """Kill a process, which need not be a child, with SIGKILL, and wait until it has exited."""
    with suppress(ProcessLookupError):
        descriptor = pidfd_open(pid)
        try:
            os.kill(pid, signal.SIGKILL)
            select.select([descriptor], [], [], TIMEOUT_S)
        finally:
            os.close(descriptor)


def remove_leftovers() -> list[str]:
    """Remove the namespaces whose creator has exited, including their processes, and return their names."""
    if not NAMESPACE_DIRECTORY.is_dir():
        return []
    gone = [
        entry.name
        for entry in NAMESPACE_DIRECTORY.iterdir()
        if (maker := maker_of(entry.name)) is not None and not is_alive(maker)
    ]
    for name in gone:
        remove_namespace(name)
    return gone
