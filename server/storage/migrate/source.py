"""Reads the data directory of the original server for an import, without modifying it.

That server must be stopped. Its lock is held while the directory is open, so that it cannot start during the import.

From a cluster, the node with the most recent Raft log is imported, because it has all acknowledged data.
"""

import hashlib
import json
import mmap
import os
import re
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from server.config.models.channel_limits import LimitRules
from server.config.models.encryption import EncryptionOptions, KeyText
from server.errors import DataError
from server.storage.original_lock import (
    CLIENTS_FILE,
    LOCK_FILE,
    RAFT_FILE,
    SUBSCRIPTIONS_FILE,
    TRUNCATE_FILE,
    file_stamps,
    locked,
    unused,
)
from stan_common.file_checks import exists, glob, is_dir, is_file
from stan_common.shell import shell_quote
from store.encryption.operator_key import OperatorKey
from store.errors import CorruptionError
from store.files.directory import FOREIGN_FILE, OWN_DIRECTORY, STORE_DIRECTORY
from store.original.messages import ImportLoss
from store.original.original_pb2 import ClientInfo, RaftOperation, ServerInfo
from store.original.raft_log import VOTER, LogEnd, LogReader, log_opener
from store.original.record import IEEE, Buffer, Checksum, checksum, read_records
from store.original.recovery import Change
from store.original.replay import Replay
from store.original.stored import ChannelState, read_server, read_snapshot, replay_clients, replay_subscriptions
from store.original.texts import NOT_UTF8_REASON, readable

KNOWN_FILES: Final = frozenset((FOREIGN_FILE, CLIENTS_FILE, LOCK_FILE, TRUNCATE_FILE))
SLICE: Final = re.compile(r"msgs\.([0-9]+)\.(dat|idx)")

META_FILE: Final = "meta.json"
STATE_FILE: Final = "state.bin"
UNFINISHED_SUFFIX: Final = ".tmp"
"""The suffix of a snapshot that was still being written or received. The original also ignores such snapshots."""


@dataclass(frozen=True, slots=True)
class RaftFiles:
    """The paths of the Raft log and the last snapshot of one node of the original server."""

    log: Path
    snapshot: Path | None
    snapshot_end: LogEnd
    """The term and index of the last entry that the snapshot includes."""


def find_raft_files(place: str, info: ServerInfo, log_path: Path | None) -> RaftFiles:
    """Locate the Raft files of the clustered server `info`, whose store is in `place`. Raises DataError."""
    directory = None if log_path is None else log_path / info.cluster_id
    if directory is None or not is_file(directory / RAFT_FILE):
        raise DataError(
            f'"{place}" belongs to the clustered node "{info.node_id}": its subscriptions are in its replication log.'
            " Specify the node's -cluster_log_path"
            f"{'' if directory is None else f'; there is no {directory / RAFT_FILE}'}"
        )
    candidates = [
        (_snapshot_end(path), path.with_name(STATE_FILE))
        for path in glob(directory, f"snapshots/*/{META_FILE}")
        if path.parent.suffix != UNFINISHED_SUFFIX
    ]
    end, snapshot = max(candidates, default=(LogEnd(), None))
    return RaftFiles(directory / RAFT_FILE, snapshot, end)


def _snapshot_end(path: Path) -> LogEnd:
    """Return the last entry that a snapshot includes, read from its metadata file `path`. Raises DataError."""
    try:
        meta = json.loads(path.read_bytes())
        servers = meta["Configuration"]["Servers"] or ()
        voters = tuple(server["ID"] for server in servers if server["Suffrage"] == VOTER)
        return LogEnd(int(meta["Term"]), int(meta["Index"]), voters)
    except (ValueError, KeyError, TypeError) as error:
        raise DataError(f'"{path}" is not a valid Raft snapshot metadata file: {error}') from error


