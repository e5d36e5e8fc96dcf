"""Recognises a copy of the journal that was restored over its directory, and the files that are left over (O557).

The *extent* is the point that a journal is known to reach. It is recorded in the name of a file (see `extent`), which
survives when an older copy is restored over the directory. That copy then looks like a journal that has lost its end.

But every copy, of any release, also replaces the identity file, and damage to a segment does not. The extent is
therefore recorded in that file too, and the extent file is marked as *paired*. A paired extent file that disagrees with
the identity file is left over from before a restore.

One fsync of the directory covers the renames of both files. A crash that keeps only one of them looks like a restore,
which is harmless: both extents are true, and the segments continue each other.
"""

import errno
from pathlib import Path
from typing import Final

from raft.errors import CorruptionError, VersionError
from store.files.fence import Fence

from .extent import Extent, is_paired, lowest_extent, read_extent, recorded_extents, write_extent
from .identity import read_identity, read_paired_extent, write_identity

_CANNOT_REPLACE: Final = (errno.ENOSPC, errno.EDQUOT, errno.EFBIG, errno.EACCES)
"""The errors of a full disk, and that of Windows while a tool is reading the file."""


def record_extent(directory: Path, extent: Extent, fence: Fence) -> None:
    """Durably record `extent` in the identity file, if that is possible, and in the extent file."""
    has_pair = _record_in_identity(directory, extent, fence)
    write_extent(directory, extent, fence, has_pair=has_pair)


def _record_in_identity(directory: Path, extent: Extent, fence: Fence) -> bool:
    """Write `extent` into the identity file, and return whether that was possible."""
    try:
        identity = read_identity(directory)
        if identity is None:
            return False
        write_identity(directory, identity, fence, extent)
    except CorruptionError:  # the next start reports it
        return False
    except OSError as error:
        if error.errno not in _CANNOT_REPLACE:
            raise
        return False
    return True


def find_extent(directory: Path) -> tuple[Extent, bool]:
    """Return the journal's own extent, and whether the directory has files from before a restore."""
    try:
        paired = read_paired_extent(directory)
    except CorruptionError, VersionError, FileNotFoundError:  # a salvage needs no identity file
        return read_extent(directory), False

    # An unpaired extent file was written without the identity file, so a difference does not indicate a restore.
    recorded = recorded_extents(directory)
    own = [extent for file, extent in recorded.items() if extent == paired or not is_paired(file)]
    is_overlaid = len(own) < len(recorded)
    if not own:  # a writer that kept no extent may have shortened the segment since
        return paired._replace(file_bytes=0), is_overlaid

    extent = lowest_extent(own)
    if extent.segment < paired.segment:
        extent = paired._replace(file_bytes=0)
    return extent, is_overlaid
