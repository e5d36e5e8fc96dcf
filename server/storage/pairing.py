"""Keeps a command or server on a copied or moved data directory from changing another directory's files (O1075).

A copy has the same cluster record, symbolic links and incarnation as its source, so it names the source's journal,
store or streams as its own. A server therefore writes its data directory's path into each of them that is outside it.
Releases up to 0.11.0 do not update that path, so a store that has applied more of the journal overrules it. If there is
no path, or it leads nowhere, the neighbouring directories and the files' change times are the only evidence.
"""

import logging
import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

from raft.errors import RaftError
from raft.journal.identity import read_identity
from raft.journal.reader import read_last_index
from server.config.cluster import ClusterOptions
from server.config.units import quote
from server.errors import DataError
from server.storage.location import JOURNAL_DIRECTORY, RECORD_FILE, DataPaths, find_data_paths, read_record
from server.storage.streams.layout import SUBDIRECTORY
from store.errors import StoreError
from store.files.directory import LOCK_FILE, OWN_DIRECTORY, STOP_FILE, STORE_DIRECTORY, is_in_use
from store.lmdb import layout
from store.lmdb.environment import DATA_FILE, checked_identity, open_handle, read_meta, translate_errors
from store.lmdb.reading.structure import check_structure
from store.lmdb.records import decode_applied

logger = logging.getLogger(__name__)

DATA_PATH_FILE: Final = "data.path"


def write_data_path(journal: Path, directory: Path) -> None:
    (journal / DATA_PATH_FILE).write_bytes(os.fsencode(directory))


def read_data_path(journal: Path) -> Path | None:
    with suppress(OSError):
        content = (journal / DATA_PATH_FILE).read_bytes()
        if content and b"\0" not in content:  # the file is not fsynced, so a power failure may leave zeros
            return Path(os.fsdecode(content))
    return None


def record_pairing(directory: Path, journal: Path) -> None:
    """Record that the server uses `journal`, the store and the JetStream directory for the data in `directory`."""
    directory = directory.resolve()
    for part in (journal, directory / STORE_DIRECTORY, directory / SUBDIRECTORY):
        if part.resolve().is_relative_to(directory) or read_data_path(part) == directory:
            continue
        try:
            write_data_path(part, directory)
        except OSError as error:  # a node must be able to start on a full disk
            logger.debug("cannot record the path of the data directory: %s", error)


def check_pairing(directory: Path, journal: Path, *, is_start: bool) -> None:
    """Raise DataError if `journal`, which `directory` names as its own, may be that of another data directory.

    A server's start is refused only if that directory or a second journal was found.
    """
    doubt = _find_doubt(directory.resolve(), journal.resolve(), is_start=is_start)
    if doubt is None:
        return
    if read_record(directory) is None:
        advice = "remove the symbolic link from the directory that does not own the journal"
    elif is_start:
        advice = "start once with --clustered, and this directory's own Raft log in --cluster_log_path"
    else:
        advice = "pass this directory's own Raft log in --log-path"
    raise DataError(
        f"{quote(str(directory))} may be a copy, or have moved: it names the journal {quote(str(journal))}, but"
        f" {doubt}. Nothing was changed: {advice}"
    )


def check_named_journal(directory: Path, journal: Path) -> None:
    """Raise DataError if `journal`, which the operator has named, is recorded for another copy of the same node."""
    user = _last_user(journal)
    if user is None:
        return
    ours = read_record(directory)
    theirs = read_record(user)
    is_same_node = ours is not None and theirs is not None and ours.node_id == theirs.node_id
    if is_same_node and not user.samefile(directory) and _lead(directory, user, journal) <= 0:
        raise DataError(
            f"the journal {quote(str(journal))} is in use by the data in {quote(str(user))}. Nothing was changed: pass"
            f" the Raft log of {quote(str(directory))} in --log-path, or rename the other directory if it is obsolete"
        )


def check_linked_store(directory: Path, *, is_start: bool, cluster: ClusterOptions | None = None) -> None:
    """Raise DataError if the store is a symbolic link to that of another data directory, which has another lock.

    `cluster` has the options of a cluster node that is starting.
    """
    directory = directory.resolve()
    store = (directory / STORE_DIRECTORY).resolve()
    if store.is_relative_to(directory):
        return

    places = [store.parent]
    if (last_user := read_data_path(store)) is not None:
        places = [last_user]
    elif not is_start:
        places += _likely_copies(directory)

    for paths in filter(None, map(_data_at, places)):
        is_shared = paths.store.resolve() == store and not paths.path.samefile(directory)
        # A store that was moved to another disk may lie among copies of the other files. Without a record, such a
        # directory keeps a server down only while another one runs on it.
        may_be_obsolete = last_user is None or _has_same_log(paths.path, cluster)
        is_tolerated = is_start and may_be_obsolete and not is_in_use(paths.path)
        if is_shared and not is_tolerated:
            raise DataError(
                f"{quote(str(directory))} may be a copy: it shares the store {quote(str(store))} with"
                f" {quote(str(paths.path))}. Nothing was changed: remove the symbolic link from the directory that does"
                " not own the store"
            )


