"""Tables as plain Python rows, holding the data that a database would hold after the written batches."""

from dataclasses import dataclass, field

from store.sql import rows_pb2 as pb
from store.sql.collect import RowBatch, Tables
from store.sql.load import MessageFigures, StoredRows
from store.sql.rows import new_info
from store.sql.write import message_rows


@dataclass
class TableRows:
    """Applies batches in the order in which a transaction writes them. Keys are unique as in the schema."""

    info: bytes = b""
    channels: dict[int, tuple[str, int, int, int]] = field(default_factory=dict)
    clients: dict[str, tuple[str, bytes]] = field(default_factory=dict)
    subscriptions: dict[tuple[int, int], tuple[int, bytes, bool]] = field(default_factory=dict)
    pending: dict[tuple[int, int], tuple[int, int, bytes | None, bytes | None]] = field(default_factory=dict)
    messages: dict[tuple[int, int], tuple[int, bytes]] = field(default_factory=dict)

    def write(self, batch: RowBatch) -> None:
        """Apply a batch as one transaction would."""
        assert self.info == batch.info_before
        self.info = batch.info
        for channel_id in batch.deleted_channels:
            del self.channels[channel_id]
            self.messages = {key: row for key, row in self.messages.items() if key[0] != channel_id}
            self.subscriptions.pop((channel_id, 0), None)
        for channel_id, first_seq, end_seq in batch.trimmed:
            dead = {key for key in self.messages if key[0] == channel_id and key[1] < end_seq}
            assert all(seq >= first_seq for _, seq in dead)
            self.messages = {key: row for key, row in self.messages.items() if key not in dead}
        for key in batch.removed_clients:
            del self.clients[key]
        for channel_id, ids in batch.removed_subscriptions.items():
            for subscription_id in ids:
                self.subscriptions.pop(
                    (channel_id, subscription_id), None
                )  # already removed if the channel was deleted
        pending = batch.pending
        self.pending = {key: row for key, row in self.pending.items() if key[0] not in pending.removed}
        for subscription_id, seqs in pending.acked.items():
            self.pending = {
                key: row for key, row in self.pending.items() if key[0] != subscription_id or row[0] not in seqs
            }
        for channel_id, row in batch.changed_channels:
            assert channel_id in self.channels
            self.channels[channel_id] = (row.name, row.max_seq, row.max_msgs, row.max_bytes)
        for channel_id, row in batch.new_channels:
            _add(self.channels, channel_id, (row.name, row.max_seq, row.max_msgs, row.max_bytes))
        for key, inbox, proto in batch.clients:
            assert key.lower() not in map(str.lower, self.clients)
            self.clients[key] = (inbox, proto)
        for channel_id, subscription_id, last_sent, proto, is_deleted in batch.subscriptions:
            _add(self.subscriptions, (channel_id, subscription_id), (last_sent, proto, is_deleted))
        for channel_id, subscription_id, last_sent in batch.last_sent:
            self.subscriptions[channel_id, subscription_id] = (
                last_sent,
                *self.subscriptions[channel_id, subscription_id][1:],
            )
        for subscription_id, number, *row in pending.rows:
            _add(self.pending, (subscription_id, number), tuple(row))
        for channel_id, seq, time_ns, size, message in message_rows(batch):
            assert size == len(message)
            _add(self.messages, (channel_id, seq), (time_ns, message))

    def stored(self) -> StoredRows:
        """Return the rows that a server reads at startup."""
        figures = {}
        for channel_id in {key[0] for key in self.messages}:
            rows = sorted((key[1], *row) for key, row in self.messages.items() if key[0] == channel_id)
            size = sum(len(row[2]) for row in rows)
            figures[channel_id] = MessageFigures(len(rows), rows[0][0], rows[-1][0], size, max(row[1] for row in rows))
        return StoredRows(
            place="rows",
            info=pb.ServerInfo.FromString(self.info),
            info_bytes=self.info,
            clients=[(key, *row) for key, row in self.clients.items()],
            channels=[(key, *row) for key, row in self.channels.items()],
            message_stats=figures,
            subscriptions=[(*key, *row) for key, row in self.subscriptions.items()],
            pending=[(*key, *row) for key, row in self.pending.items()],
            max_channel_id=max(self.channels, default=0),
        )


def _add(table, key, row):
    assert key not in table, key
    table[key] = row


def begin(*, is_caching=True):
    info = new_info("c", "a")
    info.position.incarnation = "i"
    info_bytes = info.SerializeToString()
    return TableRows(info=info_bytes), Tables(info, info_bytes, is_caching=is_caching)
