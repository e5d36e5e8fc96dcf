"""Opens an SQL database: checks its tables and which node owns it, and reads all rows except the messages.

If the original left gaps in a channel's sequences, they are filled with placeholder messages. An unusable database is
rejected with the same error messages that the original uses (O562).
"""

import logging
from collections.abc import Callable, Iterable, Iterator
from copy import deepcopy
from dataclasses import dataclass, field, replace
from typing import Final, cast

from google.protobuf.message import DecodeError

from stan_common.go_text import quote
from store.entries.message import lost
from store.errors import CorruptionError, DatabaseError, DatabaseLostError, OriginalRunningError, StoreError
from store.lmdb.environment import StoreIdentity
from store.original.messages import FILL_MAX
from store.sql import bounds
from store.sql import rows_pb2 as pb
from store.sql.chunked import CHUNK_ROWS, unions
from store.sql.database import Connection, Database
from store.sql.dialect import Row
from store.sql.load import MessageFigures, StoredRows
from store.sql.outage import repeat_if_lost
from store.sql.pending import PendingRow
from store.sql.rows import VERSION, is_supported, node_id_of
from store.sql.sessions import activity_markers, detect_original
from store.sql.source import Driver
from store.sql.survey import RowSurvey
from store.sql.write import MESSAGE_COLUMNS

logger = logging.getLogger(__name__)

SERVER_INFO: Final = "SELECT id, proto, version FROM ServerInfo WHERE uniquerow=1"
CLIENTS: Final = "SELECT id, hbinbox, proto FROM Clients ORDER BY id"
CHANNELS: Final = "SELECT id, name, maxseq, maxmsgs, maxbytes FROM Channels WHERE deleted=FALSE"
SUBSCRIPTIONS: Final = "SELECT id, subid, lastsent, proto, deleted FROM Subscriptions"
PENDING: Final = 'SELECT subid, "row", seq, lastsent, pending, acks FROM SubsPending'
MESSAGES: Final = "SELECT id, seq, timestamp, size, data FROM Messages WHERE id=0 AND seq=0"
LOCK: Final = "SELECT id, tick FROM StoreLock"

ChannelColumns = tuple[int, str, int, int, int]

MustCount = Callable[[str, int], bool]
"""Decides from a channel's name and stored `max_bytes` whether to count its rows even if it has valid totals."""

UNICODE_ENCODINGS: Final = ("UTF8", "SQL_ASCII", "utf8mb4")
"""Database encodings that can store any character. SQL_ASCII stores bytes without interpreting them."""

BYTEA_MAX_BYTES: Final = 1 << 30

WITHOUT_TRANSACTIONS: Final = (
    "SELECT t.TABLE_NAME, t.ENGINE FROM information_schema.TABLES t"
    " JOIN information_schema.ENGINES e ON e.ENGINE=t.ENGINE"
    " WHERE t.TABLE_SCHEMA=DATABASE() AND e.TRANSACTIONS='NO' AND LOWER(t.TABLE_NAME) IN"
    " ('serverinfo', 'clients', 'channels', 'messages', 'subscriptions', 'subspending', 'storelock')"
    " ORDER BY t.TABLE_NAME"
)
"""Query for MySQL tables whose engine does not support transactions.

Such a table keeps the writes of a failed transaction, so a retry would wrongly conclude that the transaction had
committed.
"""

STATEMENT_BYTES: Final = 4096
"""Bytes of MySQL's maximum statement size that are reserved for the SQL text around an inserted value."""

NEXT_MESSAGES: Final = "SELECT seq, timestamp FROM Messages WHERE id=%s AND seq>=%s ORDER BY seq LIMIT %s"


@dataclass(frozen=True, slots=True)
class StoredInfo:
    """The ServerInfo row, decoded and as stored. It identifies the server that last wrote the database."""

    info: pb.ServerInfo
    info_bytes: bytes
    blind_spot: str = ""
    """Why this server cannot check whether the original is still using the database, or empty if it can."""
    last_position: pb.Position = field(default_factory=pb.Position)
    """The position that this server last stored. It is removed from `info` if the original has written since."""

    @property
    def identity(self) -> StoreIdentity | None:
        """The identity of the node that owns the database, or None if the original wrote it."""
        if not self.info.HasField("position"):
            return None
        return StoreIdentity(self.info.cluster_id, node_id_of(self.info.position), self.info.position.incarnation)

    @property
    def is_clustered(self) -> bool:
        """Whether the database was written by a cluster member, which also has a journal on its own disk."""
        return self.info.position.is_clustered


def find(database: Database) -> StoredInfo | None:
    """Check the tables and return the ServerInfo row, or None if no server has used the database yet.

    Raises StoreError if the database is unusable or the original is using it.
    """
    return repeat_if_lost(lambda: _find(database))


def _find(database: Database) -> StoredInfo | None:
    _check_tables(database)
    with database.transaction() as connection:
        if database.driver == "mysql":
            _check_engines(connection, database.place)
        stored = read_info(connection, database.place)
        if stored is None or stored.identity is not None:
            return stored
        return replace(stored, blind_spot=refuse_original(connection, database))


