"""Writes one batch of rows in one transaction, using about one statement per table and changed channel.

The ServerInfo row is updated first, and only if it still has the value that this server last wrote. This detects other
writers. It also detects a transaction that committed although the reply was lost, which is then not written twice.

That takes at least five round trips. PostgreSQL can store a few messages under the same conditions in one.
"""

from collections.abc import Iterator, Sequence
from itertools import chain, islice
from typing import Final, cast

from google.protobuf.message import DecodeError

from store.entries import block
from store.entries.message import timestamp_ns
from store.errors import LostCommitsError, RowExistsError, StoreError
from store.sql import chunked, pending
from store.sql import rows_pb2 as pb
from store.sql.collect import RowBatch
from store.sql.database import Connection, Database
from store.sql.sealing import RowCipher

KEYS_MAX: Final = 1000

REPLACE_INFO: Final = "UPDATE ServerInfo SET proto=%s WHERE uniquerow=1 AND proto=%s"
_ADVANCE_INFO: Final = "UPDATE ServerInfo SET proto=%s, version=%s WHERE uniquerow=1 AND proto=%s"

MESSAGE_COLUMNS: Final = ("id", "seq", "timestamp", "size", "data")

AT_ONCE_MAX_ROWS: Final = 7
"""The most messages that `write_at_once` stores. Each number of rows needs a prepared statement."""

_AT_ONCE: Final = (
    "WITH owned AS (UPDATE StoreLock SET tick=tick+1 WHERE id=%s"
    " AND EXISTS (SELECT FROM ServerInfo WHERE uniquerow=1 AND proto=%b FOR UPDATE) RETURNING 1),"
    " advanced AS (UPDATE ServerInfo SET proto=%b WHERE uniquerow=1 AND EXISTS (SELECT FROM owned) RETURNING 1)"
    ' INSERT INTO Messages (id, seq, "timestamp", size, data) SELECT * FROM (VALUES {}) AS added'
    " WHERE EXISTS (SELECT FROM advanced)"
)
"""Changes nothing unless the lock and the ServerInfo row are this server's. It locks rows in the order of `write`.

It leaves the version alone, because data that needs a newer release is never just messages.
"""


class OtherWriterError(StoreError):
    """Another server has written to the database, so this server's record of its contents is out of date."""

    def __init__(self, place: str) -> None:
        super().__init__(f"another server has written to {place}: this server must stop")


def write(connection: Connection, batch: RowBatch, place: str, cipher: RowCipher | None = None) -> None:
    """Write `batch`, unless an earlier attempt has committed it. Raises StoreError, also if another server wrote."""
    if advance_info(connection, batch, place):
        _remove(connection, batch)
        try:
            add(connection, batch, cipher)
        except RowExistsError as error:  # the original writes without changing the ServerInfo row
            raise OtherWriterError(place) from error


def write_at_once(database: Database, batch: RowBatch, lock_owner: str, cipher: RowCipher | None) -> bool:
    """Try to commit a batch that only adds a few messages with one statement, and return whether that succeeded.

    If not, `write` must follow. It finds out whether the batch was committed after all, and reports any error.
    """
    if database.driver != "postgres" or not batch.has_only_messages:
        return False
    rows = list(islice(message_rows(batch, cipher), AT_ONCE_MAX_ROWS + 1))
    if not 0 < len(rows) <= AT_ONCE_MAX_ROWS:
        return False
    statement = _AT_ONCE.format(", ".join(["(%b, %b, %b, %b, %b)"] * len(rows)))
    return database.try_alone(statement, (lock_owner, batch.info_before, batch.info, *chain(*rows))) > 0


def advance_info(connection: Connection, batch: RowBatch, place: str) -> bool:
    """Update the ServerInfo row for `batch` by compare-and-swap. Return False if the batch is already committed.

    Raises OtherWriterError if another server has changed the row, or LostCommitsError if the database has reverted to
    an older state. `place` names the database in these errors.
    """
    if connection.execute(_ADVANCE_INFO, (batch.info, batch.version, batch.info_before)):
        return True

    rows = connection.rows("SELECT proto FROM ServerInfo WHERE uniquerow=1")
    if rows and rows[0][0] == batch.info:
        return False

    # An older position of this same node means that the database has lost commits, as after a failover.
    known = pb.ServerInfo.FromString(batch.info_before).position
    stored = _position(cast("bytes", rows[0][0])) if rows else pb.Position(incarnation=known.incarnation)
    is_older = (stored.applied_index, stored.background_steps) < (known.applied_index, known.background_steps)
    if stored.incarnation == known.incarnation and is_older:
        raise LostCommitsError(place)
    raise OtherWriterError(place)


