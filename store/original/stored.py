"""Reads the server information, clients and subscriptions from the file store of the original. Pure.

The client and subscription files are append-only logs, so the state is obtained by applying their records in order.
"""

from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Final

from google.protobuf.message import DecodeError, Message

from store.machine.state import ClientSubjects
from store.original.original_pb2 import (
    ChannelSnapshot,
    ClientDelete,
    ClientInfo,
    RaftSnapshot,
    ServerInfo,
    SubState,
    SubUpdate,
)
from store.original.record import Buffer, Checksum, FileRecord, damage, first_offset, read_record
from store.original.texts import file_name, is_text

CLIENT_ADDED: Final = 1
CLIENT_DELETED: Final = 2

SUB_NEW: Final = 1
SUB_UPDATED: Final = 2
SUB_DELETED: Final = 3
SUB_ACKED: Final = 4
SUB_SENT: Final = 5

SNAPSHOT_SIZE_BYTES: Final = 4


@dataclass(slots=True)
class StoredSubscription:
    """A subscription in the original's files. It may be an offline durable or a queue member."""

    state: SubState
    pending: set[int] = field(default_factory=set)


Subscriptions = dict[int, StoredSubscription]
"""The subscriptions of one channel in order of creation. The keys are their IDs, except in a cluster."""


@dataclass(slots=True)
class ChannelState:
    """A channel's subscriptions and sequence range, without its messages, as the original stored them."""

    subscriptions: Subscriptions = field(default_factory=dict)
    last_seq: int = 0
    """Highest sequence that the channel is known to have reached, even if that message has since been removed."""
    first_seq: int = 0
    """In a cluster, the channel's first sequence in the last snapshot. Exceeds `last_seq` if the channel was empty."""
    channel_id: int = 0
    """In a cluster, the ID that distinguishes the channel from deleted ones of the same name, or 0 if it is unknown."""

    def is_newer_than(self, channel_id: int) -> bool:
        """Return whether a log entry with `channel_id` refers to a deleted channel of the same name."""
        return 0 < channel_id < self.channel_id


def read_server(data: Buffer, name: str, checksum: Checksum) -> ServerInfo:
    """Decode the single record of `server.dat`. Raises CorruptionError."""
    record = read_record(data, first_offset(data, name), name, checksum, is_typed=False)
    if record is None:
        raise damage(name, 0, "a server information record", "nothing")
    info = _decoded(ServerInfo, record, name)
    if not info.cluster_id or not is_text(info):
        raise damage(name, record.offset, "a cluster ID in UTF-8", repr(info.cluster_id))
    return info


def subjects(info: ServerInfo) -> ClientSubjects:
    """Return the NATS subjects on which the original received client requests.

    Early versions of the original stored no subject for closing subscriptions, so that one has a default.
    """
    return ClientSubjects(
        connect=info.discovery,
        publish_prefix=info.publish,
        subscribe=info.subscribe,
        unsubscribe=info.unsubscribe,
        close_subscription=info.close_subscription or f"_STAN.subclose.{info.cluster_id}",
        close=info.close,
    )


def replay_clients(records: Iterable[FileRecord], clients: dict[str, ClientInfo], name: str) -> None:
    """Apply the records of a client file to `clients`, the registered clients by ID. Raises CorruptionError."""
    for record in records:
        if record.kind == CLIENT_ADDED:
            info = _decoded(ClientInfo, record, name)
            clients.pop(info.client_id, None)
            clients[info.client_id] = info
        elif record.kind == CLIENT_DELETED:
            clients.pop(_decoded(ClientDelete, record, name).client_id, None)
        else:
            raise _unknown_kind(record, name)


def replay_subscriptions(records: Iterable[FileRecord], subscriptions: Subscriptions, name: str) -> None:
    """Apply the records of a subscription file to `subscriptions` in place.

    Raises CorruptionError, in which case the records before the damage remain applied.
    """
    for record in records:
        if record.kind in (SUB_ACKED, SUB_SENT):
            update = _decoded(SubUpdate, record, name)
            subscription = subscriptions.get(update.id)
            if subscription is None:
                continue
            if record.kind == SUB_ACKED:
                subscription.pending.discard(update.seq)
            else:
                subscription.pending.add(update.seq)
                subscription.state.last_sent = max(subscription.state.last_sent, update.seq)
        elif record.kind in (SUB_NEW, SUB_UPDATED):
            state = _decoded(SubState, record, name)
            known = subscriptions.get(state.id) if record.kind == SUB_UPDATED else None
            subscriptions[state.id] = StoredSubscription(state, set() if known is None else known.pending)
        elif record.kind == SUB_DELETED:
            subscriptions.pop(_decoded(SubUpdate, record, name).id, None)
        else:
            raise _unknown_kind(record, name)


def read_snapshot(data: bytes, name: str) -> tuple[dict[str, ClientInfo], dict[str, ChannelState]]:
    """Return the clients and channels in `state.bin`, the original's Raft snapshot. Raises CorruptionError."""
    size = int.from_bytes(data[:SNAPSHOT_SIZE_BYTES], "little")
    content = data[SNAPSHOT_SIZE_BYTES : SNAPSHOT_SIZE_BYTES + size]
    if len(data) < SNAPSHOT_SIZE_BYTES or len(content) < size:
        raise damage(name, 0, f"{size} bytes after the {SNAPSHOT_SIZE_BYTES}-byte length", f"{len(content)}")
    snapshot = _decoded(RaftSnapshot, FileRecord(SNAPSHOT_SIZE_BYTES, 0, content), name)
    channels = {
        file_name(channel.name): ChannelState(
            _snapshot_subscriptions(channel), channel.last_seq, channel.first_seq, channel.channel_id
        )
        for channel in snapshot.channels
    }
    return {info.client_id: info for info in snapshot.clients}, channels


def _snapshot_subscriptions(channel: ChannelSnapshot) -> Subscriptions:
    """Return the distinct subscriptions in a channel's snapshot.

    IDs are not unique: after a restart, the original may accept a logged request that it first refused for a limit, and
    whose ID it has since given to another subscription.
    """
    distinct = {(sub.state.id, sub.state.ack_inbox): sub for sub in channel.subscriptions}
    return {key: StoredSubscription(sub.state, set(sub.pending)) for key, sub in enumerate(distinct.values(), 1)}


def _decoded[M: Message](kind: type[M], record: FileRecord, name: str) -> M:
    try:
        return kind.FromString(record.payload)
    except DecodeError:
        raise damage(
            name, record.offset, f"a {kind.__name__} record", "undecodable data with a valid checksum"
        ) from None


def _unknown_kind(record: FileRecord, name: str) -> Exception:
    return damage(name, record.offset, "a known kind of record", f"kind {record.kind}")
