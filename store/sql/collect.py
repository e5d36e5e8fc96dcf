"""Converts changes of the replicated state into the SQL row changes for one transaction. Pure.

The resulting batch is not affected by later changes of the state. The module remembers enough of the tables' contents
to write only the rows that changed. For example, an append touches only Messages and the ServerInfo row.
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from typing import Final

from store.lmdb.writing.batch import PART
from store.machine import extension_state
from store.machine.state import Changes, QueueGroup, State, Subscription
from store.sql import bounds
from store.sql import rows_pb2 as pb
from store.sql.pending import CountRows, PendingChanges, PendingTable
from store.sql.removal import Removals
from store.sql.rows import (
    CLOSED_SUBID,
    EXTENSION_SUBID,
    REST_ID,
    VERSION,
    ChannelRow,
    ascii_text,
    channel_row,
    encode_client,
    encode_info,
    encode_offline_group,
    encode_subscription,
    version_of,
)

CLIENT_KEY_MAX: Final = 1000
"""Maximum number of characters of a client ID that are used as the key of its row.

The column holds 1024 characters and may be case-insensitive. If an ID is too long or collides with another, the
client's serial number is appended to the key. The complete ID is in the `proto` column.
"""


@dataclass(frozen=True, slots=True)
class MessageRun:
    """A block of messages to insert. Messages before `first_live_seq` have already been removed and are skipped."""

    channel_id: int
    first_seq: int
    first_live_seq: int
    data: bytes | memoryview


@dataclass(slots=True)
class RowBatch:
    """The row changes of one transaction, which bring the tables up to entry `index`. Deletes run before inserts."""

    index: int
    block_bytes: int
    info_before: bytes
    """The ServerInfo record that the previous batch wrote. This batch is written only if the row still has it."""
    info: bytes
    version: int = VERSION
    """The version column of ServerInfo."""
    deleted_channels: dict[int, int] = field(default_factory=dict)
    """The lowest sequence that can have a row, by the ID of each deleted channel."""
    changed_channels: list[tuple[int, ChannelRow]] = field(default_factory=list)
    new_channels: list[tuple[int, ChannelRow]] = field(default_factory=list)
    trimmed: list[tuple[int, int, int]] = field(default_factory=list)
    """Ranges of messages to delete, each as channel ID, first sequence and end sequence (exclusive)."""
    removed_clients: list[str] = field(default_factory=list)
    clients: list[tuple[str, str, bytes]] = field(default_factory=list)
    """Rows to insert into Clients, with the columns id, hbinbox and proto."""
    removed_subscriptions: dict[int, list[int]] = field(default_factory=dict)
    """IDs of the subscriptions whose rows are deleted, by channel ID."""
    subscriptions: list[tuple[int, int, int, bytes, bool]] = field(default_factory=list)
    """Rows to insert into Subscriptions, with the columns id, subid, lastsent, proto and deleted."""
    pending: PendingChanges = field(default_factory=PendingChanges)
    last_sent: list[tuple[int, int, int]] = field(default_factory=list)
    """Updates of the lastsent column of Subscriptions, each as channel ID, subscription ID and sequence."""
    messages: list[MessageRun] = field(default_factory=list)
    last_timestamps: dict[int, tuple[int, int]] = field(default_factory=dict)
    """The sequence and timestamp to store for the newest message of each channel with new messages, by channel ID."""

    @property
    def has_only_messages(self) -> bool:
        bare = RowBatch(self.index, self.block_bytes, self.info_before, self.info, self.version)
        bare.messages, bare.last_timestamps = self.messages, self.last_timestamps
        return self == bare


@dataclass(slots=True)
class SubscriptionRow:
    """The values of a Subscriptions row that are needed to update or delete it later."""

    channel_id: int
    group_id: int
    last_sent: int


class Tables:
    """An in-memory record of what the SQL tables contain, used to write only the rows that have changed."""

    def __init__(self, info: pb.ServerInfo, info_bytes: bytes, *, is_caching: bool, takes_unicode: bool = True) -> None:
        self._takes_unicode = takes_unicode
        self._info = info
        self._info_bytes = info_bytes
        self.channels: dict[int, ChannelRow] = {}
        self.removals = Removals()
        self.client_keys: dict[int, str] = {}
        """The key of each client's row (the id column of Clients), by the client's serial number."""
        self._folded_keys: set[str] = set()
        self.subscriptions: dict[int, SubscriptionRow] = {}
        self.pending = PendingTable(is_caching=is_caching)
        self.counts = CountRows()

    def add_client(self, number: int, key: str) -> None:
        self.client_keys[number] = key
        self._folded_keys.add(key.lower())

    def collect_part(self, state: State, part: int = PART) -> bool:
        """If more than `part` subscriptions have new progress, prepare `part` of them in advance and return True."""
        changes = state.changes
        if len(changes.progress) <= part:
            return False
        subscription_ids = {changes.progress.pop() for _ in range(part)}
        # Subscriptions that have changed otherwise are left to `collect`, which must write their own row first.
        self._collect_progress(state, subscription_ids - changes.subscriptions)
        return True

    def collect(self, state: State, index: int, term: int) -> RowBatch:
        """Move `state.changes` into a new batch. `index` and `term` identify the last applied entry."""
        changes, state.changes = state.changes, Changes()
        batch = RowBatch(index, changes.block_bytes, self._info_bytes, b"", version_of(state.used_level))
        self._collect_channels(batch, state, changes)
        self._collect_messages(batch, state, changes)
        self._collect_clients(batch, changes)
        self._collect_subscriptions(batch, state, changes)
        batch.pending = self.pending.take()

        # Deleting rows changes a channel's leftover, which is stored with its bounds. The bounds are collected before
        # ServerInfo is encoded, because the recent ones are part of it.
        changes.channels.update(number for number, _, _ in batch.trimmed)
        changed = {number: self.removals.leftovers.get(number) for number in changes.channels}
        bounds.collect(self._info.position, state, changed, index, batch.pending)
        batch.info = self._info_bytes = encode_info(self._info, state, index, term)

        self.counts.collect(state, changes.counts | changes.subscriptions | changes.groups, batch.pending)
        for number in changes.extension_state:
            batch.pending.removed.add(EXTENSION_SUBID + number)
            if record := extension_state.record_of(state, number):
                batch.pending.rows.append((EXTENSION_SUBID + number, 1, 0, 0, record, None))
        for number in changes.closed:
            batch.pending.removed.add(CLOSED_SUBID + number)
            if page := state.closed.pages.get(number):
                batch.pending.rows.append((CLOSED_SUBID + number, 1, 0, 0, page, None))

        batch.last_sent = [
            (self.subscriptions[number].channel_id, number, last_sent)
            for number, last_sent in batch.pending.last_sent.items()
        ]
        return batch

    def _collect_channels(self, batch: RowBatch, state: State, changes: Changes) -> None:
        for channel_id in changes.channels:
            channel, written = state.channels_by_id.get(channel_id), self.channels.get(channel_id)
            if channel is None:
                if self.channels.pop(channel_id, None) is not None:
                    batch.deleted_channels[channel_id] = self.removals.first_seqs[channel_id]
                continue
            max_seq = 0 if written is None else written.max_seq
            row = channel_row(channel, max_seq, takes_unicode=self._takes_unicode)
            if row == written:
                continue
            self.channels[channel_id] = row
            (batch.new_channels if written is None else batch.changed_channels).append((channel_id, row))
            if written is not None and written.rest and written.rest != row.rest:
                batch.removed_subscriptions.setdefault(channel_id, []).append(REST_ID)
            if row.rest and (written is None or written.rest != row.rest):
                batch.subscriptions.append((channel_id, REST_ID, 0, row.rest, True))

    def _collect_messages(self, batch: RowBatch, state: State, changes: Changes) -> None:
        channels = state.channels_by_id
        batch.trimmed = self.removals.step(channels, changes)
        for number in changes.blocks:
            channel = channels.get(number)
            if channel is None:
                continue
            # After a leftover, even removed messages get rows: the original expects rows without gaps.
            blocks = changes.blocks[number] if number in self.removals.leftovers else changes.retained_blocks(channel)
            lowest_seq = self.removals.first_seqs[number]
            for first_seq, data in blocks:
                batch.messages.append(MessageRun(number, first_seq, max(first_seq, lowest_seq), data))
                batch.last_timestamps[number] = (channel.last_seq, channel.last_timestamp_ns)

    def _collect_clients(self, batch: RowBatch, changes: Changes) -> None:
        for number, client in changes.clients.items():
            key = self.client_keys.pop(number, None)
            if key is not None:
                batch.removed_clients.append(key)
                self._folded_keys.discard(key.lower())
            if client is not None:
                key = client.client_id
                if len(key) > CLIENT_KEY_MAX or key.lower() in self._folded_keys:
                    key = f"{key[:CLIENT_KEY_MAX]}#{number}"
                self.add_client(number, key)
                batch.clients.append((key, ascii_text(client.heartbeat_inbox), encode_client(client)))

    def _collect_subscriptions(self, batch: RowBatch, state: State, changes: Changes) -> None:
        group_ids = changes.groups | changes.group_progress
        for subscription_id in changes.subscriptions:
            row, subscription = self.subscriptions.get(subscription_id), state.subscriptions.get(subscription_id)
            group_ids.add(0 if row is None else row.group_id)
            group_ids.add(0 if subscription is None else subscription.group_id)
        group_ids.discard(0)
        changed = changes.subscriptions | group_ids
        for group_id in changes.groups & state.groups.keys():
            changed.update(member.subscription_id for member in state.groups[group_id].members.values())
        for subscription_id in changed:
            self._collect_subscription(batch, state, subscription_id)
        self._collect_progress(state, changes.progress | changes.subscriptions)
        for group_id in group_ids & state.groups.keys():
            group = state.groups[group_id]
            self._put_group_pending(group)

    def _collect_progress(self, state: State, subscription_ids: Iterable[int]) -> None:
        """Prepare the rows for these subscriptions' last sent and pending sequences. Queue members are skipped."""
        for subscription_id in subscription_ids:
            subscription = state.subscriptions.get(subscription_id)
            if subscription is not None and not subscription.group_id:
                self._put_pending(subscription_id, subscription.last_sent, _pending(subscription))

    def _collect_subscription(self, batch: RowBatch, state: State, subscription_id: int) -> None:
        """Rewrite or delete the Subscriptions row with this ID.

        The row represents a plain subscription, a queue member, or a durable queue group without members. Such a group
        has the ID of the subscription that created it.
        """
        written = self.subscriptions.pop(subscription_id, None)
        if written is not None:
            batch.removed_subscriptions.setdefault(written.channel_id, []).append(subscription_id)
        subscription, group = state.subscriptions.get(subscription_id), state.groups.get(subscription_id)
        if subscription is not None:
            group = state.groups.get(subscription.group_id)
            row = SubscriptionRow(
                subscription.channel_id,
                subscription.group_id,
                subscription.last_sent if group is None else group.holders.last,
            )
            proto = encode_subscription(subscription, group)
        elif group is not None and not group.members:
            row = SubscriptionRow(group.channel_id, group.group_id, group.holders.last)
            proto = encode_offline_group(group)
        else:
            self.pending.remove(subscription_id)
            return
        self.subscriptions[subscription_id] = row
        batch.subscriptions.append((row.channel_id, subscription_id, row.last_sent, proto, False))

    def _put_group_pending(self, group: QueueGroup) -> None:
        """Prepare the SubsPending rows of each queue member.

        Only the first member stores the queue group's last sent sequence, because loading takes the highest of all.
        """
        holders = group.holders
        if not group.members:
            self._put_pending(group.group_id, holders.last, holders.held())
            return
        held: dict[int, list[int]] = {}
        for seq in holders.held():
            held.setdefault(holders.at(seq), []).append(seq)
        last_sent = holders.last  # stored only with the first member
        for slot, member in group.members.items():
            pending = held.get(slot, ())
            self._put_pending(member.subscription_id, last_sent, pending)
            last_sent = 0

    def _put_pending(self, subscription_id: int, last_sent: int, pending: Iterable[int]) -> None:
        stored_last_sent = self.subscriptions[subscription_id].last_sent
        self.pending.put(subscription_id, max(last_sent, stored_last_sent), pending, stored_last_sent)


def _pending(subscription: Subscription) -> Iterator[int]:
    for first, last in subscription.acked.gaps(subscription.floor + 1, subscription.last_sent):
        yield from range(first, last + 1)
