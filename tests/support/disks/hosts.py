"""Runs processes as on a separate host, with its own volume, memory limit and disk speed, and counts what they read.

The volume is ext4 on a loop device. The device uses direct I/O, so the image file is not cached a second time outside
the memory limit. The limits are version 1 cgroups below those of the caller. A request below the limits is as fast as
the machine's disk.
"""

import os
import secrets
import shlex
import shutil
import signal
import subprocess
import tempfile
import time
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from tests.support.servers.processes import wait_until

CGROUPS: Final = Path("/sys/fs/cgroup")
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

    def __sub__(self, earlier: Reads) -> Reads:
        return Reads(self.bytes - earlier.bytes, self.operations - earlier.operations)


@dataclass(frozen=True, slots=True)
class Host:
    """A volume that is mounted on `directory`, and a cgroup for each controller. Create it with `running_host`."""

    directory: Path
    device: Path
    cgroups: dict[str, Path]
    overlay: Path | None = None
    """The mount point of an overlay whose layers are on the volume, as a container's own layer is."""

    def command(self, *words: str) -> list[str]:
        """Return a command that runs `words` within the host's limits, without a further process."""
        return command_in(self.cgroups.values(), words)

    @contextmanager
    def throttled(self, bytes_per_s: int, operations_per_s: int = 0, *, reads_only: bool = False) -> Iterator[None]:
        """Limit the speed of the host's processes, separately for reads and writes. 0 means no limit."""
        with self._limited(self.cgroups["blkio"], bytes_per_s, operations_per_s, reads_only=reads_only):
            yield

    @contextmanager
    def slowed(self, operations_per_s: int) -> Iterator[None]:
        """Limit the reads, and separately the writes, of everything that `throttled` does not limit.

        That is the caller with its children, and the kernel's writeback and journal commits, which version 1 charges
        to the root cgroup. They share one queue if the caller is in that cgroup. Other devices are not affected.
        """
        with ExitStack() as stack:
            for cgroup in {CGROUPS / "blkio", _own_cgroup("blkio")}:
                stack.enter_context(self._limited(cgroup, 0, operations_per_s, reads_only=False))
            yield

    @contextmanager
    def _limited(self, cgroup: Path, bytes_per_s: int, operations_per_s: int, *, reads_only: bool) -> Iterator[None]:
        number = _attribute(self.device, "dev").read_text().strip()
        with ExitStack() as stack:
            for direction in ("read",) if reads_only else ("read", "write"):
                for unit, limit in (("bps", bytes_per_s), ("iops", operations_per_s)):
                    file = cgroup / f"blkio.throttle.{direction}_{unit}_device"
                    file.write_text(f"{number} {limit}")
                    stack.callback(file.write_text, f"{number} 0")
            yield

    def reads(self) -> Reads:
        """Return the device's counters. Only the difference between two calls is meaningful."""
        operations, _, sectors, *_ = map(int, _attribute(self.device, "stat").read_text().split())
        return Reads(sectors * SECTOR_BYTES, operations)

    def writes(self) -> int:
        """Return the number of completed write operations, including those of the kernel's writeback."""
        return int(_attribute(self.device, "stat").read_text().split()[4])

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
        """Empty the volume's page cache. The caller must have stopped its processes.

        Mounting the volume again drops nothing while a concurrent test's mount namespace has it too. The contents of
        the files are therefore dropped explicitly, and only the file system's metadata stays cached in that case.
        """
        if self.overlay:
            _run("umount", self.overlay)
        empty_page_cache(self.directory)
        _run("umount", self.directory)
        _run(*MOUNT, self.device, self.directory)
        if self.overlay:
            _mount_overlay(self.directory)


def empty_page_cache(directory: Path) -> None:
    for path in filter(Path.is_file, directory.rglob("*")):
        with suppress(FileNotFoundError), path.open("rb") as file:
            os.fsync(file.fileno())  # the kernel does not drop dirty pages
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def missing_prerequisite(controllers: Iterable[str] = CONTROLLERS) -> str:
    """Return why this machine cannot run hosts, as the reason for `skipif`, or "" if it can."""
    if os.geteuid() != 0 or not os.access("/dev/loop-control", os.W_OK):
        return "a test host needs root and loop devices"
    for program in ("losetup", "mkfs.ext4", "mount"):
        if not shutil.which(program):
            return f"a test host needs {program}"
    for controller in controllers:
        if not os.access(_own_cgroup(controller), os.W_OK):
            return f"a test host needs a writable {controller} controller of cgroup v1"
    return ""


def create_image(image: Path, size_bytes: int) -> None:
    """Create a sparse file with an empty file system, which needs no initialisation in the background."""
    with image.open("wb") as file:
        file.truncate(size_bytes)
    _run("mkfs.ext4", "-q", "-b4096", "-m0", "-N16384", "-Elazy_itable_init=0,lazy_journal_init=0", image)


@contextmanager
def running_host(
    image: Path, *, memory_bytes: int, read_ahead_kib: int = 128, has_overlay: bool = False
) -> Iterator[Host]:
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
        overlay = _mount_overlay(directory) if has_overlay else None
        if overlay:
            stack.callback(_run, "umount", overlay)
        cgroups = {controller: stack.enter_context(new_cgroup(controller)) for controller in CONTROLLERS}
        (cgroups["memory"] / "memory.limit_in_bytes").write_text(str(memory_bytes))
        yield Host(directory, device, cgroups, overlay)


@contextmanager
def new_cgroup(controller: str) -> Iterator[Path]:
    """Provide a cgroup below the caller's. At the end its processes are killed."""
    cgroup = _own_cgroup(controller) / f"test-host-{secrets.token_hex(4)}"
    cgroup.mkdir()
    try:
        yield cgroup
    finally:
        _remove_cgroup(cgroup)


def command_in(cgroups: Iterable[Path], words: Sequence[str]) -> list[str]:
    """Return a command that runs `words` in these cgroups, without a further process."""
    joins = "".join(f"echo 0 >{shlex.quote(str(cgroup / 'cgroup.procs'))}; " for cgroup in cgroups)
    return ["sh", "-ec", f'{joins}exec "$@"', "host", *words]


def _mount_overlay(volume: Path) -> Path:
    *layers, merged = (volume / name for name in ("lower", "upper", "work", "merged"))
    for directory in (*layers, merged):
        directory.mkdir(exist_ok=True)
    _run("mount", "-t", "overlay", "-o", ",".join(f"{layer.name}dir={layer}" for layer in layers), "overlay", merged)
    return merged


def _own_cgroup(controller: str) -> Path:
    root = CGROUPS / controller
    for line in Path("/proc/self/cgroup").read_text().splitlines():
        _, name, path = line.split(":", 2)
        if controller in name.split(","):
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
