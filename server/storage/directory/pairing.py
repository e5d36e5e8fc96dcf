"""Keeps a command or server on a copied data directory from harming the directory that it came from (O1075).

A copy has the same cluster record and symbolic links as its source, so both name the same *outside parts*: a journal,
a store or streams that are not in the directory itself. Three rules protect those parts:

1. The store and the journal each have a lock, and every start records its directory's path in its outside parts.
2. A command does not change an outside part that another recorded directory still uses, or that has no record.
3. A start takes the parts over, unless another journal may have entries that the store lacks. Two things show that: a
   *token*, which a start puts into a linked store and its journal, and the journal of the recorded directory.

Invariant: the journal with which a store last ran has every token of that store.

Only recorded paths are followed. An outside part may have none until the next start, and a directory that has moved
is not searched for.
"""

import logging
import os
import secrets
from contextlib import suppress
from pathlib import Path
from typing import Final

from raft.errors import RaftError
from raft.journal.reader import read_journal, read_last_index
from server.config.units import quote
from server.errors import DataError
from server.storage.directory.location import RECORD_FILE, DataPaths, find_data_paths
from server.storage.streams.layout import SUBDIRECTORY
from stan_common.file_checks import exists, glob
from store.errors import DirectoryInUseError, StoreError
from store.files.directory import RUN_TOKEN_SUFFIX, STORE_DIRECTORY, DataDirectory
from store.files.system import sync_directory
from store.lmdb import layout
from store.lmdb.environment import is_open, read_meta
from store.lmdb.records import decode_applied, decode_cluster

logger = logging.getLogger(__name__)

DATA_PATH_FILE: Final = "data.path"

TOKEN_DIGITS: Final = 16

CONFIRMATION_FILE: Final = f"accept-loss{RUN_TOKEN_SUFFIX}"
"""The file with which the operator confirms that a newer journal is gone. The next start removes it."""


def write_data_path(part: Path, directory: Path) -> None:
    (part / DATA_PATH_FILE).unlink(missing_ok=True)  # a copy may have a hard link to it
    (part / DATA_PATH_FILE).write_bytes(os.fsencode(directory))


def read_data_path(part: Path) -> Path | None:
    with suppress(OSError):
        content = (part / DATA_PATH_FILE).read_bytes()
        if content and b"\0" not in content:  # the file is not fsynced, so a power failure may leave zeros
            return Path(os.fsdecode(content))
    return None


def find_tokens(part: Path) -> list[Path]:
    # A linked part may be a volume that has other files.
    return list(glob(part, "[0-9a-f]" * TOKEN_DIGITS + RUN_TOKEN_SUFFIX))


def check_recorded(directory: Path, part: Path, option: str = "") -> None:
    """Raise DataError if `part` is outside `directory`, and no start has recorded which directory uses it (O1082).

    `option` is the one with which the operator can vouch for `part`, if there is any.
    """
    if _is_outside(directory, part) and read_data_path(part) is None:
        remedy = f"pass {option}, or start the server once" if option else "start the server once"
        raise DataError(
            f"no server has recorded which data directory uses {quote(str(part.resolve()))}, so nothing was changed."
            f" If {quote(str(directory))} is a copy, first give it its own files. Then {remedy}"
        )


def check_owner(directory: Path, part: Path) -> None:
    """Raise DataError if `part`, which a command on `directory` would change, belongs to another directory."""
    if (owner := _other_owner(directory, part)) is not None:
        raise DataError(
            f"{quote(str(directory))} may be a copy: {quote(str(part.resolve()))} is in use by the data in"
            f" {quote(str(owner.path))}. Nothing was changed: rename the other directory if it is obsolete, or give"
            " the copy its own files. For a cluster node's Raft log, pass --log-path"
        )


def check_store_is_free(directory: Path) -> None:
    """Raise DirectoryInUseError if a server on another directory has the linked store open.

    The store's lock cannot show that if the link leads into the other server's data directory, because a server takes
    that lock only for a linked or mounted store. Call this before opening the store.
    """
    store = directory / STORE_DIRECTORY
    if _is_outside(directory, store) and read_data_path(store) != directory.resolve() and is_open(store):
        raise DirectoryInUseError(str(store.resolve()))


def may_share_store(directory: Path) -> bool:
    """Return whether the store records another directory that still uses it, or records none."""
    store = directory / STORE_DIRECTORY
    return read_data_path(store) is None or _other_owner(directory, store) is not None


