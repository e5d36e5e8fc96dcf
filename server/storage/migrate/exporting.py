"""Writes the data of a stopped node as a file store of the original (O806).

The node's own files are only read. The result is built next to its target and then renamed, so that the original never
finds half an export.
"""

import os
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field
from functools import partial
from itertools import count, groupby
from operator import itemgetter
from pathlib import Path
from typing import Final

from server.clock import now_ns
from server.config.units import quote
from server.errors import DataError
from server.protocol.subjects import DEFAULT_DISCOVER_PREFIX, OUTBOX_PREFIX, Subjects
from server.storage.backup.salvage import UnreadableStoreError, open_copy, recovered_copy
from server.storage.directory.location import DataPaths, find_data_paths
from server.storage.migrate.node_choice import choose_node
from server.storage.migrate.shared_directory import SharedDirectory
from server.storage.migrate.source import KNOWN_FILES, META_FILE, STATE_FILE
from server.storage.migrate.stages import DirectoryEvent
from server.storage.original_lock import CLIENTS_FILE, RAFT_FILE, SUBSCRIPTIONS_FILE
from server.storage.phases import Advance, BeginPhase, copy_file, no_phases
from server.storage.streams.layout import location_of, streams
from stan_common.file_checks import descendants, exists, is_file
from store.constants import FILE_MESSAGE_OVERHEAD
from store.encryption.operator_key import OperatorKey
from store.encryption.payloads import PayloadCipher
from store.entries.message import timestamp_ns
from store.entries.operations import CloseClient, MoveMark
from store.files.directory import FOREIGN_FILE
from store.files.ownership import create_owned, hand_over
from store.files.room import is_served, require_room, step_check
from store.files.system import sync_directory, sync_file
from store.files.temporary import TemporaryDirectory
from store.lmdb.environment import DATA_FILE
from store.machine import clients
from store.machine.extension_state import PUBLISHERS_KEY
from store.machine.state import Channel, Client, ClientSubjects, Consumer, QueueGroup, State
from store.original import export
from store.original.original_pb2 import ChannelSnapshot, Message, RaftSnapshot, ServerInfo
from store.original.recovery import Change
from store.store import Store

SLICE_BYTES: Final = 64 * 1024 * 1024
"""The size at which a new message file begins. The original frees disk space only in whole files."""

SPACE_ADVICE: Final = "the export needs room for a copy of each source directory, and for the data of each node"

RUN_MESSAGES: Final = 4096
RUN_BYTES: Final = 1024 * 1024

Run = tuple[int, list[bytes]]
"""Consecutive encoded messages, preceded by the sequence of the first."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ExportOptions:
    """The options of an export: how to read this server's data, and the setup of the original that will use it."""

    operator_key: OperatorKey | None = None
    is_salvaging: bool = False
    node_ids: Sequence[str] = ()
    """The IDs of the original's cluster nodes to export for. Empty for a standalone server or FT group."""
    discover_prefix: str | None = None
    """The prefix of the subject on which clients connect. None selects that of the imported store, or the default."""


@dataclass(slots=True, kw_only=True)
class ExportReport:
    """The result of an export. The field names are JSON keys."""

    source: str
    cluster_id: str
    is_encrypted: bool
    channels: int = 0
    messages: int = 0
    clients: int = 0
    losses: list[str] = field(default_factory=list)
    damaged: list[str] = field(default_factory=list)
    """The damage in directories that the export did not need."""
    changes: list[Change] = field(default_factory=list)


