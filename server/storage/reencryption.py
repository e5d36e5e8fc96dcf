"""Rewrites the data directory or database of a stopped server, for `stan-admin encrypt` and `compact`.

The rules for databases are in `store/sql/conversion.py`. In a data directory, both commands give an encrypted journal
and store new data keys. Afterwards, no older key is needed, and their files contain no byte of the previous data.

The data directory's lock is held throughout, so no server can start on it. That lock does not protect what a copy of
the directory shares with its source, so `pairing` first checks who owns those parts.
The journal's own lock is held only while it is verified and rewritten.

No single step commits the command. The journal, the store and the streams have separate keys, and each is readable at
all times, because a data key is durable before anything uses it, and is deleted only when nothing does. The steps are:

1. The journal gets a new segment, whose first frame resets the log and repeats the entries that the store lacks. That
   frame commits the step: without it, a start reads the old segments. They are deleted after its fsync, and the old
   keys last. Other nodes that need older entries receive a snapshot.
2. If the store is or will be encrypted, its blocks are rewritten in place, in many fsynced transactions. Each block
   names its key, so a start can read any mixture of old and new blocks. A last transaction deletes the old keys.
3. The store's records are copied to a new file, because free pages still hold the old bytes. This also compresses or
   decompresses them. Renaming the fsynced copy over the data file commits the step. After a crash before that, the next
   start deletes the copy and uses the old file.
4. `encrypt` replaces each JetStream stream with a converted copy, under the lock of the streams' keys. The rename of
   the copy commits that stream. After a crash before that, `streams.encryption.clean_up` puts the old stream back.

After a crash or power failure at any point, a server therefore starts with all data, if it has the operator's keys that
the command had. It does not finish the command, so plaintext or old keys may remain until the command is repeated.
"""

from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass, replace
from pathlib import Path

from raft.errors import JournalInUseError
from raft.journal.alignment import align_journal
from raft.journal.files import open_journal
from raft.journal.identity import LOCK_FILE as JOURNAL_LOCK_FILE
from raft.journal.identity import SPARE_SUFFIX, read_identity
from raft.journal.reader import UNSYNCED_FILE
from raft.snapshot.files import SnapshotFiles
from server.config.models.sql import SqlOptions
from server.errors import DataError
from server.storage.backup.verify import verify_journal
from server.storage.database import open_locked
from server.storage.directory.location import DataPaths, find_data_paths
from server.storage.directory.pairing import check_owner, check_recorded, check_store_is_free
from server.storage.directory.release import newer_release_text, read_newer_release, record_release
from server.storage.streams.encryption import check_streams, reencrypt_streams
from server.storage.streams.layout import LOCATION_FILE, SUBDIRECTORY, location_of, streams
from stan_common.file_checks import exists, glob, is_dir, is_file, is_symlink
from store.encryption.key_file import read_key_file, write_key_file
from store.encryption.keyring import Keyring, open_keyring, stored_keyring
from store.encryption.operator_key import OperatorKey
from store.files.directory import SNAPSHOT_DIRECTORY, hold_shared_lock
from store.files.ownership import keep_owner
from store.files.room import device_of, is_served, require_room
from store.files.system import allocated_bytes
from store.lmdb import layout
from store.lmdb.digest_file import digest_files
from store.lmdb.environment import (
    COMPACT_FILE,
    DATA_FILE,
    Environment,
    open_environment,
    put_keys,
    read_meta,
    read_store_identity,
)
from store.lmdb.reading.structure import check_structure
from store.lmdb.records import decode_applied
from store.lmdb.snapshots.conversion import STEP_BYTES, Recompression, compact, convert, copy_bytes
from store.lmdb.stored import PLAIN_ID
from store.sql.conversion import convert as convert_tables
from store.sql.keys import open_encryption


