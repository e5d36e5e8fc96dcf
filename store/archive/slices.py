"""Divides a channel's messages into archive slices. Pure.

A message begins a new slice when the previous slice has reached one of its limits (O550), so the slices depend only on
the messages and the limits. The last slice of a channel is open, because future messages may still belong to it.
"""

from bisect import bisect_left
from collections.abc import Callable
from dataclasses import dataclass
from itertools import accumulate

from store.entries import block
from store.entries.message import timestamp_ns


@dataclass(frozen=True, slots=True)
class SliceBounds:
    """The limits at which an archive slice ends. A limit of 0 is disabled. If all are 0, a slice never ends."""

    max_msgs: int = 0
    max_bytes: int = 0
    """Maximum bytes in an archive slice, counting each message's encoded size plus a fixed per-message overhead."""
    max_age_ns: int = 0
    """A message begins a new slice if it is at least this many nanoseconds newer than the slice's first message."""


BoundsOf = Callable[[str], SliceBounds]
"""A function that returns the archive slice limits for a channel name."""


@dataclass(frozen=True, slots=True)
class ArchiveSlice:
    """The sequence range of a complete slice."""

    channel: str
    channel_id: int
    first_seq: int
    last_seq: int
    is_part: bool = False
    """Whether the archive slice was ended before reaching its limits, because disk space ran low (O606)."""


@dataclass(slots=True)
class OpenSlice:
    """A slice whose end is not yet known, with the progress of the search for that end."""

    first_seq: int
    next_seq: int
    """The first sequence that the search for the slice's end has not examined."""
    size: int = 0
    """The bytes of the slice's messages before `next_seq`, including the fixed per-message overhead."""
    first_timestamp_ns: int = 0

    @classmethod
    def at(cls, seq: int) -> OpenSlice:
        return cls(seq, seq)

    def find_end(self, bounds: SliceBounds, block_first_seq: int, data: bytes, last: int, overhead: int) -> int:
        """Scan the messages from `next_seq` to `last`. Return the first sequence of the next slice if found, or else 0.

        `data` is a verified block that begins at `block_first_seq`. `last` must be in the block, and not before
        `next_seq`. `overhead` is the number of bytes added to each message's size for the size limit.
        """
        begin = max(self.next_seq, block_first_seq)
        positions = range(begin - block_first_seq, last + 1 - block_first_seq)
        sizes = [length + overhead for length in block.lengths(data)[positions.start : positions.stop]]
        if self.next_seq == self.first_seq:
            self.first_timestamp_ns = timestamp_ns(_message(data, positions[0]))
        ends = []
        if bounds.max_msgs:
            ends.append(self.first_seq + bounds.max_msgs)
        if bounds.max_bytes and self.size + sum(sizes) >= bounds.max_bytes:
            ends.append(begin + bisect_left(list(accumulate(sizes, initial=self.size)), bounds.max_bytes))
        if bounds.max_age_ns:
            deadline_ns = self.first_timestamp_ns + bounds.max_age_ns
            if timestamp_ns(_message(data, positions[-1])) >= deadline_ns:  # timestamps never decrease (B203)
                times = (timestamp_ns(_message(data, position)) for position in positions)
                ends.append(begin + next(number for number, time_ns in enumerate(times) if time_ns >= deadline_ns))
        end = min(ends, default=last + 1)
        if end <= last:
            return end
        self.size += sum(sizes)
        self.next_seq = last + 1
        return 0


def _message(data: bytes, position: int) -> bytes:
    """Return the message at the zero-based `position` in the block `data`, in time linear in its message count."""
    lengths = block.lengths(data)
    begin = len(data) - sum(lengths[position:])
    return data[begin : begin + lengths[position]]
