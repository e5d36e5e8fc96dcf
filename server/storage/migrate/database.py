"""Reads the original server's SQL store for an import into a file store, without modifying the database.

All rows are read in one transaction with snapshot isolation.
"""

from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final, cast

from google.protobuf.message import DecodeError

from server.config.models.sql import SqlOptions
from server.errors import DataError
from server.storage.migrate.source import OriginalData, ReadOptions, fingerprint, read_cluster
from server.storage.original_lock import CHANGED_DETAIL, in_use
from store.errors import CorruptionError
from store.original.original_pb2 import ServerInfo, SubState
from store.original.record import checksum
from store.original.stored import ChannelState, StoredSubscription
from store.sql.database import Connection, Database
from store.sql.load import StoredRows, original_clients
from store.sql.lock_row import LockRow
from store.sql.opening import StoredInfo, always_count, find, read_rows
from store.sql.pending import PendingRow, PendingTable
from store.sql.sessions import activity_markers

MESSAGES: Final = "SELECT data FROM Messages WHERE id=%s AND seq>=%s ORDER BY seq"


@contextmanager
def opened(options: SqlOptions, reading: ReadOptions) -> Iterator[OriginalData]:
    """Open the original server's SQL store for an import, and read its clients, channels and subscriptions.

    Raises DataError, StoreError, OptionError.
    """
    database = Database.connect(options.data_source().for_reading)
    try:
        stored = find(database)
        if stored is None or stored.identity is not None:
            reason = "it is empty" if stored is None else "this server has already used it, make a backup instead"
            raise DataError(f"{database.place} is not a database of the original server: {reason}")
        if LockRow(database, "").is_taken():  # the original takes this lock only in an FT group
            raise in_use(database.place)
        with database.transaction(is_snapshot=True) as connection:
            yield _read(database, connection, stored, reading)
    finally:
        database.close()


def _read(database: Database, connection: Connection, stored: StoredInfo, reading: ReadOptions) -> OriginalData:
    place = database.place
    rows = read_rows(connection, place, stored, must_count=always_count)
    ids = {name: channel_id for channel_id, name, *_ in rows.channels}
    before = activity_markers(connection)

    def messages(channel: str) -> Iterator[bytes]:
        if channel in ids:
            leftover = rows.leftovers.get(ids[channel])
            for (data,) in connection.stream(MESSAGES, (ids[channel], 0 if leftover is None else leftover.end_seq)):
                yield bytes(cast("bytes", data))

    def confirm() -> None:
        with database.transaction() as now:
            if activity_markers(now) != before:
                raise in_use(place, CHANGED_DETAIL)

    source = OriginalData(
        place=place,
        reading=reading,
        checksum=checksum(reading.polynomial),
        info=ServerInfo.FromString(stored.info.SerializeToString()),
        slices={name: [] for name in sorted(ids)},
        rows=messages,
        confirm=confirm,
        total_bytes=sum(figures.total_bytes for figures in rows.message_stats.values()),
        fingerprint=fingerprint(reading, place, sorted(rows.message_stats.items()), sorted(rows.channels)),
        byte_limits={name: max_bytes for _, name, _, _, max_bytes in rows.channels},
    )
    try:
        _read_state(source, rows)
    except (DecodeError, ValueError) as error:
        raise CorruptionError(place, "valid server records", str(error)) from error
    if source.info.node_id:
        read_cluster(source)
    if stored.blind_spot:
        source.warnings.append(f"make sure that no server is using {place}: {stored.blind_spot}")
    return source


def _read_state(source: OriginalData, rows: StoredRows) -> None:
    source.clients = original_clients(rows)
    names = {channel_id: name for channel_id, name, *_ in rows.channels}
    source.channels = {name: ChannelState(last_seq=max_seq) for _, name, max_seq, *_ in rows.channels}
    pending: dict[int, list[PendingRow]] = defaultdict(list)
    for row in rows.pending:
        pending[row[0]].append(row)
    table = PendingTable(is_caching=True)
    for channel_id, number, last_sent, proto, is_deleted in sorted(rows.subscriptions, key=lambda row: row[1]):
        if is_deleted or channel_id not in names:
            continue
        state = SubState.FromString(bytes(proto))
        state.last_sent, left = table.recover(number, max(last_sent, state.last_sent), pending[number])
        source.channels[names[channel_id]].subscriptions[number] = StoredSubscription(state, set(left))
