"""Fills sequence gaps in a database of the original Go server with placeholder messages.

If the database fails while the Go server is writing, the affected messages are never acknowledged, and later messages
get the sequences after them. This server requires contiguous sequences, so each missing message gets a placeholder that
is never delivered.
"""

import logging
from typing import Final, cast

from store.entries.message import lost
from store.go_text import quote
from store.migrate.messages import FILL_MAX
from store.sql.chunked import CHUNK_ROWS, message_stats
from store.sql.database import Connection
from store.sql.write import MESSAGE_COLUMNS

logger = logging.getLogger(__name__)

NEXT_MESSAGES: Final = "SELECT seq, timestamp FROM Messages WHERE id=%s AND seq>=%s ORDER BY seq LIMIT %s"


def fill(connection: Connection) -> None:
    """Insert a placeholder message for each sequence that is missing within a channel, and log the gaps.

    Gaps of more than FILL_MAX messages are not filled. Raises DatabaseError.
    """
    channels = connection.rows("SELECT id, name, maxmsgs FROM Channels WHERE deleted=FALSE")
    named = {cast("int", channel_id): (str(name), cast("int", limit)) for channel_id, name, limit in channels}
    for channel_id, found in message_stats(connection).items():
        count = found.last_seq + 1 - found.first_seq
        if channel_id in named and found.count < count:
            name, limit = named[channel_id]
            _fill_channel(connection, channel_id, name, found.first_seq)
            if 0 < limit < count:
                logger.warning(
                    "channel %s counts %d messages including the missing ones, above its max_msgs of %d:"
                    " the next publish removes the oldest unless max_msgs is raised",
                    quote(name),
                    count,
                    limit,
                )


def _fill_channel(connection: Connection, channel_id: int, name: str, seq: int) -> None:
    time_ns = 0
    while rows := cast("list[tuple[int, int]]", connection.rows(NEXT_MESSAGES, (channel_id, seq, CHUNK_ROWS))):
        for found, found_ns in rows:
            if seq < found <= seq + FILL_MAX:
                logger.warning(
                    "messages %d to %d of channel %s are not in the database: subscriptions skip them",
                    seq,
                    found - 1,
                    quote(name),
                )
                data = lost(time_ns)
                for begin in range(seq, found, CHUNK_ROWS):
                    missing = range(begin, min(begin + CHUNK_ROWS, found))
                    connection.insert(
                        "Messages", MESSAGE_COLUMNS, [(channel_id, one, time_ns, len(data), data) for one in missing]
                    )
            seq, time_ns = found + 1, found_ns
