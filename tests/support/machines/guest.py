"""A guest is a User Mode Linux kernel with its own page cache, file locks, cgroups and disk.

Its root is the host's file system, read-only, so it runs the programs and the checkout of the host. It has two network
interfaces: one on the bridge, which faults affect, and one that only carries the test's commands and their output.
"""

import json
import os
import shlex
import signal
import socket
import sys
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final

from tests.support.cluster.commands import CommandError, run
from tests.support.cluster.namespaces import BRIDGE, SUBNET, entering
from tests.support.machines import agent
from tests.support.servers.log_reader import Line, LogReader, WaitError
from tests.support.servers.processes import LoggedProcess
from tests.support.servers.server_process import REPOSITORY

KERNEL: Final = "linux.uml"
DISK: Final = "/run/disk"
"""The mount point of the guest's ext4 disk, which is the only place that survives a power cut."""

DISK_BYTES: Final = 2 << 30
SECTOR_BYTES: Final = 512
GUESTS_MAX: Final = 9
TIMEOUT_S: Final = 120.0
"""The deadline for anything that a guest does. Its system calls are many times slower than those of the host."""

_BOOT_SCRIPT: Final = """
set -e
export PATH=/usr/sbin:/usr/bin:/sbin:/bin PYTHONDONTWRITEBYTECODE=1
mount -t tmpfs tmpfs /run
mount -t proc proc /proc
mount -t sysfs sysfs /sys
mount -t cgroup2 cgroup2 /sys/fs/cgroup
mkdir /dev/shm /run/lib /run/tmp {disk}
mount -t tmpfs tmpfs /dev/shm
mount -t ext4 /dev/ubda {disk}
for path in {host_paths}; do # the mounts above may have hidden it
    [ -d "$path" ] || {{ mkdir -p "$path" && mount -t hostfs -o "ro,$path" hostfs "$path"; }}
done

ln -s /usr/lib/uml/modules /run/lib/modules
printf '#!/bin/sh\\nexec /sbin/modprobe -d /run "$@"\\n' >/run/modprobe
chmod +x /run/modprobe
echo /run/modprobe >/proc/sys/kernel/modprobe

echo {name} >/proc/sys/kernel/hostname
printf '{hosts}' >/run/hosts
mount --bind /run/hosts /etc/hosts
ip -batch - <<END
address add {address}/24 dev eth0
address add {control}.1/24 dev eth1
link set lo up
link set eth0 up
link set eth1 up
END

cd {repository}
TMPDIR=/run/tmp {python} -IS {agent} &
wait # this shell remains process 1, and reaps orphans
"""


class GuestProcess:
    """A shell command that runs in a guest. Its output is collected on the host, and so survives a power cut."""

    def __init__(self, guest: Guest, connection: socket.socket, command: str) -> None:
        self.guest = guest
        self.command = command
        self._connection = connection
        connection.sendall(json.dumps(command).encode() + b"\n")
        self._reader = LogReader(connection.makefile(errors="replace"))
        self._pid = int(self._reader.wait_for("", timeout_s=TIMEOUT_S))

    @property
    def name(self) -> str:
        return self.guest.name

    @property
    def records(self) -> list[Line]:
        """The output so far, with arrival times."""
        records = self._reader.records[1:]
        return [Line(line.at_ns, line.text.replace(agent.STATUS_MARK, "exit status ")) for line in records]

    @property
    def lines(self) -> list[str]:
        """The output so far. After the command has exited, the last line has its status."""
        return [line.text for line in self.records]

    @property
    def is_running(self) -> bool:
        """Whether the command has neither exited nor lost power."""
        return self._reader.ended_ns is None

    def has_logged(self, text: str) -> bool:
        """Whether a line of the output contains `text`."""
        return text in self._reader.text

    def wait_for_log(self, text: str, *, timeout_s: float = TIMEOUT_S) -> str:
        """Return the first line that contains `text`. Raises WaitError."""
        return self._reader.wait_for(text, timeout_s=timeout_s, start=1)

    def wait_end(self, timeout_s: float = TIMEOUT_S) -> tuple[int | None, str]:
        """Return the exit status, which is None after a power cut, and the output. Raises WaitError."""
        self._reader.join(timeout_s)
        if self.is_running:
            raise WaitError(f"{self.name}: still running after {timeout_s} s: {self.command}", self._reader.text)
        self._connection.close()
        output, _, status = "\n".join(self._reader.lines[1:]).partition(agent.STATUS_MARK)
        return int(status.split()[0]) if status else None, output

    def send_signal(self, number: signal.Signals) -> None:
        """Signal the process without waiting, because it cannot exit while it waits for an unreachable NFS server."""
        if self.is_running:
            self.guest.run(f"kill -{number.value} {self._pid} || true")

    def disconnect(self) -> None:
        """Stop collecting the output."""
        with suppress(OSError):
            self._connection.shutdown(socket.SHUT_RDWR)
        self.wait_end()