def export_data(
    nodes: Sequence[tuple[Path, Path | None]], target: Path, options: ExportOptions, begin: BeginPhase = no_phases
) -> ExportReport:
    """Export the node that `choose_node` selects to the new directory `target`.

    Each of `nodes` is a data directory, paired with the path of its Raft log or with None to use the recorded path.
    Raises DataError, StoreError, RaftError, OSError.
    """
    for directory, log_path in nodes:
        # Without server.dat, a start checks nothing either: the operator may have renamed it to choose our data.
        if exists(directory / FOREIGN_FILE):
            SharedDirectory(directory, log_path).check(DirectoryEvent.EXPORTED)

    sources = [find_data_paths(*node) for node in nodes]
    _check_target(target, sources)
    check_room = partial(require_room, target.parent, advice=SPACE_ADVICE, is_serving=is_served(target))
    check_room(sum((paths.store / DATA_FILE).stat().st_size for paths in sources), "copying the stores")
    begin = _checking_room(begin, target.parent)
    owner = sources[0].owner
    create_owned(target.parent, owner)

    with ExitStack() as stack:
        copies, unreadable = [], []
        for paths in sources:
            try:
                copies.append(stack.enter_context(recovered_copy(paths, target.parent, options.operator_key, begin)))
            except UnreadableStoreError as error:
                unreadable.append(str(error))
        if not copies:
            raise DataError("; ".join(unreadable))
        if any(copy.members for copy in copies):  # a node that has lost its cluster record cannot be compared
            unreadable += [f'"{copy.source}": {loss}' for copy in copies if not copy.members for loss in copy.losses]
            copies = [copy for copy in copies if copy.members or not copy.losses]

        newest, losses, damaged = choose_node(copies, unreadable)
        store = stack.enter_context(open_copy(newest.directory, newest.identity, options.operator_key))
        losses += _stale_copies(store.state)
        if losses and not options.is_salvaging:
            more = f" (and {len(losses) - 1} more)" if losses[1:] else ""
            raise DataError(f"{losses[0]}{more}; to export anyway, pass --drop-damaged")

        report = ExportReport(
            source=str(newest.source),
            cluster_id=store.state.cluster_id,
            is_encrypted=newest.is_encrypted,
            losses=losses,
            damaged=damaged,
        )
        if streams(jetstream := location_of(newest.source)):
            report.changes.append(Change(str(jetstream), "left out: the streams of the embedded JetStream"))

        size = sum(one.total_bytes + FILE_MESSAGE_OVERHEAD * one.count for one in _served(store.state))
        check_room(size * max(len(options.node_ids), 1), "writing the messages")
        temporary = stack.enter_context(TemporaryDirectory(".stan-export-", target.parent))
        result = _write(store, temporary, options, report, begin)
        hand_over(result, owner)
        _sync_tree(result, begin)

        result.rename(target)
        sync_directory(target.parent)
        begin("Removing the temporary copies", None)
    return report


def _checking_room(begin: BeginPhase, directory: Path) -> BeginPhase:
    """Return `begin`, with phases that stop before they take the space of a server that runs on the same volume."""
    check = step_check(directory, "the export", SPACE_ADVICE)

    def advance(report: Advance, size: int) -> None:
        check(size)
        report(size)

    return lambda description, total: partial(advance, begin(description, total))


def _served(state: State) -> list[Channel]:
    return [one for name, one in state.channels.items() if name not in state.arriving and name not in state.stale]


def _check_target(target: Path, sources: Sequence[DataPaths]) -> None:
    if os.path.lexists(target):
        raise DataError(f"{quote(str(target))} exists already: choose a directory that the export can create")
    for source in (directory for paths in sources for directory in (paths.store, paths.journal)):
        if Path(os.path.realpath(target)).is_relative_to(source.resolve()):
            raise DataError(
                f"{quote(str(target))} is inside {quote(str(source))}, which must stay unchanged: choose another target"
            )


def _stale_copies(state: State) -> Iterator[str]:
    for name, may_be_newer in state.stale.items():
        if may_be_newer:
            yield f"the stale copy of channel {quote(name)} may have messages that its owner lacks, and is not exported"


