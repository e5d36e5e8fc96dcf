"""Decides which rows of removed messages each transaction deletes, so that none takes long (O860). Pure.

A removal takes effect in the transaction that records it. The rows that this transaction leaves are the channel's
*leftover*, which is stored with its bounds. Later transactions delete it from the oldest row up.

The writer deletes the leftover itself, so the store lock fences every step and the recorded position is exact. A start
needs that position: deleted rows stay in the index until a vacuum, and a query without a lower bound would read them.

The original and releases without leftovers take these rows for messages. A leftover therefore adjoins the channel's
other rows without a gap, and those servers see a valid channel from which fewer messages were removed. If they keep the
record, this server hides the leftover again when it returns.
"""

from collections.abc import Iterable, Mapping
from itertools import chain
from typing import Final

from store.machine.state import Changes, Channel
from store.sql import rows_pb2 as pb

STEP_ROWS: Final = 2000
"""The most rows that a transaction deletes, in addition to one for each row that it adds to the same channel."""

ROW_BYTES: Final = 2048
"""A larger row counts as several, according to its channel's average message size."""

STATEMENT_ROWS: Final = 10
"""The number of rows whose deletion costs about as much as a statement."""


class Removals:
    """Tracks where each channel's rows begin. All mappings are by channel ID."""

    def __init__(self) -> None:
        self.first_seqs: dict[int, int] = {}
        """The lowest sequence that can still have a row in Messages."""
        self.leftovers: dict[int, pb.Leftover] = {}
        """The rows that remain to be deleted. Each leftover begins at its channel's entry in `first_seqs`."""
        self._average_bytes: dict[int, int] = {}
        """The average message size as of the last transaction, because an emptied channel no longer shows it."""

    def track(self, channel: Channel, leftover: pb.Leftover | None = None) -> None:
        """Note the stored state of `channel`, with the `leftover` of an earlier process, if there is one."""
        number = channel.channel_id
        self.first_seqs.setdefault(number, channel.first_seq)
        self._average_bytes[number] = max(channel.total_bytes, 0) // (channel.count or 1)
        if leftover is not None:
            self.leftovers[number], self.first_seqs[number] = leftover, leftover.first_seq

    def step(self, channels: Mapping[int, Channel], changes: Changes) -> list[tuple[int, int, int]]:
        """Return the rows to delete along with `changes`, as channel ID, first sequence and exclusive end sequence."""
        self._add(channels[number] for number in changes.trimmed & channels.keys() & self.first_seqs.keys())
        for number in changes.channels:
            if number in channels:
                self.track(channels[number])
            else:
                for mapping in (self.first_seqs, self.leftovers, self._average_bytes):
                    mapping.pop(number, None)

        budget, ranges = STEP_ROWS, []
        # Channels with new rows come first, because they need no budget. The newest removals follow.
        for number in dict.fromkeys(chain(changes.blocks.keys() & self.leftovers.keys(), reversed(self.leftovers))):
            leftover = self.leftovers[number]
            next_seq = channels[number].last_seq + 1
            unwritten_seq = changes.blocks[number][0][0] if number in changes.blocks else next_seq
            added = next_seq - unwritten_seq
            weight = 1 + leftover.average_bytes // ROW_BYTES
            left = min(leftover.end_seq, unwritten_seq) - leftover.first_seq
            if budget <= 0 and not added:
                break

            # One deletion for each added row is free, so that removal keeps pace with the publishers.
            affordable = max(budget // weight, 1) if budget > 0 else 0
            count = min(left, added + affordable)
            if count > added:
                budget -= (count - added) * weight + STATEMENT_ROWS

            end_seq = leftover.end_seq if count == left else leftover.first_seq + count
            ranges.append((number, leftover.first_seq, end_seq))
            leftover.first_seq = self.first_seqs[number] = end_seq
            if count == left:
                del self.leftovers[number]
        return ranges

    def _add(self, trimmed: Iterable[Channel]) -> None:
        for channel in trimmed:
            number = channel.channel_id
            leftover = self.leftovers.setdefault(number, pb.Leftover(first_seq=self.first_seqs[number]))
            leftover.end_seq, leftover.last_timestamp_ns = channel.first_seq, channel.last_timestamp_ns
            leftover.average_bytes = leftover.average_bytes or self._average_bytes[number]
