"""Measures a node's directories as `du` does, and attributes the space to the files' purposes (O990)."""

import os
import re
import stat
import sys
from collections import Counter
from dataclasses import dataclass, field
from enum import StrEnum, auto
from pathlib import Path
from typing import Final

from server.storage.streams import layout
from store.archive.files import DIRECTORY as ARCHIVE_DIRECTORY
from store.files.directory import OWN_DIRECTORY, SNAPSHOT_DIRECTORY, STORE_DIRECTORY
from store.files.volume import Volume, read_volume
from store.lmdb.environment import COMPACT_FILE, DATA_FILE

_SET_ASIDE: Final = re.compile(r"(damaged|diverged)\.([0-9]+|tmp)|.*\.(leftover|displaced)")
_ORIGINAL: Final = re.compile(r"(server|clients|subs)\.dat|msgs\.[0-9]+\.(dat|idx)|raft\.log|state\.bin|meta\.json")


class DiskPurpose(StrEnum):
    """A purpose for which a node uses disk space. The first three divide the store's file."""

    MESSAGES = auto()
    STORE_OVERHEAD = auto()
    FREE_PAGES = auto()
    JOURNAL = auto()
    STREAMS = auto()
    SET_ASIDE = auto()
    COPIES = auto()
    ARCHIVE = auto()
    ORIGINAL = auto()
    OTHER = auto()


@dataclass(slots=True)
class Footprint:
    """The node's files on one volume. `parts` lacks the store's file, which only the store can divide."""

    volume: Volume
    directories: list[str] = field(default_factory=list)
    store_bytes: int | None = None
    """The allocated size of the store's file, or None if that is not on this volume."""
    parts: Counter[DiskPurpose] = field(default_factory=Counter)
    """The allocated bytes by purpose. A part is present, if only with 0 bytes, if its directory is on this volume."""


def measure(data: Path | None, journal: Path | None, streams: Path | None) -> tuple[list[Footprint], str]:
    """Return the footprint on each volume, and the first error or "". `streams` is JetStream's `store_dir`. Blocks."""
    known: dict[str, DiskPurpose] = {}
    roots = [own.parent if own.name == OWN_DIRECTORY else own for own in (data, journal) if own is not None]
    if data is not None:
        known[os.path.realpath(data / STORE_DIRECTORY / DATA_FILE)] = DiskPurpose.MESSAGES
        known[os.path.realpath(data / STORE_DIRECTORY / COMPACT_FILE)] = DiskPurpose.COPIES
        known[os.path.realpath(data / SNAPSHOT_DIRECTORY)] = DiskPurpose.COPIES
        known[os.path.realpath(data / ARCHIVE_DIRECTORY)] = DiskPurpose.ARCHIVE
        roots += [data / STORE_DIRECTORY, data / ARCHIVE_DIRECTORY]  # either may be a link to another volume
    if journal is not None:
        known[os.path.realpath(journal)] = DiskPurpose.JOURNAL
    if streams is not None:  # `store_dir` itself may be shared with anything
        roots.append(streams / layout.SUBDIRECTORY)
        known[os.path.realpath(roots[-1])] = DiskPurpose.STREAMS
    walk = _Walk(known, {os.path.realpath(own) for own in (data, journal) if own is not None})
    resolved = dict.fromkeys(Path(os.path.realpath(root)) for root in roots)
    for root in resolved:
        if not any(parent in resolved for parent in root.parents):
            walk.add_tree(str(root))
    return list(walk.by_device.values()), walk.error


class _Walk:
    """Adds up directory trees. A file has the purpose of its directory, unless its path or name shows another."""

    def __init__(self, known: dict[str, DiskPurpose], own_directories: set[str]) -> None:
        self.by_device: dict[int, Footprint] = {}
        self.error = ""
        self._known = known
        self._own_directories = own_directories
        self._linked: dict[tuple[int, int], DiskPurpose] = {}
        """The part that includes each file with several hard links, by device and inode. Such a file counts once."""

    def add_tree(self, root: str) -> None:
        waiting: list[tuple[str, DiskPurpose, Footprint | None]] = [
            (root, self._known.get(root, DiskPurpose.OTHER), None)
        ]
        while waiting:
            path, part, parent = waiting.pop()
            try:
                status = os.lstat(path)
                footprint = self._footprint(path, status, parent)
                self._count(footprint, part, status)
                if stat.S_ISDIR(status.st_mode):
                    with os.scandir(path) as entries:
                        waiting += ((entry.path, self._part(entry, path, part), footprint) for entry in entries)
            except FileNotFoundError:
                continue  # the server deletes files meanwhile
            except OSError as error:
                if not path.endswith("lost+found"):  # only root can read it, on every ext4 volume
                    self.error = self.error or f"{path}: {error.strerror}"

    def _footprint(self, path: str, status: os.stat_result, parent: Footprint | None) -> Footprint:
        if parent is not None and not stat.S_ISDIR(status.st_mode):
            return parent  # on overlayfs, a file reports another device than its directory
        if status.st_dev not in self.by_device:
            self.by_device[status.st_dev] = Footprint(read_volume(Path(path)))
        footprint = self.by_device[status.st_dev]
        if footprint is not parent:
            footprint.directories.append(path)
        return footprint

    def _count(self, footprint: Footprint, part: DiskPurpose, status: os.stat_result) -> None:
        size = status.st_size
        if sys.platform != "win32":
            size = status.st_blocks * 512
        inode = status.st_dev, status.st_ino
        if part is DiskPurpose.MESSAGES:
            footprint.store_bytes = size
            if inode in self._linked:
                footprint.parts[self._linked[inode]] -= size
        elif inode not in self._linked:
            footprint.parts[part] += size
        if status.st_nlink > 1 and stat.S_ISREG(status.st_mode):
            self._linked.setdefault(inode, part)

    def _part(self, entry: os.DirEntry[str], directory: str, inherited: DiskPurpose) -> DiskPurpose:
        if entry.path in self._known:
            return self._known[entry.path]
        if directory in self._own_directories and _SET_ASIDE.fullmatch(entry.name):
            return DiskPurpose.SET_ASIDE
        if inherited in (DiskPurpose.OTHER, DiskPurpose.JOURNAL) and _ORIGINAL.fullmatch(entry.name):
            return DiskPurpose.ORIGINAL
        return inherited
