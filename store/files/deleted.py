"""Finds out whether another program has deleted an open file, and writes small files back (O920).

All functions block, and raise OSError.
"""

import os
from contextlib import suppress
from enum import Enum, auto
from pathlib import Path
from typing import Final

from stan_common.file_checks import exists
from store.files.fence import Fence
from store.files.system import open_file, sync_directory, sync_file

DELETED_TEXT: Final = "files that another program deleted"
"""The words by which the status distinguishes a deletion from damage that a disk has caused."""

TEMPORARY_SUFFIX: Final = ".rewriting"


class Fate(Enum):
    """What has become of an open file."""

    PRESENT = auto()
    MOVED = auto()
    """Its directory was renamed or unmounted. Writes still reach the file, and a copy would soon be outdated."""
    DELETED = auto()
    REPLACED = auto()
    """It was deleted, and another file has its name."""

    @property
    def is_gone(self) -> bool:
        return self in (Fate.DELETED, Fate.REPLACED)


class RewriteError(OSError):
    """A deleted file cannot be written back."""


def fate_of(path: Path, descriptor: int) -> Fate:
    """Return the fate of the file that was opened at `path`.

    Neither inode numbers nor link counts are reliable on every file system, so only both prove a replacement. A file
    that is missing from its directory can still have a link, such as a hard-linked backup or the .nfsXXXX of NFS.
    """
    try:
        named = path.stat()
    except FileNotFoundError:
        with suppress(OSError):  # NFS reports a stale handle if another machine has deleted the file
            if not exists(path.parent) and os.fstat(descriptor).st_nlink:
                return Fate.MOVED
        return Fate.DELETED
    held = os.fstat(descriptor)
    return Fate.PRESENT if held.st_nlink or os.path.samestat(held, named) else Fate.REPLACED


def write_back(path: Path, content: bytes, fence: Fence) -> None:
    """Atomically and durably create the file at `path`, but never its directory. Raises RewriteError."""
    temporary = path.with_name(path.name + TEMPORARY_SUFFIX)
    try:
        with fence.creating(temporary) as place:
            descriptor = open_file(place, os.O_WRONLY | os.O_CREAT | os.O_TRUNC)
        with os.fdopen(descriptor, "wb") as file:
            fence.hold(descriptor)
            file.write(content)
            file.flush()
            sync_file(descriptor)
        fence.rename(temporary, path)
        sync_directory(path.parent)
    except OSError as error:
        with suppress(OSError):
            fence.remove(temporary)
        raise RewriteError(error.errno, error.strerror, str(path)) from error
