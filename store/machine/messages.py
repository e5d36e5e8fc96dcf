"""Appends blocks of messages to channels (B200, B203). Pure."""

from typing import Final

from store.entries import block
from store.entries.entry import Entry
from store.entries.operations import Append
from store.errors import InvariantError
from store.machine import refusals
from store.machine.state import Channel, Refusal, Result, State
from store.machine.tail import Block

KEPT_SHARE: Final = 4
"""A channel's blocks are kept as memoryviews of their log entry if they make up at least 1/KEPT_SHARE of the entry.

A view keeps the whole entry in memory. The blocks of other channels are therefore copied, so that the size limit of the
cache of recent blocks also bounds its real memory use. See also `Tail.drop_before`.
"""

_HEADER_BYTES: Final = block.HEADER.size


def blocks_to_keep(entry: Entry) -> list[bytes | memoryview]:
    """Return the blocks of `entry`, which must have some, each as a view or as a copy (see KEPT_SHARE)."""
    appends = [one for one in entry.operations if type(one) is Append]
    sizes: dict[int, int] = {}
    for one in appends:
        sizes[one.channel_id] = sizes.get(one.channel_id, 0) + one.size
    least = memoryview(entry.blocks[0].obj).nbytes / KEPT_SHARE
    return [
        data if sizes[one.channel_id] >= least else data.tobytes()
        for one, data in zip(appends, entry.blocks, strict=True)
    ]


def append(
    state: State, operation: Append, data: bytes | memoryview, index: int, overfull: dict[int, Channel], *, is_own: bool
) -> Result:
    """Append a block to a channel, and return the new Block.

    If the channel now exceeds its limits, it is added to `overfull` by ID, and the caller must enforce them.

    `is_own` means that this process has just encoded the block, so verification is skipped. This function runs once
    for each channel of each entry, so it avoids calls.

    Raises:
        CorruptionError, InvariantError: the block is damaged or does not match the operation.
    """
    channel_id, first_seq, count, size = operation.channel_id, operation.first_seq, operation.count, operation.size
    channel = state.channels_by_id.get(channel_id)
    if channel is None:
        return refusals.UNKNOWN_CHANNEL
    if first_seq != channel.last_seq + 1:
        return Refusal(f"block begins with {first_seq}, the channel ends with {channel.last_seq}")
    if not is_own and (found := block.verify(data)[0]) != count:
        raise InvariantError(
            f"entry {index}, channel {channel.name}: block has {found} messages, but its operation specifies {count}"
        )
    created = Block(channel_id, first_seq, count, size, data, None, index)
    channel.last_seq += count
    channel.total_bytes += size - _HEADER_BYTES - block.LENGTH_BYTES * count
    timestamp_ns = operation.last_timestamp_ns
    if timestamp_ns > channel.last_timestamp_ns:  # noqa: PLR1730  `max` is slower
        channel.last_timestamp_ns = timestamp_ns
    state.tail.add(channel.tail, created)
    changes = state.changes
    if 0 < timestamp_ns <= state.restored_ns:  # the clock is behind the restored backup
        state.restored_ns, changes.is_cluster_changed = timestamp_ns - 1, True
    changes.channels.add(channel_id)
    changes.blocks.setdefault(channel_id, []).append((first_seq, data))
    changes.block_count += 1
    changes.block_bytes += size
    bounds, held = channel.limits, channel.last_seq - channel.first_seq + 1
    if 0 < bounds.max_msgs < held or 0 < bounds.max_bytes < channel.total_bytes + bounds.message_overhead * held:
        overfull[channel_id] = channel
    return created
