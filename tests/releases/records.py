"""A sample of each stored record in internals/formats.md, with its codec.

Run this module in the checkout of a release to print that release's `records.json`. Never change a recorded sample's
value: add another sample. The bytes are percent-encoded, so that text stays readable.
"""

import json
import string
from collections.abc import Callable
from dataclasses import astuple, replace
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, NamedTuple
from urllib.parse import quote_from_bytes

from raft import history
from raft.engine import codec
from raft.journal import extent, frame, identity, record, sealing
from raft.journal.log import BASE_COMMAND
from raft.membership import Member
from server.broker import pauses, queue_mark
from server.broker.delivery.redelivery.pending import PendingMessages
from server.broker.delivery.redelivery.promises import Promise, PromiseReason
from server.broker.limits import protection
from server.broker.requests import marks
from server.config.embedded.nats_jetstream import Identity
from server.config.models.channel_limits import EffectiveLimits
from server.extensions.durable_position import DurablePosition
from server.extensions.jetstream.consumers import naming
from server.extensions.jetstream.copying import frames
from server.extensions.jetstream.records import position, states
from server.extensions.jetstream.records.status import Losses
from server.extensions.jetstream.retention import job_release
from server.protocol.dead_letter import DeadLetter
from server.protocol.stan_pb2 import MsgProto
from server.storage.backup import file as backup
from server.storage.backup import records as backup_records
from server.storage.damage import scrubbing
from server.storage.directory import last_backup, location, pairing
from server.storage.migrate import ahead, importing
from server.storage.migrate.shared_directory import FileStamp, SharedDirectory, TakeoverRecord
from server.storage.streams import accounts as stream_accounts
from server.storage.streams import identity as stream_identity
from server.storage.streams import layout as stream_layout
from store.archive.files import SliceWriter, unfinished_slices
from store.archive.slices import ArchiveSlice
from store.encryption import key_file
from store.encryption.ciphers import Cipher
from store.encryption.keyring import Keyring, open_keyring
from store.encryption.operator_key import OperatorKey
from store.entries import block, entry, message
from store.entries.holders import Holders
from store.entries.operations import Append, LeaderLimits, Limits, MoveMark
from store.entries.ranges import Ranges
from store.entries.tallies import Delays, Tallies, TallyPages
from store.files.directory import RUN_TOKEN_SUFFIX
from store.files.fence import NO_FENCE
from store.files.ownership import owner_of
from store.lmdb import layout, records, stored
from store.lmdb.digest_file import DigestFile, DigestRecorder
from store.lmdb.layout import Record
from store.lmdb.reading.scrub import Damage, ScrubPosition
from store.machine import closed_connections, subscribers
from store.machine.extension_state import PUBLISHERS_KEY
from store.machine.state import Channel, QueueGroup, State
from store.original.target import find_or_create
from store.sql import pending, rows, rows_pb2
from store.sql.sealing import RowCipher
from tests.support.stores.backup_files import read_backup, seal

Parts = dict[str, bytes]
"""The bytes of a sample by file name, key or row. A single value has the empty name."""


class Sample(NamedTuple):
    """A value and its codec. `decode` is None if the server only writes or compares the bytes."""

    value: Any
    encode: Callable[[Any], Parts]
    decode: Callable[[Parts], object] | None
    is_repeatable: bool = True
    """False if the bytes contain a random nonce or a temporary path."""


def single(value: object, encode: Callable[[Any], bytes], decode: Callable[[bytes], object] | None = None) -> Sample:
    return Sample(value, lambda it: {"": encode(it)}, None if decode is None else lambda parts: decode(parts[""]))


def content_of(path: Path) -> bytes:
    return bytes(path.readlink()) if path.is_symlink() else path.read_bytes()


def files(value: object, write: Callable[[Path, Any], object], read: Callable[[Path], object] | None = None) -> Sample:
    """Return a sample whose codec works on a directory. A symbolic link is recorded as its target."""

    def encode(it: object) -> Parts:
        with TemporaryDirectory() as directory:
            write(Path(directory), it)
            return {
                path.relative_to(directory).as_posix(): content_of(path)
                for path in sorted(Path(directory).rglob("*"))
                if not path.is_dir()
            }

    def decode(parts: Parts) -> object:
        assert read is not None
        with TemporaryDirectory() as directory:
            for name, content in parts.items():
                Path(directory, name).write_bytes(content)
            return read(Path(directory))

    return Sample(value, encode, None if read is None else decode)


