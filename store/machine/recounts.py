"""Measures a channel again after a removal has met unreadable sizes (O960). Pure, except that it reads old blocks.

A removal by sequence or count is the same on every node, but leaves this node's `total_bytes` too high. `max_bytes`
would then remove messages that the other nodes keep. During a recount it counts only the messages that have been
measured, so this node keeps at least what the others do. Which messages fit in `max_bytes` depends only on the newest
ones, so the nodes agree again once the unreadable messages are repaired or removed.

No entry's result depends on a channel's first sequence or size, so the steps can run at any time between entries.
"""

from typing import Final

from store.errors import DamagedBlockError
from store.machine import limits
from store.machine.reading import LengthReader
from store.machine.state import Channel, Recount, State

STEP_BYTES: Final = 2 * 1024 * 1024
STEP_BLOCKS: Final = 128


def step(state: State, channel: Channel, reader: LengthReader, measurer: LengthReader) -> bool:
    """Advance the channel's recount, and return whether a further step has messages to measure.

    `measurer` reads those messages' sizes. If it raises NotLoadedError, the step can be repeated. `reader` waits for
    the disk, and is used for removals and to retry the first *gap*, a range of messages whose sizes were unreadable.
    """
    channel_id = channel.channel_id
    gaps = state.recounts[channel_id].gaps
    if gaps and _is_readable(channel, gaps[0].start, reader):
        # The gap has become readable, so measure the channel from its start.
        state.recounts[channel_id] = Recount(channel.first_seq)
    _measure(channel, state.recounts[channel_id], measurer)

    # Enforce the size limit. The recount is looked up each time, because a removal that meets damage replaces it.
    while channel.limits.max_bytes and channel.count > 1:
        excess_bytes = _least_counted_bytes(channel, state.recounts[channel_id]) - channel.limits.max_bytes
        if excess_bytes <= 0:
            break
        limits.remove(state, channel, 0, excess_bytes, channel.last_seq - 1, reader)

    recount = state.recounts[channel_id]
    if recount.next_seq > channel.last_seq and not recount.gaps:
        channel.total_bytes = recount.measured_bytes
        del state.recounts[channel_id]
        state.changes.channels.add(channel_id)
        state.changes.recounts.add(channel_id)
    return recount.next_seq <= channel.last_seq


def _is_readable(channel: Channel, seq: int, reader: LengthReader) -> bool:
    try:
        limits.lengths_at(channel, seq, reader)
    except DamagedBlockError:
        return False
    return True


def _measure(channel: Channel, recount: Recount, reader: LengthReader) -> None:
    """Add the sizes of the next messages to `recount`, up to the limits of one step, and record unreadable ones."""
    enough_bytes = recount.measured_bytes + STEP_BYTES
    for _ in range(STEP_BLOCKS):
        seq = recount.next_seq
        if seq > channel.last_seq or recount.measured_bytes >= enough_bytes:
            return
        try:
            first_seq, lengths = limits.lengths_at(channel, seq, reader)
        except DamagedBlockError as error:
            gap = channel.gap_at(seq, error.next_seq)
            recount.gaps.append(gap)
            recount.next_seq = gap.stop
        else:
            recount.measured_bytes += sum(lengths[seq - first_seq :])
            recount.next_seq = first_seq + len(lengths)


def _least_counted_bytes(channel: Channel, recount: Recount) -> int:
    """Return a lower bound on the size that `max_bytes` limits, which counts only the measured messages."""
    count = recount.next_seq - channel.first_seq - sum(map(len, recount.gaps))
    return recount.measured_bytes + channel.limits.message_overhead * count