def _write(store: Store, temporary: Path, options: ExportOptions, report: ExportReport, begin: BeginPhase) -> Path:
    """Write the exported files into a new subdirectory of `temporary`, and return its path."""
    state, files, cipher = store.state, temporary / "store", None
    if report.is_encrypted and options.operator_key is not None:
        cipher = PayloadCipher(options.operator_key.payload_keys()[0], is_text=False)
    served = _served(state)
    for name, channel in state.channels.items():
        report.changes += (Change(f"channel {quote(name)}", text) for text in _differences(state, channel))

    info = _server_info(state, options)
    for client, reason in list(_unserved_clients(state, info)):
        clients.close(state, CloseClient(client.client_id))
        text = f"closed, because {reason}: its next ping fails, and it must connect again"
        report.changes.append(Change(f"client {quote(client.client_id)}", text))
    snapshot = export.snapshot_of(state, served)
    report.channels = len(served)
    report.clients = len(snapshot.clients)

    files.mkdir(mode=0o700)
    advance = begin("Writing the messages", sum(channel.total_bytes for channel in served))
    for channel, stored in zip(served, snapshot.channels, strict=True):
        if channel.name in KNOWN_FILES:
            raise DataError(f"the original cannot store channel {quote(channel.name)}, because it has such a file")
        runs = _runs(store, channel, report, advance, fills_gaps=bool(options.node_ids))
        size = _write_messages(files / channel.name, _sealed(channel.name, runs, cipher) if cipher else runs, stored)
        # The stored limit is 0 with `refuse_when_full`, whatever is configured.
        if cipher and channel.count and size > channel.limits.max_bytes:
            text = f"encrypted, it needs a max_bytes of {size}, or the original removes its oldest messages at startup"
            report.changes.append(Change(f"channel {quote(channel.name)}", text))
        records = () if options.node_ids else export.subscription_records(stored)
        (files / channel.name / SUBSCRIPTIONS_FILE).write_bytes(export.record_file(records))

    (files / CLIENTS_FILE).write_bytes(export.record_file(export.client_records(snapshot)))
    if not options.node_ids:
        (files / FOREIGN_FILE).write_bytes(export.record_file([(0, info)]))
        return files

    nodes = temporary / "nodes"
    _distribute(files, nodes, options.node_ids, begin)
    _write_nodes(nodes, snapshot, info, options.node_ids, export.log_position(state.origin, now_ns()))
    return nodes


def _server_info(state: State, options: ExportOptions) -> ServerInfo:
    """Choose the subjects on which the original will listen. It serves only one set, while this server serves two.

    The set that more clients use is chosen. A cluster always gets the standard set, because a node with an older
    directory keeps its own subjects, and may become leader.
    """
    former = state.former_subjects
    own = Subjects(state.cluster_id, options.discover_prefix or DEFAULT_DISCOVER_PREFIX)
    imported = sum(client.number < state.imported_clients for client in state.clients.values())
    subjects = former if former and 2 * imported > len(state.clients) and not options.node_ids else own
    return ServerInfo(
        cluster_id=state.cluster_id,
        discovery=former.connect if former and not options.discover_prefix else own.connect,
        publish=subjects.publish_prefix,
        subscribe=subjects.subscribe,
        unsubscribe=subjects.unsubscribe,
        close=subjects.close,
        close_subscription=subjects.close_subscription,
        acks=f"_STAN.ack.{state.cluster_id}",
    )


def _unserved_clients(state: State, info: ServerInfo) -> Iterator[tuple[Client, str]]:
    """Yield the clients that could not work with the original although their pings would succeed, and the reasons."""

    def is_offered(subjects: Subjects | ClientSubjects) -> bool:
        requests = (subjects.subscribe, subjects.unsubscribe, subjects.close_subscription, subjects.close)
        return subjects.publish_prefix == info.publish and requests == (
            (info.subscribe, info.unsubscribe, info.close_subscription, info.close)
        )

    serves_own = is_offered(Subjects(state.cluster_id))
    serves_former = state.former_subjects is None or is_offered(state.former_subjects)
    for client in state.clients.values():
        if client.number < state.restored_clients:
            yield client, "it comes from a backup, which may lack its subscriptions"
        elif not state.imported_clients and not serves_former:
            yield client, "it may use the random subjects of the imported store"
        elif not (serves_former if client.number < state.imported_clients else serves_own):
            yield client, "the original serves only one set of subjects, and this client uses the other"