@dataclass(frozen=True, slots=True, kw_only=True)
class ReadOptions:
    """The options for reading the original server's data during an import."""

    polynomial: int = IEEE
    """The CRC polynomial that the original server used for its files (its -file_crc_poly option)."""
    is_salvaging: bool = False
    """Whether to skip unreadable data instead of failing."""
    key: bytes = b""
    """The original server's encryption key, or empty if the data is not encrypted."""
    is_plain: bool = False
    """Whether to treat all payloads as plaintext, even if they look encrypted."""
    log_path: Path | None = None
    """The original server's Raft log directory (its -cluster_log_path option), if it was clustered."""
    limits: LimitRules | None = None
    """The original server's channel limits, if they are known. Its Raft log includes requests that exceeded them."""

    def max_subs(self, channel: str) -> int:
        return 0 if self.limits is None else self.limits.limits_of(channel).max_subs

    def operator_key(self) -> OperatorKey | None:
        """Return the key that encrypts the imported messages, or None if no key was given."""
        return EncryptionOptions(encrypt=True, key=KeyText(self.key.decode())).operator_key()


@dataclass(slots=True, kw_only=True)
class OriginalData:
    """The data to import from the original server's store, except for the messages, which are read while copying."""

    place: str
    """The source directory or database, as it is named in errors and reports."""
    reading: ReadOptions
    checksum: Checksum
    info: ServerInfo
    clients: dict[str, ClientInfo] = field(default_factory=dict)
    channels: dict[str, ChannelState] = field(default_factory=dict)
    slices: dict[str, list[Path]] = field(default_factory=dict)
    """The message files of each channel, in sequence order."""
    resumed: dict[Path, tuple[int, int]] = field(default_factory=dict)
    """The sequence and offset at which to start reading each message file that an earlier run has partly copied."""
    byte_limits: dict[str, int] = field(default_factory=dict)
    """The max_bytes limit of each channel, if the source records it."""
    rows: Callable[[str], Iterator[bytes]] | None
    """A function that yields a channel's encoded messages from the SQL database in order. None for a file store."""
    total_bytes: int = 0
    fingerprint: str = ""
    """A hash of the data to import and of the options for reading it, used to detect that either has changed."""
    changes: list[Change] = field(default_factory=list)
    losses: list[ImportLoss] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    confirm: Callable[[], None]
    """Raises DataError if a server has modified the data during the import. Call it after everything has been read."""
    may_be_in_use: bool = True
    """Whether the import could not rule out that an idle server still uses the data. If so, the user is warned."""

    raft_log: LogReader | None = None
    """The original server's Raft log, or None if it was not clustered."""
    log_end: LogEnd | None = None
    """The last term and index of the original server's Raft log. None if it was not clustered or is unreadable."""
    compared: dict[str, str] = field(default_factory=dict)
    """The directory or database of each node whose Raft log was compared to choose the one to import, by node ID."""
    deletions: dict[str, int] = field(default_factory=dict)
    """The channels that the original server's Raft log deletes, each with the log position of its last deletion."""

    def log(self) -> Iterator[RaftOperation]:
        """Yield the operations in a clustered server's Raft log after its last snapshot. Raises CorruptionError."""
        if self.raft_log is not None:
            with content(Path(self.raft_log.name)) as data:
                yield from self.raft_log.operations(data, log_opener(self.reading.key))


@contextmanager
def opened(directory: Path, reading: ReadOptions) -> Iterator[OriginalData]:
    """Lock and read the original server's file store in `directory`. Raises DataError, StoreError, OSError."""
    info = read_info(directory, reading)
    if exists(directory / OWN_DIRECTORY / STORE_DIRECTORY):
        raise DataError(
            f'this server has its own data in "{directory}", which an import would omit: start the server on that'
            " directory, or back it up and restore the backup. To import only the original's files, first move that"
            f" data away with: stan-admin migrate undo --dir {shell_quote(directory)} --to PATH"
        )
    with unused(directory) as (confirm, is_certain):
        source = read_data(directory, info, reading, confirm)
        source.may_be_in_use = not is_certain
        yield source