def refuse_original(connection: Connection, database: Database, before: list[list[Row]] | None = None) -> str:
    """Raise OriginalRunningError if the original is using the database, or has written to it since `before`.

    `before` is an earlier sample of the tables' contents, from `activity_markers`. Returns why the check may have
    missed a running original, or "" if it was conclusive.
    """
    session, unseen = detect_original(connection, database.driver)
    if not session and before is not None and activity_markers(connection) != before:
        session = "an unknown user, which has written to the database since start-up"
    if session:
        raise OriginalRunningError(database.place, session)
    return unseen


def read_info(connection: Connection, place: str) -> StoredInfo | None:
    """Return the ServerInfo row, or None if the table is empty.

    Raises StoreError if the schema version is unsupported, or the row is damaged or inconsistent.
    """
    rows = connection.rows(SERVER_INFO)
    if not rows:
        return None
    cluster_id, proto, version = rows[0]
    if not is_supported(version):
        raise StoreError(f"sql: unsupported version: {version} (supports [1..{VERSION}])")
    info_bytes = _bytes(proto)
    try:
        info = pb.ServerInfo.FromString(info_bytes)
    except DecodeError as error:
        raise CorruptionError(f"{place}, table ServerInfo", "a ServerInfo record", str(error)) from error
    if info.cluster_id != cluster_id:
        raise StoreError(
            f"sql: id {quote(str(cluster_id))} in column does not match cluster ID in data {quote(info.cluster_id)}"
        )
    last_position = deepcopy(info.position)
    if info.HasField("position") and _original_has_written(connection, info.position):
        info.ClearField("position")
        if not last_position.is_clustered:  # in the original's database, a node ID means that it is clustered
            info.ClearField("node_id")
        if info.HasField("encryption"):
            info.encryption.has_original_rows = True
    return StoredInfo(info, info_bytes, last_position=last_position)


def _original_has_written(connection: Connection, position: pb.Position) -> bool:
    """Return whether the original has written to the database since this server last did.

    The original leaves the ServerInfo row unchanged, but it allocates IDs beyond this server's ID counters
    (`position`), and stores clients without the serial number that this server gives them.
    """
    ((channel_id,),) = connection.rows("SELECT COALESCE(MAX(id), 0) FROM Channels")
    ((subscription_id,),) = connection.rows("SELECT COALESCE(MAX(subid), 0) FROM Subscriptions")
    return (
        int(cast("int", channel_id)) >= max(position.next_channel_id, 1)
        or int(cast("int", subscription_id)) >= max(position.next_subscription_id, 1)
        or any(not pb.ClientInfo.FromString(_bytes(proto)).number for _, _, proto in connection.rows(CLIENTS))
    )


def always_count(_name: str, _max_bytes: int) -> bool:
    """Have `read_rows` count the rows of every channel, instead of trusting its stored totals."""
    return True


def read_rows(
    connection: Connection,
    place: str,
    stored: StoredInfo,
    *,
    takes_unicode: bool = True,
    must_count: MustCount,
) -> StoredRows:
    """Read the rows of all tables, with only per-channel statistics for Messages. Raises CorruptionError."""
    channels, pending, survey = _survey(connection, place, stored)
    totals = survey.confirmed_totals({number for number, name, _, _, limit in channels if not must_count(name, limit)})
    (max_channel_id,) = connection.rows("SELECT COALESCE(MAX(id), 0) FROM Channels")[0]
    return StoredRows(
        place=place,
        info=stored.info,
        info_bytes=stored.info_bytes,
        clients=cast("Iterable[tuple[str, str, bytes | None]]", connection.rows(CLIENTS)),
        channels=channels,
        message_stats=survey.figures(totals),
        subscriptions=cast("Iterable[tuple[int, int, int, bytes, bool]]", connection.rows(SUBSCRIPTIONS)),
        pending=pending,
        max_channel_id=int(cast("int", max_channel_id)),
        takes_unicode=takes_unicode,
        leftovers=survey.leftovers,
        uncounted=frozenset(totals),
    )


def _survey(
    connection: Connection, place: str, stored: StoredInfo
) -> tuple[list[ChannelColumns], list[PendingRow], RowSurvey]:
    channels = cast("list[ChannelColumns]", connection.rows(CHANNELS))
    pending = cast("list[PendingRow]", connection.rows(PENDING))
    try:
        records = bounds.decode(stored.last_position, pending)
    except DecodeError as error:
        raise CorruptionError(place, "valid protobuf records", str(error)) from error
    return channels, pending, RowSurvey(connection, {number: max_seq for number, _, max_seq, _, _ in channels}, records)


def original_messages(connection: Connection, place: str, stored: StoredInfo) -> Iterator[bytes]:
    """Yield the first and last stored message of each channel, as samples for checking the original's encryption."""
    _, _, survey = _survey(connection, place, stored)
    keys = [(number, row.seq) for rows in (survey.oldest, survey.newest) for number, row in rows.items()]
    for statement, values in unions("SELECT data FROM Messages WHERE id=%s AND seq=%s", keys):
        for (data,) in connection.stream(statement, values):
            yield _bytes(data)