def write_digests(directory: Path, messages: list[bytes]) -> None:
    recorder = DigestRecorder(DigestFile(directory, None, "token"), 2)
    recorder.add(find_or_create(State(), "foo", 1, is_named=True).channel_id, 1, [*messages, bytes(500_000)])
    recorder.record(3)


def varying(sample: Sample) -> Sample:
    return sample._replace(is_repeatable=False)


INCARNATION = "0123456789abcdef" * 2
IDENTITY = identity.JournalIdentity(cluster_id="prod", node_id="a", incarnation=INCARNATION)
EXTENT = extent.Extent(2, 30, 4096)
SEED = frame.journal_seed(INCARNATION)
MESSAGES = [MsgProto(sequence=seq, subject="jobs", data=b"job", timestamp=99).SerializeToString() for seq in (7, 8)]
BLOCK = block.encode(MESSAGES)
BLOCK_KEY = layout.MESSAGE_KEY.pack(3, 7)
CHANNEL = Channel(
    channel_id=3,
    name="jobs",
    limits=Limits(10, 2000, 40),
    first_seq=7,
    last_seq=8,
    total_bytes=90,
    last_timestamp_ns=99,
)
DATA_KEYS = {b"newer id": bytes(range(32)), b"older id": bytes(range(32, 64))}
KEYRING = Keyring(DATA_KEYS, cipher=Cipher.AES)
OPERATOR_KEY = OperatorKey(b"released-key", cipher=Cipher.AES)
ROW_CIPHER = RowCipher(OPERATOR_KEY.payload_keys(), Cipher.AES, is_sealing=True, has_original_rows=False)
PAIRS = ((7, 2), (9, 3), (100_000, 4))
PLACE = ScrubPosition(2, BLOCK_KEY, 8)
SETTINGS = EffectiveLimits(
    max_subs=0, max_msgs=1, max_bytes=2, max_age_ns=3, max_inactivity_ns=4, min_age_ns=5, max_deliveries=6,
    remove_acked=True, single_active=True, dead_letters="dead", keep_for=("billing", "grün"),
)  # fmt: skip
MOVE = MoveMark("JOBS", "work", stream_seq=3, offset=2, stream_time_ns=99, accepted_to=0, keeps_jobs=True)
MARK = queue_mark.QueueMark(
    seq=5, sent_to=9, unchecked_to=4, checked_id=3, epoch=2, sent_by_name={queue_mark.digest("billing"): 8},
    unsubscribed=[queue_mark.digest("_INBOX.a"), queue_mark.digest("_INBOX.b")], last_jobs={queue_mark.digest("x"): 6},
)  # fmt: skip


def journal_records(content: bytes) -> list[record.Record]:
    found = record.decode_records(content, len(content), file=Path(), offset=0)
    return [sealing.decrypt_record(one, KEYRING, file=Path(), offset=0) for one in found]


def entry_parts(one: record.EntryRecord) -> list[bytes]:
    return [record.encode_entry_header(one.command, one.index, one.term), one.command]


def journal_record(value: record.Record, encode: Callable[[Any], bytes]) -> Sample:
    return single(value, encode, lambda content: journal_records(content)[0])


def read_frame(content: bytes) -> object:
    found = frame.read_frame(content, 0, SEED)
    return found and (found.header.sequence, found.header.previous, found.content[: found.header.record_bytes])


def read_entry(content: bytes) -> object:
    found = entry.decode(content)
    return list(found.operations), [bytes(found.blocks)], found.time_ns


def write_keys(directory: Path, keys: dict[bytes, bytes]) -> None:
    key_file.write_key_file(directory, Keyring(keys, cipher=Cipher.AES, wrapping=OPERATOR_KEY.new_wrapping()))


def read_keys(directory: Path) -> object:
    keyring = open_keyring(key_file.read_key_file(directory), OPERATOR_KEY)
    return keyring and keyring.data_keys()


