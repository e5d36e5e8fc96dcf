"""Rebuilds the state from the rows of all tables, without reading the message data. Pure.

If the original wrote the database, this server's first transaction converts its clients and subscriptions (the
takeover). Until that commits, every start repeats the takeover with the same result.
"""

import logging
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field

from stan_common.go_text import quote
from store.entries.holders import Holders
from store.entries.ranges import Ranges
from store.errors import CorruptionError
from store.machine import extension_state
from store.machine.state import Channel, FormerMember, QueueGroup, State, Subscription
from store.original.original_pb2 import ClientInfo, ServerInfo, SubState
from store.original.recovery import Recovery, acked_ranges, group_names
from store.original.stored import ChannelState, StoredSubscription, subjects
from store.original.target import NoBlocks, apply_all
from store.original.texts import NOT_UTF8_REASON, readable
from store.sql import bounds
from store.sql import rows_pb2 as pb
from store.sql.collect import SubscriptionRow, Tables
from store.sql.pending import COUNTS_SUBID, PendingRow
from store.sql.rows import (
    CLOSED_SUBID,
    EXTENSION_SUBID,
    REST_ID,
    ChannelRow,
    decode_channel,
    decode_client,
    decode_info,
    decode_move_mark,
)

logger = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class MessageFigures:
    """Aggregate statistics of one channel's rows in Messages.

    The `repr` is hashed into the fingerprint with which an interrupted import is resumed, so the names of the class and
    its fields must not change.
    """

    count: int
    first_seq: int
    last_seq: int
    total_bytes: int
    last_timestamp_ns: int

    def followed_by(self, later: MessageFigures) -> MessageFigures:
        """Return these statistics combined with those of the `later` rows of the same channel."""
        return MessageFigures(
            self.count + later.count,
            self.first_seq,
            later.last_seq,
            self.total_bytes + later.total_bytes,
            max(self.last_timestamp_ns, later.last_timestamp_ns),
        )


@dataclass(frozen=True, slots=True)
class StoredRows:
    """The rows of the database that `place` describes, with only per-channel statistics for Messages."""

    place: str
    info: pb.ServerInfo
    info_bytes: bytes
    clients: Iterable[tuple[str, str, bytes | None]]
    """The rows of Clients, with the columns id, hbinbox and proto."""
    channels: Iterable[tuple[int, str, int, int, int]]
    """The rows of Channels that are not marked as deleted, with the columns id, name, maxseq, maxmsgs and maxbytes."""
    message_stats: Mapping[int, MessageFigures]
    subscriptions: Iterable[tuple[int, int, int, bytes, bool]]
    """The rows of Subscriptions, with the columns id, subid, lastsent, proto and deleted."""
    pending: Sequence[PendingRow]
    max_channel_id: int
    """The highest channel ID, including deleted channels, whose rows may not have been purged yet."""
    takes_unicode: bool = True
    """Whether the database can store any character in a channel name."""
    leftovers: Mapping[int, pb.Leftover] = field(default_factory=dict)
    """The rows of removed messages, by channel ID. `message_stats` excludes them."""
    uncounted: frozenset[int] = frozenset()
    """The IDs of the channels whose statistics come from stored totals, which do not show gaps."""


@dataclass(frozen=True, slots=True)
class _LoadedSubscription:
    record: pb.SubState
    channel: Channel
    last_sent: int
    pending: frozenset[int]


