"""Reads ranges of rows from the Messages table and returns them as blocks, which also serve subsequent reads.

The sizes are read first, so that a range is bounded in bytes however large its messages are.
"""

from bisect import bisect_right
from itertools import accumulate
from typing import Final, cast

from store.entries import block
from store.entries.message import is_lost
from store.errors import CorruptionError, DatabaseError, UnreadableError
from store.sql.database import Connection, Database
from store.sql.sealing import RowCipher

READ_MAX_COUNT: Final = 2048
READ_MAX_BYTES: Final = 256 * 1024
"""Maximum size of one read, in bytes. A larger message is read on its own."""


class TableReader:
    """Reads blocks of consecutive messages from the Messages table."""

    def __init__(self, database: Database) -> None:
        self._database = database
        self.cipher: RowCipher | None = None
        """The cipher that decrypts payloads, or None if the database is not encrypted."""

    def block_at(self, channel_id: int, seq: int) -> tuple[int, bytes]:
        """Return `seq` and a block that starts with that message.

        Raises CorruptionError, or its subclass UnreadableError if the query fails.
        """
        where = f"channel {channel_id}, sequence {seq}"
        try:
            with self._database.transaction() as connection:
                count = fitting_count(_sizes(connection, channel_id, seq))
                rows = connection.rows(
                    "SELECT seq, data FROM Messages WHERE id=%s AND seq>=%s AND seq<%s ORDER BY seq",
                    (channel_id, seq, seq + count),
                )
        except DatabaseError as error:
            raise UnreadableError(where, str(error)) from error
        if not rows or len(rows) != count:
            raise CorruptionError(where, "a message", "none")
        messages = [bytes(cast("bytes", data)) for _, data in rows]
        if self.cipher is not None:
            messages = self.cipher.from_rows(messages)
        is_gap = is_lost(messages[0])  # a block never mixes placeholders and real messages
        end = next((number for number, one in enumerate(messages) if is_lost(one) != is_gap), len(messages))
        return seq, block.encode(messages[:end])

    def next_block(self, channel_id: int, seq: int) -> int:
        """Return the first stored sequence after `seq`, or 0 if there is none. Raises UnreadableError."""
        try:
            with self._database.transaction() as connection:
                ((found,),) = connection.rows("SELECT MIN(seq) FROM Messages WHERE id=%s AND seq>%s", (channel_id, seq))
        except DatabaseError as error:
            raise UnreadableError(f"channel {channel_id}, sequence {seq}", str(error)) from error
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