def find_store_owner(directory: Path) -> Path | None:
    """Return a standalone server's directory near `directory` that has the same store, and a journal reaching it."""
    directory = directory.resolve()
    store = (directory / STORE_DIRECTORY).resolve()
    for paths in filter(None, map(_data_at, _likely_copies(directory))):
        journal = paths.path / JOURNAL_DIRECTORY
        with suppress(OSError, RaftError, StoreError):
            is_shared = paths.store.resolve() == store and not paths.path.samefile(directory)
            identity = read_identity(journal) if is_shared else None
            if identity is not None and 0 < _applied_index(directory, identity.incarnation) <= read_last_index(journal):
                return paths.path
    return None


def _has_same_log(other: Path, cluster: ClusterOptions | None) -> bool:
    """Return whether `cluster` names the Raft log of `other`. With one store and one journal, they are one node."""
    if cluster is None or (record := read_record(other)) is None:
        return False
    return cluster.log_path_of(record.cluster_id, record.node_id).resolve() == record.log_path.resolve()


def check_linked_streams(directory: Path, store_dir: Path | None) -> None:
    """Raise DataError if the streams in `directory` are a symbolic link to those of another data directory (O1144).

    `store_dir` is the JetStream directory, if the operator has named one. That overrules a neighbour with the same
    link, which may be a mere safety copy.
    """
    directory = directory.resolve()
    jetstream = (directory / SUBDIRECTORY).resolve()
    streams = (jetstream / SUBDIRECTORY).resolve()  # either level may be the link
    is_other_named = store_dir is not None and store_dir.resolve() != jetstream
    if is_other_named or streams.is_relative_to(directory):
        return

    places = [streams.parent.parent]
    if (last_user := read_data_path(jetstream)) is not None:
        places.append(last_user)
    elif store_dir is None:
        places += _likely_copies(directory)

    for paths in filter(None, map(_data_at, places)):
        if (paths.path / SUBDIRECTORY / SUBDIRECTORY).resolve() == streams and not paths.path.samefile(directory):
            raise DataError(
                f"{quote(str(directory))} may be a copy: it shares the JetStream streams in {quote(str(streams))} with"
                f" {quote(str(paths.path))}. Nothing was changed: pass this directory's own JetStream directory in"
                " --store-dir, or remove the symbolic link from the directory that does not own the streams"
            )


def _likely_copies(directory: Path) -> Iterator[Path]:
    """Yield where the source or a copy of `directory` would be, if it was copied alone or with its parent."""
    parent = _parent_of(directory)
    for place in _neighbours(parent, parent):
        yield place
        yield place / directory.relative_to(parent)


def _find_doubt(directory: Path, journal: Path, *, is_start: bool) -> str | None:
    """Return why `journal` may not belong to `directory`, as a part of the error message, or None."""
    if journal.is_relative_to(directory):
        return None
    if is_start and _data_at(directory) is None:  # the start has its own errors for missing files
        return None

    last_user = _last_user(journal)
    if last_user is not None and last_user.samefile(directory):
        return None if is_start else _find_successor(directory, journal)
    if last_user is not None and _lead(directory, last_user, journal) <= 0:
        return f"that belongs to {quote(str(last_user))}"

    if read_record(directory) is None:
        return None
    return _find_sign_of_copy(directory, journal, is_start=is_start)


def _find_successor(directory: Path, journal: Path) -> str | None:
    """Look for a directory that has used `journal` since `directory` was recorded, without updating the record."""
    for user in _other_users(directory, journal):
        if _store_time_ns(user) > _store_time_ns(directory) and _lead(directory, user, journal) < 0:
            return f"that belongs to {quote(str(user))}"
    return None


