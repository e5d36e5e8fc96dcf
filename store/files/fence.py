"""Keeps a process that has lost the lock on its data directory from changing the files in it (O462, decision 11).

An NFS server releases the locks of a machine that it cannot reach. That machine may be suspended between any check and
the change that follows it, and its kernel repeats unanswered requests. The file server must therefore refuse them:

- **Contents.** Each descriptor that writes holds a lock on its own file. NFS 4 refuses writes under a lock that was
  lost. The directory lock is checked after the file is locked, and a new owner waits for all such locks to be released.
- **Names.** Each owner has a private *workspace* directory. Files are created, renamed and removed only by renames into
  or out of it. A new owner removes the workspaces of its predecessors, after which their renames fail.

On other file systems, `Fence` performs the plain operations.
"""

import errno
import logging
import os
import secrets
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final
from urllib.parse import quote, unquote

from stan_common.file_checks import exists, is_dir, is_file
from store.files.system import descriptors_writing, open_file, try_lock_range
from store.files.volume import mount_of

logger = logging.getLogger(__name__)

WORKSPACES_DIRECTORY: Final = "workspaces"
"""The subdirectory of the data directory that contains the workspaces. It exists only on NFS."""

LOCKED_BYTES: Final = range(1 << 62, (1 << 62) + (1 << 60))
"""Each writing descriptor locks one of these bytes. They are past any content, because some servers enforce locks."""

LOCK_RETRY_INTERVAL_S: Final = 0.05

DISPLACED_PREFIX: Final = "displaced-"
"""The prefix of a file in a workspace that `replace` has moved out of the way. The rest is its quoted original path."""

REPLACEMENT_FILE: Final = "replacement"
"""The file in a workspace that `replace` is about to put in the place of the displaced one."""

KEPT_SUFFIX: Final = ".displaced"


class Fence:
    """The operations that change a data directory, on a file system that never revokes a lock.

    All methods block and raise OSError. Those of `NfsFence` also raise LockLostError.
    """

    allows_direct_io = True

    def take_over(self, directory: Path) -> None:
        """Wait until no earlier owner can write to the files in `directory`. Call this before reading them."""

    def hold(self, descriptor: int) -> None:
        """Make writes to `descriptor` fail once the directory lock is lost. Call this before the first write."""

    def hold_all(self, file: Path) -> None:
        """Call `hold` for the descriptors with which a library has just opened `file`."""

    def workspace(self, directory: Path) -> Path:
        """Return the directory in which to build a file that will be renamed into `directory`."""
        return directory

    @contextmanager
    def creating(self, file: Path) -> Iterator[Path]:
        """Yield the path at which to create `file`. It has its own name when the `with` block ends."""
        yield file

    def touch(self, file: Path, *, exist_ok: bool = True) -> None:
        """Create an empty file that is accessible only to its owner. If `file` exists, it must be empty."""
        with self.creating(file) as place:
            place.touch(mode=0o600, exist_ok=exist_ok)

    def truncate(self, file: Path, size: int) -> None:
        os.truncate(file, size)

    def rename(self, source: Path, target: Path) -> None:
        """Rename `source` to `target`, which must not be open. On NFS, a crash may remove `source` instead."""
        source.replace(target)

    def replace(self, source: Path, target: Path) -> None:
        """Rename `source` over `target`, which may be open. After a crash, `target` is the old or the new file."""
        source.replace(target)

    def remove(self, file: Path, *, missing_ok: bool = False) -> None:
        file.unlink(missing_ok=missing_ok)

    def close(self) -> None:
        """Clean up before the directory lock is released."""


NO_FENCE: Final = Fence()