def check_newest_journal(directory: Path, journal: Path, *, may_be_ahead: bool) -> None:
    """Raise DataError if a journal other than `journal` may have entries that the store of `directory` lacks.

    `may_be_ahead` is whether the store can have entries after the end of its own journal.
    """
    store = directory / STORE_DIRECTORY
    if (owner := _other_owner(directory, store)) is not None:
        with suppress(RaftError):  # a start on either directory reports the damage to its own journal
            if read_last_index(owner.journal) > max(_applied_index(store), read_last_index(journal)):
                raise DataError(
                    f"{quote(str(directory))} shares its store with {quote(str(owner.path))}, whose journal has newer"
                    " entries: start the server on that directory, and stop it cleanly before you use this one"
                )

    if tokens := find_tokens(store):
        has_crashed_elsewhere = not all(exists(journal / token.name) for token in tokens)
    elif _is_outside(directory, store) and not may_be_ahead:
        # A store from before 0.13.0 has no token even after a crash, but it does record a clean stop.
        has_crashed_elsewhere = not _was_stopped_cleanly(store) and is_ahead(store, journal)
    else:
        has_crashed_elsewhere = False

    if has_crashed_elsewhere and not exists(journal / CONFIRMATION_FILE):
        raise DataError(
            f"the store {quote(str(store.resolve()))} was not stopped cleanly, and last ran with another journal than"
            f" {quote(str(journal))}: start the server on the directory with that journal. If it is gone, create the"
            f" file {quote(str(journal / CONFIRMATION_FILE))} to start without the messages that only it had"
        )


def is_ahead(store: Path, journal: Path) -> bool:
    """Return whether `store` has applied an entry after the end of `journal`, although that was fsynced."""
    recovery = read_journal(journal, keeps_commands=False)
    return recovery.was_synced and _applied_index(store) >= recovery.log.next_index


def record_directory(directory: Path, journal: Path) -> None:
    """Record `directory` in the parts that a copy would share, and warn about each outside part that it takes over."""
    directory = directory.resolve()
    for part in _parts(directory, journal):
        is_outside = _is_outside(directory, part)
        # The cluster record has the journal's absolute path, so a copy names it even if it is in this directory.
        is_named = part == journal and exists(directory / RECORD_FILE)
        previous = read_data_path(part)
        if previous == directory or not (is_outside or is_named):
            continue

        if previous is not None and is_outside:
            logger.warning(
                "taking over %s, which was last used with the data directory %s: if a directory there still names it,"
                " do not start a server on that one",
                quote(str(part.resolve())),
                quote(str(previous)),
            )
        try:
            write_data_path(part, directory)
        except OSError as error:  # a node must be able to start on a full disk
            logger.debug("cannot record the path of the data directory: %s", error)


def renew_token(directory: DataDirectory, journal: Path) -> Path | None:
    """Replace the tokens of earlier runs. If the store is linked, return its new one, which a clean stop removes."""
    store = directory.store_path
    name = secrets.token_hex(TOKEN_DIGITS // 2) + RUN_TOKEN_SUFFIX
    is_linked = _is_outside(directory.path, store)

    # The order of these steps keeps the invariant after a crash at any point.
    created = [journal / name, store / name] if is_linked else []
    earlier = [*find_tokens(store), *find_tokens(journal), *glob(journal, CONFIRMATION_FILE)]
    try:
        for token in created:
            directory.fence.touch(token)
            sync_directory(token.parent)
        for token in earlier:
            directory.fence.remove(token, missing_ok=True)
            sync_directory(token.parent)
    except OSError as error:  # a node must be able to start on a full disk
        logger.warning("cannot record which journal the linked store runs with: %s", error)
    return store / name if is_linked else None


def _applied_index(store: Path) -> int:
    applied = read_meta(store, layout.APPLIED_KEY)
    return 0 if applied is None else decode_applied(applied)[0]


def _was_stopped_cleanly(store: Path) -> bool:
    cluster = read_meta(store, layout.CLUSTER_KEY)
    return cluster is None or decode_cluster(cluster).progress_is_exact


def _other_owner(directory: Path, part: Path) -> DataPaths | None:
    """Return the directory that is recorded in the outside `part`, if it is another one and still uses `part`."""
    recorded = read_data_path(part)
    if recorded is None or not _is_outside(directory, part):
        return None

    with suppress(OSError, DataError, StoreError):  # there is no data at that path any more
        other = find_data_paths(recorded)
        its_parts = [_content_of(one) for one in _parts(other.path, other.journal) if exists(one)]
        if not other.path.samefile(directory) and any(map(_content_of(part).samefile, its_parts)):
            return other
    return None


def _parts(directory: Path, journal: Path) -> tuple[Path, ...]:
    return journal, directory / STORE_DIRECTORY, directory / SUBDIRECTORY


def _is_outside(directory: Path, part: Path) -> bool:
    return not _content_of(part).resolve().is_relative_to(directory.resolve())


def _content_of(part: Path) -> Path:
    """Return `part`, or the subdirectory in which NATS keeps its streams, because either level may be the link."""
    return part / SUBDIRECTORY if os.path.isdir(part / SUBDIRECTORY) else part  # noqa: PTH112  no PermissionError