def value_max_bytes(connection: Connection, driver: Driver, table: str, column: str) -> int:
    """Return the size in bytes of the largest value that a binary column accepts. `table` is in lower case.

    In MySQL the value must fit both its column and, hex-encoded, one statement.
    """
    if driver == "postgres":
        return BYTEA_MAX_BYTES
    ((column_bytes,),) = connection.rows(
        "SELECT CHARACTER_MAXIMUM_LENGTH FROM information_schema.COLUMNS"
        " WHERE TABLE_SCHEMA=DATABASE() AND LOWER(TABLE_NAME)=%s AND COLUMN_NAME=%s",
        (table, column),
    )
    ((packet_bytes,),) = connection.rows("SELECT @@max_allowed_packet")
    return min(int(cast("int", column_bytes)), (int(cast("int", packet_bytes)) - STATEMENT_BYTES) // 2)


def takes_unicode(connection: Connection, driver: Driver) -> bool:
    """Return whether a channel name may contain any character. A database with a legacy encoding accepts only some."""
    if driver == "postgres":
        rows = connection.rows("SHOW server_encoding")
    else:
        rows = connection.rows(
            "SELECT CHARACTER_SET_NAME FROM information_schema.COLUMNS"
            " WHERE TABLE_SCHEMA=DATABASE() AND LOWER(TABLE_NAME)='channels' AND COLUMN_NAME='name'"
        )
    return rows[0][0] in UNICODE_ENCODINGS


def _check_tables(database: Database) -> None:
    """Raise StoreError unless all required tables and columns exist (O560)."""
    for statement in (SERVER_INFO, CLIENTS, CHANNELS, SUBSCRIPTIONS, PENDING, MESSAGES, LOCK):
        try:
            with database.transaction() as connection:
                connection.execute(f"{statement.partition(' ORDER')[0]} LIMIT 1")
        except DatabaseLostError:
            raise
        except DatabaseError as error:
            raise StoreError(f"unable to prepare statement {quote(statement)}: {error.reason}") from error


def _check_engines(connection: Connection, place: str) -> None:
    """Raise StoreError if a MySQL table uses an engine that does not support transactions."""
    rows = connection.rows(WITHOUT_TRANSACTIONS)
    if rows:
        name, engine = rows[0]
        raise StoreError(
            f"{place}: table {name} has the engine {engine}, which does not support transactions:"
            f" ALTER TABLE {name} ENGINE=InnoDB"
        )


def _bytes(value: object) -> bytes:
    return bytes(cast("bytes", value)) if value else b""


def fill_gaps(connection: Connection, rows: StoredRows) -> StoredRows:
    """Insert a placeholder message for each sequence that is missing within a channel, and log the gaps.

    If the database fails while the original is writing, the affected messages are never acknowledged, and later
    messages get the sequences after them. Placeholders are never delivered. Gaps of more than FILL_MAX messages are
    not filled. Returns `rows` with updated statistics. Raises DatabaseError.
    """
    named = {channel_id: (name, limit) for channel_id, name, _, limit, _ in rows.channels}
    stats = dict(rows.message_stats)
    for channel_id, figures in rows.message_stats.items():
        count = figures.last_seq + 1 - figures.first_seq
        if figures.count < count:
            name, limit = named[channel_id]
            stats[channel_id] = _fill_channel(connection, channel_id, name, figures)
            if 0 < limit < count:
                logger.warning(
                    "channel %s counts %d messages including the missing ones, above its max_msgs of %d:"
                    " the next publish removes the oldest unless max_msgs is raised",
                    quote(name),
                    count,
                    limit,
                )
    return replace(rows, message_stats=stats)


def _fill_channel(connection: Connection, channel_id: int, name: str, figures: MessageFigures) -> MessageFigures:
    seq, time_ns, count, size = figures.first_seq, 0, figures.count, figures.total_bytes
    while rows := cast("list[tuple[int, int]]", connection.rows(NEXT_MESSAGES, (channel_id, seq, CHUNK_ROWS))):
        for row_seq, found_ns in rows:
            if seq < row_seq <= seq + FILL_MAX:
                logger.warning(
                    "messages %d to %d of channel %s are not in the database: subscriptions skip them",
                    seq,
                    row_seq - 1,
                    quote(name),
                )
                data = lost(time_ns)
                count, size = count + row_seq - seq, size + (row_seq - seq) * len(data)
                for begin in range(seq, row_seq, CHUNK_ROWS):
                    missing = range(begin, min(begin + CHUNK_ROWS, row_seq))
                    connection.insert(
                        "Messages",
                        MESSAGE_COLUMNS,
                        [(channel_id, lost_seq, time_ns, len(data), data) for lost_seq in missing],
                    )
            seq, time_ns = row_seq + 1, found_ns
    count = min(count, figures.last_seq + 1 - figures.first_seq)  # stored totals count their gaps already
    return replace(figures, count=count, total_bytes=size)