def load(rows: StoredRows, *, is_caching: bool) -> tuple[State, Tables]:
    """Return the state, and the `Tables` that tracks stored rows. Raises CorruptionError or protobuf errors."""
    is_ours = rows.info.HasField("position")
    state = decode_info(rows.info)
    tables = Tables(rows.info, rows.info_bytes, is_caching=is_caching, takes_unicode=rows.takes_unicode)
    subscriptions = list(rows.subscriptions)
    _load_channels(state, tables, rows, {row[0]: row[3] for row in subscriptions if row[1] == REST_ID})
    _load_clients(state, tables, rows, is_ours=is_ours)

    pending_rows: dict[int, list[PendingRow]] = defaultdict(list)
    for row in rows.pending:
        pending_rows[row[0]].append(row)
    stored = _stored_subscriptions(
        state, tables, rows.place, pending_rows, [row for row in subscriptions if row[1] != REST_ID]
    )

    # A sequence that a subscription may have received must not be used again, even if its row is missing.
    seen: dict[int, int] = defaultdict(int)
    for loaded in stored:
        number = loaded.channel.channel_id
        seen[number] = max(seen[number], loaded.last_sent, loaded.record.maybe_sent_to)
    recorded = bounds.recover(rows.info.position, state, rows.pending)
    for number, channel in state.channels_by_id.items():
        _load_messages(state, channel, rows, recorded.get(number, pb.Bounds()), seen[number])
        tables.removals.track(channel, rows.leftovers.get(number))

    if is_ours:
        _load_groups(state, stored, rows.place)
        for loaded in stored:
            if not loaded.record.queue_group:
                _add_plain(state, loaded, rows.place)
    else:
        state.next_channel_id = rows.max_channel_id + 1
        state.next_subscription_id = max((row[1] for row in subscriptions), default=0) + 1
        _take_over(state, rows, stored)

    tables.counts.recover(state, pending_rows)
    _load_extension_state(state, pending_rows)
    for subid in sorted(subid for subid in pending_rows if CLOSED_SUBID <= subid < 2 * CLOSED_SUBID):
        state.closed.load(subid - CLOSED_SUBID, bytes(pending_rows[subid][0][4] or b""))
    return state, tables


def _load_channels(state: State, tables: Tables, rows: StoredRows, rests: Mapping[int, bytes]) -> None:
    for channel_id, name, max_seq, max_msgs, max_bytes in rows.channels:
        if readable(name) != name:
            logger.warning('channel "%s" was skipped: %s', readable(name), NOT_UTF8_REASON)
            continue
        row = ChannelRow(name, max_seq, max_msgs, max_bytes, bytes(rests.get(channel_id, b"")))
        channel = decode_channel(channel_id, row)
        if channel.name in state.channels:
            raise CorruptionError(rows.place, f"one channel {channel.name}", "two")
        tables.channels[channel_id] = row
        state.channels[channel.name] = state.channels_by_id[channel_id] = channel


def _load_messages(state: State, channel: Channel, rows: StoredRows, recorded: pb.Bounds, seen_seq: int) -> None:
    """Make `channel` begin at its first row, and end at the highest sequence that any table knows (O510, O632).

    `seen_seq` is the highest sequence that a subscription may have received. Missing rows are logged. On a cluster node
    they raise CorruptionError instead, because its state would differ from that of the other nodes.
    """
    stats = rows.message_stats.get(channel.channel_id, MessageFigures(0, 0, 0, 0, 0))
    if stats.last_seq > recorded.last_seq or stats.last_timestamp_ns > recorded.last_timestamp_ns:
        recorded = pb.Bounds()  # the original has published, so it may also have removed rows or recreated the channel

    leftover = rows.leftovers.get(channel.channel_id)
    kept_seq = 1 if leftover is None else leftover.end_seq
    first_seq = max(recorded.first_seq or stats.first_seq or channel.first_seq, kept_seq)
    channel.last_seq = max(channel.last_seq, stats.last_seq, recorded.last_seq, seen_seq, kept_seq - 1)
    channel.first_seq = stats.first_seq or channel.last_seq + 1
    channel.total_bytes = stats.total_bytes
    channel.last_timestamp_ns = max(channel.last_timestamp_ns, stats.last_timestamp_ns, recorded.last_timestamp_ns)

    missing = channel.last_seq + 1 - min(first_seq, channel.first_seq) - stats.count
    if missing and rows.info.position.is_clustered:
        expected = f"all messages from {first_seq} to {channel.last_seq}"
        raise CorruptionError(f"{rows.place}, channel {channel.name}", expected, f"{stats.count} of them")
    if missing:
        log_missing(channel.name, missing, first_seq, channel.last_seq)
    if recorded != bounds.of(channel, leftover, rows.info.position):
        state.changes.channels.add(channel.channel_id)


