"""Verifies a backup, or the data directory of a stopped server: every record, every message and the journal."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path

from raft.journal.identity import read_identity
from raft.journal.log import BASE_COMMAND
from raft.journal.reader import read_journal
from server.errors import BackupError, DataError
from server.storage.backup.file import Manifest
from server.storage.backup.incomplete import INCOMPLETE
from server.storage.backup.source import VERIFYING, Source, check_backup, open_backup
from server.storage.directory.location import DataPaths, find_data_paths
from server.storage.phases import BeginPhase, no_phases
from stan_common.file_checks import is_dir
from store.encryption.key_file import read_key_file
from store.encryption.keyring import Keyring, stored_keyring
from store.encryption.operator_key import OperatorKey
from store.errors import DirectoryInUseError
from store.lmdb.environment import DATA_FILE
from store.lmdb.reading.check import CheckedFile, check_file
from store.machine.state import State


@dataclass(frozen=True, slots=True, kw_only=True)
class VerifiedContents:
    """The statistics of one fully verified backup or data directory."""

    path: str
    cluster_id: str
    node_id: str
    index: int
    """The index of the last Raft log entry whose effects are included in the backup or data directory."""
    term: int
    created: str | None
    """The time at which the backup started, in RFC 3339 format and UTC. None for a data directory."""
    channels: int
    messages: int
    message_bytes: int
    clients: int
    subscriptions: int
    """The number of subscriptions, including offline durables and queue groups."""
    journal_last_index: int | None = None
    """The index of the last entry in the data directory's on-disk Raft log. None for a backup."""
    omitted_streams: int | None = None
    """The number of streams in the node's embedded JetStream, which a backup omits. None if there were none."""
    omitted_consumers: int | None = None
    warnings: Sequence[str] = ()
    """The reasons why acknowledged messages may be missing, although no damage was found."""
    doubts: Mapping[str, str] = field(default_factory=dict)
    """For a backup, the reasons why its command has failed although it wrote the file (see `Manifest`).

    For a data directory, the reasons why it lacks messages of its cluster although it is intact.
    """


def count_subscriptions(state: State) -> int:
    """Count as the server does, for which a durable queue group without members is one subscription (B330)."""
    return len(state.subscriptions) + sum(channel.offline_groups for channel in state.channels.values())


def report(
    path: str, checked: CheckedFile, manifest: Manifest | None, journal_last_index: int | None = None
) -> VerifiedContents:
    state = checked.state
    return VerifiedContents(
        path=path,
        cluster_id=checked.identity.cluster_id,
        node_id=checked.identity.node_id,
        index=checked.index,
        term=checked.term,
        created=None if manifest is None else manifest.created,
        channels=len(state.channels),
        messages=sum(channel.last_seq + 1 - channel.first_seq for channel in state.channels.values()),
        message_bytes=sum(channel.total_bytes for channel in state.channels.values()),
        clients=len(state.clients),
        subscriptions=count_subscriptions(state),
        journal_last_index=journal_last_index,
        omitted_streams=None if manifest is None else manifest.omitted_streams,
        omitted_consumers=None if manifest is None else manifest.omitted_consumers,
        warnings=[] if manifest is None else manifest.warnings(),
        doubts={} if manifest is None else manifest.doubts or {},
    )


def verify(source: Source, operator_key: OperatorKey | None = None, begin: BeginPhase = no_phases) -> VerifiedContents:
    """Verify the backup or data directory `source` without modifying it, and return a summary of its contents.

    `operator_key` is needed for encrypted data. Raises BackupError, DataError, StoreError, RaftError, OSError.
    """
    if isinstance(source, Path) and is_dir(source):
        return _verify_directory(source, operator_key, begin)
    return _verify_backup(source, operator_key, begin)


def _verify_backup(source: Source, operator_key: OperatorKey | None, begin: BeginPhase) -> VerifiedContents:
    with open_backup(source) as reader:
        checked = check_backup(source, reader, partial(stored_keyring, given=operator_key), begin, is_strict=True)
    manifest = reader.manifest
    for name, expected, actual in (
        ("cluster ID", manifest.cluster_id, checked.identity.cluster_id),
        ("index", manifest.index, checked.index),
        ("term", manifest.term, checked.term),
    ):
        if expected != actual:
            raise BackupError(reader.name, f"{name} {expected}", str(actual))
    return report(reader.name, checked, manifest)


def _verify_directory(path: Path, operator_key: OperatorKey | None, begin: BeginPhase) -> VerifiedContents:
    paths = find_data_paths(path)
    try:
        lock = paths.lock()
    except DirectoryInUseError as error:
        raise DataError(f"{error}: stop the server, or make a backup and verify that") from error
    try:
        keyring_of = partial(stored_keyring, given=operator_key)
        checked = check_file(paths.store / DATA_FILE, keyring_of, is_strict=True, advance=begin(VERIFYING, None))
        keyring = stored_keyring(read_key_file(paths.journal), operator_key)
        last_index = verify_journal(paths.journal, checked.identity.incarnation, checked.index, keyring)
    finally:
        lock.unlock()
    warnings = [*paths.warnings(), *([INCOMPLETE] if checked.state.is_incomplete else ())]
    doubts = _doubts(paths, checked.state)
    return replace(report(str(path), checked, None, last_index), warnings=warnings, doubts=doubts)


def _doubts(paths: DataPaths, state: State) -> dict[str, str]:
    doubts = {}
    if paths.is_diverged:
        doubts["diverged"] = "the node has diverged: see `stan-admin manual repair a-diverged-node`"
    if state.is_incomplete:
        doubts["incomplete"] = "the node has not caught up: start the node, and wait until it is ready"
    return doubts


def verify_journal(directory: Path, incarnation: str, applied_index: int, keyring: Keyring | None) -> int:
    """Verify the journal in `directory` and return the index of its last entry.

    Raises CorruptionError or DataError if it is damaged, belongs to another store, or starts after a gap.
    """
    identity = read_identity(directory)
    if identity is not None and identity.incarnation != incarnation:
        raise DataError(
            f'the journal in "{directory}" does not belong to the store: expected incarnation'
            f" {incarnation}, found {identity.incarnation}"
        )
    log = read_journal(directory, keyring).log
    first = next((index for command, index, _ in log.entries if command != BASE_COMMAND), log.next_index)
    if first > applied_index + 1:
        raise DataError(
            f'the journal in "{directory}" does not continue the store: expected entry {applied_index + 1}, found'
            f" {first} as its first entry; a cluster member fetches the missing data from the others when it starts"
        )
    return log.next_index - 1
