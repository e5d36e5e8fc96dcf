"""Gives each node a disk that can lose power or fill up: ext4 in an image file, or a plain directory as a fallback.

A power failure is simulated by the ioctl FS_IOC_SHUTDOWN without a flush of the ext4 journal, so only fsynced data
survives. Every call on the file system then fails until it is unmounted and mounted again.
"""

import fcntl
import os
import shutil
import struct
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final, Protocol

from tests.support.cluster.commands import NAME_PREFIX, CommandError, is_alive, maker_of, run

FS_IOC_SHUTDOWN: Final = 0x8004587D
"""Source: ext4.h, EXT4_IOC_SHUTDOWN."""

WITHOUT_LOG_FLUSH: Final = 2
"""The ioctl argument that also discards uncommitted data in the file system's journal."""

IMAGE_BYTES: Final = 1024 * 1024 * 1024
"""The size of a disk. The image file is sparse."""

BALLAST: Final = "ballast"
"""The name of the file that fills a disk."""

SHARED_MEMORY: Final = Path("/dev/shm")


def run_directory() -> Path:
    """Create a directory for a run, in memory if possible. Its name contains this process's PID."""
    parent = SHARED_MEMORY if os.access(SHARED_MEMORY, os.W_OK) else Path(tempfile.gettempdir())
    return Path(tempfile.mkdtemp(prefix=f"{NAME_PREFIX}-{os.getpid()}-", dir=parent))


class Disk(Protocol):
    """The interface of a node's disk."""

    @property
    def path(self) -> Path:
        """The directory in which the node stores its data."""

    def cut_power(self) -> None:
        """Discard all data that was not fsynced. The disk is unusable until `restore_power`."""

    def restore_power(self) -> None:
        """Make the disk usable again. No process may have it open during this call."""

    def fill(self, free_bytes: int = 0) -> None:
        """Fill the disk, leaving at most `free_bytes`."""

    def free(self) -> None:
        """Undo `fill`."""

    def close(self) -> None:
        """Remove the disk."""


class PlainDisk:
    """An ordinary directory used as a disk. It can neither lose power nor be filled."""

    def __init__(self, directory: Path) -> None:
        self.path = directory
        directory.mkdir(parents=True)

    def cut_power(self) -> None:
        """Not supported: callers must check Capability.IMAGE_DISKS first."""
        raise NotImplementedError(f"{self.path}: a plain directory cannot lose power")

    restore_power = cut_power

    def fill(self, free_bytes: int = 0) -> None:
        """Not supported, because it would fill the machine's own disk."""
        raise NotImplementedError(f"{self.path}: a plain directory is not filled to {free_bytes} bytes")

    def free(self) -> None:
        """Do nothing, because the disk was never filled."""

    def close(self) -> None:
        shutil.rmtree(self.path, ignore_errors=True)


class ImageDisk:
    """An ext4 file system in a sparse image file, mounted through a loop device."""

    def __init__(self, directory: Path, size_bytes: int = IMAGE_BYTES) -> None:
        self._image = directory / "image"
        self.path = directory / "mounted"
        self.path.mkdir(parents=True)
        with self._image.open("wb") as file:
            file.truncate(size_bytes)
        # No blocks are reserved for root, so the server sees the same free space as `fill`.
        run("mkfs.ext4", "-q", "-m", "0", "-E", "lazy_itable_init=1,lazy_journal_init=1", str(self._image))
        self._mount()

    def cut_power(self) -> None:
        """Discard all data that was not fsynced. Processes may be writing during this call."""
        descriptor = os.open(self.path, os.O_RDONLY | os.O_DIRECTORY)
        try:
            fcntl.ioctl(descriptor, FS_IOC_SHUTDOWN, struct.pack("I", WITHOUT_LOG_FLUSH))
        finally:
            os.close(descriptor)

    @contextmanager
    def frozen(self) -> Iterator[None]:
        """Block all writes, as a snapshot tool does."""
        run("fsfreeze", "--freeze", str(self.path))
        try:
            yield
        finally:
            run("fsfreeze", "--unfreeze", str(self.path))

    def restore_power(self) -> None:
        run("umount", str(self.path))
        self._mount()

    def fill(self, free_bytes: int = 0) -> None:
        status = os.statvfs(self.path)
        size = status.f_bavail * status.f_frsize - free_bytes
        if size <= 0:
            return
        descriptor = os.open(self.path / BALLAST, os.O_WRONLY | os.O_CREAT)
        try:
            blocks = size // status.f_frsize
            while blocks > 0:  # the file's own metadata takes some of the free space
                try:
                    os.posix_fallocate(descriptor, 0, blocks * status.f_frsize)
                    break
                except OSError:
                    blocks -= max(1, blocks // 1000)
        finally:
            os.close(descriptor)

    def free(self) -> None:
        (self.path / BALLAST).unlink(missing_ok=True)

    def close(self) -> None:
        unmount(self.path)
        shutil.rmtree(self._image.parent, ignore_errors=True)

    def _mount(self) -> None:
        # `mount -o loop` would reuse the device, and so the dead file system, while another namespace has it mounted.
        device = run("losetup", "--find", "--show", str(self._image)).strip()
        try:
            run("mount", device, str(self.path))
        finally:
            run("losetup", "--detach", device)  # takes effect with the last unmount


def unmount(mount_point: Path) -> None:
    """Unmount the path if it is mounted. The unmount completes at the latest when the last process releases it."""
    if str(mount_point) not in _mount_points():
        return
    try:
        run("umount", "--lazy", str(mount_point))
    except CommandError:
        if str(mount_point) in _mount_points():  # otherwise another run has already removed it
            raise


def remove_leftovers() -> list[str]:
    """Unmount and remove the run directories whose creator has exited, and return their paths."""
    gone: list[str] = []
    for parent in {SHARED_MEMORY, Path(tempfile.gettempdir())}:
        for directory in parent.glob(f"{NAME_PREFIX}-*"):
            maker = maker_of(directory.name)
            if maker is None or is_alive(maker):
                continue
            for mount_point in _mount_points():
                if mount_point.startswith(f"{directory}/"):
                    unmount(Path(mount_point))
            shutil.rmtree(directory, ignore_errors=True)
            gone.append(str(directory))
    return gone


def _mount_points() -> list[str]:
    return [line.split()[1] for line in Path("/proc/self/mounts").read_text().splitlines()]
