"""Encodes this server's data in the original's file formats, so that the original can be started on it. Pure.

An exported cluster may meet a node that still has an older directory. The export's *position* is therefore higher than
every term and index of such a node, and is used in three ways:

- As the term of the last log entry, so that no exported node votes for the old one, whatever its current term.
- As the index of that entry, so that the leader sends the old node the snapshot instead of log entries.
- As the ID of every channel, so that the old node replaces its channel of that name and fetches all messages. Otherwise
  it would keep the messages that it has. It still does so for a channel without an ID, which matches every ID.
"""

import json
import struct
import zlib
from base64 import b64encode
from collections.abc import Iterable, Iterator, Sequence
from itertools import accumulate, count
from operator import add, attrgetter
from typing import Final

import msgpack
from google.protobuf.message import Message

from store.machine.state import Channel, FormerMember, Origin, State, Subscription
from store.original import original_pb2 as pb
from store.original.bolt import bolt_file
from store.original.raft_log import LOGS, VOTER
from store.original.record import HEAD, SIZE_BITS, VERSION, VERSION_FIELD, crc_by_table
from store.original.slice_index import ENTRY
from store.original.stored import CLIENT_ADDED, SNAPSHOT_SIZE_BYTES, SUB_NEW, SUB_SENT

FILE_HEAD: Final = VERSION_FIELD.pack(VERSION)

POSITION_MIN: Final = 1 << 40
"""A term and index that the original cannot reach unless it was started on an export."""

POSITION_MARGIN: Final = 1_000_000
"""An upper bound on the terms and uncommitted entries by which a node can be ahead of the log that was imported."""

SNAPSHOT_BYTES_MIN: Final = 1800
"""The original's timeout for installing a snapshot, including all its messages, is proportional to this size."""

_INDEX_FIELDS: Final = struct.Struct(ENTRY.format[:-1])
_INDEX_CHECKSUM: Final = struct.Struct("<I")
_NO_OP: Final = 1
_CRC64_ECMA: Final = 0xC96C5795D7870F42


def record(payload: bytes, kind: int = 0) -> bytes:
    return HEAD.pack(kind << SIZE_BITS | len(payload), zlib.crc32(payload)) + payload


def message_records(first_seq: int, offset: int, messages: Sequence[bytes]) -> tuple[bytes, bytes]:
    """Return the records of consecutive `messages`, to be written at `offset` of a message file, and their index.

    An export spends most of its time here, so each step processes all messages without a loop in Python.
    """
    sizes = list(map(len, messages))
    heads = map(HEAD.pack, sizes, map(zlib.crc32, messages), strict=True)
    offsets = accumulate(map(HEAD.size.__add__, sizes), initial=offset)
    times = map(attrgetter("timestamp"), map(pb.Message.FromString, messages))
    entries = list(map(_INDEX_FIELDS.pack, count(first_seq), offsets, times, sizes))
    checksums = map(_INDEX_CHECKSUM.pack, map(zlib.crc32, entries))
    return b"".join(map(add, heads, messages, strict=True)), b"".join(map(add, entries, checksums, strict=True))


def record_file(records: Iterable[tuple[int, Message]]) -> bytes:
    """Return the content of one of the original's `.dat` files. `records` are pairs of record type and payload."""
    return FILE_HEAD + b"".join(record(message.SerializeToString(), kind) for kind, message in records)


def client_records(snapshot: pb.RaftSnapshot) -> Iterator[tuple[int, Message]]:
    return ((CLIENT_ADDED, client) for client in snapshot.clients)


def subscription_records(channel: pb.ChannelSnapshot) -> Iterator[tuple[int, Message]]:
    for subscription in channel.subscriptions:
        yield SUB_NEW, subscription.state
        yield from ((SUB_SENT, pb.SubUpdate(id=subscription.state.id, seq=seq)) for seq in subscription.pending)


def snapshot_of(state: State, channels: Iterable[Channel]) -> pb.RaftSnapshot:
    """Return a Raft snapshot in the original's format, with all clients and the subscriptions of `channels`.

    The caller must fill in each channel's first and last sequence.
    """
    fields = pb.ClientInfo.DESCRIPTOR.fields_by_name
    snapshot = pb.RaftSnapshot()
    for client in state.clients.values():
        snapshot.clients.add(**{name: getattr(client, name) for name in fields})
    for channel in channels:
        subscriptions = snapshot.channels.add(name=channel.name).subscriptions
        for number, (stored, pending) in enumerate(_subscriptions(state, channel), 1):
            stored.id = number
            stored.last_sent = max(stored.last_sent, channel.first_seq - 1)
            subscriptions.add(state=stored, pending=(seq for seq in pending if seq >= channel.first_seq))
    return snapshot


