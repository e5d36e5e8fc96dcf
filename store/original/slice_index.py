"""Reads the original's index file `msgs.<n>.idx`, which lists the valid records of one message file. Pure.

The original trusts the index at startup. A crash or a full disk can leave partial records, zeros or complete records
after the last indexed message. These bytes stay in the message file permanently: later messages are written after them,
and reuse the sequences of any complete records among them.

The file is `u32 version`, followed by `u64 sequence | i64 offset | i64 time | u32 size | u32 checksum` for each
message.
"""

import struct
from bisect import bisect_left
from typing import Final, Self

from store.entries.message import seq as read_seq
from store.errors import CorruptionError
from store.original.record import HEAD, VERSION_FIELD, Buffer, Checksum, read_record

ENTRY: Final = struct.Struct("<QqqII")
CHECKSUM_BYTES: Final = 4


class SliceIndex:
    """Maps sequences to offsets in one message file."""

    @classmethod
    def of(cls, entries: Buffer, messages: Buffer, checksum: Checksum) -> Self | None:
        """Parse the index file content `entries`. Return None if it is empty or does not match the file `messages`.

        The original also ignores such an index, and scans the whole message file.
        """
        count, rest = divmod(max(len(entries) - VERSION_FIELD.size, 0), ENTRY.size)
        index = cls(entries, 0 if rest else count, checksum)
        while index._count and not any(index._entry(index._count - 1)):  # a file that was extended with zeros
            index._count -= 1
        if not index._count:
            return None
        seq, offset, _, size, _ = index._entry(index._count - 1)
        if index.offset(seq) is None or not 0 < offset < len(messages):
            return None
        try:
            record = read_record(messages, offset, "", checksum, is_typed=False)
        except CorruptionError:
            return None
        matches = record is not None and (len(record.payload), read_seq(record.payload)) == (size, seq)
        return index if matches else None

    def __init__(self, entries: Buffer, count: int, checksum: Checksum) -> None:
        self._entries = entries
        self._count = count
        self._checksum = checksum

    @property
    def first_seq(self) -> int:
        return self._seq(0)

    @property
    def last_seq(self) -> int:
        return self._seq(self._count - 1)

    def offset(self, seq: int) -> int | None:
        """Return the file offset of message `seq`, or None if the index has no intact entry for it."""
        position = seq - self.first_seq
        if not 0 <= position < self._count or self._seq(position) != seq:  # old stores have gaps
            position = bisect_left(range(self._count), seq, key=self._seq)
        if position == self._count or self._seq(position) != seq:
            return None
        begin = VERSION_FIELD.size + position * ENTRY.size
        content = self._entries[begin : begin + ENTRY.size - CHECKSUM_BYTES]
        _, offset, _, _, expected = self._entry(position)
        return offset if self._checksum(content) == expected else None

    def trim_unindexed(self, first_seq: int, messages: list[bytes], end: int) -> int:
        """Drop the trailing `messages` that are stale records, which a crash left in the file.

        A record is stale if the index gives another offset for its sequence. `messages` are consecutive from
        `first_seq`, and their records end at byte `end`. Return the new end offset.
        """
        while messages:
            begin = end - HEAD.size - len(messages[-1])
            if self.offset(first_seq + len(messages) - 1) in (None, begin):
                break
            messages.pop()
            end = begin
        return end

    def _entry(self, position: int) -> tuple[int, int, int, int, int]:
        entry: tuple[int, int, int, int, int] = ENTRY.unpack_from(
            self._entries, VERSION_FIELD.size + position * ENTRY.size
        )
        return entry

    def _seq(self, position: int) -> int:
        return self._entry(position)[0]
