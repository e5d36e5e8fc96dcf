"""Creates a backup of a node's data directory, whether or not its server is running.

The steps are `check_directory`, `await_entries` and `write_backup`. Rules:
- Entries are acknowledged once they are in the journal, and the store is written later. The backup therefore reads the
  journal's last index first, and copies the store only when the store has reached that index.
- Uncommitted entries may be truncated from the journal. The backup then waits only for the new, lower last index.
- A follower may lack entries that other nodes have acknowledged. The backup waits for entries in transit. A follower
  that is disconnected from the cluster can only be detected by querying the leader, so the caller may pass the
  leader's commit index.
- The store is verified while it is copied, and the trailer is written only afterwards.
"""

import time
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

from raft.errors import CorruptionError
from raft.journal.identity import read_identity
from raft.journal.reader import read_journal, read_last_index
from server.clock import now_ns
from server.config.units import SECOND_NS
from server.errors import DataError, UnavailableError
from server.storage.backup.file import Manifest
from server.storage.backup.incomplete import INCOMPLETE
from server.storage.backup.output import BackupWriter, Target, open_target, require_backup_room
from server.storage.backup.verify import VerifiedContents, report
from server.storage.directory.linked_files import check_shared_files
from server.storage.directory.location import DataPaths
from server.storage.directory.release import read_newer_release
from server.storage.phases import BeginPhase, no_phases
from server.version import VERSION
from store.constants import POSTPONED_MAX_S
from store.files.directory import is_in_use
from store.files.room import NoRoomError
from store.lmdb.environment import DATA_FILE
from store.lmdb.reading.structure import check_structure
from store.lmdb.snapshots.live import (
    COPY_TRIES,
    UnprotectedReadError,
    is_incomplete,
    read_applied,
    sequential_copy,
    used_bytes,
)

POLL_S: Final = 0.05

INCOMPLETE_TEXT: Final = f"{INCOMPLETE}: wait until it is ready, back up another node, or stop it and use --survivor"

JOURNAL_INTERVAL_S: Final = 1.0
"""Seconds between checks for a truncated journal while waiting for the store. Each reads up to two segments."""