def _find_sign_of_copy(directory: Path, journal: Path, *, is_start: bool) -> str | None:
    # Unlike the modification time, the change time cannot be copied.
    changed_ns = _changed_ns(directory / RECORD_FILE)
    written_ns = max(map(_changed_ns, (journal, *journal.glob("*"))))
    is_newer = changed_ns > written_ns

    for user in _other_users(directory, journal):
        # A safety copy beside the node's directory must not stop the command: it is younger, and has never run.
        copied_ns = _changed_ns(user / RECORD_FILE)
        may_have_run = copied_ns <= written_ns and _store_time_ns(user) > _store_time_ns(directory)
        may_be_source = is_newer or copied_ns <= changed_ns or may_have_run
        if may_be_source and _lead(directory, user, journal) <= 0:
            return f"so does {quote(str(user))}"

    if journal.is_relative_to(_parent_of(directory)):
        return None
    # A server that has already run on this copy with `journal` needs it, and would lose entries with the other one.
    copy = _find_copied_journal(directory, journal)
    if copy is not None and not (is_start and _ends_before_store(copy, directory)):
        return f"there is another one in {quote(str(copy))}"
    if is_newer and not is_start:  # a change of owner has the same effect, and must not keep a server down
        return f"its {RECORD_FILE} was copied or changed after that was last written"
    return None


def _lead(directory: Path, other: Path, journal: Path) -> int:
    """Return how many more entries of `journal` the store of `directory` has than that of `other`, or 0 if unknown."""
    with suppress(OSError, RaftError, StoreError):
        if (identity := read_identity(journal)) is not None and not is_in_use(other):
            return _applied_index(directory, identity.incarnation) - _applied_index(other, identity.incarnation)
    return 0


def _ends_before_store(journal: Path, directory: Path) -> bool:
    with suppress(OSError, RaftError, StoreError):
        if (identity := read_identity(journal)) is not None:
            return read_last_index(journal) < _applied_index(directory, identity.incarnation)
    return False


def _applied_index(directory: Path, incarnation: str) -> int:
    store = directory / STORE_DIRECTORY
    file = store / DATA_FILE
    check_structure(file, is_required=True)  # LMDB may crash on an incomplete copy
    # `read_store_identity` may extend the file, which is not ours to change.
    with translate_errors(str(file)), open_handle(store, is_read_only=True) as handle, handle.begin() as transaction:
        meta = handle.open_db(layout.META, txn=transaction, create=False)
        if checked_identity(transaction, meta, str(file)).incarnation != incarnation:
            return 0
    applied = read_meta(store, layout.APPLIED_KEY)
    return 0 if applied is None else decode_applied(applied)[0]


def _parent_of(directory: Path) -> Path:
    return directory.parent.parent if directory.name == OWN_DIRECTORY else directory.parent


def _other_users(directory: Path, journal: Path) -> Iterator[Path]:
    """Yield the neighbouring data directories that also name `journal`."""
    record = read_record(directory)
    log_path = journal if record is None else record.log_path.resolve()
    for place in dict.fromkeys(_neighbours(_parent_of(directory), log_path)):
        user = _user_of(journal, place)
        if user is not None and not user.samefile(directory):
            yield user


def _neighbours(parent: Path, log_path: Path) -> Iterator[Path]:
    """Yield the likely places of another data directory. The default log path is two levels below its parent."""
    for place in dict.fromkeys((parent, log_path, *log_path.parents[:2])):
        yield place
        with suppress(OSError):
            yield from place.iterdir()


def _data_at(place: Path) -> DataPaths | None:
    with suppress(OSError, DataError, StoreError):
        paths = find_data_paths(place)
        # A volume that only holds the targets of the links `store` and `journal` is not a data directory.
        if any((paths.path / name).exists() for name in (LOCK_FILE, STOP_FILE, RECORD_FILE)):
            return paths
    return None


def _last_user(journal: Path) -> Path | None:
    path = read_data_path(journal)
    return None if path is None else _user_of(journal, path)


def _user_of(journal: Path, place: Path) -> Path | None:
    """Return the data directory at `place`, if there is one and it names `journal`."""
    with suppress(OSError):
        if (paths := _data_at(place)) is not None and paths.journal.samefile(journal):
            return paths.path
    return None


def _find_copied_journal(directory: Path, journal: Path) -> Path | None:
    """Return the copy of `journal` that was made if `directory` was copied as a part of a larger tree."""
    for root in (directory, *directory.parents):
        if journal.is_relative_to(root):
            break
        for former_root in journal.parents:
            place = root / journal.relative_to(former_root)
            with suppress(OSError, RaftError):
                if not place.samefile(journal) and read_identity(place) == read_identity(journal):
                    return place
    return None


def _store_time_ns(directory: Path) -> int:
    return (directory / STORE_DIRECTORY / DATA_FILE).stat().st_mtime_ns


def _changed_ns(path: Path) -> int:
    with suppress(FileNotFoundError):  # a running server renames its journal's files
        return path.stat().st_ctime_ns
    return 0
