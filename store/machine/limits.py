"""Removes a channel's oldest messages to enforce its count, size and age limits (B326 to B328, O503, O508).

Pure, except that it reads the lengths of old messages from the backend.

The count and size limits never remove the newest message, even if it exceeds `max_bytes` by itself. Only an Expire
operation can remove it. Invariant: `Channel.total_bytes` is the exact size of the remaining messages, unless
damage has hidden the sizes of removed ones. `store.machine.recounts` then restores it, and enforces the size limit.

A channel's *head* caches the sizes of its oldest messages, and its *tail* holds its newest blocks in memory. A *gap* is
a range of messages whose sizes are unreadable. A *recount* measures a channel again after a removal has met a gap.
"""

from array import array
from bisect import bisect_left
from collections.abc import Sequence
from itertools import accumulate

from store.entries import block
from store.entries.operations import Expire, SetLimits
from store.errors import DamagedBlockError
from store.machine import refusals
from store.machine.handlers import applies
from store.machine.reading import LengthReader
from store.machine.state import Channel, HeadLengths, Recount, Refusal, Result, State


def enforce(state: State, channel: Channel, reader: LengthReader) -> None:
    """Remove the oldest messages until the channel is within its count and size limits. Cheap if it already is."""
    limits = channel.limits
    count = channel.count
    excess_count = count - limits.max_msgs if limits.max_msgs else 0
    excess_bytes = channel.counted_bytes - limits.max_bytes if limits.max_bytes else 0
    if (excess_count > 0 or excess_bytes > 0) and count > 1:
        first_seq = channel.first_seq + excess_count
        # During a recount the channel's size may be too high, so the recount enforces the size limit itself.
        if channel.channel_id not in state.recounts:
            remove(state, channel, excess_count, excess_bytes, channel.last_seq - 1, reader)
        # The count limit holds even during a recount, or if `remove` has stopped at a gap.
        if channel.first_seq < first_seq:
            remove_before(state, channel, first_seq, reader)


@applies(SetLimits)
def replace(state: State, operation: SetLimits, reader: LengthReader) -> Result:
    """Replace the channel's limits and enforce them. Raising a limit does not restore removed messages."""
    channel = state.channels_by_id.get(operation.channel_id)
    if channel is None:
        return refusals.UNKNOWN_CHANNEL
    if channel.limits.by_leader != operation.limits.by_leader:
        state.changes.limits.add(channel.channel_id)
    channel.limits = operation.limits
    state.changes.channels.add(channel.channel_id)
    enforce(state, channel, reader)
    return None


@applies(Expire)
def expire(state: State, operation: Expire, reader: LengthReader) -> Result:
    """Remove all messages below `first_seq`, which may empty the channel. Does nothing if they are already removed."""
    channel = state.channels_by_id.get(operation.channel_id)
    if channel is None:
        return refusals.UNKNOWN_CHANNEL
    if operation.first_seq > channel.last_seq + 1:
        return Refusal(f"messages below {operation.first_seq} expire, the channel ends with {channel.last_seq}")
    remove_before(state, channel, operation.first_seq, reader)
    return None


def remove_before(state: State, channel: Channel, first_seq: int, reader: LengthReader) -> None:
    """Remove the messages below `first_seq`, whether or not they are readable."""
    if channel.first_seq <= channel.last_seq < first_seq:
        # The channel becomes empty, so no sizes have to be read.
        channel.first_seq = first_seq
        state.changes.removed_bytes += channel.total_bytes
        channel.total_bytes = 0
        _record_trim(state, channel)
    while channel.first_seq < first_seq:
        remove(state, channel, first_seq - channel.first_seq, 0, first_seq - 1, reader)


