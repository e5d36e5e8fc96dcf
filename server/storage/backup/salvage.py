"""Backs up everything on the last surviving node of a cluster, after the other nodes' disks have been lost.

Rules:
- The node's store holds only committed entries. Its journal may hold more: recently acknowledged entries, and entries
  that were never acknowledged. The two cannot be distinguished without the other nodes, so all are included, and the
  report counts them.
- The entries are applied by the state machine in log order, as on any node, but to a copy of the store. The node's own
  files are not modified.
- The journal is read and aligned with the store as at a restart. Unreadable data is skipped and reported.
"""

from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing, contextmanager
from dataclasses import asdict, dataclass
from functools import partial
from itertools import takewhile
from pathlib import Path

import raft.errors
from raft.consensus.history_check import applied_entries, has_other_history
from raft.engine import CONFIGURATION
from raft.errors import JournalInUseError
from raft.history import EntryId, History
from raft.journal import identity as journal_identity
from raft.journal.log import LogEntry
from raft.journal.reader import read_journal
from raft.journal.replay import ReplayedLog, Salvage
from raft.membership import Member, decode_configuration
from raft.state_machine import CommittedEntry
from server.errors import DataError
from server.storage.backup import incomplete
from server.storage.backup.create import Notes, current_timestamp, write_backup
from server.storage.backup.output import DIRECTORY_PREFIX, Target
from server.storage.backup.verify import VerifiedContents
from server.storage.damage.repair_option import owner_of, read_trimmed
from server.storage.damage.stranded_entries import rescue
from server.storage.directory.location import DataPaths, find_data_paths
from server.storage.phases import BeginPhase, no_phases
from store.encryption.key_file import read_key_file
from store.encryption.keyring import stored_keyring
from store.encryption.operator_key import OperatorKey
from store.entries import block
from store.errors import CorruptionError, DirectoryInUseError
from store.files.directory import LOCK_FILE, STORE_DIRECTORY, DataDirectory, hold_shared_lock
from store.files.room import require_room
from store.files.temporary import TemporaryDirectory, default_parent
from store.lmdb import layout
from store.lmdb.environment import DATA_FILE, StoreIdentity, read_meta, read_store_identity
from store.lmdb.repair.salvage import read_chunks
from store.lmdb.repair.store_repair import repair_store
from store.machine import catch_up
from store.machine.tail import Block
from store.opening import open_store
from store.store import Callbacks, Store


@dataclass(frozen=True, slots=True, kw_only=True)
class SurvivorReport(VerifiedContents):
    """A backup report that also counts the included entries that are not known to be committed.

    These entries may or may not have been acknowledged to clients.
    """

    uncertain_from_index: int | None
    """The index of the first entry that is not known to be committed, or None if there is no such entry."""
    uncertain_entries: int
    uncertain_messages: int
    losses: Sequence[str]
    """A description of each piece of unreadable data that the backup lacks."""


def _temporary_parent(target: Target) -> Path:
    """Return the directory for the temporary copy of the store."""
    return target.parent if isinstance(target, Path) else default_parent()


def check_survivor_room(paths: DataPaths, file: Target) -> None:
    """Raise NoRoomError unless the temporary copy fits. The size of the backup is known only after the repair."""
    size = (paths.store / DATA_FILE).stat().st_size
    advice = "write the backup to a larger volume, or for `-`, set TMPDIR to one"
    require_room(_temporary_parent(file), size, "a temporary copy of the store", advice, is_serving=False)