def _differences(state: State, channel: Channel) -> Iterator[str]:
    """Yield a note for the export's report on each part of the channel's state that the original cannot store."""
    name = channel.name
    if name in state.arriving or name in state.stale:
        yield "left out: it is a stale copy, or has not finished moving to this cluster group"
        return
    if name in state.homes or name in state.offered:
        yield "it has moved or is moving: list it in store_limits.channels of exactly one server"
    if name.startswith(OUTBOX_PREFIX) and channel.count:
        yield "its messages will not be forwarded to the other cluster group"
    yield from _jetstream_differences(channel)
    subscriptions = [state.subscriptions[key] for key in channel.subscription_ids]
    groups = [state.groups[key] for key in channel.group_ids]
    if (
        (not state.progress_is_exact and any(subscription.is_online for subscription in subscriptions))
        or any(plain.maybe_sent_to > plain.last_sent for plain in subscriptions if not plain.group_id)
        or any(group.maybe_sent_to > group.holders.last for group in groups)
    ):
        yield "its last deliveries may be unrecorded, and the original would repeat them without the redelivered flag"
    if any(plain.tallies or plain.lost for plain in subscriptions) or any(
        group.tallies or group.lost for group in groups
    ):
        yield "left out: its subscriptions' counts of deliveries and of lost messages"
    if any(plain.delays for plain in subscriptions) or any(group.delays for group in groups):
        yield "left out: the redelivery delays of its pending messages"
    for durable in state.consumers_of(channel):
        if durable.moved is not None:
            yield _moved_note(durable, durable.moved)


def _jetstream_differences(channel: Channel) -> Iterator[str]:
    if any(key.startswith("jetstream.") for key in channel.extension_state):
        yield "left out: the position of its JetStream mirror or source"
    if PUBLISHERS_KEY in channel.extension_state:
        yield "its publishers have moved to JetStream, but the original accepts publishes, and does not read the stream"


def _moved_note(durable: Consumer, mark: MoveMark) -> str:
    if isinstance(durable, QueueGroup):
        name = quote(durable.full_name)
    else:
        name = f"{quote(durable.durable_name)} of client {quote(durable.client_id)}"
    return (
        f"the moved durable {name} is exported as an offline one, at its position before the move: what consumer "
        f"{quote(mark.consumer)} of stream {quote(mark.stream)} has processed since is left out"
    )


def _runs(store: Store, channel: Channel, report: ExportReport, advance: Advance, *, fills_gaps: bool) -> Iterator[Run]:
    """Yield the channel's messages. A removed last message is yielded empty, to keep its sequence in use.

    `fills_gaps` yields the lost messages empty too. A cluster needs that, because a node of the original that meets a
    gap while it copies a channel from the leader discards the whole channel.
    """

    def empty(seqs: range, time_ns: int, note: str) -> Iterator[Run]:
        report.changes.append(Change(f"channel {quote(channel.name)}", note))
        for seq in seqs:
            yield seq, [Message(sequence=seq, subject=channel.name, timestamp=time_ns).SerializeToString()]

    last = 0
    while last < channel.last_seq:
        first, messages = store.reads.read_messages(channel, last + 1, RUN_MESSAGES, RUN_BYTES)
        if not messages:
            first = channel.last_seq
        time_ns = timestamp_ns(messages[0]) if messages else channel.last_timestamp_ns
        has_started = last > 0  # messages that are missing before the first one are not a gap
        skips_sequences = first > last + 1
        if fills_gaps and has_started and skips_sequences:
            text = f"the lost messages {last + 1} to {first - 1} are stored empty, because a cluster allows no gaps"
            yield from empty(range(last + 1, first), time_ns, text)
        if not messages:
            text = f"the removed message {first} is stored empty, because the original would reuse its sequence"
            yield from empty(range(first, first + 1), time_ns, text)
            return
        yield first, messages
        last = first + len(messages) - 1
        report.messages += len(messages)
        advance(sum(map(len, messages)))


