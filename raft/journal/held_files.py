"""Keeps the journal's files open, so that they can be written back if another program deletes them (O920).

The journal writes nothing until that has succeeded, so it acknowledges nothing that a restart would lose.

A crash during a rewrite leaves a journal that recovery reports as damaged, never a shorter one: each file appears
complete or not at all, and the identity file and the extent come last.
"""

import errno
import os
import time
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from raft.errors import CorruptionError, JournalInUseError
from store.encryption.key_file import KEY_FILE
from store.files.deleted import Fate, chunks_of, fate_of, is_unlinked, recreate_directory, write_back
from store.files.fence import Fence
from store.files.system import open_file

from .extent import recorded_extents
from .identity import IDENTITY_FILE, LOCK_FILE, encode_identity, lock_directory, read_identity
from .reader import UNSYNCED_FILE
from .recovery import LiveSegment

RETRY_S: Final = 1.0


class HeldFiles:
    """The journal's lock, and a descriptor of each live segment and of the key file.

    The methods block. Other threads may only read `unwritten`, and call `take_rewritten` and `unlinked`.
    """

    def __init__(self, directory: Path, lock: int, fence: Fence) -> None:
        self.has_extent = False
        """Whether the journal has recorded an extent, and so should have an extent file."""
        self.unwritten: tuple[Sequence[Path], str] = (), ""
        """The files that `restore` is working on, and why its last attempt has failed, if it has."""
        self.guard: Callable[[], None] = lambda: None
        """Called before a rewrite. It raises if the directory may belong to another process by now."""
        self.is_watched = False
        """Whether a deletion is undone instead of failing the journal. It never is for a tool or an empty node."""
        self._rewritten: deque[Path] = deque()
        self._directory = directory
        self._lock = lock
        self._fence = fence
        self._descriptors: dict[Path, int] = {}
        self._contents: dict[Path, bytes] = {}

    def start(self, segments: Sequence[LiveSegment]) -> None:
        directory = self._directory
        for segment in segments:
            self.hold(segment.file)
        with suppress(FileNotFoundError):
            self.hold(directory / KEY_FILE)
        if (directory / UNSYNCED_FILE).exists():
            self._contents[directory / UNSYNCED_FILE] = b""
        with suppress(CorruptionError):
            if (identity := read_identity(directory)) is not None:
                self._contents[directory / IDENTITY_FILE] = encode_identity(identity, None)

    def hold(self, file: Path) -> None:
        descriptor = open_file(file, os.O_RDONLY)
        self.release(file)
        self._descriptors[file] = descriptor

    def release(self, file: Path) -> None:
        """Close `file`, before the journal itself renames or removes it."""
        if file in self._descriptors:
            os.close(self._descriptors.pop(file))

    def release_all(self) -> None:
        for file in list(self._descriptors):
            self.release(file)

    def close(self) -> None:
        self.release_all()
        os.close(self._lock)

    def take_rewritten(self) -> list[Path]:
        return [self._rewritten.popleft() for _ in range(len(self._rewritten))]

    def unlinked(self) -> list[Path]:
        """Return the files that exist only as long as they are open."""
        return [file for file, held in self._descriptors.copy().items() if is_unlinked(held)]

    def can_explain(self, error: OSError) -> bool:
        """Return whether `error` may come from a deletion that `restore` can undo."""
        with suppress(OSError):
            if self.is_watched and isinstance(error, FileNotFoundError):
                return fate_of(self._directory / LOCK_FILE, self._lock) is not Fate.MOVED
        return False

    def restore(self, segments: Sequence[LiveSegment], resume: Callable[[], None], *, is_forced: bool = False) -> None:
        """If files are missing or `is_forced`, rewrite them and call `resume`. Retry until both have succeeded."""
        self.is_watched = True
        missing: list[Path] = []
        with suppress(OSError):  # a write reports an error of the disk
            missing = self._missing()
        self.unwritten = missing, ""
        if not (missing or is_forced):
            return
        while True:
            try:
                self.guard()
                self._rewrite(segments)
                resume()
                break
            except (OSError, JournalInUseError) as error:
                self.unwritten = missing or [self._directory], str(error)
                time.sleep(RETRY_S)
        self._rewritten += missing
        self.unwritten = (), ""

    def _missing(self) -> list[Path]:
        """Return the files that are deleted or replaced. An extent file, whose name varies, is returned as *.extent."""
        directory = self._directory
        lock = fate_of(directory / LOCK_FILE, self._lock)
        if lock is Fate.MOVED:
            return []
        files = [file for file, held in self._descriptors.items() if fate_of(file, held) is not Fate.PRESENT]
        files += (file for file in self._contents if not file.exists())
        if lock is Fate.DELETED:
            files.append(directory / LOCK_FILE)
        if self.has_extent and not recorded_extents(directory):
            files.append(directory / "*.extent")
        return files

    def _rewrite(self, segments: Sequence[LiveSegment]) -> None:
        """Write back the deleted files, except the extent. Raises OSError, or JournalInUseError."""
        directory = self._directory
        fates = {file: fate_of(file, held) for file, held in self._descriptors.items()}
        for file, fate in fates.items():
            if fate is Fate.REPLACED:
                raise OSError(errno.EEXIST, "another file has taken its place, move that away", str(file))
        recreate_directory(directory)
        self._fence.recreate()
        if fate_of(directory / LOCK_FILE, self._lock) is not Fate.PRESENT:
            self._lock, former = lock_directory(directory), self._lock
            os.close(former)
        ends = {segment.file: segment.end for segment in segments}
        for file in (file for file, fate in fates.items() if fate is not Fate.PRESENT):
            descriptor = self._descriptors[file]
            size = os.fstat(descriptor).st_size
            write_back(file, chunks_of(descriptor, ends.get(file, size)), self._fence, size)
            self.hold(file)
        for file, content in self._contents.items():
            if not file.exists():
                write_back(file, [content], self._fence)
