"""Describes the volume that a directory is on: its type of file system, its free space and its disk reserve (O600)."""

import errno
import os
import re
import shutil
import sys
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

RESERVE_MIN_BYTES: Final = 32 * 1024 * 1024
RESERVE_MAX_BYTES: Final = 256 * 1024 * 1024
"""The reserve is 1/16 of the volume, kept between RESERVE_MIN_BYTES and this bound, but never more than 1/4 of it."""

SIZE_MIN_BYTES: Final = 1024 * 1024
"""The smallest plausible volume size. If a file system reports less, its size is treated as unknown."""

MOUNTS: Final = Path("/proc/self/mounts")

RECOVER_LOST_LOCKS: Final = Path("/sys/module/nfs/parameters/recover_lost_locks")
"""The kernel parameter with which the NFS client takes a lost lock again, and then sends the writes that it holds."""

_NETWORK: Final = frozenset(
    "9p afs beegfs ceph cifs gfs2 gpfs lustre nfs nfs4 ocfs2 smb3 smbfs virtiofs".split()  # noqa: SIM905  shorter
)
"""File systems that several machines can use at the same time, by their names in the kernel's mount table."""

_LOCAL: Final = frozenset(("fuseblk", "fuse.fuse-overlayfs"))

_LOCAL_LOCKS: Final = frozenset(("nolock", "local_lock=all", "local_lock=flock", "nobrl", "localflock", "localflocks"))
"""Mount options that make locks invisible to other machines.

They are documented in nfs(5), mount.cifs(8) and gfs2(5), and for the Lustre client and OCFS2.
"""


@dataclass(frozen=True, slots=True)
class Volume:
    """The size of a file system, and the space on it that is available to an unprivileged process."""

    total_bytes: int
    free_bytes: int

    @property
    def reserve_bytes(self) -> int:
        """The space that publishes must leave free, so that acks, closes and deletes can still be written."""
        if not self.total_bytes:
            return RESERVE_MAX_BYTES
        return min(max(self.total_bytes // 16, RESERVE_MIN_BYTES), self.total_bytes // 4, RESERVE_MAX_BYTES)


SIZELESS: Final = Volume(0, 1 << 62)
"""A volume whose size is unknown. It counts as having room for anything, until a write fails."""


def read_volume(directory: Path) -> Volume:
    """Return the current size and free space of the file system that contains `directory`. Raises OSError.

    Some network and FUSE file systems report nothing, zeros or impossible numbers. The result is then SIZELESS.
    A directory that has been deleted is measured at its parent, because the node must keep running (O920).
    """
    try:
        total, used, free = shutil.disk_usage(directory)
    except OSError as error:
        if error.errno in (errno.ENOSYS, errno.EOPNOTSUPP):
            return SIZELESS
        if error.errno == errno.ENOENT and directory != directory.parent:
            return read_volume(directory.parent)
        raise
    if not SIZE_MIN_BYTES <= total <= 1 << 63 or max(used, free) > total or max(used, free) <= 0:
        return SIZELESS
    return Volume(total, max(free, 0))  # negative if root has used some of the blocks that are reserved for it


def wait_until_thawed(path: str) -> None:
    """Block, without the GIL, while the volume of `path` is frozen or is being frozen.

    Linux freezes system calls some milliseconds before it freezes writes to mapped files, so such a write that follows
    at once is very unlikely to block. The call itself fails without effect, because no attribute has that name.
    """
    if sys.platform == "linux":
        with suppress(OSError):
            os.removexattr(path, "none")


@dataclass(frozen=True, slots=True)
class Mount:
    """A mounted file system, as listed in the kernel's mount table."""

    point: Path
    file_system: str
    options: tuple[str, ...]

    @property
    def is_network(self) -> bool:
        """True if other machines may use the file system at the same time. This is assumed for most FUSE types."""
        return self.file_system in _NETWORK or (self.file_system.startswith("fuse") and self.file_system not in _LOCAL)

    @property
    def is_nfs(self) -> bool:
        return self.file_system in ("nfs", "nfs4")

    @property
    def local_lock_option(self) -> str:
        """The mount option that hides locks from other machines, or an empty string if there is none."""
        return next((option for option in self.options if self.is_network and option in _LOCAL_LOCKS), "")


def fencing_obstacle(mount: Mount) -> str:
    """Return why a network `mount` may accept writes from a machine that has lost its locks, or "" if it does not."""
    if not mount.is_nfs:
        return f"the server cannot fence files on {mount.file_system}"
    version = next((option.removeprefix("vers=") for option in mount.options if option.startswith("vers=")), "")
    if mount.file_system == "nfs" and not version.startswith("4"):
        return f"NFS {version or 3} accepts writes from a machine that has lost its locks"
    if option := next((option for option in mount.options if option in ("soft", "softerr")), ""):
        return f"with the mount option {option}, a write that has timed out can still arrive later"
    with suppress(OSError):
        if RECOVER_LOST_LOCKS.read_text().strip() == "Y":
            return "the kernel parameter nfs.recover_lost_locks lets a machine write after it has lost its locks"
    return ""


def mount_of(directory: Path) -> Mount | None:
    """Return the mount that contains `directory`, which need not exist, or None if none is listed. Raises OSError."""
    return _innermost(directory.resolve(), MOUNTS.read_text(errors="surrogateescape"))


def _innermost(directory: Path, table: str) -> Mount | None:
    """Return the deepest mount in the mount `table` that contains `directory`. Of equal ones, the last listed wins."""
    mount: Mount | None = None
    for line in table.splitlines():
        _, point, file_system, options, *_ = line.split(" ")
        place = Path(_unescaped(point))
        if directory.is_relative_to(place) and (mount is None or len(place.parts) >= len(mount.point.parts)):
            mount = Mount(place, file_system, tuple(options.split(",")))
    return mount


def _unescaped(text: str) -> str:
    """Decode the three-digit octal escapes that the mount table uses for spaces and other special characters."""
    return re.sub(r"\\([0-7]{3})", lambda match: chr(int(match[1], 8)), text)