def log_missing(channel_name: str, count: int, first_seq: int, last_seq: int) -> None:
    logger.warning(
        "the database lacks %d of the messages %d to %d of channel %s: subscriptions skip them",
        count, first_seq, last_seq, quote(channel_name),
    )  # fmt: skip


def _load_extension_state(state: State, pending_rows: Mapping[int, Sequence[PendingRow]]) -> None:
    for subid, rows in pending_rows.items():
        number, is_extension = subid - EXTENSION_SUBID, EXTENSION_SUBID <= subid < COUNTS_SUBID
        if is_extension and not extension_state.load(state, number, bytes(rows[0][4] or b"")):
            state.changes.extension_state.add(number)  # the row has outlasted its channel, so delete it


def _load_clients(state: State, tables: Tables, rows: StoredRows, *, is_ours: bool) -> None:
    clients = []
    for number, (key, _, proto) in enumerate(rows.clients, 1):
        if is_ours and proto:
            client = decode_client(bytes(proto))
            clients.append(client)
            tables.add_client(client.number, key)
        else:
            tables.add_client(number, key)
            state.changes.clients[number] = None
            state.next_client_number = number + 1
    for client in sorted(clients, key=lambda client: client.number):  # the later client wins a shared connection ID
        state.add_client(client)


def _stored_subscriptions(
    state: State,
    tables: Tables,
    place: str,
    pending_rows: Mapping[int, Sequence[PendingRow]],
    subscriptions: Iterable[tuple[int, int, int, bytes, bool]],
) -> list[_LoadedSubscription]:
    """Return the stored subscriptions, ordered by ID.

    Rows that are marked as deleted or whose channel does not exist are omitted, and are deleted later.
    """
    loaded: list[_LoadedSubscription] = []
    for channel_id, subscription_id, column_last_sent, proto, is_deleted in sorted(
        subscriptions, key=lambda row: row[1]
    ):
        channel = state.channels_by_id.get(channel_id)
        if channel is None:
            continue  # the row is purged with its channel
        record = pb.SubState.FromString(bytes(proto or b""))
        stored_last_sent = max(column_last_sent, record.last_sent)
        try:
            last_sent, pending = tables.pending.recover(
                subscription_id, stored_last_sent, pending_rows.get(subscription_id, ())
            )
        except ValueError as error:
            where = f"{place}, pending messages of subscription {subscription_id}"
            raise CorruptionError(where, "arrays of sequences", str(error)) from error
        tables.subscriptions[subscription_id] = SubscriptionRow(channel_id, record.group_id, stored_last_sent)
        if is_deleted:
            state.changes.subscriptions.add(subscription_id)
        else:
            loaded.append(_LoadedSubscription(record, channel, last_sent, pending))
    return loaded


def _add_plain(state: State, stored: _LoadedSubscription, place: str) -> None:
    record, channel = stored.record, stored.channel
    client = state.clients.get(record.client_id)
    is_online = not record.is_closed
    if is_online and client is None:
        raise CorruptionError(place, f"the client {record.client_id} of subscription {record.subscription_id}", "none")
    floor, acked = acked_ranges(sorted(stored.pending), stored.last_sent)
    subscription = _subscription(record, record.durable_name, "", channel)
    subscription.last_sent, subscription.floor, subscription.acked = stored.last_sent, floor, Ranges(acked)
    subscription.is_online, subscription.maybe_sent_to = is_online, record.maybe_sent_to
    subscription.offline_since_ns = record.offline_since_ns
    subscription.moved = decode_move_mark(record)
    state.add_subscription(subscription)