def sealed_block(cipher: Cipher) -> Sample:
    keyring = Keyring(DATA_KEYS, cipher=cipher)
    return varying(
        single(
            BLOCK,
            lambda it: bytes(stored.to_stored(BLOCK_KEY, it, keyring)),
            lambda content: stored.from_stored(BLOCK_KEY, content, keyring),
        )
    )


def filled(pages: TallyPages) -> Any:
    for seq, value in PAIRS:
        pages.put(seq, value)
    return pages


def read_settings(content: bytes) -> object:
    return protection.earlier_settings(replace(CHANNEL, extension_state={"queue.settings": content}))


BACKUP_DATABASES = b"meta channels clients subscriptions progress groups group_progress messages".split()


def write_backup(directory: Path, manifest: backup.Manifest) -> None:
    (directory / "backup").write_bytes(b"data")
    seal(directory / "backup", manifest)


def write_slice(directory: Path, messages: list[bytes]) -> None:
    with SliceWriter(directory) as writer:
        writer.add(ArchiveSlice("jobs", 3, 7, 8), [(7, messages)])
        assert writer.finish() == unfinished_slices(directory)


def new_group() -> QueueGroup:
    return QueueGroup(group_id=5, channel_id=3, durable_name="work", name="crew", holders=Holders(0))


def write_tally(counts: tuple[int, int]) -> bytes:
    messages = PendingMessages(new_group(), {})
    messages.ensure_history(7, 1, 0).attempts = counts[0]
    messages.count(7, interruptions=counts[1])
    return b"%d" % dict(messages.take_tallies(1))[7]


def read_tally(content: bytes) -> object:
    group = new_group()
    group.tallies.put(7, int(content))
    found = PendingMessages(group, {}).ensure_history(7, 1, 0)
    return found.attempts, found.interruptions


def write_mirrored(stamp: frames.HeaderStamp) -> bytes:
    """Return the frame of a single message, without its subject and inbox."""
    framer = frames.Framer("jobs", "inbox", b"JOBS", 10, 1000)
    (frame,) = framer.frames(stamp.sequence, framer.records(stamp.sequence, MESSAGES))
    return frame.removeprefix(b"HPUB jobs inbox ")


def write_consumer(origin: naming.DurableIdentity) -> bytes:
    metadata = naming.finished_metadata(origin, 5, DurablePosition(7, ((9, 10),)))
    return json.dumps({"config": {"metadata": metadata}}).encode()


def write_channel_row(channel: Channel) -> Parts:
    *columns, rest = astuple(rows.channel_row(channel, 0, takes_unicode=False))
    return {"columns": json.dumps(columns).encode(), "rest": rest}


def read_channel_row(parts: Parts) -> Channel:
    name, max_seq, max_msgs, max_bytes = json.loads(parts["columns"])
    channel = rows.decode_channel(3, rows.ChannelRow(name, max_seq, max_msgs, max_bytes, parts["rest"]))
    return replace(channel, tail=CHANNEL.tail)  # tails are compared by identity


def write_counters(group: QueueGroup) -> Parts:
    changes = pending.PendingChanges()
    pending.CountRows().collect(State(groups={5: group}), [5], changes)
    return {" ".join(map(str, row[:4])): row[4] or b"" for row in changes.rows}


def read_counters(parts: Parts) -> QueueGroup:
    state = State(groups={5: new_group()})
    for columns, content in parts.items():
        subid, row, seq, last_sent = map(int, columns.split())
        pending.CountRows().recover(state, {subid: [(subid, row, seq, last_sent, content, None)]})
    return state.groups[5]


def write_owner(node_id: str) -> bytes:
    owner = rows_pb2.Position(used_level=4)
    rows.set_node_id(owner, node_id)
    return owner.SerializeToString()


