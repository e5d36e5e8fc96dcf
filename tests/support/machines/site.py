"""A site is a private network with guests and one NATS server, which runs on the host's kernel and never fails."""

import compileall
import os
import shutil
import socket
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from types import TracebackType
from typing import Final, Self

from tests.support.cluster.capabilities import Capability, missing
from tests.support.cluster.client_loop import ClientLoop
from tests.support.cluster.namespaces import CLIENT_PORT, CLIENTS, Network, enter_namespace, entering, remove_leftovers
from tests.support.machines.guest import KERNEL, Guest, GuestProcess
from tests.support.monitoring.pages import Reply, fetch
from tests.support.network import nats_process
from tests.support.servers.processes import LoggedProcess
from tests.support.servers.server_process import INTERPRETER, REPOSITORY

CLUSTER_ID: Final = "test-cluster"
MONITORING_PORT: Final = 8222

PACKAGES: Final = {
    KERNEL: "user-mode-linux",
    "modprobe": "kmod",
    "rpc.nfsd": "nfs-kernel-server",
    "mkfs.ext4": "e2fsprogs",
}
"""The Debian package for each program that guests need."""


def missing_prerequisite() -> str:
    """Return the reason why this machine cannot run guests, or an empty string."""
    if os.geteuid() != 0:
        return "guests need root"
    if packages := [package for program, package in PACKAGES.items() if not shutil.which(program)]:
        return f"guests need the Debian packages {', '.join(packages)}: run tools/setup all"
    if not Path("/dev/net/tun").exists():
        return "guests need /dev/net/tun"
    return missing().get(Capability.NAMESPACES, "")


class Site:
    """A private network of virtual machines. On exit they are switched off, and their files stay in `directory`."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.guests: list[Guest] = []
        self.nats = LoggedProcess("nats")
        remove_leftovers()
        for package in ("server", "raft", "store", "stan_common"):  # guests cannot write bytecode themselves
            compileall.compile_dir(REPOSITORY / package, quiet=1)
        with ExitStack() as stack:
            network = stack.enter_context(Network(()))
            self._namespace, address = network.clients_namespace, network.addresses[CLIENTS]
            self.nats_url = f"nats://{address}:{CLIENT_PORT}"
            self._inside = ThreadPoolExecutor(initializer=enter_namespace, initargs=(self._namespace,))
            stack.enter_context(self._inside)
            stack.callback(self._write_logs)
            stack.callback(self.nats.kill)
            nats = (nats_process.nats_server_binary(), "-a", address, "-p", str(CLIENT_PORT))
            self.nats.execute((*entering(self._namespace), *nats))
            self.nats.wait_for_log(nats_process.READY_TEXT)
            self.clients = ClientLoop(self._namespace)
            stack.callback(self.clients.close)
            self._cleanup = stack.pop_all()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._cleanup.close()

    def add(self, count: int, *, memory_mb: int = 512) -> list[Guest]:
        """Create guests, and boot them at the same time."""
        first = len(self.guests)
        for number in range(first + 1, first + count + 1):
            guest = Guest(number, memory_mb, self.directory, self._namespace, self._new_socket)
            self.guests.append(guest)
            self._cleanup.callback(guest.power_off)
            guest.power_on()
        for guest in self.guests[first:]:
            guest.wait_booted()
        return self.guests[first:]

    def spawn_server(self, guest: Guest, *options: str, prefix: Sequence[str] = ()) -> GuestProcess:
        """Start the streaming server of this checkout without waiting for it. `prefix` is a command that runs it."""
        common = ("-cid", CLUSTER_ID, "-ns", self.nats_url, "-m", str(MONITORING_PORT), "-st", "FILE")
        return guest.spawn(*prefix, *INTERPRETER, *common, *options)

    def fetch(self, guest: Guest, path: str) -> Reply:
        """Query a monitoring endpoint of the guest's server."""
        return self._inside.submit(fetch, f"http://{guest.address}:{MONITORING_PORT}{path}").result()

    def _new_socket(self) -> socket.socket:
        return self._inside.submit(socket.socket).result()

    def _write_logs(self) -> None:
        """Write one log for each guest. Times are monotonic seconds of the host."""
        for guest in self.guests:
            records = [line for source in (guest.kernel, *guest.processes) for line in source.records]
            lines = (f"{line.at_ns / 1e9:.3f} {line.text}\n" for line in sorted(records, key=lambda line: line.at_ns))
            (self.directory / f"{guest.name}.log").write_text("".join(lines))