def _load_groups(state: State, stored: list[_LoadedSubscription], place: str) -> None:
    members: dict[int, list[_LoadedSubscription]] = defaultdict(list)
    for loaded in stored:
        if loaded.record.queue_group:
            members[loaded.record.group_id].append(loaded)
    for group_id, records in members.items():
        held = {seq: loaded.record.slot for loaded in records for seq in loaded.pending}
        group = _add_group(state, group_id, records, held)
        for loaded in records:
            if not loaded.record.client_id:  # this record represents a group without members
                group.last_member = _former_member(loaded.record)
                continue
            if loaded.record.client_id not in state.clients:
                raise CorruptionError(
                    place, f"the client {loaded.record.client_id} of queue group {group.name}", "none"
                )
            member = _subscription(loaded.record, group.durable_name, group.name, loaded.channel)
            member.group_id, member.slot, member.is_active = group_id, loaded.record.slot, loaded.record.is_active
            state.add_subscription(member)


def _add_group(state: State, group_id: int, records: list[_LoadedSubscription], held: Mapping[int, int]) -> QueueGroup:
    first = records[0]
    durable_name, name = group_names(first.record.queue_group, is_durable=first.record.is_durable)
    exact = first.record.holders
    group = QueueGroup(
        group_id=group_id,
        channel_id=first.channel.channel_id,
        durable_name=durable_name,
        name=name,
        holders=Holders.decode(exact) if exact else Holders.of(max(loaded.last_sent for loaded in records), held),
        maybe_sent_to=max(loaded.record.maybe_sent_to for loaded in records),
        moved=decode_move_mark(first.record),
    )
    state.add_group(group)
    return group


def _former_member(record: pb.SubState) -> FormerMember:
    return FormerMember(
        client_id=record.last_client_id,
        inbox=record.inbox,
        ack_inbox=record.ack_inbox,
        max_in_flight=record.max_in_flight,
        ack_wait_s=record.ack_wait_s,
        offline_since_ns=record.offline_since_ns,
    )


def _subscription(record: pb.SubState, durable_name: str, queue_group: str, channel: Channel) -> Subscription:
    """Build a subscription from `record`. It starts online, with no messages sent or acknowledged."""
    return Subscription(
        subscription_id=record.subscription_id,
        channel_id=channel.channel_id,
        client_id=record.client_id,
        inbox=record.inbox,
        ack_inbox=record.ack_inbox,
        durable_name=durable_name,
        queue_group=queue_group,
        max_in_flight=record.max_in_flight,
        ack_wait_s=record.ack_wait_s,
        is_online=True,
        last_sent=0,
        floor=0,
        acked=Ranges(),
    )


def _take_over(state: State, rows: StoredRows, stored: list[_LoadedSubscription]) -> None:
    """Adopt the clients and subscriptions that the original stored, as it would after a restart (O562).

    They are recreated under new IDs, and their old rows are scheduled for deletion.
    """
    state.former_subjects = subjects(ServerInfo.FromString(rows.info_bytes))
    channels = {name: ChannelState() for name in state.channels}
    for loaded in stored:
        record = SubState.FromString(loaded.record.SerializeToString())
        record.last_sent = loaded.last_sent
        channels[loaded.channel.name].subscriptions[record.id] = StoredSubscription(record, set(loaded.pending))
        state.changes.subscriptions.add(record.id)
    recovery = Recovery(state, original_clients(rows))
    apply_all(state, list(recovery.operations(channels)), (), 1, NoBlocks())
    for change in recovery.changes:
        logger.info("%s: %s", change.where, change.what)


def original_clients(rows: StoredRows) -> dict[str, ClientInfo]:
    clients = {}
    for client_id, heartbeat_inbox, proto in rows.clients:
        client = clients[client_id] = ClientInfo.FromString(bytes(proto or b""))
        client.client_id, client.heartbeat_inbox = client_id, heartbeat_inbox
    return clients