def read_info(directory: Path, reading: ReadOptions) -> ServerInfo:
    """Read the cluster ID and node ID from the original's data directory. Raises DataError, StoreError, OSError."""
    path = directory / FOREIGN_FILE
    if not is_file(path):
        is_native = is_dir(directory / STORE_DIRECTORY)
        actual = "this server's own format, which needs no import" if is_native else f"no {FOREIGN_FILE}"
        raise DataError(f'"{directory}" is not a file store of the original server: found {actual}')
    with content(path) as data:
        return read_server(data, str(path), checksum(reading.polynomial))


def fingerprint(reading: ReadOptions, *traits: object) -> str:
    """Return a hash that identifies an import: of its read options, and of `traits`, which describe the source data."""
    # An interrupted import that wrote plaintext has the digest without the prefix, and must not be resumed with a key.
    key = ("encrypted:" if reading.key else "") + hashlib.sha256(reading.key).hexdigest()
    how = (reading.polynomial, reading.is_salvaging, reading.is_plain, key, str(reading.log_path))
    return hashlib.sha256(repr((how, traits)).encode()).hexdigest()


@contextmanager
def content(path: Path) -> Iterator[Buffer]:
    """Map a whole file into memory, read-only."""
    with path.open("rb") as file:
        if not os.fstat(file.fileno()).st_size:
            yield b""
            return
        with mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as data:
            yield data


def list_messages(directory: Path, info: ServerInfo, reading: ReadOptions, confirm: Callable[[], None]) -> OriginalData:
    """Find the channels and their message files, which a running original may delete at any time."""
    source = OriginalData(
        place=str(directory),
        reading=reading,
        checksum=checksum(reading.polynomial),
        info=info,
        rows=None,
        confirm=confirm,
    )
    for entry in sorted(directory.iterdir()):
        if entry.name == OWN_DIRECTORY:
            continue
        if is_dir(entry):
            with suppress(FileNotFoundError):
                _find_slices(source, entry)
        elif entry.name not in KNOWN_FILES:
            source.changes.append(Change(str(entry), "left out: not a file of the original server"))
    return source


def read_data(directory: Path, info: ServerInfo, reading: ReadOptions, confirm: Callable[[], None]) -> OriginalData:
    """Read a stopped original's file store, which the caller has locked. Raises DataError, StoreError, OSError."""
    source = list_messages(directory, info, reading, confirm)
    if info.node_id:
        read_cluster(source)
    else:
        _drop_non_utf8_channels(source)
        _read_standalone(source, directory)
    snapshot_index = 0 if source.raft_log is None else source.raft_log.snapshot.index
    source.fingerprint = fingerprint(reading, file_stamps(directory), snapshot_index)
    return source


def _find_slices(source: OriginalData, directory: Path) -> None:
    """Register `directory` as a channel with its message files, unless it contains no channel files."""
    names = {entry.name for entry in directory.iterdir()}
    numbers = sorted(int(match[1]) for match in map(SLICE.fullmatch, names) if match and match[2] == "dat")
    if not numbers and SUBSCRIPTIONS_FILE not in names:
        source.changes.append(Change(str(directory), "left out: not a channel directory"))
        return
    for name in sorted(names - {SUBSCRIPTIONS_FILE}):
        if not SLICE.fullmatch(name):
            source.changes.append(
                Change(str(directory / name), "left out: archived, or not a file of the original server")
            )
    source.slices[directory.name] = [directory / f"msgs.{number}.dat" for number in numbers]
    source.channels[directory.name] = ChannelState()
    source.total_bytes += sum(path.stat().st_size for path in source.slices[directory.name])


def _read_standalone(source: OriginalData, directory: Path) -> None:
    path = directory / CLIENTS_FILE
    with _salvaging(source), content(path) as data:
        records = read_records(data, str(path), source.checksum, is_typed=True)
        replay_clients(records, source.clients, str(path))
    for name, channel in source.channels.items():
        path = directory / name / SUBSCRIPTIONS_FILE
        if not exists(path):
            continue
        with _salvaging(source), content(path) as data:
            records = read_records(data, str(path), source.checksum, is_typed=True)
            replay_subscriptions(records, channel.subscriptions, str(path))