REPLICATION_WAIT_S: Final = 1.0
"""Seconds that a backup of a follower waits for log entries that are still on their way from the leader.

It exceeds the leader's lease, the time for which a leader keeps serving without responses from its followers.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class Notes:
    """The fields of a `Manifest` that do not come from the store."""

    created: str
    omitted_streams: int | None = None
    omitted_consumers: int | None = None
    doubts: Mapping[str, str] = field(default_factory=dict)
    owner_id: int | None = None


def check_directory(paths: DataPaths, begin: BeginPhase = no_phases) -> None:
    """Refuse a directory on which a server would not start, or not serve. Blocks.

    Raises DataError, StoreError, RaftError, OSError.
    """
    if paths.is_diverged:
        raise DataError(f"{paths.warnings()[0]}: back up another node, or stop this one and use --survivor")
    if is_in_use(paths.path):  # a running server has checked the rest at startup
        return

    begin(f"Checking {paths.path}", None)
    check_structure(paths.store / DATA_FILE)  # reading past the end of a truncated file would kill the process
    try:
        read_journal(paths.journal, keeps_commands=False)
        identity = read_identity(paths.journal)
    except CorruptionError as error:
        raise DataError(f"{error}; use --survivor to back up the readable data") from error

    # Only the store's own, newest journal shows whether the store has every acknowledged entry.
    stored, _ = read_applied(paths.store, paths.user)
    if identity is None or identity.incarnation != stored.incarnation:
        raise DataError(
            f'"{paths.journal}" is not the journal of the store in "{paths.path}", which may lack acknowledged'
            " messages: restore the journal, or use --survivor to back up the readable data"
        )
    check_shared_files(paths.path, paths.journal, may_be_ahead=paths.is_clustered)


def check_backup_room(paths: DataPaths, target: Target) -> None:
    """Raise NoRoomError if a backup would not fit, for a dry run. Raises StoreError if the store is unreadable."""
    try:
        require_backup_room(target, paths, (paths.store / DATA_FILE).stat().st_size)
    except NoRoomError:  # the exact size omits the free pages, but LMDB may read only a file that has been checked
        if not is_in_use(paths.path):
            check_structure(paths.store / DATA_FILE)
        require_backup_room(target, paths, used_bytes(paths.store, paths.user))


def current_timestamp() -> str:
    return datetime.fromtimestamp(now_ns() // SECOND_NS, tz=UTC).isoformat().replace("+00:00", "Z")


def write_backup(
    store: Path, source: DataPaths, target: Target, notes: Notes, begin: BeginPhase = no_phases
) -> VerifiedContents:
    """Verify the LMDB environment in `store`, and write it to `target` as a backup, replacing any file. Blocks.

    Raises DataError, StoreError, OSError. In that case a file is unchanged, and a stream has no trailer.
    """

    def attempt() -> VerifiedContents:
        with open_target(target) as write:
            with sequential_copy(store, source.user) as copy:
                checked = copy.content
                if checked.state.is_incomplete:
                    raise DataError(INCOMPLETE_TEXT)
                if not checked.state.cluster_id:
                    raise DataError(f'"{source.path}" contains no data yet: its server has never been ready')
                writer = BackupWriter(write, target, source, copy.size, begin("Writing the backup", copy.size))
                copy.write_to(writer.add)
            manifest = Manifest(
                cluster_id=checked.identity.cluster_id,
                node_id=checked.identity.node_id,
                index=checked.index,
                term=checked.term,
                created=notes.created,
                data_bytes=writer.data_bytes,
                omitted_streams=notes.omitted_streams,
                omitted_consumers=notes.omitted_consumers,
                release=read_newer_release(source.journal) or VERSION,
                doubts=notes.doubts or None,
                owner_id=notes.owner_id,
            )
            writer.finish(manifest)
        name = str(target) if isinstance(target, Path) else "-"
        return replace(report(name, checked, manifest), warnings=source.warnings())

    for _ in range(COPY_TRIES - 1 if isinstance(target, Path) else 0):  # a stream cannot start again
        with suppress(UnprotectedReadError):
            return attempt()
    return attempt()


def await_entries(paths: DataPaths, wanted: int, wait_s: float) -> None:
    """Wait up to `wait_s` until the store has the journal's last entry and the leader's commit index, `wanted`.

    This process cannot end the pause between the server's transactions, so that does not count towards `wait_s`.
    Raises UnavailableError if the time is over, and DataError if the store cannot get there.
    """
    if paths.is_clustered and not wanted and is_in_use(paths.path):
        time.sleep(REPLICATION_WAIT_S)
    last_index = read_last_index(paths.journal)
    deadline_s = time.monotonic() + wait_s
    checked_s = time.monotonic() + POSTPONED_MAX_S  # until then, a missing entry is no reason to read the journal

    while is_incomplete(paths.store, paths.user):
        if time.monotonic() > deadline_s or not is_in_use(paths.path):
            raise DataError(INCOMPLETE_TEXT)
        time.sleep(POLL_S)

    while (applied := read_applied(paths.store, paths.user)[1]) < max(wanted, last_index):
        now_s = time.monotonic()
        missing = f'"{paths.path}" has entry {applied} in its store and needs entry {max(wanted, last_index)}'
        if not is_in_use(paths.path):
            others = ", or back up another node of the cluster; if no other node is left, use --survivor"
            raise DataError(
                f"{missing}, which its server had not stored when it stopped: start the server and retry when it is"
                f" ready{others if paths.is_clustered else ''}"
            )
        if now_s > deadline_s + POSTPONED_MAX_S:
            raise UnavailableError(
                f"{missing}, which was not committed within {wait_s + POSTPONED_MAX_S:g} s: no quorum is reachable, or"
                " the node is far behind; back up another node"
            )
        if now_s > checked_s + JOURNAL_INTERVAL_S:
            # A new leader may have truncated uncommitted entries, which the store would never reach.
            last_index = min(last_index, read_last_index(paths.journal))
            checked_s = time.monotonic()
        time.sleep(POLL_S)