@dataclass(frozen=True, slots=True, kw_only=True)
class Reencrypted:
    """The result of encrypting or decrypting a data directory or database."""

    path: str
    """The data directory, or the location of the database."""
    cipher: str | None
    """The name of the cipher that now encrypts all data, or None if the data is not encrypted."""
    store_bytes: int | None = None
    """The size of the LMDB data file afterwards, in bytes. None for a database or a dry run."""
    jetstream_directory: str | None = None
    """The directory of the embedded JetStream if its streams are encrypted or decrypted too, otherwise None."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Compacted:
    """The result of compacting a data directory."""

    path: str
    previous_store_bytes: int
    store_bytes: int
    """The size of the LMDB data file afterwards. A dry run estimates it."""


def reencrypt(
    directory: Path,
    operator_key: OperatorKey,
    on_progress: Callable[[int, int], None] = lambda _done, _total: None,
    *,
    log_path: Path | None = None,
    store_dir: Path | None = None,
    dry_run: bool = False,
) -> Reencrypted:
    """Encrypt all data in `directory` with a new data key, or decrypt it if `operator_key.must_encrypt` is false.

    `on_progress` is called with the bytes processed and the total. `store_dir` is the directory of the embedded
    JetStream, if it is not in `directory`. `log_path` replaces the recorded path of a cluster node's Raft log.
    A dry run only checks the data, the key and the disk space. Blocks.

    Raises EncryptionKeyError before anything is modified. Also raises DataError, StoreError, RaftError, OSError.
    """
    with _locked(directory, log_path) as paths:
        check_recorded(paths.path, paths.store)
        store_dir = _streams_directory(paths.path, store_dir)
        rewrite = _Rewrite(paths, operator_key, compress=None, is_journal_named=log_path is not None)
        is_shared = store_dir is not None and device_of(store_dir) == device_of(paths.store)
        result = _plan(str(paths.path), operator_key, store_dir, rewrite.freed_bytes if is_shared else 0)
        if dry_run:
            return result

        rewrite.run(on_progress)
        if store_dir is not None:
            reencrypt_streams(store_dir, operator_key)
        return replace(result, store_bytes=(paths.store / DATA_FILE).stat().st_size)


def compact_directory(
    directory: Path,
    operator_key: OperatorKey | None,
    on_progress: Callable[[int, int], None] = lambda _done, _total: None,
    *,
    compress: bool | None,
    log_path: Path | None = None,
    dry_run: bool = False,
) -> Compacted:
    """Rewrite the journal and the store in `directory`. If `compress` is None, each block keeps its form (O1010).

    JetStream's streams are left unchanged. See `reencrypt` for the other arguments and the errors.
    """
    if operator_key is not None:
        operator_key.must_encrypt = None  # a key must not encrypt data that was not encrypted

    with _locked(directory, log_path) as paths:
        rewrite = _Rewrite(paths, operator_key, compress=compress, is_journal_named=log_path is not None)
        data_file = paths.store / DATA_FILE
        result = Compacted(
            path=str(paths.path),
            previous_store_bytes=allocated_bytes(data_file),
            store_bytes=rewrite.copy_bytes,
        )
        if dry_run:
            return result

        rewrite.run(on_progress)
        return replace(result, store_bytes=data_file.stat().st_size)


def reencrypt_database(
    options: SqlOptions,
    operator_key: OperatorKey,
    on_progress: Callable[[int, int], None] = lambda _done, _total: None,
    *,
    store_dir: Path | None = None,
    dry_run: bool = False,
) -> Reencrypted:
    """Encrypt all messages in an SQL database, or decrypt them if `operator_key.must_encrypt` is false.

    The JetStream streams in `store_dir` are converted too. Raises DataError, StoreError, OptionError, OSError.
    """
    locked, stored = open_locked(options, lambda _error: None)  # each transaction checks the lock itself
    database = locked.database
    try:
        if stored is None or stored.identity is None:
            raise DataError(
                f"{database.place} has not been used by this server yet: start the server on it, and stop it when it"
                " is ready. Then run this command again"
            )
        if stored.is_clustered and operator_key.must_encrypt is False:
            raise DataError(
                f"{database.place} belongs to a clustered node, whose log is also encrypted, so it cannot be"
                " decrypted in place: restart the node without a key, with empty tables and directories"
            )
        result = _plan(database.place, operator_key, store_dir)
        if dry_run:
            open_encryption(stored.info, operator_key, ())  # this checks the key, and changes `info` only in memory
        else:
            convert_tables(database, locked.keeper.lock_row, operator_key, on_progress)
            if store_dir is not None:
                reencrypt_streams(store_dir, operator_key)
        return result
    finally:
        locked.close()


def _may_have_streams(store_dir: Path) -> bool:
    try:
        has_accounts = is_dir(store_dir / SUBDIRECTORY) and any((store_dir / SUBDIRECTORY).iterdir())
    except PermissionError:  # which `streams` would hide
        return True
    return has_accounts and bool(streams(store_dir))


def _streams_directory(directory: Path, store_dir: Path | None) -> Path | None:
    """Return the JetStream directory that `encrypt` converts, if any. The operator vouches for a named `store_dir`."""
    if store_dir is None:
        # The recorded location is not followed, because a copy of the data directory records that of its source.
        recorded = location_of(directory)
        if recorded.resolve() != (directory / SUBDIRECTORY).resolve() and _may_have_streams(recorded):
            raise DataError(
                f'the JetStream streams in "{recorded}" would keep their old keys or plaintext: pass --store-dir to'
                f' convert them too. If they belong to another server, delete "{directory / LOCATION_FILE}"'
            )
        store_dir = directory / SUBDIRECTORY
        if not is_dir(store_dir):
            return None
        check_recorded(directory, store_dir, "--store-dir")

    check_owner(directory, store_dir)
    return store_dir


def _plan(path: str, operator_key: OperatorKey, store_dir: Path | None, freed_bytes: int = 0) -> Reencrypted:
    """Return the report for re-encrypting `path`. Raises DataError if JetStream's `store_dir` cannot be converted."""
    if store_dir is not None:
        check_streams(store_dir, operator_key, freed_bytes)
    cipher = None if operator_key.must_encrypt is False else operator_key.cipher.name
    return Reencrypted(path=path, cipher=cipher, jetstream_directory=None if store_dir is None else str(store_dir))