def remove(
    state: State, channel: Channel, excess_count: int, excess_bytes: int, last: int, reader: LengthReader
) -> None:
    """Remove the oldest messages until at least `excess_count` messages and `excess_bytes` bytes are freed.

    It never removes a sequence above `last`, and returns early at either end of a gap of unreadable sizes.
    """
    recount = state.recounts.get(channel.channel_id)
    if recount is not None and recount.gaps:
        # Skip the first gap if the channel begins in it, and otherwise stop before it.
        gap = recount.gaps[0]
        if channel.first_seq in gap:
            channel.first_seq = min(gap.stop, last + 1)
        last = min(last, gap.start - 1)

    overhead = channel.limits.message_overhead
    bytes_before = channel.total_bytes
    while (excess_count > 0 or excess_bytes > 0) and channel.first_seq <= last:
        try:
            head = _head(channel, reader)
        except DamagedBlockError as error:
            gap = channel.gap_at(channel.first_seq, error.next_seq)
            state.recounts[channel.channel_id] = Recount(gap.stop, gaps=[gap])
            state.changes.recounts.add(channel.channel_id)
            break

        # Remove as many of the head's messages as the stricter limit requires.
        begin = channel.first_seq - head.first_seq
        available = min(head.last_seq, last) - channel.first_seq + 1
        needed_for_bytes = _count_to_free(head.ends, begin, excess_bytes, overhead, available)
        number = min(max(excess_count, needed_for_bytes), available)
        freed = head.ends[begin + number] - head.ends[begin]
        channel.first_seq += number
        channel.total_bytes -= freed
        excess_count -= number
        excess_bytes -= freed + overhead * number

        # Shortening the head copies it, so that waits until more than half of it describes removed messages.
        if 2 * (begin + number) > len(head.ends):
            head.first_seq = channel.first_seq
            head.ends = head.ends[begin + number :]
        if excess_count > available or excess_bytes > freed:  # otherwise the next block is probably the last
            excess_count, excess_bytes = _remove_blocks(channel, excess_count, excess_bytes, last)

    removed_bytes = bytes_before - channel.total_bytes
    state.changes.removed_bytes += removed_bytes
    if recount is not None:
        recount.measured_bytes -= removed_bytes
    _record_trim(state, channel)


def _remove_blocks(channel: Channel, excess_count: int, excess_bytes: int, last: int) -> tuple[int, int]:
    """Remove the whole blocks in memory that the channel has in excess of its limits. Return the remaining excess.

    The excess is a message count and a number of bytes. No sequence above `last` is removed. There can be very many
    such blocks, so the lengths of their individual messages are not read.
    """
    if channel.first_seq < channel.stored_end:  # the oldest message is not in memory
        return excess_count, excess_bytes

    overhead = channel.limits.message_overhead
    for recent in channel.tail:
        if recent.first_seq != channel.first_seq:
            continue
        number = recent.count
        size = block.message_bytes(recent.data)
        counted = size + overhead * number
        is_all_excess = number <= excess_count or counted <= excess_bytes
        if not is_all_excess or channel.first_seq + number - 1 > last:
            break
        channel.first_seq += number
        channel.total_bytes -= size
        excess_count -= number
        excess_bytes -= counted
    return excess_count, excess_bytes


def _count_to_free(ends: Sequence[int], begin: int, excess_bytes: int, overhead: int, available: int) -> int:
    """Return how many messages, starting at index `begin`, must be removed to free `excess_bytes`.

    `ends` is the running total of the message sizes, and each frees `overhead` bytes more than its size. The
    result exceeds `available` if removing that many messages is not enough.
    """
    if excess_bytes <= 0:
        return 0
    base = ends[begin]
    numbers = range(1, available + 1)
    return 1 + bisect_left(numbers, excess_bytes, key=lambda number: ends[begin + number] - base + overhead * number)


def lengths_at(channel: Channel, seq: int, reader: LengthReader) -> tuple[int, Sequence[int]]:
    """Return the first sequence and the message sizes of a block that contains `seq`, which may not be written yet."""
    in_tail = channel.tail.find(seq)
    if in_tail is not None:
        return in_tail.first_seq, block.lengths(in_tail.data)
    return reader.lengths_at(channel.channel_id, seq)


def _head(channel: Channel, reader: LengthReader) -> HeadLengths:
    """Return the cumulative sizes of the channel's oldest messages, and cache them in the channel."""
    head = channel.head
    if head is None or not head.first_seq <= channel.first_seq <= head.last_seq:
        return extend_head(channel, *lengths_at(channel, channel.first_seq, reader))
    return head


def extend_head(channel: Channel, seq: int, lengths: Sequence[int]) -> HeadLengths:
    """Add `lengths`, the sizes of the messages from `seq` on, to the channel's head, and return the head.

    The head has consecutive sizes that include the oldest message's. `lengths` is ignored if it would leave a hole.
    """
    head = channel.head
    first_seq = channel.first_seq
    if head is None or not head.first_seq <= first_seq <= head.last_seq:
        head = channel.head = HeadLengths(first_seq, first_seq - 1, array("q", [0]))

    if seq <= head.last_seq + 1:
        new_lengths = lengths[head.last_seq + 1 - seq :]
        previous_total = head.ends.pop()  # `accumulate` yields it again
        head.ends.fromlist(list(accumulate(new_lengths, initial=previous_total)))
        head.last_seq = head.first_seq + len(head.ends) - 2
    return head


def _record_trim(state: State, channel: Channel) -> None:
    """Update the tail, the unwritten changes and any recount after the channel's first sequence has risen."""
    state.tail.drop_before(channel.tail, channel.first_seq)
    state.changes.channels.add(channel.channel_id)
    state.changes.trimmed.add(channel.channel_id)
    if channel.channel_id in state.recounts:
        state.recounts[channel.channel_id].forget_before(channel.first_seq)