def _position(info: bytes) -> pb.Position:
    """Return the Raft log position in an encoded ServerInfo, or an empty one if another implementation wrote it."""
    try:
        return pb.ServerInfo.FromString(info).position
    except DecodeError:
        return pb.Position()


def _remove(connection: Connection, batch: RowBatch) -> None:
    for channel_id in batch.deleted_channels:  # store/sql/purge.py deletes the channel's rows later
        connection.execute("UPDATE Channels SET deleted=TRUE WHERE id=%s", (channel_id,))
    for channel_id, first_seq, end_seq in batch.trimmed:
        chunked.remove(connection, channel_id, first_seq, end_seq)
    _delete(connection, "Clients", "id", batch.removed_clients)
    for channel_id, ids in batch.removed_subscriptions.items():
        _delete(connection, "Subscriptions", "subid", ids, "id=%s AND ", channel_id)
    _delete(connection, "SubsPending", "subid", list(batch.pending.removed))
    for subscription_id, seqs in batch.pending.acked.items():
        _delete(connection, "SubsPending", "seq", seqs, "subid=%s AND ", subscription_id)


def add(connection: Connection, batch: RowBatch, cipher: RowCipher | None = None) -> None:
    for channel_id, row in batch.changed_channels:
        connection.execute(
            "UPDATE Channels SET maxseq=%s, maxmsgs=%s, maxbytes=%s WHERE id=%s",
            (row.max_seq, row.max_msgs, row.max_bytes, channel_id),
        )
    if batch.new_channels:
        connection.insert(
            "Channels",
            ("id", "name", "maxseq", "maxmsgs", "maxbytes"),
            [(number, row.name, row.max_seq, row.max_msgs, row.max_bytes) for number, row in batch.new_channels],
        )
    if batch.clients:
        connection.insert("Clients", ("id", "hbinbox", "proto"), batch.clients)
    if batch.subscriptions:
        connection.insert("Subscriptions", ("id", "subid", "lastsent", "proto", "deleted"), batch.subscriptions)
    for channel_id, subscription_id, last_sent in batch.last_sent:
        connection.execute(
            "UPDATE Subscriptions SET lastsent=%s WHERE id=%s AND subid=%s", (last_sent, channel_id, subscription_id)
        )
    if batch.pending.rows:
        connection.insert("SubsPending", pending.COLUMNS, batch.pending.rows)
    if batch.messages:
        connection.insert("Messages", MESSAGE_COLUMNS, list(message_rows(batch, cipher)))


def message_rows(batch: RowBatch, cipher: RowCipher | None = None) -> Iterator[tuple[int, int, int, int, bytes]]:
    """Yield the Messages rows of `batch`.

    The size column is the size of the unencrypted message, so that limits apply equally on all nodes.
    """
    for run in batch.messages:
        channel_id = run.channel_id
        last_seq, last_ns = batch.last_timestamps[channel_id]
        messages = block.split(run.data)[run.first_live_seq - run.first_seq :]
        rows = messages if cipher is None else cipher.to_rows(messages)
        columns = zip(messages, _timestamps(messages), rows, strict=True)
        for seq, (message, time_ns, row) in enumerate(columns, run.first_live_seq):
            yield channel_id, seq, time_ns if seq != last_seq else last_ns, len(message), row


def _timestamps(messages: list[bytes]) -> Sequence[int]:
    """Return the timestamps of `messages`. Parsing them one by one would dominate the cost of their rows."""
    times_ns = pb.Timestamps.FromString(b"".join(messages)).timestamps
    return (
        times_ns if len(times_ns) == len(messages) else list(map(timestamp_ns, messages))
    )  # a timestamp of 0 is omitted


def _delete(  # the table and column names never come from input
    connection: Connection, table: str, column: str, keys: Sequence[object], condition: str = "", *values: object
) -> None:
    for start in range(0, len(keys), KEYS_MAX):
        chunk = keys[start : start + KEYS_MAX]
        placeholders = ",".join(["%s"] * len(chunk))
        connection.execute(
            f"DELETE FROM {table} WHERE {condition}{column} IN ({placeholders})",  # noqa: S608
            (*values, *chunk),
        )
