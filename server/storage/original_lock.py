"""Detects whether the original server is still using the directory to be imported.

That server always locks its Raft log, but locks its data directory only in an FT group (O459). Outside a cluster or FT
group, it is detected by the changes that it makes during the import, and by the files that it holds open. With
-file_fds_limit, those may be any of its files. On Linux, a file's owner and root can find out whether any process has
the file open for writing, even one of another user or container. Otherwise only visible processes are detected.
"""

import os
import signal
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from server.errors import DataError
from stan_common.file_checks import exists, glob
from store.files.directory import FOREIGN_FILE, OWN_DIRECTORY
from store.files.volume import mount_of

if sys.platform != "win32":
    import fcntl

LOCK_FILE: Final = ".rootdir.lck"
CLIENTS_FILE: Final = "clients.dat"
SUBSCRIPTIONS_FILE: Final = "subs.dat"
RAFT_FILE: Final = "raft.log"
TRUNCATE_FILE: Final = ".truncate.lck"
MESSAGE_FILES: Final = "*/msgs.[0-9]*.dat"

PROCESSES: Final = Path("/proc")
CHANGED_DETAIL: Final = ", which modified it during the import"


@contextmanager
def unused(directory: Path) -> Iterator[tuple[Callable[[], None], bool]]:
    """Lock the original server's `directory` for an import, and raise DataError if a server is using it.

    Yields a function and a flag. Call the function after reading everything: it raises DataError if any file has
    changed. The flag is true if it is certain that no server is using the directory.
    """
    with locked(directory / LOCK_FILE, directory):
        files = [*original_files(directory), *_index_files(directory)]
        written = set(map(_is_open_for_writing, files)) if _has_reliable_leases(directory) else {None}
        is_certain = written <= {False}
        if not is_certain:
            process = _find_writer(files)
            if process is not None:
                raise in_use(directory, f" (process {process})")
            if True in written:
                raise in_use(directory, " (run by another user, or in another container)")
        before = file_stamps(directory)

        def confirm() -> None:
            if file_stamps(directory) != before:
                raise in_use(directory, CHANGED_DETAIL)

        yield confirm, is_certain


@contextmanager
def locked(path: Path, directory: Path) -> Iterator[None]:
    """Hold shared flock and fcntl locks on `path`, if it exists. Raises DataError if a server has locked it.

    Both kinds are taken because the original server uses one or the other, depending on the system.
    """
    if not exists(path):
        yield
        return
    try:
        file = path.open("rb")  # on Windows, this fails while a server holds the lock
    except PermissionError:
        if sys.platform != "win32":
            raise
        raise in_use(directory) from None
    with file:
        if sys.platform != "win32":
            try:
                fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
                fcntl.lockf(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
            except BlockingIOError:
                raise in_use(directory) from None
        yield


def original_files(directory: Path) -> list[Path]:
    """Return the files with the original's clients, subscriptions and messages."""
    patterns = (FOREIGN_FILE, CLIENTS_FILE, f"*/{SUBSCRIPTIONS_FILE}", MESSAGE_FILES)
    return sorted(
        path for pattern in patterns for path in glob(directory, pattern) if path.parent.name != OWN_DIRECTORY
    )


def all_original_files(directory: Path) -> list[Path]:
    """Return all files of the original's store, except for its archives."""
    locks = (directory / name for name in (LOCK_FILE, TRUNCATE_FILE))
    return [*original_files(directory), *_index_files(directory), *filter(exists, locks)]


def _index_files(directory: Path) -> list[Path]:
    return sorted(glob(directory, "*/msgs.[0-9]*.idx"))


def file_stamps(directory: Path) -> list[tuple[str, int, int]]:
    files = ((path, path.stat()) for path in original_files(directory))
    return [(str(path), status.st_size, status.st_mtime_ns) for path, status in files]


def _has_reliable_leases(directory: Path) -> bool:
    """Return whether the file system is local. A lease does not detect writers on other machines."""
    with suppress(OSError):
        mount = mount_of(directory)
        return mount is not None and not mount.is_network
    return False


def _is_open_for_writing(path: Path) -> bool | None:
    """Return whether any process has the file open for writing, or None if that cannot be determined.

    Linux grants a read lease on a file only if it has no writer.
    """
    if sys.platform == "linux":
        # An OSError means that another user owns the file, or that its file system does not support leases.
        with suppress(OSError), path.open("rb") as file:
            try:
                # A writer that opens the file breaks the lease and signals this process. SIGURG is ignored.
                fcntl.fcntl(file, fcntl.F_SETSIG, signal.SIGURG)
                fcntl.fcntl(file, fcntl.F_SETLEASE, fcntl.F_RDLCK)
            except BlockingIOError:
                return True
            return False
    return None


def _find_writer(files: list[Path]) -> int | None:
    """Return the PID of a process that is writing one of `files`, or None if /proc shows none."""
    names, inodes = {file.name for file in files}, set[tuple[int, int]]()
    for file in files:
        with suppress(FileNotFoundError):  # a running server has deleted it
            inodes.add(_inode(file))
    for process in glob(PROCESSES, "[0-9]*"):
        with suppress(OSError):  # the process has exited, or belongs to another user
            if any(_writes(descriptor, names, inodes) for descriptor in (process / "fd").iterdir()):
                return int(process.name)
    return None


def _inode(path: Path) -> tuple[int, int]:
    status = path.stat()
    return status.st_dev, status.st_ino


def _writes(descriptor: Path, names: set[str], inodes: set[tuple[int, int]]) -> bool:
    """Return whether a /proc file descriptor refers to one of `inodes` and is open for writing.

    Files are compared by inode, because the process may have the directory mounted at another path.
    """
    with suppress(OSError):  # the descriptor has been closed
        if descriptor.readlink().name in names and _inode(descriptor) in inodes:
            details = (descriptor.parents[1] / "fdinfo" / descriptor.name).read_text(encoding="ascii")
            return bool(int(details.partition("flags:")[2].split()[0], 8) & (os.O_WRONLY | os.O_RDWR))
    return False


def in_use(place: Path | str, detail: str = "") -> DataError:
    """Return the error for a source that a running server is using. `detail` describes how that was detected."""
    return DataError(f'"{place}" is in use by a running server{detail}: stop it first')
