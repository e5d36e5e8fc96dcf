"""Temporary directories that are cleaned up even if their process is killed.

The owning process holds a lock on a file in the directory. The next process that creates a directory with the same
prefix removes those whose lock is free. Unlike a process ID, the lock also works across containers. Directories without
the lock file belong to another program and are left alone.
"""

import os
import shutil
import tempfile
from pathlib import Path
from typing import Final

from store.files.system import is_owned_by_user, open_file, try_lock

OWNER_FILE: Final = "owner.lock"
SHARED_MEMORY: Final = Path("/dev/shm")  # noqa: S108  only private directories are created in it


def default_parent() -> Path:
    """Return the system's temporary directory, or /dev/shm if only that is writable, as in a read-only container."""
    try:
        return Path(tempfile.gettempdir())
    except FileNotFoundError:
        if not os.access(SHARED_MEMORY, os.W_OK):
            raise
        return SHARED_MEMORY


class TemporaryDirectory:
    """A new private directory in `parent`, or in the system's temporary directory. Raises OSError."""

    def __init__(self, prefix: str, parent: Path | None = None) -> None:
        """Remove abandoned directories with the same `prefix`, then create the new directory."""
        parent = default_parent() if parent is None else parent
        for sibling in parent.glob(f"{prefix}*"):
            if is_abandoned(sibling / OWNER_FILE):
                shutil.rmtree(sibling, ignore_errors=True)
        self.path = Path(tempfile.mkdtemp(prefix=prefix, dir=parent))
        self._lock = _lock_owner_file(self.path)

    def __enter__(self) -> Path:
        return self.path

    def __exit__(self, *error: object) -> None:
        self.remove()

    def remove(self) -> None:
        """Remove the directory and its contents, ignoring errors. May be called more than once."""
        if self._lock is not None:
            os.close(self._lock)
            self._lock = None
        shutil.rmtree(self.path, ignore_errors=True)


def _lock_owner_file(directory: Path) -> int | None:
    """Create and lock the file that marks `directory` as in use. Return its descriptor, or None if locks fail."""
    draft = directory / f"{OWNER_FILE}.new"
    descriptor = open_file(draft, os.O_RDWR | os.O_CREAT | os.O_EXCL)
    try:
        try_lock(descriptor)  # no other process opens the file under this name
        draft.rename(directory / OWNER_FILE)
    except OSError:
        os.close(descriptor)
        return None
    return descriptor


def is_abandoned(locked: Path) -> bool:
    """Return whether the lock file exists, belongs to the current user, and is not locked by any process."""
    try:
        if not is_owned_by_user(locked):
            return False  # another user's file could be malicious
        descriptor = open_file(locked, os.O_RDWR)
    except OSError:
        return False
    try:
        return try_lock(descriptor)
    except OSError:
        return False
    finally:
        os.close(descriptor)
