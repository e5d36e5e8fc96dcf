"""Finds files without mistaking an error for a missing file.

`Path.exists` and its relatives return False after any error, and `Path.glob` omits a directory that it cannot list.
After an I/O error or a stale NFS handle, the server would then skip data. The functions here raise OSError instead.
"""

import errno
import fnmatch
import os
import stat
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

_MISSING: Final = frozenset({errno.ENOENT, errno.ENOTDIR, errno.ELOOP, errno.EBADF})
"""The errors which mean that a path leads to no file. macOS reports EBADF for a closed descriptor in /dev/fd."""


def _mode(path: Path, *, follow_symlinks: bool = True) -> int | None:
    try:
        return path.stat(follow_symlinks=follow_symlinks).st_mode
    except ValueError:  # no file can have this name
        return None
    except OSError as error:
        if error.errno in _MISSING:
            return None
        raise


def exists(path: Path) -> bool:
    return _mode(path) is not None


def is_dir(path: Path) -> bool:
    return stat.S_ISDIR(_mode(path) or 0)


def is_file(path: Path) -> bool:
    return stat.S_ISREG(_mode(path) or 0)


def is_symlink(path: Path) -> bool:
    return stat.S_ISLNK(_mode(path, follow_symlinks=False) or 0)


def _names_in(directory: Path) -> list[str]:
    try:
        return os.listdir(directory)  # noqa: PTH208  most names are filtered out, and need no Path
    except OSError as error:
        if error.errno in _MISSING or isinstance(error, PermissionError):
            return []
        raise


def _matches(directory: Path, pattern: str) -> list[str]:
    if any(wildcard in pattern for wildcard in "*?["):
        return fnmatch.filter(_names_in(directory), pattern)
    # A literal name needs no listing, so it is also found in a directory that the user may only enter.
    with suppress(PermissionError):
        if exists(directory / pattern):
            return [pattern]
    return []


def glob(directory: Path, pattern: str) -> Iterator[Path]:
    """Yield the paths in `directory` that match a relative pattern without `**`.

    Like `Path.glob`, it omits the contents of directories that the user may not list, such as lost+found.
    """
    first, _, rest = pattern.partition("/")
    for name in _matches(directory, first):
        if rest:
            yield from glob(directory / name, rest)
        else:
            yield directory / name


def descendants(directory: Path) -> Iterator[Path]:
    """Yield every path below `directory` as `glob` does, each directory before its contents. Links are not followed."""
    for path in glob(directory, "*"):
        yield path
        with suppress(PermissionError):  # `directory` can be listed, but not entered
            if stat.S_ISDIR(_mode(path, follow_symlinks=False) or 0):
                yield from descendants(path)
