"""Makes the names of directories durable. A power failure that lost one would lose all data below it."""

import errno
from itertools import takewhile
from pathlib import Path

from stan_common.file_checks import exists
from store.files.system import sync_directory


def sync_if_possible(directory: Path) -> None:
    """Fsync `directory` as a precaution, and raise only an I/O error. A step that commits needs `sync_directory`.

    The directory may be unreadable, or its file system may be read-only, full, or unable to fsync a directory.
    """
    try:
        sync_directory(directory)
    except OSError as error:
        if error.errno == errno.EIO:
            raise


def create_durably(directory: Path, mode: int = 0o700) -> None:
    """Create `directory` and its parents if they are missing, and fsync the parent of each new one. Raises OSError."""
    missing = list(takewhile(lambda path: not exists(path), (directory, *directory.parents)))
    directory.mkdir(mode=mode, parents=True, exist_ok=True)
    for path in missing:
        sync_if_possible(path.parent)