@contextmanager
def _locked(directory: Path, log_path: Path | None) -> Iterator[DataPaths]:
    paths = find_data_paths(directory, log_path)
    if log_path is not None and not paths.is_clustered:
        raise DataError(f'--log-path is only for a cluster node, and "{paths.path}" has the data of a single server')
    check_owner(paths.path, paths.journal)
    check_owner(paths.path, paths.store)
    if release := read_newer_release(paths.journal):
        raise DataError(newer_release_text(f'"{paths.path}"', release))

    lock = paths.lock()
    try:
        check_store_is_free(paths.path)
        yield paths
    finally:
        lock.unlock()


class _Rewrite:
    """The rewrite of the journal and the store in a locked data directory."""

    def __init__(
        self, paths: DataPaths, operator_key: OperatorKey | None, *, compress: bool | None, is_journal_named: bool
    ) -> None:
        """Check the data, the keys and the disk space, without modifying anything."""
        self._paths = paths
        self._operator_key = operator_key
        self._compress = compress
        self._data_file = paths.store / DATA_FILE
        self._is_linked = is_symlink(self._data_file) or self._data_file.stat().st_nlink > 1
        """Whether the data file has another name, whose content must not change (O1080)."""
        self._is_serving = is_served(paths.store)

        check_structure(self._data_file)
        identity = read_store_identity(paths.store)
        applied = read_meta(paths.store, layout.APPLIED_KEY)
        self._index, self._term = (0, 0) if applied is None else decode_applied(applied)
        if identity is None or not self._index:
            raise DataError(
                f'"{paths.path}" contains no data yet, so there is nothing to rewrite: start its server once,'
                " stop it when it is ready, and run this command again"
            )
        self._identity = identity

        # Step 1 discards the entries that this store has applied, so the journal must really be its own (O1076).
        keyring = stored_keyring(read_meta(paths.store, layout.KEYS_KEY), operator_key)
        with hold_shared_lock(paths.journal / JOURNAL_LOCK_FILE) as is_free:
            if not is_free:
                raise JournalInUseError(paths.journal)
            journal_keyring = stored_keyring(read_key_file(paths.journal), operator_key)
            verify_journal(paths.journal, identity.incarnation, self._index, journal_keyring)
        if not is_journal_named:  # a copy has the same incarnation, so only a record or the operator can tell
            check_recorded(paths.path, paths.journal, "--log-path" if paths.is_clustered else "")

        self._changes_key = keyring is not None or bool(operator_key and operator_key.must_encrypt)
        """Whether the blocks are rewritten in place first. That includes decryption, and `compact` with a key."""

        self.copy_bytes = copy_bytes(paths.store, self._recompression(keyring))
        """The estimated size of the new data file."""
        needed_bytes, self.freed_bytes = self._estimate()
        self._check_room(needed_bytes)

    def run(self, on_progress: Callable[[int, int], None]) -> None:
        paths = self._paths
        snapshots = paths.path / SNAPSHOT_DIRECTORY
        with keep_owner(paths.owner, [paths.journal]):
            record_release(paths.journal)
            _reencrypt_journal(paths.journal, self._operator_key, self._index, self._term)

        # On some systems, `keep_owner` changes owners only when its block ends. With two blocks, a kill during the long
        # rewrite of the store leaves no file of root's in the journal.
        with keep_owner(paths.owner, [paths.store, snapshots]):
            for file in digest_files(paths.store):  # they reveal something about short messages
                file.unlink()
            self._rewrite_store(on_progress)
            if exists(snapshots):
                SnapshotFiles(snapshots)  # deletes snapshots left by a killed server

    def _estimate(self) -> tuple[int, int]:
        """Return the disk space that the rewrite needs, and the space of the free pages and files that it removes."""
        paths = self._paths
        live = copy_bytes(paths.store)
        free_pages = max(allocated_bytes(self._data_file) - live, 0)
        frees_journal = device_of(paths.journal) == device_of(paths.store)
        journal = paths.journal.iterdir() if frees_journal else ()
        deleted = sum(allocated_bytes(file) for file in (*journal, paths.store / COMPACT_FILE) if is_file(file))

        growth = 0
        if self._is_linked:  # the old file keeps its space, and a key change needs a copy of its own
            free_pages = 0
        if self._changes_key:
            growth = max(min(live, 2 * STEP_BYTES) - free_pages, 0)  # a step's old pages are reused two commits later
            growth += live if self._is_linked else 0
        return max(self.copy_bytes + growth - deleted, 0), free_pages + deleted

    def _rewrite_store(self, on_progress: Callable[[int, int], None]) -> None:
        """Change the key of every block if there is one, then compact the file to erase the old pages."""
        passes = 2 if self._changes_key else 1
        total = passes * self._data_file.stat().st_size
        done = 0

        def report(size: int) -> None:
            nonlocal done
            done += size
            on_progress(min(done, total), total)

        if self._changes_key and self._is_linked:
            # The key changes in place, which would also change the directory that shares the file (O1080).
            compact(self._paths.store, is_synced=True, check_room=self._check_room)
        keyring = self._change_key(report) if self._changes_key else None

        compact(
            self._paths.store,
            is_synced=True,
            check_room=self._check_room,
            recompression=self._recompression(keyring),
            report=report,
        )

        if keyring is not None:
            # The rotation ends only now, so that a command that is repeated after a crash keeps the converted blocks.
            with closing(self._open()) as environment:
                _store_keys(environment, keyring.reduced())
        on_progress(total, total)

    def _change_key(self, report: Callable[[int], None]) -> Keyring | None:
        """Rewrite every block in place, with a new key or as plaintext. Return the keys that the store then has."""

        def after_step(size: int) -> None:
            self._check_room(size)
            report(size)

        with closing(self._open()) as environment:
            keyring = environment.keyring
            if keyring is not None and keyring.is_sealing:
                keyring = keyring.renewed()
                _store_keys(environment, keyring)  # the new key must be durable before a block uses it
                convert(replace(environment, keyring=keyring), keyring, {keyring.newest_id}, after_step)
                keyring = keyring.reduced(is_renewing=True)
            else:
                convert(environment, None, {PLAIN_ID}, after_step)
                keyring = None

            # The old keys are deleted before the file is compacted, so that the new file never contains them.
            _store_keys(environment, keyring)
        return keyring

    def _recompression(self, keyring: Keyring | None) -> Recompression | None:
        if self._compress is None:
            return None
        return Recompression(str(self._data_file), keyring, may_compress=self._compress)

    def _open(self) -> Environment:
        return open_environment(self._paths.store, self._identity, is_synced=True, operator_key=self._operator_key)

    def _check_room(self, size: int) -> None:
        advice = "enlarge the volume, and run the command again"
        require_room(self._paths.store, size, "rewriting the store", advice, is_serving=self._is_serving)


