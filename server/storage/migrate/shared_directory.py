"""Finds the stage of a data directory that may have files of both servers, and keeps its takeover record (O531)."""

import os
import secrets
import zlib
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from pydantic import BaseModel, Field, ValidationError

from server.config.units import quote
from server.errors import DataError
from server.storage.directory.location import read_record
from server.storage.migrate import stages
from server.storage.migrate.stages import DirectoryEvent, DirectoryFacts, DirectoryStage
from server.storage.original_lock import CLIENTS_FILE, RAFT_FILE, SUBSCRIPTIONS_FILE, original_files
from stan_common.file_checks import exists
from store.errors import StoreError
from store.files.directory import FOREIGN_FILE, STORE_DIRECTORY, TAKEOVER_FILE, own_directory
from store.files.system import sync_directory, sync_file
from store.lmdb.environment import DATA_FILE
from store.lmdb.snapshots.live import read_applied

STAMP_BYTES: Final = 8192
"""The number of bytes at each end of a file that are checksummed to detect that the original has written to it."""

EMPTY_BYTES: Final = 4
"""The size of a file of the original that has no records."""

HEAD_BYTES: Final = 12
"""The size of the beginning of such a file, up to and including the checksum of its first record."""

FORMER_STOP_FILE: Final = "msgs.taken-over--export-or-move-this-directory-first.dat"
"""The stop file of a takeover whose record has no `heads`. It is only read, and some such directories lack it."""


class FileStamp(NamedTuple):
    """What a takeover record needs to know about one of the original's files, and when that was last modified."""

    modified_ns: int
    size: int
    checksum: int
    head: int


class TakeoverRecord(BaseModel):
    """The durable state of one node's takeover."""

    stamps: dict[str, tuple[int, int]]
    """The size and checksum of each of the original's files. Unlike file times, they survive a copy of the volume."""
    heads: dict[str, int] = {}
    """The checksum of the beginning of each file, which tells a truncated file from a new one. It may be missing."""
    node_id: str
    incarnation: str = Field(default_factory=lambda: secrets.token_hex(16))
    vote: tuple[str, str] | None = None
    """The node ID and token of the candidate whose data this cluster node has voted to import."""
    is_committed: bool = False
    """Whether the takeover is decided. It is stored only once the staging store is durable, and is never reset."""
    index: int = 0
    """The log index of the imported store, or 0 if this node gets its data from another."""
    is_restored: bool = False
    """Whether nothing was imported, and the record only describes the files beside which a backup was restored."""