class NfsFence(Fence):
    """The fence of a data directory on NFS. Thread-safe, except that only one thread may call `replace`."""

    allows_direct_io = False
    """A killed process releases its locks while its direct writes are pending, and they are then sent without a lock.

    Closing a file does wait for writes through the page cache.
    """

    def __init__(self, directory: Path, check_lock: Callable[[], None]) -> None:
        """Create a workspace in the locked `directory`, and remove those of earlier owners.

        `check_lock` must query the file server, and raise if another process has locked the directory since.
        """
        self._directory = directory
        self._check_lock = check_lock
        self._mount_point = _mount_point(directory)
        _refresh(directory)
        workspaces = directory / WORKSPACES_DIRECTORY
        workspaces.mkdir(mode=0o700, exist_ok=True)
        self._workspace = workspaces / _unique_name()
        self._workspace.mkdir(mode=0o700)
        earlier = [path for path in workspaces.iterdir() if path != self._workspace and is_dir(path)]
        check_lock()  # proves that no successor's workspace was listed, and that every successor will list this one
        for workspace in earlier:
            self._revoke(workspace)

    def take_over(self, directory: Path) -> None:
        if not is_dir(directory):
            return
        _refresh(directory)
        for file in directory.iterdir():
            if is_file(file) and os.access(file, os.W_OK):
                with suppress(FileNotFoundError):
                    _await_writers(file)

    def hold(self, descriptor: int) -> None:
        offset = secrets.choice(LOCKED_BYTES)  # so that descriptors of the same file do not exclude each other
        while not try_lock_range(descriptor, range(offset, offset + 1)):
            self._check_lock()
            time.sleep(LOCK_RETRY_INTERVAL_S)
        self._check_lock()  # a machine that has lost its locks is granted new ones

    def hold_all(self, file: Path) -> None:
        descriptors = descriptors_writing(file)
        if not descriptors:
            raise OSError(errno.ESTALE, "the file was replaced while it was being opened", str(file))
        for descriptor in descriptors:
            self.hold(descriptor)

    def workspace(self, directory: Path) -> Path:
        """Return the workspace, or `directory` itself if it is on another mount, which a rename cannot cross."""
        return self._workspace if _mount_point(directory) == self._mount_point else directory

    @contextmanager
    def creating(self, file: Path) -> Iterator[Path]:
        if not self._begin_change(file):
            yield file
            return
        place = self._workspace / _unique_name()
        try:
            yield place
            place.replace(file)
        except BaseException:
            with suppress(OSError):
                place.unlink()
            raise

    def truncate(self, file: Path, size: int) -> None:
        descriptor = open_file(file, os.O_RDWR)
        try:
            self.hold(descriptor)
            os.ftruncate(descriptor, size)
        finally:
            os.close(descriptor)

    def rename(self, source: Path, target: Path) -> None:
        if self._begin_change(target):
            source = source.replace(self._workspace / _unique_name())
        source.replace(target)

    def replace(self, source: Path, target: Path) -> None:
        # Linux does not rename over an open file on NFS. It first renames that file to .nfsXXXX, which is neither
        # atomic nor fenced. The target is therefore moved into the workspace, from where `_revoke` can put it back.
        if not self._begin_change(target):
            source.replace(target)
            return
        original = quote(os.fsencode(target.relative_to(self._directory)), safe="")
        replacement = source.replace(self._workspace / REPLACEMENT_FILE)
        displaced = target.replace(self._workspace / f"{DISPLACED_PREFIX}{original}")
        replacement.replace(target)
        displaced.unlink()

    def remove(self, file: Path, *, missing_ok: bool = False) -> None:
        if not self._begin_change(file):
            file.unlink(missing_ok=missing_ok)
            return
        try:
            file.replace(self._workspace / _unique_name()).unlink()
        except FileNotFoundError:
            if not missing_ok:
                raise
            self._check_lock()  # the workspace may be what is missing

    def close(self) -> None:
        with suppress(OSError):  # the next owner removes a workspace that is not empty
            self._workspace.rmdir()

    def _begin_change(self, file: Path) -> bool:
        """Check the directory lock, and return whether `file` can be renamed to and from the workspace.

        The check is the only protection on another mount.
        """
        self._check_lock()
        return self.workspace(file.parent) == self._workspace

    def _revoke(self, workspace: Path) -> None:
        """Remove an earlier owner's workspace, which its pending renames may still change, and undo its `replace`."""
        while True:
            try:
                _refresh(workspace)
                files = list(workspace.iterdir())
                is_unfinished = workspace / REPLACEMENT_FILE in files
                if is_unfinished:  # first, so that the earlier owner cannot finish
                    (workspace / REPLACEMENT_FILE).unlink()
                for file in files:
                    if file.name.startswith(DISPLACED_PREFIX):
                        self._put_back(file, is_unfinished=is_unfinished)
                for file in files:
                    file.unlink(missing_ok=True)
                workspace.rmdir()
            except OSError as error:
                if error.errno == errno.EBUSY:
                    return  # its owner ran on this machine, where a backup still reads a file that it removed
                if error.errno not in (errno.ENOTEMPTY, errno.ENOENT, errno.ESTALE):
                    raise
                self._check_lock()
                _refresh(workspace.parent)
                if exists(workspace):
                    continue
            return

    def _put_back(self, displaced: Path, *, is_unfinished: bool) -> None:
        target = self._directory / unquote(displaced.name.removeprefix(DISPLACED_PREFIX), errors="surrogateescape")
        _refresh(target.parent)
        if not exists(target):
            displaced.replace(target)
        elif is_unfinished:  # a server that ignored the workspace has found no file, and has created one
            kept = displaced.replace(target.with_name(target.name + KEPT_SUFFIX))
            logger.warning("%s was recreated after an interrupted compaction: the previous file is %s", target, kept)


def _await_writers(file: Path) -> None:
    """Wait until no descriptor holds a lock on `file`. Locking it also discards this machine's cached pages of it."""
    descriptor = open_file(file, os.O_RDWR)
    try:
        if not try_lock_range(descriptor, LOCKED_BYTES):
            logger.info("waiting for the previous server to close %s, or for its NFS lease to expire", file)
            while not try_lock_range(descriptor, LOCKED_BYTES):
                time.sleep(LOCK_RETRY_INTERVAL_S)
    finally:
        os.close(descriptor)


def _refresh(directory: Path) -> None:
    """Discard this machine's cached entries of `directory` by changing it, which works with any mount options."""
    probe = directory / f".{_unique_name()}"
    probe.touch(mode=0o600)
    probe.unlink(missing_ok=True)


def _mount_point(directory: Path) -> Path | None:
    mount = mount_of(directory)
    return None if mount is None else mount.point


def _unique_name() -> str:
    return secrets.token_hex(8)
