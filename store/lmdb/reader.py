"""Reads blocks of messages from LMDB.

Each call uses its own short read transaction, because a long-lived one would prevent LMDB from reusing old pages.
"""

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, TypeVar

from store.entries import block
from store.errors import CorruptionError
from store.lmdb import layout, stored
from store.lmdb.environment import Environment, translate_errors

if TYPE_CHECKING:
    import lmdb

Data = TypeVar("Data", bytes, memoryview)


class LmdbReader:
    """Implements the `BlockReader` protocol, which documents the methods, on LMDB."""

    def __init__(self, environment: Environment) -> None:
        self.switch_to(environment)

    def switch_to(self, environment: Environment) -> None:
        self._environment = environment
        self._messages = environment.databases[layout.MESSAGES]

    def block_at(self, channel_id: int, seq: int) -> tuple[int, bytes]:
        with (
            translate_errors(self._environment.data_path),
            self._environment.handle.begin(db=self._messages) as transaction,
        ):
            key, value = _find(transaction.cursor(), channel_id, seq)
        found_channel_id, first_seq = layout.MESSAGE_KEY.unpack(key) if key else (0, 0)
        where = f"channel {channel_id}, sequence {seq}"
        if found_channel_id != channel_id:
            raise CorruptionError(where, "a block", "none")
        try:
            data = stored.from_stored(key, value, self._environment.keyring)
        except CorruptionError as error:
            raise CorruptionError(where, error.expected, error.found) from error
        last_seq = first_seq + block.count(data) - 1
        if last_seq < seq:
            raise CorruptionError(where, "a block", f"a block with sequences {first_seq} to {last_seq}")
        return first_seq, data

    def next_block(self, channel_id: int, seq: int) -> int:
        """Return the first sequence of the next block that starts after `seq`, or 0 if none. Raises CorruptionError."""
        with (
            translate_errors(self._environment.data_path),
            self._environment.handle.begin(db=self._messages) as transaction,
        ):
            cursor = transaction.cursor()
            key = cursor.key() if cursor.set_range(layout.MESSAGE_KEY.pack(channel_id, seq + 1)) else b""
        found_channel_id, first_seq = layout.MESSAGE_KEY.unpack(key) if key else (0, 0)
        return first_seq if found_channel_id == channel_id else 0

    def sizes_from(self, channel_id: int, seq: int) -> Iterator[tuple[int, int]]:
        with self._environment.handle.begin(db=self._messages, buffers=True) as transaction:
            cursor = transaction.cursor()
            if not cursor.set_range(layout.MESSAGE_KEY.pack(channel_id, seq)):
                return
            for key, value in cursor:
                if layout.MESSAGE_KEY.unpack(key) != (channel_id, seq):
                    return
                number, size = stored.sizes(value)
                yield number, size
                seq += number

    def lengths_at(self, channel_id: int, seq: int) -> tuple[int, Sequence[int]]:
        """Return the first sequence and the message lengths of the block that contains `seq`. Raises CorruptionError.

        Enforcing limits calls this for each old block that it removes. For an unencrypted block, only the lengths are
        read, and they are validated by their sum instead of the block's checksum.
        """
        with (
            translate_errors(self._environment.data_path),
            self._environment.handle.begin(db=self._messages, buffers=True) as transaction,
        ):
            key, value = _find(transaction.cursor(), channel_id, seq)
            if key and (message_bytes := block.message_bytes(value)) >= 0:
                found_channel_id, first_seq = layout.MESSAGE_KEY.unpack(key)
                lengths = block.lengths(value).tolist()
                is_held = found_channel_id == channel_id and seq < first_seq + len(lengths)
                if is_held and sum(lengths) == message_bytes:
                    return first_seq, lengths
        first_seq, data = self.block_at(channel_id, seq)
        return first_seq, block.lengths(data)


def _find(cursor: "lmdb.Cursor[Data]", channel_id: int, seq: int) -> "tuple[Data | bytes, Data | bytes]":
    """Return the key and value of the last block at or before (`channel_id`, `seq`), or empty bytes if none."""
    wanted = layout.MESSAGE_KEY.pack(channel_id, seq)
    if cursor.set_range(wanted):
        if cursor.key() != wanted and not cursor.prev():
            return b"", b""
    elif not cursor.last():
        return b"", b""
    return cursor.item()
