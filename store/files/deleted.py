"""Finds out whether another program has deleted a file that this process has open, and writes files back (O920).

All functions block, and raise OSError.
"""

import os
from collections.abc import Iterable
from contextlib import suppress
from enum import Enum, auto
from pathlib import Path
from typing import Final

from store.files.fence import Fence
from store.files.system import open_file, read_at, sync_directory, sync_file

DELETED_TEXT: Final = "files that another program deleted"
"""The words by which the status distinguishes a deletion from damage that a disk has caused."""

CHUNK_BYTES: Final = 1024 * 1024
TEMPORARY_SUFFIX: Final = ".rewriting"


class Fate(Enum):
    """What has become of an open file."""

    PRESENT = auto()
    MOVED = auto()
    """Its directory was renamed or unmounted. Writes still reach the file, and a copy would soon be outdated."""
    DELETED = auto()
    REPLACED = auto()
    """It was deleted, and another file has its name."""


def fate_of(path: Path, descriptor: int) -> Fate:
    """Return the fate of the file that was opened at `path`.

    Neither inode numbers nor link counts are reliable on every file system, so only both prove a replacement. A file
    that is missing from its directory can still have a link, such as a hard-linked backup or the .nfsXXXX of NFS.
    """
    try:
        named = path.stat()
    except FileNotFoundError:
        with suppress(OSError):  # NFS reports a stale handle if another machine has deleted the file
            if not path.parent.exists() and os.fstat(descriptor).st_nlink:
                return Fate.MOVED
        return Fate.DELETED
    held = os.fstat(descriptor)
    return Fate.PRESENT if held.st_nlink or os.path.samestat(held, named) else Fate.REPLACED


def is_unlinked(descriptor: int) -> bool:
    """Return whether closing the descriptor can destroy its file. An unusable descriptor has nothing to lose."""
    with suppress(OSError):
        return not os.fstat(descriptor).st_nlink
    return False


def chunks_of(descriptor: int, size: int) -> Iterable[bytes]:
    """Return the first `size` bytes of an open file, which are read on demand."""
    return (read_at(descriptor, min(CHUNK_BYTES, size - at), at) for at in range(0, size, CHUNK_BYTES))


def write_back(path: Path, chunks: Iterable[bytes], fence: Fence, size: int = 0) -> None:
    """Atomically and durably create the file at `path`, and its directories. A hole extends it to `size` bytes."""
    recreate_directory(path.parent)
    fence.recreate()
    temporary = path.with_name(path.name + TEMPORARY_SUFFIX)
    try:
        with fence.creating(temporary) as place:
            descriptor = open_file(place, os.O_WRONLY | os.O_CREAT | os.O_TRUNC)
        with os.fdopen(descriptor, "wb") as file:
            fence.hold(descriptor)
            file.writelines(chunks)
            file.truncate(max(size, file.tell()))
            sync_file(descriptor)
        fence.rename(temporary, path)
    except OSError:
        with suppress(OSError):  # it may have filled the disk
            fence.remove(temporary)
        raise
    sync_directory(path.parent)


def recreate_directory(directory: Path) -> None:
    """Durably create `directory` and its parents, unless they exist."""
    for path in reversed([path for path in (directory, *directory.parents) if not path.is_dir()]):
        path.mkdir(mode=0o700, exist_ok=True)
        sync_directory(path.parent)
