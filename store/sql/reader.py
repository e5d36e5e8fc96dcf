"""Reads ranges of rows from the Messages table and returns them as blocks, which the caller can cache.

The sizes are read first, so that a range is bounded in bytes however large its messages are.
"""

import logging
from bisect import bisect_right
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import accumulate
from time import monotonic_ns
from typing import Final, cast

from stan_common.go_text import quote
from stan_common.rate_limit import RateLimit
from store.constants import BLOCK_MAX_BYTES
from store.entries import block
from store.entries.message import is_lost, timestamp_ns
from store.entries.message import seq as seq_of
from store.errors import CorruptionError, DatabaseError, DatabaseLostError, GapError, UnreachableError, UnreadableError
from store.machine.reading import search
from store.machine.state import Channel, State
from store.sql.database import Connection, Database
from store.sql.dialect import Row
from store.sql.lock_keeper import LockKeeper
from store.sql.sealing import RowCipher

logger = logging.getLogger(__name__)

GAP_LOG_INTERVAL_NS: Final = 10_000_000_000
"""The shortest time between two warnings about a channel, because one DELETE can leave any number of gaps."""

READ_MAX_COUNT: Final = 2048
READ_MAX_BYTES: Final = 256 * 1024
"""Maximum size of one read, in bytes. A larger message is read on its own."""


class TableReader:
    """Queries the Messages table, on any thread. The `SlowReader` protocol documents the methods.

    Its methods raise CorruptionError, or its subclass UnreadableError if a query fails. Missing rows are damage on a
    cluster node, and otherwise a gap (O632).
    """

    threads = 1
    first_read_bytes = BLOCK_MAX_BYTES
    read_ahead_bytes = READ_MAX_BYTES

    def __init__(self, database: Database, keeper: LockKeeper, *, is_clustered: bool) -> None:
        """Read from `database`. While `keeper` cannot reach it to renew the store lock, reads fail immediately."""
        self._database, self._keeper = database, keeper
        self.cipher: RowCipher | None = None
        """The cipher that decrypts payloads, or None if the database is not encrypted."""
        self.newest: dict[int, tuple[int, int]] = {}
        """The sequence and timestamp of each channel's last committed message, by ID. The writer thread updates it."""
        self._is_clustered = is_clustered
        self._channels: dict[int, Channel] = {}
        self._warnings = RateLimit(GAP_LOG_INTERVAL_NS)

    def start_from(self, state: State) -> None:
        """Read the channels of `state` from now on. All of it must be committed."""
        self._channels = state.channels_by_id
        self.newest = {number: (each.last_seq, each.last_timestamp_ns) for number, each in self._channels.items()}

    def cached_block(self, _channel: Channel, _seq: int) -> None:
        """Return no block, because every query can wait."""

    def blocks_from(self, channel_id: int, seq: int, max_bytes: int) -> list[tuple[int, bytes]]:
        return [self.block_from(channel_id, seq, max_bytes)]

    def block_from(self, channel_id: int, seq: int, max_bytes: int = READ_MAX_BYTES) -> tuple[int, bytes]:
        """Return the first stored sequence at or after `seq`, and a block that starts there. May raise GapError."""
        last_seq, last_ns = self.newest.get(channel_id, (0, 0))  # before the query, so that no later row looks missing
        with self._reading(channel_id, seq) as connection:
            sizes = _sizes(connection, channel_id, seq, max_bytes)
            if not sizes:
                later, channel = _next_seq(connection, channel_id, seq), self._channels.get(channel_id)
                if not self._is_clustered and channel is not None and channel.first_seq <= seq <= last_seq:
                    missing = range(seq, later or last_seq + 1)
                    self._log_gap(channel, missing)
                    raise GapError(missing, self._timestamp_from(connection, channel_id, last_ns, seq))
                if later:
                    seq, sizes = later, _sizes(connection, channel_id, later, max_bytes)
            rows = connection.rows(
                "SELECT data FROM Messages WHERE id=%s AND seq>=%s AND seq<%s ORDER BY seq",
                (channel_id, seq, seq + fitting_count(sizes, max_bytes)),
            )
        messages = self._messages(rows, channel_id, seq)
        is_gap = is_lost(messages[0])  # a block never mixes placeholders and real messages
        end = next((number for number, message in enumerate(messages) if is_lost(message) != is_gap), len(messages))
        if not is_gap:  # an operator can renumber rows, and a damaged index can return the wrong one
            end = next((at for at, row_seq in enumerate(map(seq_of, messages[:end])) if row_seq != seq + at), end)
        if not end:
            raise CorruptionError(
                f"channel {channel_id}, sequence {seq}", "that message", f"message {seq_of(messages[0])}"
            )
        return seq, block.encode(messages[:end])

    def next_block(self, channel_id: int, seq: int) -> int:
        with self._reading(channel_id, seq) as connection:
            return _next_seq(connection, channel_id, seq)

    def first_at_or_after(self, channel_id: int, seqs: range, time_ns: int) -> tuple[int, bool]:
        """Search by time. The result can be a sequence that a limit has removed meanwhile."""
        _, last_ns = self.newest.get(channel_id, (0, 0))
        with self._reading(channel_id, seqs.start) as connection:
            return search(seqs, time_ns, lambda seq: self._timestamp_from(connection, channel_id, last_ns, seq)), False

    def _timestamp_from(self, connection: Connection, channel_id: int, last_ns: int, seq: int) -> int:
        """Return the timestamp of the first row at or after `seq`, or `last_ns` if there is none."""
        rows = connection.rows(
            "SELECT data FROM Messages WHERE id=%s AND seq>=%s ORDER BY seq LIMIT 1", (channel_id, seq)
        )
        return timestamp_ns(self._messages(rows, channel_id, seq)[0]) if rows else last_ns

    def _log_gap(self, channel: Channel, seqs: range) -> None:
        if self._warnings.admit(channel.name, monotonic_ns()) is not None:
            logger.warning(
                "messages %d to %d of channel %s are not in the database: subscriptions skip them",
                seqs[0], seqs[-1], quote(channel.name),
            )  # fmt: skip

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
            raise UnreachableError(where, reason)
        try:
            with self._database.transaction(is_snapshot=True) as connection:
                yield connection
        except DatabaseLostError as error:
            raise UnreachableError(where, str(error)) from error
        except DatabaseError as error:
            raise UnreadableError(where, str(error)) from error


def _next_seq(connection: Connection, channel_id: int, seq: int) -> int:
    ((next_seq,),) = connection.rows("SELECT MIN(seq) FROM Messages WHERE id=%s AND seq>%s", (channel_id, seq))
    return cast("int | None", next_seq) or 0


def _sizes(connection: Connection, channel_id: int, seq: int, max_bytes: int) -> list[int]:
    """Return the sizes of the messages from `seq` to the first gap, up to READ_MAX_COUNT for a read of full size."""
    rows = connection.rows(
        "SELECT seq, size FROM Messages WHERE id=%s AND seq>=%s AND seq<%s ORDER BY seq",
        (channel_id, seq, seq + max(READ_MAX_COUNT * max_bytes // READ_MAX_BYTES, 1)),
    )
    return [cast("int", size) for number, (row_seq, size) in enumerate(rows) if row_seq == seq + number]


def fitting_count(sizes: list[int], max_bytes: int = READ_MAX_BYTES) -> int:
    """Return how many of the leading messages fit in `max_bytes`. The first message always counts."""
    return bisect_right(list(accumulate(sizes)), max_bytes) or min(len(sizes), 1)
