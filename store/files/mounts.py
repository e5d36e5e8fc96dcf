"""Determines the type of file system that a directory is on: memory, a local disk, or a network file system."""

import re
from dataclasses import dataclass
from pathlib import Path
from typing import Final

MOUNTS: Final = Path("/proc/self/mounts")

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
    def local_lock_option(self) -> str:
        """The mount option that hides locks from other machines, or an empty string if there is none."""
        return next((option for option in self.options if self.is_network and option in _LOCAL_LOCKS), "")


def mount_of(directory: Path) -> Mount | None:
    """Return the mount that contains `directory`, which need not exist, or None if none is listed. Raises OSError."""
    return _innermost(directory.resolve(), MOUNTS.read_text(errors="surrogateescape"))


def _innermost(directory: Path, table: str) -> Mount | None:
    """Find the deepest mount point that contains `directory`. If it has several mounts, the last hides the others."""
    found: Mount | None = None
    for line in table.splitlines():
        _, point, file_system, options, *_ = line.split(" ")
        place = Path(_unescaped(point))
        if directory.is_relative_to(place) and (found is None or len(place.parts) >= len(found.point.parts)):
            found = Mount(place, file_system, tuple(options.split(",")))
    return found


def _unescaped(text: str) -> str:
    """Decode the three-digit octal escapes that the mount table uses for spaces and other special characters."""
    return re.sub(r"\\([0-7]{3})", lambda match: chr(int(match[1], 8)), text)