def _store_keys(environment: Environment, keyring: Keyring | None) -> None:
    with environment.handle.begin(write=True) as transaction:
        put_keys(transaction, environment.databases[layout.META], keyring)


def _reencrypt_journal(directory: Path, operator_key: OperatorKey | None, index: int, term: int) -> None:
    """Rewrite the on-disk Raft log with the new key or as plaintext, and delete its old files.

    Only the entries after entry `index` of `term`, which the store has not applied, are retained.
    """
    identity = read_identity(directory)
    if identity is None:
        raise DataError(f'"{directory}" contains no journal')

    keyring = open_keyring(read_key_file(directory), operator_key)
    if keyring is not None and keyring.is_sealing:
        keyring = keyring.renewed()
        write_key_file(directory, keyring)  # the new key must be durable before a frame uses it

    # The new segment would otherwise reuse a spare, and keep its old entries after the end of the new frame.
    _delete_spares(directory)
    opened = open_journal(
        directory,
        cluster_id=identity.cluster_id,
        node_id=identity.node_id,
        new_incarnation=identity.incarnation,
        is_synced=not exists(directory / UNSYNCED_FILE),
        cipher=keyring,
    )
    try:
        log = opened.log
        align_journal(log, index, term, can_fetch=False)
        missing = [entry for entry in log if entry.index > index]
        if len(log):
            # The reset and the entries share one frame. A reset that survived a crash alone would lose those entries.
            log.reset(index, term, term)  # the previous entry's term is never compared
            for entry in missing:
                log.add(*entry)
            group = log.take()
            assert group is not None

            opened.files.roll()  # the active segment has old entries too, and can be removed only as a whole
            opened.files.write(group)
            opened.files.sync()
            opened.files.recycle()
        opened.files.finish()
    finally:
        opened.files.close()

    # Recycling may have turned old segments into spares. `write_key_file` also fsyncs their deletion.
    _delete_spares(directory)
    write_key_file(directory, keyring.reduced() if keyring is not None and keyring.is_sealing else None)


def _delete_spares(directory: Path) -> None:
    """Delete the Raft log files that were set aside for reuse, because they still contain old log entries."""
    for file in glob(directory, f"*{SPARE_SUFFIX}"):
        file.unlink()
