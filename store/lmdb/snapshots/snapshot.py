"""Creates snapshots of the LMDB environment, and verifies and installs snapshots received from other nodes.

A snapshot, or *copy*, is a directory with an LMDB data file. A received one is trusted only after its page structure,
all checksums and every channel's blocks have been verified, because LMDB has no checksums and reading a damaged page
can crash the process. `server.cluster.snapshots` lists the steps of an installation, and what a crash leaves at each.
"""

import logging
import os
import shutil
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import astuple, dataclass, field, replace
from pathlib import Path
from typing import Final

import lmdb

from stan_common.memory_budget import scaled
from store.constants import NEW_STORE_INDEX
from store.encryption.keyring import Keyring
from store.errors import CorruptionError, EncryptionKeyError, IdentityError, StoreError, WriteError
from store.files.fence import NO_FENCE, Fence
from store.files.room import require_room
from store.files.system import MOVES_OPEN_FILES, open_file, sync_directory
from store.lmdb import layout, records, stored
from store.lmdb.environment import (
    DATA_FILE,
    LOCK_FILE,
    Environment,
    StoreIdentity,
    allows_compression,
    meta_content,
    needs_conversion,
    open_environment,
    open_existing,
    open_handle,
    put_keys,
    start_compressing,
    translate_errors,
    wrapped_keys,
)
from store.lmdb.reading.check import check_blocks
from store.lmdb.reading.load import load
from store.lmdb.reading.structure import check_structure
from store.lmdb.reading.tree import Tree
from store.lmdb.snapshots.conversion import compact, convert, copy_bytes, data_key_ids
from store.lmdb.snapshots.mending import mend
from store.machine.reading import BlockAt
from store.machine.state import State

logger = logging.getLogger(__name__)

COPY_AHEAD_BYTES: Final = scaled(16 * 1024 * 1024, at_least=4 * 1024 * 1024)
"""How far ahead of a copy its blocks are prefetched. It exceeds the 2 MiB that LMDB buffers before it writes."""

COPY_POLL_S: Final = 0.005


@dataclass(slots=True)
class PreparedCopy:
    """A verified, open copy of a store, such as a received snapshot, that is ready to replace this node's store.

    It already has this node's identity. The caller must `install` or `discard` it.
    """

    directory: Path
    environment: Environment
    state: State
    index: int
    term: int
    is_consumed: bool = field(default=False, init=False)
    """Whether the snapshot has been installed or discarded, after which it cannot be used."""

    @property
    def configuration(self) -> bytes:
        return self.state.configuration

    def begin_cluster(self, configuration: bytes) -> None:
        """Durably turn the copy into the initial state of a new cluster with the encoded Raft `configuration`."""
        self.state.configuration = configuration
        self.index = max(self.index, NEW_STORE_INDEX)
        changed = {
            layout.CLUSTER_KEY: records.encode_cluster(self.state),
            layout.APPLIED_KEY: records.encode_applied(self.index, self.term),
        }
        with self.environment.handle.begin(write=True) as transaction:
            for key, content in changed.items():
                transaction.put(key, records.seal(key, content), db=self.environment.databases[layout.META])

    def discard(self) -> None:
        """Close the copy and remove its files, unless it is already installed or discarded.

        May be called from any thread, but not concurrently.
        """
        if self.is_consumed:
            return
        self.is_consumed = True
        self.environment.close()
        _remove(self.directory)

    def install(self, store_directory: Path | None) -> Environment:
        """Replace the data file in `store_directory` with this copy, and return the copy's environment.

        If `store_directory` is None (the MEMORY store), the file is unlinked and stays open. On platforms that cannot
        rename open files, the caller must close the old environment first, and the copy is reopened. Raises WriteError,
        after which the data file is either the old one or the new one.
        """
        assert not self.is_consumed
        self.is_consumed = True
        environment = self.environment

        if store_directory is not None:
            data_path = store_directory / DATA_FILE
            if not MOVES_OPEN_FILES:
                environment.close()
            try:
                replace_store_files(self.directory / DATA_FILE, self.directory / LOCK_FILE, store_directory)
            except WriteError:
                environment.close()
                raise
            if MOVES_OPEN_FILES:
                environment = replace(environment, data_path=str(data_path))
            else:
                environment = open_environment(
                    store_directory,
                    environment.identity,
                    is_synced=environment.is_synced,
                    keyring=environment.keyring,
                )
                if self.environment.is_compressing:
                    environment = start_compressing(environment)
        _remove(self.directory)
        return environment


