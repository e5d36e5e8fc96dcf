"""Keeps the files that root rewrites usable by the server's user."""

import logging
import os
import shutil
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

logger = logging.getLogger(__name__)


def copy_owner_and_mode(source: Path, target: Path) -> None:
    """Prepare `target` to replace `source`. Only root can change the owner."""
    with _warn_on_failure(target):
        old = source.stat()
        new = target.stat()
        if new.st_mode != old.st_mode:
            shutil.copymode(source, target)
        is_same_owner = (new.st_uid, new.st_gid) == (old.st_uid, old.st_gid)
        if sys.platform != "win32" and os.geteuid() == 0 and not is_same_owner:
            os.chown(target, old.st_uid, old.st_gid, follow_symlinks=False)


@contextmanager
def keep_owner(model: Path, paths: Sequence[Path]) -> Iterator[None]:
    """When the `with` block ends or fails, give root's files at and below `paths` to the owner of `model`.

    That includes the files of an earlier command that was killed. Only the entries of the owner's own directories
    change, because that user may control where `paths` lead.
    """
    owner = model.stat()
    try:
        yield
    finally:
        for path in filter(Path.exists, paths):
            with _warn_on_failure(path):
                _give_tree(path, owner)


def _give_tree(path: Path, owner: os.stat_result) -> None:
    if sys.platform != "win32" and os.geteuid() == 0 and owner.st_uid != 0:
        path = path.resolve()
        parent = os.open(path.parent, os.O_RDONLY)
        try:
            _give_entries(parent, [path.name], owner)
        finally:
            os.close(parent)
        for _, directories, files, directory in os.fwalk(path):
            _give_entries(directory, [*directories, *files], owner)


def _give_entries(directory: int, names: Sequence[str], owner: os.stat_result) -> None:
    if sys.platform != "win32" and os.fstat(directory).st_uid == owner.st_uid:
        for name in names:
            if os.lstat(name, dir_fd=directory).st_uid == 0:
                os.chown(name, owner.st_uid, owner.st_gid, dir_fd=directory, follow_symlinks=False)


@contextmanager
def _warn_on_failure(path: Path) -> Iterator[None]:
    """Let the rewrite succeed on a file system or in a container that does not allow these changes."""
    try:
        yield
    except OSError as error:
        logger.warning("cannot keep the owner and mode of %s: %s", path, error)
