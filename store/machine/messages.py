"""Appends blocks of messages to channels (B200, B203). Pure, except that enforcing limits may read old blocks."""

from collections.abc import Iterable
from typing import Final

from store.entries import block
from store.entries.entry import Entry
from store.entries.operations import Append
from store.errors import InvariantError
from store.machine import limits, refusals
from store.machine.reading import LengthReader
from store.machine.state import Channel, Refusal, Result, State
from store.machine.tail import Block

KEPT_SHARE: Final = 4
"""A channel's blocks are kept as memoryviews of their log entry if they make up at least 1/KEPT_SHARE of the entry.

A memoryview keeps the whole entry in memory. The blocks of other channels are therefore copied, so that the size limit
of the cache of recent blocks also bounds its real memory use.
"""

VIEW_MIN_BYTES: Final = 4096
"""A block below this size is copied out of its log entry, because a memoryview itself takes a few hundred bytes."""

_HEADER_BYTES: Final = block.HEADER.size
_LENGTH_BYTES: Final = block.LENGTH_BYTES


def append(  # noqa: C901, PLR0915
    state: State,
    entry: Entry,
    operations: Iterable[Append],
    offset: int,
    index: int,
    reader: LengthReader,
    results: list[Result],
) -> int:
    """Apply consecutive Append operations of the entry `index`, and then enforce the limits of their channels.

    Their blocks begin at `offset` in `entry.blocks`, and the offset after them is returned. The new Block or a Refusal
    is added to `results` for each operation. An entry can have a thousand, so the loop avoids function calls.

    Raises:
        CorruptionError, InvariantError: a block is damaged or does not match its operation.
    """
    channels = state.channels_by_id
    tail = state.tail
    changes = state.changes
    blocks = entry.blocks
    is_own = entry.is_own
    large_channel_ids: set[int] | None = None
    overfull: dict[int, Channel] = {}

    for operation in operations:
        channel_id = operation.channel_id
        first_seq = operation.first_seq
        count = operation.count
        size = operation.size
        view = blocks[offset : offset + size]
        offset += size

        channel = channels.get(channel_id)
        if channel is None:
            results.append(refusals.UNKNOWN_CHANNEL)
            continue
        if first_seq != channel.last_seq + 1:
            results.append(Refusal(f"block begins with {first_seq}, the channel ends with {channel.last_seq}"))
            continue

        # A memoryview saves a copy, but keeps the whole entry in memory (see KEPT_SHARE).
        keeps_view = False
        if size >= VIEW_MIN_BYTES:
            if large_channel_ids is None:
                large_channel_ids = _large_channels(entry)
            keeps_view = channel_id in large_channel_ids
        data = view if keeps_view else view.tobytes()

        # An entry that this process has encoded and kept in memory needs no verification.
        if not is_own and block.intact_count(data) != count:
            actual, _ = block.verify(data)
            raise InvariantError(
                f"entry {index}, channel {channel.name}: "
                f"block has {actual} messages, but its operation specifies {count}"
            )

        # The separate messages only speed up delivery, so a channel without subscriptions does not keep them.
        split = operation.messages if channel.subscription_ids else None
        created = Block(channel_id, first_seq, count, size, data, split, index)
        results.append(created)
        tail.add(channel.tail, created)

        channel.last_seq += count
        channel.total_bytes += size - _HEADER_BYTES - _LENGTH_BYTES * count
        timestamp_ns = operation.last_timestamp_ns
        if timestamp_ns > channel.last_timestamp_ns:  # noqa: PLR1730  `max` is slower
            channel.last_timestamp_ns = timestamp_ns
        if 0 < timestamp_ns <= state.restored_ns:  # the clock is behind the restored backup
            state.restored_ns = timestamp_ns - 1
            changes.is_cluster_changed = True

        changes.channels.add(channel_id)
        changes.blocks.setdefault(channel_id, []).append((first_seq, data))
        changes.block_count += 1
        changes.block_bytes += size

        bounds = channel.limits  # a limit of 0 means unlimited
        held = channel.last_seq - channel.first_seq + 1
        has_too_many = 0 < bounds.max_msgs < held
        if has_too_many or 0 < bounds.max_bytes < channel.total_bytes + bounds.message_overhead * held:
            overfull[channel_id] = channel

    for channel in overfull.values():  # this removes the same messages as enforcing the limits after each block
        limits.enforce(state, channel, reader)
    return offset


def _large_channels(entry: Entry) -> set[int]:
    """Return the IDs of the channels that fill enough of `entry` to cache their blocks as memoryviews, not copies."""
    sizes: dict[int, int] = {}
    for operation in entry.operations:
        if type(operation) is Append:
            sizes[operation.channel_id] = sizes.get(operation.channel_id, 0) + operation.size
    least = memoryview(entry.blocks.obj).nbytes / KEPT_SHARE
    return {channel_id for channel_id, size in sizes.items() if size >= least}
