"""Saves the messages of the intact log entries that follow an unreadable one, for a repair (O556). Pure.

The store can be seconds behind the journal, so one damaged write could otherwise cost all messages of that time.
These *stranded* entries are reduced to their operations on channels, which name absolute sequences. Those on clients
and subscriptions may depend on the lost entry, and are dropped. Any subscription may have received any message in
that time, even a durable that is offline in the store, so all its later messages are flagged as redelivered.
"""

from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from raft.engine import CONFIGURATION, REGULAR
from raft.journal.log import LogEntry
from raft.journal.replay import Salvage
from store.entries import block, message
from store.entries.entry import Entry, decode, encode
from store.entries.operations import (
    Append,
    BeginLeadership,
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

FLAG_ALL: Final = BeginLeadership(send_ahead=1 << 62, is_after_loss=True)


def rescue(channels: Iterable[Channel], unapplied: Sequence[LogEntry], salvage: Salvage) -> list[LogEntry]:
    """Return the entries to apply after `unapplied` to a store with `channels`, and add the losses to `salvage`."""
    ends = _ChannelEnds(channels)
    for entry in _decoded(unapplied):
        ends.reduce(entry, None)
    index, term = unapplied[-1][1:] if unapplied else (salvage.applied_index, salvage.applied_term)
    if not index:  # the log has lost its first entry, and starts again
        return []
    rescued = []
    # Another leader may have replaced some of the earlier entries in the lost write.
    for entry in _decoded(one for one in salvage.stranded if one.term == term and one.index > index):
        operations, blocks = ends.reduce(entry, salvage.losses)
        if operations:
            rescued.append((operations, blocks, entry.time_ns))
    salvage.losses += (
        f"messages 1 to {last} of channel {name} are lost, because its creation could not be saved"
        for name, last in ends.unknown.items()
    )
    if rescued:
        salvage.losses.append(
            f"saved the messages and channel changes of {len(rescued)} dropped entries, but no acks or subscriptions"
        )
    operations, blocks, time_ns = rescued.pop() if rescued else ([], [], 0)
    rescued.append(([*operations, FLAG_ALL], blocks, time_ns))
    return [LogEntry(REGULAR + b"".join(encode(*one)), number, term) for number, one in enumerate(rescued, index + 1)]


def _decoded(entries: Iterable[LogEntry]) -> Iterator[Entry]:
    """Yield the content of each entry that has operations."""
    for command, _, _ in entries:
        if len(command) > 1 and command[:1] != CONFIGURATION:
            yield decode(memoryview(command)[1:])


class _ChannelEnds:
    """Follows the name and the next sequence of each channel through a series of entries."""

    def __init__(self, channels: Iterable[Channel]) -> None:
        self._ends = {one.channel_id: (one.name, one.last_seq + 1) for one in channels}
        self._names = {name for name, _ in self._ends.values()}
        self.unknown: dict[str, int] = {}
        """The last sequence of each channel that has stranded messages but does not exist, by name."""

    def _follow(self, operation: Operation) -> None:
        if isinstance(operation, CreateChannel) and operation.name not in self._names:
            self._names.add(operation.name)
            self._ends.setdefault(operation.channel_id, (operation.name, 1))
        elif isinstance(operation, DeleteChannel) and operation.channel_id in self._ends:
            self._names.discard(self._ends.pop(operation.channel_id)[0])

    def reduce(self, entry: Entry, losses: list[str] | None) -> tuple[list[Operation], list[bytes]]:
        """Return the operations and blocks to save. With `losses`, placeholders fill the gap before a block."""
        operations: list[Operation] = []
        blocks: list[bytes] = []
        offset = 0
        for operation in entry.operations:
            if isinstance(operation, SAVED_KINDS):
                operations.append(operation)
                self._follow(operation)
            if not isinstance(operation, Append):
                continue
            data, offset = bytes(entry.blocks[offset : offset + operation.size]), offset + operation.size
            name, seq = self._ends.get(operation.channel_id, ("", 0))
            if not seq and losses is not None:
                self.unknown[message.subject(block.split(data)[0])] = operation.first_seq + operation.count - 1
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