def replace_store_files(data: Path, lock: Path, store_directory: Path, fence: Fence = NO_FENCE) -> None:
    """Durably rename the files `data` and `lock` over the store's data file and lock file.

    `data` must already be fsynced, and must not be written until this returns: a power failure could still undo the
    rename, and a backup could still open one old and one new file (`live.py`).

    Raises WriteError, after which the data file is either the old one or the new one.
    """
    try:
        # Remove the old lock file first. While a backup holds it open, it records the last transaction of the old
        # data file, so a server that restarted between the renames would resume the new file from the wrong commit.
        fence.remove(store_directory / LOCK_FILE, missing_ok=True)
        fence.replace(data, store_directory / DATA_FILE)
        # The open environment keeps using its lock file, so readers in other processes must find that one.
        fence.rename(lock, store_directory / LOCK_FILE)
        sync_directory(store_directory)
    except OSError as error:
        raise WriteError(str(store_directory / DATA_FILE), error) from error


CLOSER_THREAD_NAME: Final = "store-letting-go"
"""Name of the threads that close a data file that has been replaced by a snapshot or by compaction."""


class SharedEnvironment:
    """Counts the users of an LMDB environment, and closes it once its owner has called `close` and no user remains."""

    def __init__(self, environment: Environment) -> None:
        self._environment = environment
        self._changed = threading.Condition()
        self._users = 0
        self._is_closing = False
        """Invariant: once this is set, `_users` only falls, so the environment is closed exactly once."""

    @contextmanager
    def in_use(self) -> Iterator[Environment]:
        """Keep the environment open for the duration of a `with` block, on any thread.

        Raises StoreError if `close` has already been called.
        """
        with self._changed:
            if self._is_closing:
                raise StoreError("the store is closed")
            self._users += 1
        try:
            yield self._environment
        finally:
            with self._changed:
                self._users -= 1
                self._close_if_unused()
                self._changed.notify_all()

    def close(self, *, must_wait: bool) -> None:
        """Close the environment as soon as it has no users.

        With `must_wait`, block until it is closed, which includes waiting for any snapshot being written. Otherwise it
        is closed on another thread, because closing a large unlinked file is slow (measured: 0.3 s for 400 MB).
        """
        with self._changed:
            if self._is_closing:
                return
            self._is_closing = True
            if must_wait:
                self._close_if_unused()
                self._changed.wait_for(lambda: not self._users)
            elif not self._users:
                threading.Thread(target=self._environment.close, name=CLOSER_THREAD_NAME).start()

    def _close_if_unused(self) -> None:
        if self._is_closing and not self._users:
            self._environment.close()


def copy_environment(environment: Environment, directory: Path) -> tuple[int, int]:
    """Copy the last committed state into `directory`, and return the index and term of its last entry.

    Raises StoreError, in which case no file is left.
    """
    path = directory / DATA_FILE
    try:
        descriptor = open_file(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC)
        try:
            # Omit free pages: after messages expire they can be most of the file, which is sent to other nodes.
            # Measured on 115 MB with no free pages: 60 ms with `compact` and 250 ms without it
            # (40 ms with direct I/O, which `copy` uses).
            with _reading_ahead(environment, descriptor):
                environment.handle.copyfd(descriptor, compact=True)
        finally:
            os.close(descriptor)
        if needs_conversion(environment.handle):
            _change_engine(directory, is_synced=False)
        return _read_applied(directory, path)
    except (OSError, lmdb.Error) as error:
        path.unlink(missing_ok=True)
        is_damage = isinstance(error, lmdb.IncompatibleError | lmdb.CorruptedError | lmdb.PageNotFoundError)
        hint = "; the store seems to be damaged, see `stan-admin manual repair damaged-data`" if is_damage else ""
        raise StoreError(f"copying {environment.data_path} to {path} failed: {error}{hint}") from error
    except StoreError:
        path.unlink()
        raise


