"""Saves the messages of the intact log entries that follow an unreadable one, for a repair (O556). Pure.

The store can be seconds behind the journal, so one damaged write could otherwise cost all messages of that time.
These *stranded* entries are reduced to their operations on channels, which name absolute sequences. Those on clients
and subscriptions may depend on the lost entry, and are dropped. That causes redeliveries.
"""

from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from raft.engine import CONFIGURATION
from raft.journal.log import LogEntry
from raft.journal.replay import Salvage
from store.entries import block, message
from store.entries.entry import Entry, decode, encode
from store.entries.operations import (
    Append,
    CreateChannel,
    DeleteChannel,
    Expire,
    Operation,
    SetExtensionState,
    SetLimits,
)
from store.machine.state import Channel

SAVED_KINDS: Final = (CreateChannel, DeleteChannel, SetLimits, Expire, SetExtensionState)
"""The operations that are saved with the messages. Without its position, a JetStream source would copy them again."""


def rescue(channels: Iterable[Channel], unapplied: Sequence[LogEntry], salvage: Salvage) -> list[LogEntry]:
    """Return the entries to apply after `unapplied` to a store with `channels`, and add the losses to `salvage`."""
    ends = _ChannelEnds(channels)
    for _, entry in _decoded(unapplied):
        ends.reduce(entry, None)
    index, term = unapplied[-1][1:] if unapplied else (salvage.applied_index, salvage.applied_term)
    rescued = []
    # Another leader may have replaced some of the earlier entries in the lost write.
    for prefix, entry in _decoded(one for one in salvage.stranded if one.term == term and one.index > index):
        operations, blocks = ends.reduce(entry, salvage.losses)
        if operations:
            rescued.append(prefix + b"".join(encode(operations, blocks, entry.time_ns)))
    if rescued:
        salvage.losses.append(
            f"saved the messages and channel changes of {len(rescued)} dropped entries, but no acks or subscriptions"
        )
    return [LogEntry(command, number, term) for number, command in enumerate(rescued, index + 1)]


def _decoded(entries: Iterable[LogEntry]) -> Iterator[tuple[bytes, Entry]]:
    """Yield the type byte and the content of each entry that has operations."""
    for command, _, _ in entries:
        if len(command) > 1 and command[:1] != CONFIGURATION:
            yield command[:1], decode(memoryview(command)[1:])


class _ChannelEnds:
    """Follows the name and the next sequence of each channel through a series of entries."""

    def __init__(self, channels: Iterable[Channel]) -> None:
        self._ends = {one.channel_id: (one.name, one.last_seq + 1) for one in channels}

    def reduce(self, entry: Entry, losses: list[str] | None) -> tuple[list[Operation], list[bytes]]:
        """Return the operations and blocks to save. With `losses`, placeholders fill the gap before a block."""
        operations: list[Operation] = []
        blocks: list[bytes] = []
        offset = 0
        for operation in entry.operations:
            if isinstance(operation, SAVED_KINDS):
                operations.append(operation)
            if isinstance(operation, CreateChannel):
                self._ends.setdefault(operation.channel_id, (operation.name, 1))
            if not isinstance(operation, Append):
                continue
            data, offset = bytes(entry.blocks[offset : offset + operation.size]), offset + operation.size
            name, seq = self._ends.get(operation.channel_id, ("", 0))
            if 0 < seq < operation.first_seq and losses is not None:
                losses.append(f"messages {seq} to {operation.first_seq - 1} of channel {name} are lost")
                time_ns = message.timestamp_ns(block.split(data)[0])
                for lost in block.fill([message.lost(time_ns)] * (operation.first_seq - seq)):
                    blocks.append(block.encode(lost))
                    operations.append(Append(operation.channel_id, seq, len(lost), len(blocks[-1]), time_ns))
                    seq += len(lost)
            if seq == operation.first_seq:
                operations.append(operation)
                blocks.append(data)
                self._ends[operation.channel_id] = name, seq + operation.count
        return operations, blocks