class SharedDirectory:
    """A server's -dir. All methods block, and raise DataError or OSError.

    `log_path` is a cluster node's -cluster_log_path, if it is not the one that the directory records.
    """

    def __init__(self, path: Path, log_path: Path | None = None) -> None:
        self.path = path
        self.own = own_directory(path)
        self.cluster = read_record(self.own)
        self.raft_directory: Path | None = None
        """The directory with the original's Raft log and snapshots, if this is known to be a cluster node."""
        if self.cluster is not None:
            self.raft_directory = (log_path or self.cluster.log_path) / self.cluster.cluster_id

    def check(self, event: DirectoryEvent) -> DirectoryStage:
        """Return the directory's stage. Raises DataError if `event` is refused in it."""
        stage = self.stage()
        stages.check(stage, event, self.path)
        return stage

    def stage(self, *, opens_store: bool = True) -> DirectoryStage:
        """Return the directory's stage. Without `opens_store`, any store counts as having the cluster's data."""
        record = self.read_record()
        if record is not None and not record.is_committed:
            record = None
        has_store = exists(self.own / STORE_DIRECTORY / DATA_FILE)
        if not has_store and record is None:
            return stages.stage_of(DirectoryFacts(has_original=exists(self.path / FOREIGN_FILE)))

        # A failed start of the original rewrites server.dat and creates empty files, so neither proves anything.
        files = {name: path for name, path in self._files().items() if path.name != FOREIGN_FILE and _has_records(path)}
        if record is None:  # the original leaves this file in every subdirectory that it has opened as a channel
            channel = self.path / STORE_DIRECTORY if self.own == self.path else self.own
            return stages.stage_of(
                DirectoryFacts(bool(files), has_data=True, original_has_written=exists(channel / SUBSCRIPTIONS_FILE))
            )

        # `migrate finish` deletes these two files first, so the lack of one shows that it has begun.
        needed = (
            name for name in (FOREIGN_FILE, CLIENTS_FILE) if record.stamps.get(ascii(name), (0,))[0] > EMPTY_BYTES
        )
        has_received_data = has_store and (not opens_store or self._has_received_data())
        facts = DirectoryFacts(
            has_original=bool(files),
            is_imported=not record.is_restored,
            has_data=record.is_restored or has_received_data,
            original_has_written=any(self._is_changed(record, name, path) for name, path in files.items()),
            is_original_whole=all(_has_records(self.path / name) for name in needed),
        )
        return stages.stage_of(facts)

    def new_record(self, node_id: str, known: Mapping[str, FileStamp]) -> TakeoverRecord:
        """Return a record of the original's files as they are now."""
        files = self.stamps(known)
        return TakeoverRecord(
            stamps={name: (file.size, file.checksum) for name, file in files.items()},
            heads={name: file.head for name, file in files.items()},
            node_id=node_id,
        )

    def stamps(self, known: Mapping[str, FileStamp]) -> dict[str, FileStamp]:
        """Describe the original's files. Those that are `known` with their present time and size are not read."""
        stamps = {}
        for name, path in self._files().items():
            with suppress(FileNotFoundError):  # a running original has deleted it
                status, stamp = path.stat(), known.get(name)
                if stamp is None or (stamp.modified_ns, stamp.size) != (status.st_mtime_ns, status.st_size):
                    stamp = FileStamp(status.st_mtime_ns, *_stamp(path), _head(path))
                stamps[name] = stamp
        return stamps

    def read_record(self) -> TakeoverRecord | None:
        file = self.own / TAKEOVER_FILE
        try:
            return TakeoverRecord.model_validate_json(file.read_bytes()) if exists(file) else None
        except ValidationError as error:
            text = f"{quote(str(file))} is damaged: {error.errors()[0]['msg']}; restore it from a copy"
            raise DataError(text) from error

    def write_record(self, record: TakeoverRecord) -> None:
        """Replace the takeover record atomically and durably."""
        temporary = self.own / f"{TAKEOVER_FILE}.tmp"
        with temporary.open("w", encoding="utf-8") as file:
            file.write(record.model_dump_json())
            file.flush()
            sync_file(file.fileno())
        temporary.replace(self.own / TAKEOVER_FILE)
        sync_directory(self.own)
        sync_directory(self.path)  # this server's directory may be new itself

    def _files(self) -> dict[str, Path]:
        files = {file_key(self.path, path): path for path in original_files(self.path)}
        if self.raft_directory is not None and exists(log := self.raft_directory / RAFT_FILE):
            files[ascii(RAFT_FILE)] = log
        return files

    def _has_received_data(self) -> bool:
        if self.cluster is None or self.cluster.has_joined:
            return True
        with suppress(StoreError):
            return read_applied(self.own / STORE_DIRECTORY)[1] > 0
        return False

    def _is_changed(self, record: TakeoverRecord, name: str, path: Path) -> bool:
        """Return whether the original has written to a file. Even a failed start may truncate or delete files."""
        stamp, known = _stamp(path), record.stamps.get(name, (0, 0))
        if stamp[0] >= known[0]:
            return stamp != known

        # A shorter file was only truncated if it still begins with the same record.
        if name in record.heads:
            return _head(path) != record.heads[name]

        # If the record has no `heads`, only a stop file shows that the original has not served.
        return not exists(self.own / FORMER_STOP_FILE)


def file_key(directory: Path, path: Path) -> str:
    return ascii(path.relative_to(directory).as_posix())


def _has_records(path: Path) -> bool:
    return exists(path) and path.stat().st_size > EMPTY_BYTES


def _head(path: Path) -> int:
    with path.open("rb") as file:
        return zlib.crc32(file.read(HEAD_BYTES))


def _stamp(path: Path) -> tuple[int, int]:
    with path.open("rb") as file:
        head, size = file.read(STAMP_BYTES), file.seek(0, os.SEEK_END)
        file.seek(max(size - STAMP_BYTES, 0))
        return size, zlib.crc32(head + file.read())
