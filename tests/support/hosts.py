"""Runs processes as on a separate host, with its own volume, memory limit and disk speed, and counts what they read.

The volume is ext4 on a loop device. The device uses direct I/O, so the image file is not cached a second time outside
the memory limit. The limits are version 1 cgroups below those of the caller. That version does not throttle the
kernel's background writeback, and a request below the limits is as fast as the machine's disk.
"""

import os
import secrets
import shutil
import signal
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from tests.support.processes import wait_until

CONTROLLERS: Final = ("memory", "blkio")
SECTOR_BYTES: Final = 512
IDLE_S: Final = 1.0
IDLE_BYTES: Final = 64 * 1024
"""A volume is idle if it reads less than this in IDLE_S. Even writes cause a few reads, of ext4's block bitmaps."""

MOUNT: Final = ("mount", "-o", "no_prefetch_block_bitmaps")
"""Without this option, ext4 reads all its bitmaps at a random time after the mount."""


@dataclass(frozen=True, slots=True)
class Reads:
    """The completed reads of a volume, including read-ahead and file system metadata."""

    bytes: int
    operations: int

    def __sub__(self, earlier: "Reads") -> "Reads":
        return Reads(self.bytes - earlier.bytes, self.operations - earlier.operations)


@dataclass(frozen=True, slots=True)
class Host:
    """A volume that is mounted on `directory`, and a cgroup for each controller. Create it with `running_host`."""

    directory: Path
    device: Path
    cgroups: dict[str, Path]

    def command(self, *words: str) -> list[str]:
        """Return a command that runs `words` within the host's limits, without a further process."""
        files = [str(cgroup / "cgroup.procs") for cgroup in self.cgroups.values()]
        return ["sh", "-ec", 'echo 0 >"$1"; echo 0 >"$2"; shift 2; exec "$@"', "host", *files, *words]

    @contextmanager
    def throttled(self, bytes_per_s: int, operations_per_s: int = 0, *, reads_only: bool = False) -> Iterator[None]:
        """Limit the speed of the volume, separately for reads and writes. 0 means no limit."""
        number = _attribute(self.device, "dev").read_text().strip()
        with ExitStack() as stack:
            for direction in ("read",) if reads_only else ("read", "write"):
                for unit, limit in (("bps", bytes_per_s), ("iops", operations_per_s)):
                    file = self.cgroups["blkio"] / f"blkio.throttle.{direction}_{unit}_device"
                    file.write_text(f"{number} {limit}")
                    stack.callback(file.write_text, f"{number} 0")
            yield

    def reads(self) -> Reads:
        """Return the device's counters. Only the difference between two calls is meaningful."""
        operations, _, sectors, *_ = map(int, _attribute(self.device, "stat").read_text().split())
        return Reads(sectors * SECTOR_BYTES, operations)

    def wait_idle(self, timeout_s: float = 120) -> float:
        """Wait until reading has stopped. Return the monotonic time of the last read, or of the call if it is later."""
        last_s, last = time.monotonic(), self.reads()

        def is_idle() -> bool:
            nonlocal last_s, last
            if (self.reads() - last).bytes >= IDLE_BYTES:
                last_s, last = time.monotonic(), self.reads()
            return time.monotonic() - last_s >= IDLE_S

        wait_until(is_idle, "an idle volume", timeout_s=timeout_s)
        return last_s

    def reboot(self) -> None:
        """Empty the volume's page cache by mounting it again. The caller must have stopped its processes."""
        _run("umount", self.directory)
        _run(*MOUNT, self.device, self.directory)


def missing_prerequisite() -> str:
    """Return why this machine cannot run hosts, as the reason for `skipif`, or "" if it can."""
    if os.geteuid() != 0 or not os.access("/dev/loop-control", os.W_OK):
        return "a test host needs root and loop devices"
    for program in ("losetup", "mkfs.ext4", "mount"):
        if not shutil.which(program):
            return f"a test host needs {program}"
    for controller in CONTROLLERS:
        if not os.access(_own_cgroup(controller), os.W_OK):
            return f"a test host needs a writable {controller} controller of cgroup v1"
    return ""


def create_image(image: Path, size_bytes: int) -> None:
    """Create a sparse file with an empty file system, which needs no initialisation in the background."""
    with image.open("wb") as file:
        file.truncate(size_bytes)
    _run("mkfs.ext4", "-q", "-b4096", "-m0", "-N16384", "-Elazy_itable_init=0,lazy_journal_init=0", image)


@contextmanager
def running_host(image: Path, *, memory_bytes: int, read_ahead_kib: int = 128) -> Iterator[Host]:
    """Provide a host whose volume is `image`. At the end its processes are killed, and only the image remains."""
    with ExitStack() as stack:
        device = Path(_run("losetup", "--find", "--show", "--direct-io=on", image))
        stack.callback(_run, "losetup", "--detach", device)
        read_ahead = _attribute(device, "queue/read_ahead_kb")
        stack.callback(read_ahead.write_text, read_ahead.read_text())  # the device's next user would inherit it
        read_ahead.write_text(str(read_ahead_kib))
        directory = Path(tempfile.mkdtemp(prefix="host-"))
        stack.callback(directory.rmdir)
        _run(*MOUNT, device, directory)
        stack.callback(_run, "umount", directory)
        name = f"test-host-{secrets.token_hex(4)}"
        cgroups = {controller: _own_cgroup(controller) / name for controller in CONTROLLERS}
        for cgroup in cgroups.values():
            cgroup.mkdir()
            stack.callback(_remove_cgroup, cgroup)
        (cgroups["memory"] / "memory.limit_in_bytes").write_text(str(memory_bytes))
        yield Host(directory, device, cgroups)


def _own_cgroup(controller: str) -> Path:
    root = Path("/sys/fs/cgroup", controller)
    for line in Path("/proc/self/cgroup").read_text().splitlines():
        _, name, path = line.split(":", 2)
        if name == controller:
            return root / path.lstrip("/")
    return root


def _remove_cgroup(cgroup: Path) -> None:
    def is_removed() -> bool:
        with suppress(OSError):  # a process has just exited, or is still exiting
            for pid in (cgroup / "cgroup.procs").read_text().split():
                os.kill(int(pid), signal.SIGKILL)
            cgroup.rmdir()
        return not cgroup.exists()

    wait_until(is_removed, f"the removal of {cgroup}")


def _attribute(device: Path, name: str) -> Path:
    return Path("/sys/block", device.name, name)


def _run(*command: str | Path) -> str:
    return subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True).stdout.strip()