def read_cluster(source: OriginalData) -> None:
    """Read the clients and subscriptions of a clustered server from its last snapshot and the Raft log after it."""
    raft_files = find_raft_files(source.place, source.info, source.reading.log_path)
    with locked(raft_files.log, raft_files.log.parent):
        pass  # only checks that no node is using the log

    source.raft_log = LogReader(str(raft_files.log), raft_files.snapshot_end)
    source.compared = {source.info.node_id: source.place}
    snapshot = raft_files.snapshot
    clients, channels = ({}, {}) if snapshot is None else read_snapshot(snapshot.read_bytes(), str(snapshot))
    replay = Replay(clients, channels, source.reading.max_subs)
    with _salvaging(source):
        replay.run(source.log)
        source.log_end = source.raft_log.end

    source.clients = replay.clients
    source.deletions = replay.deletions
    source.changes += replay.changes
    source.channels = {
        name: ChannelState(last_seq=channel.last_seq)  # the original ignores the subscriptions in a node's store
        for name, channel in source.channels.items()
        if name not in source.deletions
    } | replay.channels
    source.channels.pop(OWN_DIRECTORY, None)  # the original takes every subdirectory for a channel

    # A recreated channel has all its messages in the log. Its files may date from before or after the deletion.
    deleted = source.deletions.keys() - source.channels.keys()
    source.slices = {name: paths for name, paths in source.slices.items() if name not in deleted}
    source.slices |= {name: [] for name in source.channels if name in source.deletions or name not in source.slices}
    _drop_non_utf8_channels(source)


def _drop_non_utf8_channels(source: OriginalData) -> None:
    """Drop the channels whose names are not valid UTF-8, which no client could use, and report them as losses."""
    for name in [channel for channel in source.channels if readable(channel) != channel]:
        del source.channels[name]
        size = sum(path.stat().st_size for path in source.slices.pop(name))
        source.losses.append(
            ImportLoss(
                readable(source.place), f'channel "{readable(name)}" with {size:,} bytes of messages: {NOT_UTF8_REASON}'
            )
        )


def log_end(raft_files: RaftFiles) -> LogEnd:
    """Return the term and index at which a node's Raft log ends. Raises CorruptionError."""
    with content(raft_files.log) as data:
        return LogReader(str(raft_files.log), raft_files.snapshot_end).read_end(data)


@contextmanager
def _salvaging(source: OriginalData) -> Iterator[None]:
    """With --drop-damaged, suppress a CorruptionError in the `with` block, and report the data after it as lost."""
    try:
        yield
    except CorruptionError as error:
        if not source.reading.is_salvaging:
            raise
        source.losses.append(
            ImportLoss(error.where, f"everything from here on: expected {error.expected}, found {error.found}")
        )


@contextmanager
def opened_latest(nodes: Sequence[tuple[Path, ReadOptions]]) -> Iterator[OriginalData]:
    """Open the data of whichever of `nodes` has the most recent Raft log. Raises DataError, StoreError, OSError."""
    compared: dict[str, str] = {}
    ends = []
    cluster_id = ""
    with ExitStack() as stack:  # hold all locks, so that no node can start during the import
        for directory, reading in nodes:
            info = read_info(directory, reading)
            if not info.node_id:
                raise DataError(f'"{directory}" does not belong to a clustered node: import it on its own')
            if info.node_id in compared:
                raise DataError(
                    f'"{compared[info.node_id]}" and "{directory}" both belong to node "{info.node_id}": '
                    "pass only one directory for each node"
                )
            cluster_id = cluster_id or info.cluster_id
            if info.cluster_id != cluster_id:
                raise DataError(f'"{directory}" belongs to cluster "{info.cluster_id}", the others to "{cluster_id}"')
            compared[info.node_id] = str(directory)
            raft_files = find_raft_files(str(directory), info, reading.log_path)
            stack.enter_context(locked(raft_files.log, raft_files.log.parent))
            end = log_end(raft_files)
            # In a tie, a node that was receiving a snapshot ranks lowest: its snapshot is newer than its log.
            ends.append((end.term, end.index, -raft_files.snapshot_end.index))
        latest = max(range(len(nodes)), key=ends.__getitem__)
        with opened(*nodes[latest]) as source:
            source.compared = compared
            yield source
