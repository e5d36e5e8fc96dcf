"""Temporary directories that are cleaned up even if their process is killed.

The owning process holds a lock on a file in the directory. The next process that creates a directory with the same
prefix removes those whose lock is free. Unlike a process ID, the lock also works across containers. Directories without
the lock file belong to another program and are left alone.

A share may give all files one owner, as NFS does for root. A directory there may be another user's, on a machine whose
locks are invisible here. It is removed only if it was also created through this mount, or has not changed for hours.
"""

import os
import shutil
import stat
import tempfile
from contextlib import suppress
from pathlib import Path
from typing import Final

from stan_common.file_checks import descendants, glob
from store.files.system import is_owned_by_user, open_file, try_lock

OWNER_FILE: Final = "owner.lock"
BOOT_ID: Final = Path("/proc/sys/kernel/random/boot_id")

UNCHANGED_MIN_S: Final = 12 * 3600
"""Far longer than a running command leaves its files unchanged, and short enough for the next nightly run."""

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
        for sibling in glob(parent, f"{prefix}*"):
            if is_abandoned(sibling / OWNER_FILE):
                shutil.rmtree(sibling, ignore_errors=True)
        self.path = Path(tempfile.mkdtemp(prefix=prefix, dir=parent))
        self._lock = _lock_owner_file(self.path)
        with suppress(OSError):
            if self._lock is not None and not is_owned_by_user(self.path):
                self._clean_share(prefix, self._lock)

    def _clean_share(self, prefix: str, lock: int) -> None:
        """Remove the abandoned directories that have the owner which the share has given to this one."""
        own = self.path.stat()  # its time is from the share's clock
        mount_id = b""
        with suppress(OSError):  # only Linux has the ID, and the share may be full
            mount_id = BOOT_ID.read_bytes() + str(own.st_dev).encode()
            os.write(lock, mount_id)

        for sibling in glob(self.path.parent, f"{prefix}*"):
            locked = sibling / OWNER_FILE
            with suppress(OSError):
                status = locked.lstat()
                if sibling == self.path or status.st_uid != own.st_uid or not stat.S_ISREG(status.st_mode):
                    continue
                is_lock_visible = status.st_size == len(mount_id) > 0 and locked.read_bytes() == mount_id
                changed_s = max(path.lstat().st_mtime for path in (locked, *descendants(sibling)))
                if (is_lock_visible or own.st_mtime - changed_s > UNCHANGED_MIN_S) and _is_unlocked(locked):
                    shutil.rmtree(sibling, ignore_errors=True)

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
        return is_owned_by_user(locked) and _is_unlocked(locked)  # another user's file could be malicious
    except OSError:
        return False


def _is_unlocked(locked: Path) -> bool:
    descriptor = open_file(locked, os.O_RDWR)
    try:
        return try_lock(descriptor)
    finally:
        os.close(descriptor)