SAMPLES = {
    "identity.json": single(
        (IDENTITY, None), lambda it: identity.encode_identity(*it), lambda it: identity.decode_identity(it, Path())
    ),
    "identity.json with an extent": files(
        (IDENTITY, EXTENT),
        lambda path, it: identity.write_identity(path, it[0], extent=it[1]),
        lambda path: (identity.read_identity(path), identity.read_paired_extent(path)),
    ),
    "extent": files(
        EXTENT, lambda path, it: extent.write_extent(path, it, NO_FENCE, has_pair=False), extent.read_extent
    ),
    "paired extent": files(
        EXTENT, lambda path, it: extent.write_extent(path, it, NO_FENCE, has_pair=True), extent.read_extent
    ),
    "frame": single(
        (30, 12345, b"r" * 470),
        lambda it: b"".join(frame.encode_frame([it[2]], sequence=it[0], previous=it[1], seed=SEED).buffers),
        read_frame,
    ),
    "entry record": journal_record(record.EntryRecord(9, 2, b"\0entry"), lambda it: b"".join(entry_parts(it))),
    "sealed entry record": varying(
        journal_record(
            record.EntryRecord(9, 2, b"\0entry"), lambda it: b"".join(sealing.encrypt_parts(entry_parts(it), KEYRING))
        )
    ),
    "truncate record": journal_record(record.TruncateRecord(9), lambda it: record.encode_truncate(it.index)),
    "vote record": journal_record(record.VoteRecord(2, "b"), lambda it: record.encode_vote(it.term, it.voted_for)),
    "reset record": journal_record(
        record.ResetRecord(9, 3, 2), lambda it: record.encode_reset(it.index, it.term, it.previous_term)
    ),
    "trim record": journal_record(record.TrimRecord(9), lambda it: record.encode_trim(it.index)),
    "state record": journal_record(record.StateRecord(2, None, 4, 9), record.encode_state),
    "command types": single((codec.REGULAR, codec.NO_OP, codec.CONFIGURATION, BASE_COMMAND), b"".join),
    "log entry": single(
        ([Append(3, 7, 2, len(BLOCK), 98)], [BLOCK], 99), lambda it: b"".join(entry.encode(*it)), read_entry
    ),
    "history": single(
        (history.EntryId(2, 1, 77), history.EntryId(9, 3, 88)), history.encode_history, history.decode_history
    ),
    "encryption.keys": varying(files(DATA_KEYS, write_keys, read_keys)),
    "checksum": single(b"content", lambda it: records.seal(b"key", it), lambda it: records.unseal(b"key", it, "")),
    "format": single((1, 0), lambda it: records.encode_version(*it), records.decode_version),
    "format with a level": single((1, 6), lambda it: records.encode_version(*it), records.decode_version),
    "incomplete format": single(
        value=True,
        encode=lambda it: records.encode_format(State(is_incomplete=it, used_level=6)),
        decode=records.is_incomplete,
    ),
    "unverified format": single(
        value=True,
        encode=lambda it: records.encode_format(State(is_incomplete=it, channels={CHANNEL.name: CHANNEL})),
        decode=records.is_incomplete,
    ),
    "compressed formats": single(
        (1, 1001, 1002),
        lambda it: b"".join(records.with_compression(records.encode_version(one), is_allowed=True) for one in it),
    ),
    "compressed block": varying(
        single(
            block.encode([MESSAGES[0] + bytes(9000)]),
            lambda it: bytes(stored.to_stored(BLOCK_KEY, it, None, may_compress=True)),
            lambda content: stored.from_stored(BLOCK_KEY, content, None),
        )
    ),
    "range digests": files(MESSAGES, write_digests),
    "ahead.json": files(
        {"'a/msgs.1.dat'": FileStamp(1, 2, 3, 4)}, ahead.write_note, lambda path: ahead.read_note(path).files
    ),
    "key names": single((layout.LIMITS_KEY, layout.EXTENSION_KEY, layout.CLOSED_KEY, layout.RECOUNT_KEY), b" ".join),
    "applied": single((9, 2), lambda it: records.encode_applied(*it), records.decode_applied),
    "archived": single(7, records.encode_archived, records.decode_archived),
    "archived key": single(3, layout.archived_key),
    "limits": single(
        LeaderLimits(1, 2, 3),
        lambda it: records.encode_leader_limits(replace(CHANNEL, limits=Limits(0, 0, 0, it))),
        records.decode_leader_limits,
    ),
    "closed": single(
        [closed_connections.digest("_INBOX.a", b"id"), marks.unproven_mark("me"), marks.doubtful_mark(b"id")],
        b"".join,
        lambda it: list(closed_connections.split(it)),
    ),
    "channel": single(
        CHANNEL, records.encode_channel, lambda it: replace(records.decode_channel(3, it), tail=CHANNEL.tail)
    ),
    "progress": single(
        replace(
            subscribers.decode_subscription(5, b"", None), last_sent=900, floor=2, acked=Ranges([(4, 5), (7, 800)])
        ),
        subscribers.encode_progress,
        lambda it: subscribers.decode_subscription(5, b"", it),
    ),
    "holders": single(Holders.of(100_001, dict(PAIRS)), Holders.encode, Holders.decode),
    "tallies": single(filled(Tallies()), Tallies.encode, Tallies.decode),
    "delays": single(filled(Delays()), Delays.encode, Delays.decode),
    "tally": single((5, 2), write_tally, read_tally),
    "delay": single(
        Promise(PromiseReason.BACKOFF, 1000), lambda it: b"%d" % it.encode(), lambda it: Promise.decode(int(it))
    ),
    "job in progress": single(Promise(PromiseReason.IN_PROGRESS, 0, "_INBOX.a"), lambda it: b"%d" % it.encode()),
    "block key": single((3, 7), lambda it: layout.MESSAGE_KEY.pack(*it), layout.MESSAGE_KEY.unpack),
    "block": single(MESSAGES, block.encode, block.split),
    "block with AES": sealed_block(Cipher.AES),
    "block with CHACHA": sealed_block(Cipher.CHACHA),
    "placeholder": single(99, message.lost, lambda it: message.is_lost(it) and message.timestamp_ns(it)),
    "dead letter": single(
        DeadLetter("jobs", 7, "work", "crew", 3, "a b&c"),
        lambda it: it.encode().encode(),
        lambda it: DeadLetter.decode(it.decode()),
    ),
    "work queue": Sample(
        MARK,
        lambda it: {key: value for key, value in it.encode().items() if value},  # the store keeps no empty value
        lambda parts: replace(queue_mark.QueueMark.decode(parts, trusts_position=False), proposed={}),
    ),
    "kept.paused": single(("audit", "billing:workers"), pauses.encode, pauses.decode),
    "queue.departures": single(
        queue_mark.Departures({"a" * 12: queue_mark.Position(5, 6)}, {"b" * 12: 7}),
        queue_mark.Departures.encode,
        queue_mark.Departures.decode,
    ),
    "queue.settings": single(SETTINGS, protection.encode, read_settings),
    "combined queue.settings": single(
        replace(SETTINGS, keeps_for_all=True),
        lambda it: protection.encode(replace(it, min_age_ns=50), it),
        read_settings,
    ),
    "jetstream.source": Sample(
        position.SourcePosition(
            "EVENTS", (1, 2), 3, 4, 5, is_exact=True, holes=6, holes_to=7, losses=Losses(8, ((9, 10),)), copied_to=11
        ),
        lambda it: {position.POSITION_KEY: it.encode()},
        lambda parts: position.position_in(parts, "EVENTS"),
    ),
    "jetstream.publishers": Sample(
        (states.CLOSED, states.SOURCED), lambda it: {PUBLISHERS_KEY: b" ".join(it)}, decode=None
    ),
    "jetstream.finished": Sample(
        {"max_bytes": 1024, "retention": "interest"},
        lambda it: {states.FINISHED_KEY: json.dumps(it).encode()},
        states.finished_settings,
    ),
    "jetstream.released": Sample(
        7,
        lambda it: {job_release.RELEASED_KEY: job_release.encode_released([MOVE], it)},
        lambda parts: job_release.released_to(parts, [MOVE]),
    ),
    "mirrored message": single(frames.HeaderStamp(7, 99), write_mirrored, frames.stamp_of),
    "consumer metadata": single(
        naming.DurableIdentity("prod", "jobs", "", "work", "crew"),
        write_consumer,
        lambda it: naming.DurableIdentity.read(json.loads(it)),
    ),
    "cluster.json": files(
        location.ClusterRecord(cluster_id="prod", node_id="a", log_path=Path("/data/log"), has_joined=False),
        location.write_record,
        location.read_record,
    ),
    "data.path": files(Path("/data/store"), pairing.write_data_path, pairing.read_data_path),
    "token of a run": files(
        "0123456789abcdef",
        lambda directory, it: (directory / (it + RUN_TOKEN_SUFFIX)).touch(),
        lambda directory: pairing.find_tokens(directory)[0].stem,
    ),
    "scrub.state": single(
        (scrubbing.ScrubHistory(1, 2, 3, 4, 5, "repaired"), PLACE, {PLACE: Damage(PLACE, "bad block")}),
        lambda it: scrubbing.encode_state(*it),
        scrubbing.decode_state,
    ),
    "takeover.json": files(
        TakeoverRecord(
            stamps={"'server.dat'": (1, 2)},
            heads={"'server.dat'": 3},
            node_id="a",
            incarnation=INCARNATION,
            vote=("b", "token"),
            is_committed=True,
            index=4,
        ),
        lambda path, it: SharedDirectory(path).write_record(it),
        lambda path: SharedDirectory(path).read_record(),
    ),
    "import.json": single(
        ("hash", "/data/log", Member("a", INCARNATION)),
        lambda it: importing.encode_progress(*it),
        importing.decode_progress,
    ),
    "jetstream.path": files(Path("/data/streams"), stream_layout.record_location, stream_layout.location_of),
    "nats-server.version": files("2.15.0", stream_layout.record_version),
    "stan-accounts.json": files(frozenset({"$G"}), stream_accounts.record_accounts, stream_accounts.recorded_accounts),
    "stan-streams.conf": varying(
        files(
            Identity("a", "prod"),
            lambda path, it: stream_identity.record_identity(path, it, "", is_encrypted=False),
            stream_identity.recorded_identity,
        )
    ),
    "backup": files(
        backup.Manifest(
            cluster_id="prod",
            node_id="a",
            index=9,
            term=2,
            created="2026-12-31T12:00:00Z",
            data_bytes=4,
            release="0.9.0",
        ),
        write_backup,
        lambda path: read_backup(path / "backup"),
    ),
    "doubtful backup": files(
        backup.Manifest(
            cluster_id="prod",
            node_id="a",
            index=9,
            term=2,
            created="2026-12-31T12:00:00Z",
            data_bytes=4,
            release="0.16.0",
            doubts={"stopped": "no server is running"},
            owner_id=1000,
        ),
        write_backup,
        lambda path: read_backup(path / "backup"),
    ),
    "backup attempt": files(
        86400,
        lambda path, _: last_backup.record_piped(path, INCARNATION, "1970-01-02T00:00:00Z", owner_of(path)),
        lambda path: last_backup.read_attempt_time(path, INCARNATION),
    ),
    "cluster backup": files(
        ("0123456789ab", "b", 86400),
        lambda path, it: last_backup.record_cluster_backup(path, *it),
        last_backup.read_cluster_backup,
    ),
    "backup records": single(
        [Record(name, b"k", b"v") for name in BACKUP_DATABASES],
        lambda it: backup_records.encode_start(4096) + b"".join(map(backup_records.encode_record, it)),
        lambda data: list(backup_records.decode_records(iter([data]), "backup")),
    ),
    "archive slice": files(MESSAGES, write_slice),
    "SQL pending": single([7, 9], lambda it: next(pending.encode_arrays(frozenset(it))) or b"", pending.decode_array),
    "SQL counters": Sample(
        replace(new_group(), lost=6, peak_in_flight=64, tallies=filled(Tallies()), delays=filled(Delays())),
        write_counters,
        read_counters,
    ),
    "SQL channel": Sample(
        replace(CHANNEL, name="grün", first_seq=9, total_bytes=0), write_channel_row, read_channel_row
    ),
    "SQL owner": single("a", write_owner, lambda it: rows.node_id_of(rows_pb2.Position.FromString(it))),
    "SQL encrypted message": varying(
        single(MESSAGES[0], lambda it: ROW_CIPHER.to_rows([it])[0], lambda it: ROW_CIPHER.from_rows([it])[0])
    ),
}

if __name__ == "__main__":
    READABLE = string.punctuation.replace("%", " ")
    recorded = {
        name: {key: quote_from_bytes(content, READABLE) for key, content in sample.encode(sample.value).items()}
        for name, sample in SAMPLES.items()
    }
    print(json.dumps(recorded, indent=1))
