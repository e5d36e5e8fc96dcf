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

    index = unapplied[-1].index if unapplied else salvage.applied_index
    term = unapplied[-1].term if unapplied else salvage.applied_term
    if not index:  # the log has lost its first entry, and starts again
        return []

    # Another leader may have replaced some of the earlier entries in the lost write.
    same_term = (one for one in salvage.stranded if one.term == term and one.index > index)
    rescued = []
    for entry in _decoded(same_term):
        operations, blocks = ends.reduce(entry, salvage.losses)
        if operations:
            rescued.append((operations, blocks, entry.time_ns))

    for name, last in ends.unknown.items():
        salvage.losses.append(
            f"messages 1 to {last} of channel {name} are lost, because its creation could not be saved"
        )
    if rescued:
        salvage.losses.append(
            f"saved the messages and channel changes of {len(rescued)} dropped entries, but no acks or subscriptions"
        )

    # The flag comes last, so that it covers the saved messages. It is needed even if nothing was saved.
    if not rescued:
        rescued.append(([], [], 0))
    last_operations, _, _ = rescued[-1]
    last_operations.append(FLAG_ALL)

    commands = [REGULAR + b"".join(encode(*one)) for one in rescued]
    return [LogEntry(command, number, term) for number, command in enumerate(commands, index + 1)]


def _decoded(entries: Iterable[LogEntry]) -> Iterator[Entry]:
    """Yield the content of each entry that has operations."""
    for command, _, _ in entries:
        if len(command) > 1 and command[:1] != CONFIGURATION:
            yield decode(memoryview(command)[1:])


class _ChannelEnds:
    """Follows the name and the next sequence of each channel through a series of entries."""

    def __init__(self, channels: Iterable[Channel]) -> None:
        self._ends = {one.channel_id: (one.name, one.last_seq + 1) for one in channels}
        """The name and the next sequence of each channel that exists, by channel ID."""
        self._names = {name for name, _ in self._ends.values()}
        self.unknown: dict[str, int] = {}
        """The last sequence of each channel that has stranded messages but does not exist, by name."""

    def _follow(self, operation: Operation) -> None:
        """Track the creation or deletion of a channel. A name is still taken if its deletion was in the lost entry."""
        if isinstance(operation, CreateChannel) and operation.name not in self._names:
            self._names.add(operation.name)
            self._ends.setdefault(operation.channel_id, (operation.name, 1))
        elif isinstance(operation, DeleteChannel) and operation.channel_id in self._ends:
            name, _ = self._ends.pop(operation.channel_id)
            self._names.discard(name)

    def reduce(self, entry: Entry, losses: list[str] | None) -> tuple[list[Operation], list[bytes]]:
        """Move the channels' ends past `entry`, and return its operations and blocks to save.

        `losses` receives a line for each gap before a block. It is None for an entry that precedes the lost one, which
        is only followed: nothing is reported for it, and no gap is filled.
        """
        operations: list[Operation] = []
        blocks: list[bytes] = []
        offset = 0
        for operation in entry.operations:
            if isinstance(operation, SAVED_KINDS):
                operations.append(operation)
                self._follow(operation)
            elif isinstance(operation, Append):
                data = bytes(entry.blocks[offset : offset + operation.size])
                offset += operation.size
                for append, saved_block in self._continue_channel(operation, data, losses):
                    operations.append(append)
                    blocks.append(saved_block)
        return operations, blocks

    def _continue_channel(self, append: Append, data: bytes, losses: list[str] | None) -> list[tuple[Append, bytes]]:
        """Return `append` and its block, after placeholders for any gap, or nothing if the channel cannot take it."""
        last_seq = append.first_seq + append.count - 1
        if append.channel_id not in self._ends:
            if losses is not None:
                # The operation has only the channel's ID, but each message has its name.
                self.unknown[message.subject(block.split(data)[0])] = last_seq
            return []

        name, next_seq = self._ends[append.channel_id]
        saved = []
        if next_seq < append.first_seq and losses is not None:
            # A channel's sequences have no gaps, so placeholders take those of the lost messages.
            losses.append(f"messages {next_seq} to {append.first_seq - 1} of channel {name} are lost")
            time_ns = message.timestamp_ns(block.split(data)[0])
            placeholders = [message.lost(time_ns)] * (append.first_seq - next_seq)
            for lost in block.fill(placeholders):
                filler = block.encode(lost)
                saved.append((Append(append.channel_id, next_seq, len(lost), len(filler), time_ns), filler))
                next_seq += len(lost)

        if next_seq == append.first_seq:
            saved.append((append, data))
            self._ends[append.channel_id] = (name, last_seq + 1)
        return saved