def back_up_survivor(
    directory: Path,
    file: Target,
    notes: Notes | None = None,
    *,
    log_path: Path | None = None,
    operator_key: OperatorKey | None = None,
    begin: BeginPhase = no_phases,
) -> SurvivorReport:
    """Write all readable data of the stopped node in `directory` to the backup `file`, and return a summary. Blocks.

    `log_path` is the location of the node's Raft log if it has moved. `operator_key` is needed for encrypted data.

    Raises DataError, StoreError, RaftError, OSError. In that case `file` is unchanged.
    """
    notes = notes or Notes(created=current_timestamp())
    paths = find_data_paths(directory, log_path)
    TemporaryDirectory(DIRECTORY_PREFIX, _temporary_parent(file)).remove()  # frees what a killed backup has left
    check_survivor_room(paths, file)
    with recovered_copy(paths, _temporary_parent(file), operator_key, begin) as copy:
        backup = write_backup(copy.directory / STORE_DIRECTORY, paths, file, notes, begin)
    return SurvivorReport(
        **asdict(backup),
        uncertain_from_index=copy.entries[0].index if copy.entries else None,
        uncertain_entries=len(copy.entries),
        uncertain_messages=copy.messages,
        losses=copy.losses,
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class RecoveredCopy:
    """A temporary copy of a store, with the `entries` of its journal applied. `messages` is their message count."""

    source: Path
    directory: Path
    identity: StoreIdentity
    is_encrypted: bool
    entries: Sequence[LogEntry]
    messages: int
    log_end: tuple[int, int]
    """The term and index of the last log entry up to which the copy includes all."""
    losses: Sequence[str]
    """A description of each piece of unreadable data that the copy lacks."""
    warnings: Sequence[str]
    is_journal_intact: bool
    is_diverged: bool
    applied: Sequence[EntryId]
    """The entries that the node's own store identifies, in order. They are known to be committed."""
    members: Sequence[Member]
    history: History


class UnreadableStoreError(DataError):
    """A node's store is empty, or so damaged that nothing can be salvaged."""


@contextmanager
def recovered_copy(
    paths: DataPaths, parent: Path, operator_key: OperatorKey | None, begin: BeginPhase = no_phases
) -> Iterator[RecoveredCopy]:
    """Yield a temporary copy, in `parent`, of a stopped node's store with the rest of its journal applied.

    Raises DataError, StoreError, RaftError, OSError.
    """
    with _lock_stopped_node(paths), TemporaryDirectory(DIRECTORY_PREFIX, parent) as temporary:
        copy = temporary / STORE_DIRECTORY
        copy.mkdir()
        size, losses = (paths.store / DATA_FILE).stat().st_size, list[str]()
        advance = begin(f"Copying {paths.path}", size)
        with (copy / DATA_FILE).open("wb") as file:
            for chunk in read_chunks(paths.store / DATA_FILE, losses.append):
                advance(file.write(chunk))

        advance = begin(f"Checking {paths.path}", size)
        owner = owner_of(paths.journal, is_clustered=paths.is_clustered)
        try:
            position = repair_store(copy, operator_key, losses.append, advance, owner=owner)
            identity = read_store_identity(copy)
        except CorruptionError as error:
            raise UnreadableStoreError(str(error).replace(str(copy), str(paths.store))) from error
        if position is None or identity is None:
            raise UnreadableStoreError(f'"{paths.path}" contains no data yet: its server has never been ready')

        begin(f"Applying the Raft log of {paths.path}", None)
        salvage = Salvage(identity.incarnation, *position)
        log = _read_journal(paths.journal, copy, salvage, operator_key)
        with open_copy(temporary, identity, operator_key) as store:
            applied = applied_entries(store.configuration(), *position)
            entries, rescued = unapplied_entries(log, store, salvage), []
            if store.state.is_incomplete:
                losses.append(incomplete.LOSS)
            elif salvage.stranded:
                rescued = rescue(store.state.channels.values(), entries, salvage)
            messages = _apply(store, entries)
            # The rescued entries follow a gap and were renumbered, so they do not count towards `log_end`.
            index, term = store.last_applied()
            entries = entries[: index - position[0]] + rescued
            messages += _apply(store, rescued)
            configuration = decode_configuration(store.configuration()) if store.configuration() else None

        yield RecoveredCopy(
            source=paths.path,
            directory=temporary,
            identity=identity,
            is_encrypted=read_meta(copy, layout.KEYS_KEY) is not None,
            entries=entries,
            messages=messages,
            log_end=(term, index),
            losses=[loss.replace(str(copy), str(paths.store)) for loss in losses] + salvage.losses,
            warnings=paths.warnings(),
            is_journal_intact=not salvage.losses,
            is_diverged=paths.is_diverged,
            applied=applied,
            members=() if configuration is None else configuration.members,
            history=() if configuration is None else configuration.history,
        )


def unapplied_entries(log: ReplayedLog, store: Store, salvage: Salvage) -> list[LogEntry]:
    """Return the entries that a restarted node would apply to `store`, if they were all committed.

    A journal of another history has none, and its stranded entries are removed from `salvage`.
    """
    entries = salvage.unapplied(log)
    # A store that has lost its cluster record has no history to compare.
    if store.configuration() and has_other_history([*log.entries, *salvage.stranded], store):
        salvage.stranded.clear()
        return []
    return entries


def open_copy(directory: Path, identity: StoreIdentity, operator_key: OperatorKey | None) -> closing[Store]:
    # No callbacks are needed, because `close` waits for all writes.
    callbacks = Callbacks(post=lambda _: None, on_durable=lambda _: None, on_fatal=lambda _: None)
    return closing(open_store(DataDirectory(directory), identity, callbacks, operator_key=operator_key))


@contextmanager
def _lock_stopped_node(paths: DataPaths) -> Iterator[None]:
    """Prevent a server from starting on the store or journal during the `with` block, without modifying either.

    Raises DirectoryInUseError, JournalInUseError.
    """
    with (
        hold_shared_lock(paths.path / LOCK_FILE) as is_store_free,
        hold_shared_lock(paths.journal / journal_identity.LOCK_FILE) as is_journal_free,
    ):
        if not is_store_free:
            raise DirectoryInUseError(str(paths.path))
        if not is_journal_free:
            raise JournalInUseError(paths.journal)
        yield


def _read_journal(journal: Path, store: Path, salvage: Salvage, operator_key: OperatorKey | None) -> ReplayedLog:
    """Return the readable part of the journal of `store`. Raises DataError or EncryptionKeyError.

    If `operator_key.must_encrypt` is None, this sets it to whether the store or the journal is encrypted.
    """
    identity, keys, losses = None, None, []
    try:
        identity = journal_identity.read_identity(journal)
    except raft.errors.CorruptionError as error:
        losses.append(str(error))
    if identity is not None and identity.incarnation != salvage.incarnation:
        raise DataError(
            f'the log in "{journal}" does not belong to the store: expected incarnation {salvage.incarnation}, found'
            f" {identity.incarnation}; specify the correct log with --log-path"
        )
    try:
        keys = read_key_file(journal)
    except CorruptionError as error:
        losses.append(str(error))
    keyring = stored_keyring(keys, operator_key)
    if operator_key is not None and operator_key.must_encrypt is None:
        operator_key.must_encrypt = keyring is not None or read_meta(store, layout.KEYS_KEY) is not None
    recovery = read_journal(journal, keyring, salvage=salvage)
    if recovery.has_discarded_frames:
        losses.append(
            f'dropped the end of the journal in "{journal}": fsync was off, and a part never reached the disk'
        )
    log = read_trimmed(journal, keyring, recovery.log, salvage)
    salvage.losses += losses
    return log


def _apply(store: Store, entries: Sequence[LogEntry]) -> int:
    """Apply `entries`, and return the number of messages that they contained."""
    committed: Iterable[CommittedEntry] = [
        CommittedEntry(index, term, memoryview(command)[1:], command[:1] == CONFIGURATION)
        for command, index, term in entries
    ]
    if store.state.is_incomplete:
        catch_up.flag(store.state, is_incomplete=False)
        committed = takewhile(partial(incomplete.prepare_for, store), committed)
    results = store.apply(committed)
    blocks = (result for entry_results in results for result in entry_results if isinstance(result, Block))
    return sum(one.count for one in blocks if not block.is_lost(one.data))