def _subscriptions(state: State, channel: Channel) -> Iterator[tuple[pb.SubState, Iterable[int]]]:
    """Yield each plain subscription and queue member of `channel` in the original's form, and its pending sequences."""
    for plain in map(state.subscriptions.__getitem__, channel.subscription_ids):
        if not plain.group_id:
            stored = _stored(plain, plain.last_sent, is_durable=bool(plain.durable_name))
            stored.durable_name, stored.is_closed = plain.durable_name, not plain.is_online
            gaps = plain.acked.gaps(max(plain.floor + 1, channel.first_seq), plain.last_sent)
            yield stored, [seq for first, last in gaps for seq in range(first, last + 1)]
    for group in map(state.groups.__getitem__, channel.group_ids):
        held = group.holders.held_by(group.members)
        for slot, member in group.members.items():
            stored = _stored(member, group.holders.last, is_durable=bool(group.durable_name))
            stored.queue_group = group.full_name
            yield stored, held[slot]
        if not group.members:  # the original keeps an offline queue group as a member without a client
            stored = _stored(group.last_member, group.holders.last, is_durable=True)
            stored.queue_group = group.full_name
            stored.client_id = ""
            stored.is_closed = True
            yield stored, group.holders.held()


def _stored(subscriber: Subscription | FormerMember, last_sent: int, *, is_durable: bool) -> pb.SubState:
    return pb.SubState(
        client_id=subscriber.client_id,
        inbox=subscriber.inbox,
        ack_inbox=subscriber.ack_inbox,
        max_in_flight=subscriber.max_in_flight,
        ack_wait_s=subscriber.ack_wait_s,
        last_sent=last_sent,
        is_durable=is_durable,
    )


def log_position(origin: Origin | None, now_ns: int) -> int:
    """Return the position of an export that is made at `now_ns`, of data that was imported at `origin`.

    It exceeds the imported log, whatever the clock says. Other exports of the same data leave no trace in it, so only
    the clock can order them. It is counted in microseconds, which pass faster than the original's terms and indexes.
    """
    origin = origin or Origin()
    return max(max(origin.term, origin.index, POSITION_MIN) + POSITION_MARGIN, now_ns // 1000)


def snapshot_id(position: int) -> str:
    """Return the name of the snapshot's directory, in the original's form `<term>-<index>-<timestamp>`."""
    return f"{position}-{position}-0"


def log_file(position: int, channels: Iterable[str]) -> bytes:
    """Return the file `raft.log` with the current term, the IDs of `channels`, and the snapshot's last entry.

    Without that entry, a follower whose next entry conflicts with the leader's could find no common predecessor.
    """
    number = position.to_bytes(8)
    entry = msgpack.packb({"Index": position, "Term": position, "Type": _NO_OP, "Data": None})
    ids = {name.encode(): number for name in channels}
    return bolt_file({b"conf": {b"CurrentTerm": number}, LOGS: {number: entry}, b"channels": ids})


def snapshot_files(
    snapshot: pb.RaftSnapshot, position: int, cluster_id: str, node_ids: Sequence[str]
) -> tuple[bytes, bytes]:
    """Add the channel IDs and the padding to `snapshot`, and return its files `state.bin` and `meta.json`."""
    for channel in snapshot.channels:
        channel.channel_id = position
    snapshot.padding = bytes(max(SNAPSHOT_BYTES_MIN - snapshot.ByteSize(), 0))
    content = snapshot.ByteSize().to_bytes(SNAPSHOT_SIZE_BYTES, "little") + snapshot.SerializeToString()
    servers = [{"Suffrage": VOTER, "ID": node, "Address": f"{cluster_id}.{node}.{cluster_id}"} for node in node_ids]
    meta = {
        "Version": 1,
        "ID": snapshot_id(position),
        "Index": position,
        "Term": position,
        "Configuration": {"Servers": servers},
        "ConfigurationIndex": position,
        "Size": len(content),
        "CRC": b64encode(crc_by_table(_CRC64_ECMA, 64)(content).to_bytes(8)).decode(),
    }
    return content, json.dumps(meta).encode()
