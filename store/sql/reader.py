"""Reads ranges of rows from the Messages table and returns them as blocks, which the caller can cache.

The sizes are read first, so that a range is bounded in bytes however large its messages are.
"""

from bisect import bisect_right
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import accumulate
from typing import Final, cast

from store.entries import block
from store.entries.message import is_lost, timestamp_ns
from store.errors import CorruptionError, DatabaseError, UnreadableError
from store.machine.reading import search
from store.sql.database import Connection, Database
from store.sql.dialect import Row
from store.sql.lock_keeper import LockKeeper
from store.sql.sealing import RowCipher

READ_MAX_COUNT: Final = 2048
READ_MAX_BYTES: Final = 256 * 1024
"""Maximum size of one read, in bytes. A larger message is read on its own."""


class TableReader:
    """Queries the Messages table, on any thread. The `SlowReader` protocol documents the methods.

    Its methods raise CorruptionError, or its subclass UnreadableError if a query fails.
    """

    def __init__(self, database: Database, keeper: LockKeeper) -> None:
        """Read from `database`. While `keeper` cannot reach it to renew the store lock, reads fail immediately."""
        self._database, self._keeper = database, keeper
        self.cipher: RowCipher | None = None
        """The cipher that decrypts payloads, or None if the database is not encrypted."""

    def block_from(self, channel_id: int, seq: int) -> tuple[int, bytes]:
        with self._reading(channel_id, seq) as connection:
            sizes = _sizes(connection, channel_id, seq)
            if not sizes and (later := _next_seq(connection, channel_id, seq)):
                seq, sizes = later, _sizes(connection, channel_id, later)
            rows = connection.rows(
                "SELECT data FROM Messages WHERE id=%s AND seq>=%s AND seq<%s ORDER BY seq",
                (channel_id, seq, seq + fitting_count(sizes)),
            )
        messages = self._messages(rows, channel_id, seq)
        is_gap = is_lost(messages[0])  # a block never mixes placeholders and real messages
        end = next((number for number, message in enumerate(messages) if is_lost(message) != is_gap), len(messages))
        return seq, block.encode(messages[:end])

    def next_block(self, channel_id: int, seq: int) -> int:
        with self._reading(channel_id, seq) as connection:
            return _next_seq(connection, channel_id, seq)

    def first_at_or_after(self, channel_id: int, seqs: range, time_ns: int) -> int:
        """Return the first of `seqs` with a timestamp >= `time_ns`, or the end of `seqs` if there is none.

        The result can be a sequence that a limit has removed meanwhile.
        """
        with self._reading(channel_id, seqs.start) as connection:

            def timestamp_of(seq: int) -> int:
                rows = connection.rows(
                    "SELECT data FROM Messages WHERE id=%s AND seq>=%s ORDER BY seq LIMIT 1", (channel_id, seq)
                )
                return timestamp_ns(self._messages(rows, channel_id, seq)[0]) if rows else 0

            return search(seqs, time_ns, timestamp_of)

    def _messages(self, rows: list[Row], channel_id: int, seq: int) -> list[bytes]:
        if not rows:
            raise CorruptionError(f"channel {channel_id}, sequence {seq}", "a message", "none")
        messages = [bytes(cast("bytes", data)) for (data,) in rows]
        return messages if self.cipher is None else self.cipher.from_rows(messages)

    @contextmanager
    def _reading(self, channel_id: int, seq: int) -> Iterator[Connection]:
        """Open a transaction whose queries all see the same rows, even if the writer deletes some meanwhile."""
        where = f"channel {channel_id}, sequence {seq}"
        if reason := self._keeper.last_error:
            raise UnreadableError(where, reason)
        try:
            with self._database.transaction(is_snapshot=True) as connection:
                yield connection
        except DatabaseError as error:
            raise UnreadableError(where, str(error)) from error


def _next_seq(connection: Connection, channel_id: int, seq: int) -> int:
    ((found,),) = connection.rows("SELECT MIN(seq) FROM Messages WHERE id=%s AND seq>%s", (channel_id, seq))
    return cast("int | None", found) or 0


def _sizes(connection: Connection, channel_id: int, seq: int) -> list[int]:
    """Return the sizes of up to READ_MAX_COUNT messages starting at `seq`, stopping at the first gap."""
    rows = connection.rows(
        "SELECT seq, size FROM Messages WHERE id=%s AND seq>=%s AND seq<%s ORDER BY seq",
        (channel_id, seq, seq + READ_MAX_COUNT),
    )
    return [cast("int", size) for number, (found, size) in enumerate(rows) if found == seq + number]


def fitting_count(sizes: list[int]) -> int:
    """Return how many of the leading messages fit in READ_MAX_BYTES. The first message always counts."""
    return bisect_right(list(accumulate(sizes)), READ_MAX_BYTES) or min(len(sizes), 1)
