"""Finds the journal's files that another program has deleted, and writes the small ones back (O920).

The segments and the key file stay open, so that an operator can still save them after an accident.
"""

import os
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from raft.errors import CorruptionError
from stan_common.file_checks import exists
from store.encryption.key_file import KEY_FILE
from store.files.deleted import Fate, fate_of, write_back
from store.files.fence import Fence
from store.files.system import open_file

from .identity import IDENTITY_FILE, LOCK_FILE, encode_identity, lock_directory, read_identity
from .reader import UNSYNCED_FILE
from .recovery import LiveSegment


class DeletedSegments(NamedTuple):
    """The live segments that were deleted or replaced."""

    files: Sequence[Path] = ()
    has_active: bool = False
    """Whether they include the segment that is being written, which has the current term and vote."""
    last_index: int = 0
    """The highest entry in them or in an earlier segment. Recovery cannot use the segments before a gap."""


class HeldFiles:
    """The journal's lock, a descriptor of each live segment, and the content of its small files. All methods block."""

    def __init__(self, directory: Path, lock: int, fence: Fence) -> None:
        self._directory = directory
        self._lock = lock
        self._fence = fence
        self._descriptors: dict[Path, int] = {}
        self._contents: dict[Path, bytes] = {}

    def start(self, segments: Sequence[LiveSegment]) -> None:
        """Open the segments and the key file, and remember the content of the small files."""
        directory = self._directory
        for segment in segments:
            self.hold(segment.file)
        with suppress(FileNotFoundError):
            self.hold(directory / KEY_FILE)
            self._contents[directory / KEY_FILE] = (directory / KEY_FILE).read_bytes()
        if exists(directory / UNSYNCED_FILE):
            self._contents[directory / UNSYNCED_FILE] = b""
        with suppress(CorruptionError):
            if (identity := read_identity(directory)) is not None:
                self._contents[directory / IDENTITY_FILE] = encode_identity(identity, None)

    def hold(self, file: Path) -> None:
        self._descriptors[file] = open_file(file, os.O_RDONLY)

    def release(self, file: Path) -> None:
        """Close `file`, before the journal itself renames or removes it."""
        os.close(self._descriptors.pop(file))

    def release_all(self) -> None:
        for file in list(self._descriptors):
            self.release(file)

    def close(self) -> None:
        self.release_all()
        os.close(self._lock)

    def is_gone(self, segment: LiveSegment) -> bool:
        with suppress(OSError):  # a write reports an error of the disk
            return fate_of(segment.file, self._descriptors[segment.file]).is_gone
        return False

    def find_deleted(self, segments: Sequence[LiveSegment]) -> DeletedSegments:
        deleted = [segment for segment in segments if self.is_gone(segment)]
        if not deleted:
            return DeletedSegments()
        newest = deleted[-1]
        return DeletedSegments(
            files=[segment.file for segment in deleted],
            has_active=newest is segments[-1],
            last_index=max(segment.last_index for segment in segments if segment.number <= newest.number),
        )

    def has_small_files(self) -> bool:
        """Return whether the lock file and the other small files are in place. Raises OSError."""
        has_lock = fate_of(self._directory / LOCK_FILE, self._lock) is Fate.PRESENT
        return has_lock and all(exists(file) for file in self._contents)

    def rewrite_small_files(self) -> list[Path]:
        """Write back the small files that are missing, and return them. Raises OSError or JournalInUseError."""
        rewritten = []
        lock_file = self._directory / LOCK_FILE
        fate = fate_of(lock_file, self._lock)
        if fate is Fate.MOVED:  # the files still exist, in a directory that was renamed or unmounted
            return []
        if fate.is_gone:
            former = self._lock
            self._lock = lock_directory(self._directory)
            os.close(former)
            rewritten.append(lock_file)

        for file, content in self._contents.items():
            if not exists(file):
                write_back(file, content, self._fence)
                rewritten.append(file)
        return rewritten
