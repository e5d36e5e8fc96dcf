"""Changes the key of the streams in a JetStream directory while nats-server is stopped, one stream at a time.

nats-server can do this itself, but not safely. It overwrites each block in place after replacing the block's key, so a
crash destroys the block. It leaves a block unencrypted until somebody reads it, cannot change the key of a consumer,
and cannot decrypt. Here, a complete copy replaces each stream, so every stream has one key whenever the work stops.
"""

import shutil
from collections.abc import Sequence
from pathlib import Path

from server.config.units import quote
from server.errors import DataError
from store.files.system import sync_directory

from .file_format import copy_store, is_encrypted_with
from .layout import CONVERSION_DIRECTORY, SUBDIRECTORY, file_stores


def current_keys(directory: Path, keys: Sequence[str]) -> dict[Path, str | None]:
    """Return the key of each file store: one of `keys`, an empty string if it is unencrypted, or None if unknown."""
    return {
        store: next((key for key in (*keys, "") if is_encrypted_with(store, key)), None)
        for store in file_stores(directory)
    }


def convert(directory: Path, store: Path, old_key: str, new_key: str) -> None:
    """Change the key of one file store in `directory`. The empty key means unencrypted. Raises DataError, OSError."""
    work = directory / CONVERSION_DIRECTORY
    old, new = work / "old" / store.relative_to(directory), work / "new"
    try:
        before = _modification_times(store)
        copy_store(store, new, old_key, new_key)
        if _modification_times(store) != before:  # nats-server takes no lock, so this is the only sign of it
            raise DataError(f"{quote(str(store))} changed while it was copied: stop the NATS server that uses it")
        old.parent.mkdir(mode=0o700, parents=True)
        for parent in old.relative_to(directory).parents:
            sync_directory(directory / parent)
        store.rename(old)
        sync_directory(old.parent)
        new.rename(store)
        sync_directory(store.parent)
    finally:
        clean_up(directory)


def _modification_times(store: Path) -> dict[Path, tuple[int, int]]:
    """Return the modification time of each file, with its size, because the clock may be coarse."""
    return {file: ((stat := file.stat()).st_mtime_ns, stat.st_size) for file in store.rglob("*")}


def clean_up(directory: Path) -> None:
    """Remove what a conversion has left. If it stopped between its two renames, put the old copy back first."""
    work = directory / CONVERSION_DIRECTORY
    if not work.exists():
        return
    for old in (work / "old").glob(f"{SUBDIRECTORY}/*/*/*"):
        store = directory / old.relative_to(work / "old")
        if not store.exists():
            old.rename(store)
            sync_directory(store.parent)
        elif (work / "new").exists():  # so `store` is not the converted copy
            raise DataError(
                f"{quote(str(store))} was created while an interrupted conversion had moved the stream of that name to"
                f" {quote(str(old))}: remove one of them"
            )
    shutil.rmtree(work)