class Guest:
    """A virtual machine, which `Site.add` creates. Its address, disk and network link survive a power cut."""

    def __init__(
        self, number: int, memory_mb: int, directory: Path, namespace: str, new_socket: Callable[[], socket.socket]
    ) -> None:
        assert 1 <= number <= GUESTS_MAX, number
        self.name = f"guest{number}"
        self.address = f"{SUBNET}.{number}"
        self.kernel = LoggedProcess(f"{self.name}-kernel")
        self.processes: list[GuestProcess] = []
        """Everything that `spawn` has started, including before a power cut."""
        self._number, self._memory_mb = number, memory_mb
        self._directory = directory / self.name
        self._namespace, self._new_socket = namespace, new_socket
        self._control_subnet = f"10.78.{number}"
        self._port, self._control_port = f"to-{self.name}", f"control-{number}"
        self._create_disks()
        self._ip(
            f"tuntap add {self._port} mode tap",
            f"link set {self._port} master {BRIDGE} up",
            f"tuntap add {self._control_port} mode tap",
            f"address add {self._control_subnet}.254/24 dev {self._control_port}",
            f"link set {self._control_port} up",
        )

    def power_on(self) -> None:
        """Start the kernel without waiting for it."""
        options = (
            f"mem={self._memory_mb}M ubda=disk ubdb=boot uml_dir=. umid=kernel con=null con0=null,fd:1 loglevel=5",
            f"eth0=tuntap,{self._port},02:00:00:00:00:{self._number:02x}",
            f"eth1=tuntap,{self._control_port},02:00:00:00:01:{self._number:02x}",
            "root=/dev/root rootfstype=hostfs ro init=/bin/sh -- /dev/ubdb",
        )
        command = ("setsid", *entering(self._namespace), KERNEL, *" ".join(options).split())
        self.kernel.execute(command, directory=self._directory)

    def wait_booted(self) -> None:
        self.kernel.wait_for_log(agent.READY_TEXT, timeout_s=TIMEOUT_S)

    def boot(self) -> None:
        """Start the kernel, and wait until the guest accepts commands."""
        self.power_on()
        self.wait_booted()

    def power_off(self) -> None:
        """Cut the power. Whatever the kernel has not written to the disk or sent is lost."""
        if self.kernel.is_running:
            os.killpg(self.kernel.pid, signal.SIGKILL)  # each guest process is also a host process
        self.kernel.kill()
        for process in self.processes:
            process.disconnect()

    def suspend(self) -> None:
        """Stop the kernel and all its processes. Its clocks jump ahead when it resumes."""
        self.kernel.pause()

    def resume(self) -> None:
        self.kernel.resume()

    def unplug(self) -> None:
        """Drop all packets between this guest and the bridge. The guest does not notice a loss of the carrier."""
        self._ip(f"link set {self._port} nomaster")

    def isolate(self) -> None:
        """Drop the packets between this guest and other isolated guests. It still reaches NATS."""
        self._ip(f"link set {self._port} type bridge_slave isolated on")

    def plug_in(self) -> None:
        """Undo `unplug` and `isolate`."""
        self._ip(f"link set {self._port} master {BRIDGE}", f"link set {self._port} type bridge_slave isolated off")

    def run(self, command: str, *, timeout_s: float = TIMEOUT_S) -> str:
        """Run a script with `sh -e` in the checkout, and return its output. Raises CommandError or WaitError."""
        process = self._start(command)
        try:
            status, output = process.wait_end(timeout_s)
        finally:
            process.disconnect()
        if status != 0:
            raise CommandError((f"{self.name}:", command), status, output)
        return output

    def spawn(self, *words: str) -> GuestProcess:
        """Start a program without waiting for it."""
        self.processes.append(self._start(f"exec {shlex.join(words)}"))
        return self.processes[-1]

    def _start(self, command: str) -> GuestProcess:
        connection = self._new_socket()
        try:
            connection.connect((f"{self._control_subnet}.1", agent.PORT))
            return GuestProcess(self, connection, command)
        except BaseException:
            connection.close()
            raise

    def _ip(self, *commands: str) -> None:
        run("ip", "-n", self._namespace, "-batch", "-", stdin="\n".join(commands))

    def _create_disks(self) -> None:
        """Create the data disk, and one for the boot script, because the guest cannot see the host's /dev/shm."""
        self._directory.mkdir(parents=True)
        with (self._directory / "disk").open("wb") as disk:
            disk.truncate(DISK_BYTES)
        run("mkfs.ext4", "-q", "-J", "size=16", str(self._directory / "disk"))
        script = _BOOT_SCRIPT.format(
            disk=DISK,
            name=self.name,
            address=self.address,
            control=self._control_subnet,
            hosts="127.0.0.1 localhost\\n" + "".join(f"{SUBNET}.{n} guest{n}\\n" for n in range(1, GUESTS_MAX + 1)),
            host_paths=shlex.join((str(REPOSITORY), sys.prefix, sys.base_prefix)),
            repository=shlex.quote(str(REPOSITORY)),
            python=shlex.quote(sys.executable),
            agent=shlex.quote(agent.__file__),
        ).encode()
        (self._directory / "boot").write_bytes(script + b"\n" * (-len(script) % SECTOR_BYTES))
