"""Reads blocks and their message sizes through LMDB, and decides which of them are damaged."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Final

import lmdb

from store.entries import block
from store.errors import CorruptionError, DamagedBlockError
from store.lmdb import layout, placement, records, stored
from store.lmdb.environment import Environment, translate_errors

PROBE_MESSAGES: Final = 1000
"""The number of messages that count as unreadable if a damaged page hides where the next block begins."""


class LmdbReader:
    """Reads `view` or the newest commit, on one thread. The `Backend` protocol documents the methods."""

    def __init__(self, environment: Environment, view: "lmdb.Transaction[memoryview] | None" = None) -> None:
        self._environment = environment
        self._view = view or environment.view()
        self._messages = environment.databases[layout.MESSAGES]

    @contextmanager
    def _cursor(self) -> "Iterator[lmdb.Cursor[memoryview]]":
        try:
            with self._view.cursor(self._messages) as cursor:
                yield cursor
        except lmdb.Error:
            self._view = self._environment.view()  # after a damaged page, LMDB refuses the transaction's other reads
            raise

    def block_at(self, channel_id: int, seq: int) -> tuple[int, bytes]:
        with self._reading(channel_id, seq) as cursor:
            first_seq, data = self._block(cursor, channel_id, seq, self._name(channel_id), needs_payloads=True)
            return first_seq, bytes(data)

    @contextmanager
    def _reading(self, channel_id: int, seq: int) -> "Iterator[lmdb.Cursor[memoryview]]":
        """Yield a cursor on the block that should contain `seq`, and report any damage as a DamagedBlockError."""
        try:
            with translate_errors(self._environment.data_path), self._cursor() as cursor:
                if not placement.find(cursor, channel_id, seq)[0]:
                    raise CorruptionError("block", "a block", "none")  # noqa: TRY301
                yield cursor
        except CorruptionError as error:
            next_seq = seq + PROBE_MESSAGES
            with suppress(CorruptionError):
                next_seq = self.next_block(channel_id, seq)
            raise DamagedBlockError(f"channel {channel_id}, sequence {seq}", error, next_seq) from error

    def _name(self, channel_id: int) -> str:
        """Return the channel's stored name, unverified: a damaged one merely fails to confirm a block."""
        record = self._view.get(layout.ID_KEY.pack(channel_id), db=self._environment.databases[layout.CHANNELS]) or b""
        return str(record[records.CHECKSUM.size + records.CHANNEL.size :], errors="replace")

    def _block(
        self, cursor: "lmdb.Cursor[memoryview]", channel_id: int, seq: int, name: str, *, needs_payloads: bool
    ) -> tuple[int, bytes | memoryview]:
        """Return the block at `cursor` with its first sequence, or raise CorruptionError unless it contains `seq`.

        Without `needs_payloads`, the lengths in a plain block are validated by their sum instead of the checksum, so
        that limits can still remove a damaged message.
        """
        key, value = cursor.item()
        found_channel_id, first_seq = layout.MESSAGE_KEY.unpack(key)
        if found_channel_id != channel_id:
            raise CorruptionError("block", "a block", "none")
        data: bytes | memoryview = value
        if not needs_payloads and block.has_valid_lengths(value):
            if not _has_damaged_sequence(value, first_seq):
                stored.check_sequence(key, value)
        else:
            data = stored.from_stored(bytes(key), bytes(value), self._environment.keyring)
        last_seq = first_seq + block.count(data) - 1
        if not first_seq <= seq <= last_seq:
            raise CorruptionError("block", "a block", f"a block with sequences {first_seq} to {last_seq}")
        placement.check_place(cursor, data, name)
        return first_seq, data

    def next_block(self, channel_id: int, seq: int) -> int:
        with translate_errors(self._environment.data_path), self._cursor() as cursor:
            key = bytes(cursor.key()) if cursor.set_range(layout.MESSAGE_KEY.pack(channel_id, seq + 1)) else b""
        found_channel_id, first_seq = layout.MESSAGE_KEY.unpack(key) if key else (0, 0)
        return first_seq if found_channel_id == channel_id else 0

    def lengths_at(self, channel_id: int, seq: int) -> tuple[int, Sequence[int]]:
        with self._reading(channel_id, seq) as cursor:
            first_seq, data = self._block(cursor, channel_id, seq, self._name(channel_id), needs_payloads=False)
            return first_seq, block.lengths(data).tolist()


def _has_damaged_sequence(data: memoryview, first_seq: int) -> bool:
    """Return whether a plain block disagrees with its key because the block is damaged, rather than the key."""
    try:
        if block.first_seq(data) != first_seq:
            block.verify(bytes(data))
    except CorruptionError:
        return True
    return False
