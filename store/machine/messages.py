"""Appends blocks of messages to channels (B200, B203). Pure, except that enforcing limits may read old blocks."""

from typing import Final

from store.entries import block
from store.entries.operations import Append
from store.errors import InvariantError
from store.machine import limits, refusals
from store.machine.ports import BlockReader
from store.machine.state import Refusal, Result, State
from store.machine.tail import Block

KEPT_SHARE: Final = 4
"""A message block is kept as a memoryview of its log entry if it makes up at least 1/KEPT_SHARE of the entry.

A view keeps the whole entry in memory. Smaller blocks are therefore copied, so that the size limit of the cache of
recent blocks also bounds its real memory use.
"""


def append(
    state: State, operation: Append, data: memoryview, index: int, reader: BlockReader, *, is_own: bool = False
) -> Result:
    """Append a block to a channel, enforce the channel's limits, and return the new Block.

    `is_own` means that this process has just encoded the block, so verification is skipped.

    Raises:
        CorruptionError, InvariantError: the block is damaged or does not match the operation.
    """
    channel = state.channels_by_id.get(operation.channel_id)
    if channel is None:
        return refusals.UNKNOWN_CHANNEL
    if operation.first_seq != channel.last_seq + 1:
        return Refusal(f"block begins with {operation.first_seq}, the channel ends with {channel.last_seq}")
    created = Block(
        channel_id=operation.channel_id,
        first_seq=operation.first_seq,
        count=operation.count,
        size=operation.size,
        data=data if data.nbytes * KEPT_SHARE >= memoryview(data.obj).nbytes else bytes(data),
        messages=None,
        index=index,
    )
    if is_own:
        size = operation.size - block.encoded_bytes(operation.count, 0)
    else:
        count, size = block.verify(data)
        if count != operation.count:
            raise InvariantError(
                f"entry {index}, channel {channel.name}: block has {count} messages, "
                f"but its operation specifies {operation.count}"
            )
    channel.last_seq = created.last_seq
    channel.total_bytes += size
    channel.last_timestamp_ns = max(channel.last_timestamp_ns, operation.last_timestamp_ns)
    state.tail.add(channel.tail, created)
    changes = state.changes
    if 0 < operation.last_timestamp_ns <= state.restored_ns:  # the clock is behind the restored backup
        state.restored_ns, changes.is_cluster_changed = operation.last_timestamp_ns - 1, True
    changes.channels.add(channel.channel_id)
    changes.blocks.append(created)
    changes.block_bytes += created.size
    limits.enforce(state, channel, reader)
    return created