@contextmanager
def _reading_ahead(environment: Environment, output: int) -> Iterator[None]:
    """Prefetch the blocks that LMDB is about to copy. Only the size of the file `output` shows its progress."""
    if environment.file is None:
        yield
        return
    is_done = threading.Event()

    def prefetch() -> None:
        with suppress(lmdb.Error, OSError), environment.view() as transaction:  # the copy reports any error
            for name in layout.RECORD_DATABASES:
                Tree(environment, transaction, name).prefetch_pages()
            tree = Tree(environment, transaction)
            nodes, size = tree.nodes(b""), 0
            while not is_done.is_set() and (added := tree.prefetch(nodes, COPY_AHEAD_BYTES // 4)):
                size += added
                while size > os.fstat(output).st_size + COPY_AHEAD_BYTES and not is_done.wait(COPY_POLL_S):
                    pass

    thread = threading.Thread(target=prefetch, name="store-prefetch", daemon=True)
    thread.start()
    try:
        yield
    finally:
        is_done.set()
        thread.join()


def _compact(directory: Path, *, is_synced: bool) -> None:
    """Rewrite a copy without its free pages, and without checking the free disk space before each step."""
    compact(directory, is_synced=is_synced, check_room=lambda _size: None)


def _change_engine(directory: Path, *, is_synced: bool) -> None:
    """Rewrite a copy in the format of new files. If the disk has no room for that, the copy is still usable."""
    try:
        require_room(directory, copy_bytes(directory), "the conversion", "enlarge the volume")
        _compact(directory, is_synced=is_synced)
    except (StoreError, OSError) as error:
        logger.warning("cannot convert a copy of the store to the format of LMDB 0.9: %s", error)


def _read_applied(directory: Path, path: Path) -> tuple[int, int]:
    """Return the index and term of the last entry that the copy in `directory` contains."""
    with (
        translate_errors(str(path)),
        open_handle(directory, is_read_only=True) as handle,
        handle.begin() as transaction,
    ):
        meta = handle.open_db(layout.META, txn=transaction, create=False)
        return records.decode_applied(meta_content(transaction, meta, layout.APPLIED_KEY, str(path)))


def prepare_copy(
    directory: Path,
    identity: StoreIdentity,
    *,
    is_synced: bool,
    keyring_of: Callable[[bytes | None], Keyring | None],
    own: BlockAt | None = None,
    is_random: bool = False,
    advance: Callable[[int], None] = lambda _: None,
    verified_key_ids: set[bytes] | None = None,
) -> PreparedCopy:
    """Verify and load the store copy in `directory`, and write `identity` into it, durably if `is_synced`.

    The function takes ownership of `directory` and removes it on failure. `keyring_of` receives the copy's wrapped data
    keys and returns the keyring that the copy should use. If that keyring encrypts, unencrypted blocks are encrypted.
    If this node has no operator's key to wrap the keyring with, all blocks are decrypted. With this node's `own`
    blocks, damaged messages are no reason to reject the copy. With `is_random`, the verified copy is reopened for
    random access. `advance` receives the size of each block that is verified.

    A caller that has itself built the copy from verified records passes the IDs of their data keys as
    `verified_key_ids`. The pages and blocks are then not read again.

    Raises:
        EncryptionKeyError: the copy is encrypted, and the keyring does not decrypt it.
        CorruptionError, FormatVersionError: the copy is damaged or has a newer format.
        IdentityError: the copy belongs to another cluster.
        StoreError: LMDB cannot open the copy, or the disk is full.
    """
    path = directory / DATA_FILE
    try:
        if verified_key_ids is None:
            check_structure(path)  # before LMDB follows a damaged page, which could crash the process

        with translate_errors(str(path)):
            environment = _open_copy(directory, identity, is_synced=is_synced, keyring_of=keyring_of)
            try:
                state, index, term = load(environment)
                if state.is_incomplete:
                    raise StoreError(f"{path} is the copy of an incomplete store")  # noqa: TRY301
                used = verified_key_ids
                if used is None:
                    used = _check_or_mend(environment, state, own, advance)
                is_converted, keyring = _convert(environment, used)
            except BaseException:
                environment.close()
                raise

            # A conversion leaves the blocks' earlier form, which may be plain text, in free pages.
            if is_converted or needs_conversion(environment.handle):
                environment.close()
                rewrite = _compact if is_converted else _change_engine
                rewrite(directory, is_synced=is_synced)
                environment = _open_copy(directory, identity, is_synced=is_synced, keyring_of=lambda _: keyring)

            # Read-ahead suited the verification, and can be turned off only when the file is opened.
            if is_random:
                environment.close()
                environment = open_environment(
                    directory, identity, is_synced=is_synced, keyring=environment.keyring, is_random=True
                )
    except BaseException:
        _remove(directory)
        raise
    return PreparedCopy(directory, environment, state, index, term)


def _check_or_mend(
    environment: Environment, state: State, own: BlockAt | None, advance: Callable[[int], None]
) -> set[bytes]:
    """Verify the blocks, and return the IDs of the data keys that they use."""
    try:
        return check_blocks(environment, state, advance)
    except CorruptionError:
        if own is None:
            raise
        mend(environment, state, own)
        return data_key_ids(environment)


def _convert(environment: Environment, used: set[bytes]) -> tuple[bool, Keyring | None]:
    """Make the encryption of a received copy, whose blocks have the data keys `used`, match this node's settings.

    Unencrypted message blocks are encrypted if this node encrypts, and all blocks are decrypted if it has no encryption
    key. Returns whether blocks were rewritten, and a keyring with only the keys that the copy still needs.
    """
    keyring = environment.keyring
    if keyring is None:
        if used - {stored.PLAIN_ID}:
            raise EncryptionKeyError(f"{environment.data_path} is encrypted, but its data keys were not provided")
        return False, None

    if keyring.wrapping is None:
        convert(environment, None, {stored.PLAIN_ID})
        return True, None

    must_convert = keyring.is_sealing and stored.PLAIN_ID in used
    if must_convert:
        convert(environment, keyring, used - {stored.PLAIN_ID})
    keyring = keyring.reduced(used)
    with environment.handle.begin(write=True) as transaction:
        put_keys(transaction, environment.databases[layout.META], keyring)
    return must_convert, keyring


def _open_copy(
    directory: Path, identity: StoreIdentity, *, is_synced: bool, keyring_of: Callable[[bytes | None], Keyring | None]
) -> Environment:
    """Open the copy of an LMDB store in `directory`, and make it this node's by writing `identity` into it."""
    path = str(directory / DATA_FILE)
    handle = open_handle(directory, is_synced=is_synced)
    try:
        with handle.begin(write=True) as transaction:  # the commit makes the whole file durable
            recovered, databases = open_existing(handle, transaction, path)
            if recovered.cluster_id != identity.cluster_id:
                raise IdentityError("cluster ID", identity.cluster_id, recovered.cluster_id)  # noqa: TRY301
            record = records.seal(layout.IDENTITY_KEY, records.encode_identity(*astuple(identity)))
            transaction.put(layout.IDENTITY_KEY, record, db=databases[layout.META])
        with handle.begin() as transaction:
            keyring = keyring_of(wrapped_keys(transaction, databases[layout.META], path))
        if keyring is None or keyring.wrapping is None:
            with handle.begin(write=True) as transaction:
                put_keys(transaction, databases[layout.META], None)
        may_have_compressed = allows_compression(handle, databases[layout.META], path)
    except BaseException:
        handle.close()
        raise
    return Environment(handle, databases, path, identity, is_synced, keyring, may_have_compressed=may_have_compressed)


def _remove(directory: Path) -> None:
    """Remove the directory of a store copy. A failure only wastes disk space until the next start removes it."""
    try:
        shutil.rmtree(directory)
    except OSError as error:
        logger.warning("cannot remove a temporary copy of the store: directory=%s error=%s", directory, error)