def _sealed(channel: str, runs: Iterator[Run], cipher: PayloadCipher) -> Iterator[Run]:
    prefix = os.urandom(4)  # with the sequence, this gives a nonce of the original's form, which an import recognises
    code, encrypt = cipher.encryptor(channel)

    def seal(seq: int, encoded: bytes) -> bytes:
        message, nonce = Message.FromString(encoded), prefix + seq.to_bytes(8)
        if payload := message.data:
            message.data = code + nonce + encrypt(nonce, payload, None)
        return message.SerializeToString()

    return ((first, list(map(seal, count(first), messages))) for first, messages in runs)


def _write_messages(directory: Path, runs: Iterator[Run], stored: ChannelSnapshot) -> int:
    """Write a channel's message files and their indexes, and set the range of sequences in `stored`.

    Return the size that the original counts towards `max_bytes`, which is that of the records and index entries.
    """

    def numbered() -> Iterator[tuple[int, int, list[bytes]]]:
        number, size = 0, SLICE_BYTES
        for first, messages in runs:
            if size >= SLICE_BYTES or first != stored.last_seq + 1:  # the sequences in one file must be consecutive
                number, size = number + 1, 0
            stored.first_seq = stored.first_seq or first
            stored.last_seq = first + len(messages) - 1
            size += sum(map(len, messages))
            yield number, first, messages

    directory.mkdir()
    counted = 0
    for number, part in groupby(numbered(), itemgetter(0)):
        path = directory / f"msgs.{number}.dat"
        with path.open("wb") as data, path.with_suffix(".idx").open("wb") as index:
            index.write(export.FILE_HEAD)
            offset = data.write(export.FILE_HEAD)
            for _, first, messages in part:
                records, entries = export.message_records(first, offset, messages)
                offset += data.write(records)
                counted += len(records) + index.write(entries)
    return counted


def _distribute(files: Path, target: Path, node_ids: Sequence[str], begin: BeginPhase) -> None:
    """Give each node's directory in `target` the file store `files`. The last node gets `files` itself, not a copy."""
    sizes = _file_sizes(files)
    advance = begin("Copying the messages for each node", sum(sizes.values()) * (len(node_ids) - 1))
    target.mkdir(mode=0o700)
    for node_id in node_ids[:-1]:
        store = target / node_id / "store"
        store.mkdir(mode=0o700, parents=True)
        for path in sizes:
            copy = store / path.relative_to(files)
            copy.parent.mkdir(exist_ok=True)
            copy_file(path, copy, advance)
    (target / node_ids[-1]).mkdir()
    files.rename(target / node_ids[-1] / "store")


def _write_nodes(
    target: Path, snapshot: RaftSnapshot, info: ServerInfo, node_ids: Sequence[str], position: int
) -> None:
    """Add its ID, the Raft log and the subscriptions' `snapshot` to each node's directory in `target`."""
    content, meta = export.snapshot_files(snapshot, position, info.cluster_id, node_ids)
    log = export.log_file(position, (channel.name for channel in snapshot.channels))
    for node_id in node_ids:
        node = target / node_id
        info.node_id = node_id
        (node / "store" / FOREIGN_FILE).write_bytes(export.record_file([(0, info)]))
        directory = node / "log" / info.cluster_id / "snapshots" / export.snapshot_id(position)
        directory.mkdir(parents=True)
        (directory / STATE_FILE).write_bytes(content)
        (directory / META_FILE).write_bytes(meta)
        (node / "log" / info.cluster_id / RAFT_FILE).write_bytes(log)


def _file_sizes(root: Path) -> dict[Path, int]:
    return {path: path.stat().st_size for path in descendants(root) if is_file(path)}


def _sync_tree(root: Path, begin: BeginPhase) -> None:
    sizes = _file_sizes(root)
    advance = begin("Flushing to disk", sum(sizes.values()))
    for path in (*descendants(root), root):
        if path in sizes:
            with path.open("r+b") as file:
                sync_file(file.fileno())
            advance(sizes[path])
        else:
            sync_directory(path)
