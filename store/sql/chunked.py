"""Counts and deletes message rows in chunks of bounded size.

The duration of a statement must not grow with the number of messages. The data source may set a timeout (O563), and a
statement that exceeds it once would exceed it on every retry.
"""

from collections.abc import Iterable, Iterator
from typing import Final, cast

from store.sql.database import Connection
from store.sql.load import MessageFigures

CHUNK_ROWS: Final = 10_000

RANGES: Final = (
    "SELECT id, (SELECT seq FROM Messages WHERE Messages.id=Channels.id ORDER BY seq LIMIT 1),"
    " (SELECT seq FROM Messages WHERE Messages.id=Channels.id ORDER BY seq DESC LIMIT 1) FROM Channels ORDER BY id"
)
"""Query for each channel's first and last sequence, with two index lookups. MIN and MAX would scan the whole index."""

MESSAGE_STATS: Final = "SELECT id, COUNT(seq), MIN(seq), MAX(seq), SUM(size), MAX(timestamp) FROM Messages WHERE "


def message_stats(connection: Connection) -> dict[int, MessageFigures]:
    """Return the message statistics of every channel that has messages, by channel ID."""
    found: dict[int, MessageFigures] = {}
    for condition, values in conditions(ranges(connection)):
        for row in connection.rows(f"{MESSAGE_STATS}{condition} GROUP BY id", values):
            channel_id, *numbers = (int(cast("int", value)) for value in row)
            chunk, before = MessageFigures(*numbers), found.get(channel_id)
            found[channel_id] = chunk if before is None else before.followed_by(chunk)
    return found


def remove(connection: Connection, channel_id: int, first_seq: int, end_seq: int) -> None:
    """Delete the channel's messages from `first_seq` up to, but not including, `end_seq`.

    The lower bound matters too: deleted rows stay in the index for a while, and every statement would scan them.
    """
    for start in range(first_seq, end_seq, CHUNK_ROWS):
        connection.execute(
            "DELETE FROM Messages WHERE id=%s AND seq>=%s AND seq<%s",
            (channel_id, start, min(start + CHUNK_ROWS, end_seq)),
        )


def remove_all(connection: Connection) -> None:
    for condition, values in conditions(ranges(connection)):
        connection.execute(f"DELETE FROM Messages WHERE {condition}", values)  # noqa: S608  not from input


def ranges(connection: Connection) -> list[tuple[int, int, int]]:
    """Return the ID, first sequence and last sequence of every channel that has messages, ordered by ID."""
    rows = cast("list[tuple[int, int | None, int]]", connection.rows(RANGES))
    return [(channel_id, first, last) for channel_id, first, last in rows if first is not None]


def conditions(ranges: Iterable[tuple[int, int, int]]) -> Iterator[tuple[str, tuple[int, ...]]]:
    """Yield WHERE conditions, with their parameters, that together cover all messages in `ranges`.

    Each condition matches at most CHUNK_ROWS messages: either several small channels or one chunk of a large channel.
    Only the oldest chunk of a channel can be smaller than CHUNK_ROWS.
    """
    begin = end = count = 0
    for channel_id, first, last in ranges:
        size = last - first + 1
        if count and count + size > CHUNK_ROWS:
            yield "id>=%s AND id<=%s", (begin, end)
            count = 0
        if size > CHUNK_ROWS:
            for end_seq in range(last + 1 - (size - 1) // CHUNK_ROWS * CHUNK_ROWS, last + 2, CHUNK_ROWS):
                yield "id=%s AND seq>=%s AND seq<%s", (channel_id, max(first, end_seq - CHUNK_ROWS), end_seq)
            continue
        begin, end, count = begin if count else channel_id, channel_id, count + size
    if count:
        yield "id>=%s AND id<=%s", (begin, end)
