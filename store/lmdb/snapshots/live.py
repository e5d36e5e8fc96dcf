"""Reads a store that another process may be writing. It uses LMDB's own locks and modifies no data.

Compaction and snapshot installation replace the data file and then the lock file. If a reader opens one old and one new
file, the writer does not see the reader and may reuse pages that it is reading. A result is therefore valid only if
both paths still refer to the same files when the read completes. This check suffices because the writer resumes only
after the second rename.

A copy to a pipe cannot start again. It continues to read a data file that has been replaced, which nothing writes any
more. It is valid if its lock file records that file's last commit, which shows that the writer has used that lock file.

Even a reader writes to the lock file. If a function is given a `user`, root opens the store with that user's rights.
"""

import errno
import os
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager, nullcontext
from dataclasses import replace
from pathlib import Path
from typing import Final

import lmdb

from stan_common.file_checks import exists
from store.errors import CorruptionError, ProcessIdInUseError, StoreError
from store.files.ownership import Owner, keep_owner, only_as, owner_of
from store.files.random_reads import RandomReads
from store.lmdb import layout, records
from store.lmdb.environment import (
    DATA_FILE,
    LOCK_FILE,
    Environment,
    StoreIdentity,
    checked_identity,
    meta_content,
    open_handle,
    translate_errors,
)
from store.lmdb.pages import has_known_layout
from store.lmdb.snapshots.sequential_copy import SequentialCopy

COPY_TRIES: Final = 5
"""Maximum number of attempts to read the store while its files are being replaced, which is rare."""


class UnprotectedReadError(StoreError):
    """A server has opened the store with a new lock file, so it may have overwritten the pages that were being read."""


def read_applied(directory: Path, user: Owner | None = None) -> tuple[StoreIdentity, int]:
    """Return the identity of the store in `directory` and the index of the last entry that it has persisted.

    Raises CorruptionError, FormatVersionError or StoreError.
    """
    return _read(directory, user, lambda environment: (environment.identity, _applied_index(environment)))


def is_incomplete(directory: Path, user: Owner | None = None) -> bool:
    """Return whether the store in `directory` is flagged, because its node is copying messages. Raises StoreError."""
    return _read(directory, user, lambda environment: records.is_incomplete(_meta(environment, layout.FORMAT_KEY)))


def read_configuration(directory: Path, user: Owner | None = None) -> bytes:
    """Return the encoded cluster configuration that the store in `directory` has persisted. Raises StoreError."""
    record = _read(directory, user, lambda environment: _meta(environment, layout.CLUSTER_KEY))
    return records.decode_cluster(record).configuration


def used_bytes(directory: Path, user: Owner | None = None) -> int:
    """Return the size of the store in `directory` without its free pages. Raises StoreError."""
    return _read(directory, user, lambda environment: _with_databases(environment).usage().live_bytes)


@contextmanager
def sequential_copy(directory: Path, user: Owner | None = None) -> Iterator[SequentialCopy]:
    """Yield a copy of the newest commit in `directory`, whose pages the server cannot reuse during the `with` block.

    What was written is valid only if the block ends without an error. Raises UnprotectedReadError, another StoreError,
    or OSError.
    """

    @contextmanager
    def begin(environment: Environment) -> Iterator[tuple[SequentialCopy, Environment, tuple[int | None, ...]]]:
        environment = _with_databases(environment)
        with closing(RandomReads(directory / DATA_FILE)) as file, environment.view() as transaction:
            if has_known_layout(directory / DATA_FILE):
                environment = replace(environment, file=file)
            yield SequentialCopy(environment, transaction), environment, _files(directory)

    with _reading(directory, user, begin) as (copy, environment, files):
        try:
            yield copy
        except CorruptionError:
            _check_protection(directory, environment, files)
            raise
        _check_protection(directory, environment, files)


def _check_protection(directory: Path, environment: Environment, files: tuple[int | None, ...]) -> None:
    """Raise UnprotectedReadError if the data file of `files` may have a writer that uses another lock file."""
    lock, data = _files(directory)
    if (lock, data) == files:
        return
    if lock is None or data != files[1]:
        with environment.view() as transaction:  # its ID comes from the lock file
            if transaction.id() == environment.handle.info()["last_txnid"]:
                return
    raise UnprotectedReadError(f"another server took over {environment.data_path} while it was read: try again")


def _with_databases(environment: Environment) -> Environment:
    return replace(
        environment, databases={name: environment.handle.open_db(name, create=False) for name in layout.DATABASES}
    )


def _read[Result](directory: Path, user: Owner | None, action: Callable[[Environment], Result]) -> Result:
    with _reading(directory, user, lambda environment: nullcontext(action(environment))) as result:
        return result


@contextmanager
def _reading[Result](
    directory: Path, user: Owner | None, begin: Callable[[Environment], AbstractContextManager[Result]]
) -> Iterator[Result]:
    """Open the store and enter `begin`. If the files were replaced meanwhile, discard its result or error and retry."""
    for _ in range(COPY_TRIES):
        files = _files(directory)
        with ExitStack() as stack:
            try:
                with translate_errors(str(directory / DATA_FILE)):
                    result = stack.enter_context(begin(stack.enter_context(_opened(directory, user))))
            except StoreError:
                if files == _files(directory):
                    raise
            else:
                if None not in files and files == _files(directory):
                    yield result
                    return
    raise StoreError(
        f"{directory / DATA_FILE} was replaced {COPY_TRIES} times while it was read,"
        " by compactions or snapshots: try again"
    )


@contextmanager
def _opened(directory: Path, user: Owner | None) -> Iterator[Environment]:
    data_path = str(directory / DATA_FILE)
    with translate_errors(data_path), _open_shared(directory, user) as handle:
        meta = handle.open_db(layout.META, create=False)
        with handle.begin() as transaction:
            identity = checked_identity(transaction, meta, data_path)
        yield Environment(handle, {layout.META: meta}, data_path, identity, is_synced=False)


def _open_shared(directory: Path, user: Owner | None) -> lmdb.Environment:
    """Open the store read-only with LMDB's locks, alongside a running server.

    Raises ProcessIdInUseError if a reader in another container has the same process ID.
    """
    lock_file = directory / "lock.mdb"  # even a reader creates it
    rights = only_as(user)
    if user is None and not exists(lock_file):
        rights = keep_owner(owner_of(directory / DATA_FILE), [lock_file])
    try:
        with rights:
            return open_handle(directory, is_read_only=True, is_shared=True)
    except lmdb.Error as error:
        if getattr(error, "code", 0) != errno.EAGAIN:
            raise
        raise ProcessIdInUseError(
            f"{directory / DATA_FILE} is in use by a process in another container that has the same process ID"
            f" ({os.getpid()}): run this command in the server's container"
        ) from error


def _applied_index(environment: Environment) -> int:
    return records.decode_applied(_meta(environment, layout.APPLIED_KEY))[0]


def _meta(environment: Environment, key: bytes) -> bytes:
    with environment.handle.begin() as transaction:
        return meta_content(transaction, environment.databases[layout.META], key, environment.data_path)


def _files(directory: Path) -> tuple[int | None, ...]:
    """Return the inode numbers of the lock file and the data file, with None for a missing file.

    They are read in this order, so that a replacement never appears as a new lock file with the old data file.
    """
    return _inode(directory / LOCK_FILE), _inode(directory / DATA_FILE)


def _inode(path: Path) -> int | None:
    try:
        return path.stat().st_ino
    except FileNotFoundError:
        return None
