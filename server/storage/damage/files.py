"""Sets the damaged journal and store of a cluster node aside, so that the node can join as a new member (O930).

The store moves to `damaged.N` in the data directory. The journal may be on another volume, so it moves to a directory
of that name beside its files. With its own cluster record, `damaged.N` is a data directory that the tools can read. It
is called `damaged.tmp` until all files have moved, so a node never starts on a part of them.
"""

import logging
import shutil
from contextlib import suppress
from dataclasses import replace
from itertools import count
from pathlib import Path
from typing import Final

from raft.consensus.history_check import applied_entries
from raft.history import first_lacking
from raft.journal.extent import EXTENT_SUFFIX
from raft.journal.identity import IDENTITY_FILE, SEGMENT_SUFFIX, SPARE_SUFFIX
from raft.journal.reader import UNSYNCED_FILE
from raft.membership import Configuration, decode_configuration
from server.config.models.model import Options
from server.errors import DataError
from server.storage.directory.location import DIVERGED_FILE, ClusterRecord, find_set_aside, write_record
from stan_common.file_checks import exists, glob, is_symlink
from store.encryption.key_file import KEY_FILE
from store.errors import CorruptionError, StoreError
from store.files.directory import STORE_DIRECTORY, DataDirectory, own_directory
from store.files.system import sync_directory
from store.lmdb import layout, records
from store.lmdb.environment import DATA_FILE, read_meta
from store.lmdb.reading.structure import check_structure

logger = logging.getLogger(__name__)

UNFINISHED_DIRECTORY: Final = "damaged.tmp"


class DamagedNodeError(DataError):
    """The files of a cluster node are damaged, and the other nodes can replace them."""

    def __init__(self, cause: Exception, directory: Path, record: ClusterRecord) -> None:
        super().__init__(str(cause))
        self.directory = directory
        self.record = record


def check_complete(directory: Path) -> None:
    """Raise CorruptionError if the last run was setting its files aside."""
    if exists(directory / UNFINISHED_DIRECTORY):
        raise CorruptionError(str(directory), "a journal and a store", f"a part of them in {UNFINISHED_DIRECTORY}")


def rebuildable_directory(options: Options) -> Path | None:
    """Return the data directory of a cluster node with a file store. Other servers cannot be rebuilt."""
    return own_directory(Path(options.dir)) if options.cluster is not None and options.store == "FILE" else None


def set_aside(directory: Path, record: ClusterRecord) -> Path:
    """Durably move the journal and the store, and return their new data directory. Raises StoreError or OSError."""
    name = next(f"damaged.{number}" for number in count(1) if not any(glob(directory, f"*.{number}")))
    unfinished, journal = directory / UNFINISHED_DIRECTORY, record.journal_directory
    moved = replace(record, log_path=journal / name)
    lock = DataDirectory(directory)
    try:
        unfinished.mkdir(mode=0o700, exist_ok=True)
        write_record(directory, record)  # it keeps the node ID, and its fsync covers the new directory
        write_record(unfinished, moved)

        moved.journal_directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        for spare in glob(journal, f"*{SPARE_SUFFIX}"):  # a new journal is not created beside them
            spare.unlink()
        for pattern in (IDENTITY_FILE, KEY_FILE, UNSYNCED_FILE, f"*{SEGMENT_SUFFIX}", f"*{EXTENT_SUFFIX}"):
            for file in sorted(glob(journal, pattern)):
                file.rename(moved.journal_directory / file.name)

        # If an interrupted attempt has moved the store, the one here is the empty directory that locking creates.
        if is_symlink(lock.store_path):
            _move_link(lock.store_path, unfinished / STORE_DIRECTORY)
        elif not exists(unfinished / STORE_DIRECTORY):
            lock.store_path.rename(unfinished / STORE_DIRECTORY)

        # The last rename lets the node start, so every move must be durable before it.
        for changed in (moved.journal_directory, moved.log_path, journal, unfinished, directory):
            sync_directory(changed)
        unfinished.rename(directory / name)
        sync_directory(directory)
    finally:
        lock.unlock()
    return directory / name


def _move_link(link: Path, moved: Path) -> None:
    """Move the symbolic link to a store. A rename would break a relative link, and so hide a diverged store."""
    store = link.resolve()
    if not exists(moved):
        moved.symlink_to(store, target_is_directory=True)
    sync_directory(moved.parent)
    link.unlink()
    logger.warning(
        "%s was a symbolic link: the new store is built in its place, and the damaged one is left in %s", link, store
    )


def were_encrypted(directory: Path, journal: Path) -> bool:
    """Return whether the files that were set aside have data keys. Either copy of the keys may be what was lost."""
    places = find_set_aside(directory)
    for place in places:
        with suppress(StoreError):
            check_structure(place / STORE_DIRECTORY / DATA_FILE)
            return read_meta(place / STORE_DIRECTORY, layout.KEYS_KEY) is not None
    return any(any(glob(journal, f"{place.name}/*/{KEY_FILE}")) for place in places)


def delete_set_aside(directory: Path, journal: Path, current: Configuration) -> None:
    """Delete the damaged files, which a verified copy has replaced, unless they have entries that it lacks. Blocks."""
    try:
        for place in find_set_aside(directory):
            if _has_diverged(place / STORE_DIRECTORY, current):
                kept = place.rename(place.with_stem(DIVERGED_FILE))
                logger.error("keeping this node's damaged files in %s: they have entries that the cluster lacks", kept)
            else:
                # `place` is deleted last, because its cluster record is how the next start finds the rest.
                for part in filter(exists, (journal / place.name, place / STORE_DIRECTORY, place)):
                    if not is_symlink(part):  # the operator may have reused its target
                        shutil.rmtree(part)
    except OSError as error:
        logger.warning("cannot delete this node's damaged files until the next start: %s", error)


def _has_diverged(store: Path, current: Configuration) -> bool:
    """Return whether `store` is readable and has another history, as after the other nodes were restored."""
    with suppress(StoreError):
        check_structure(store / DATA_FILE)
        cluster, applied = read_meta(store, layout.CLUSTER_KEY), read_meta(store, layout.APPLIED_KEY)
        if cluster and applied and (own := records.decode_cluster(cluster).configuration):
            lacking = first_lacking(current.history, applied_entries(own, *records.decode_applied(applied)))
            return lacking is not None or decode_configuration(own).genesis != current.genesis
    return False
