"""Finds the position at which the missing consumer of a moved durable is recreated (O1289).

That is the stream sequence in the durable's mark, whatever the channel has removed since. But JetStream reuses
sequences after it has lost the end of a stream, so neither that sequence nor the durable's acks may hide a message that
has taken the place of another.
"""

from functools import partial

from server.extensions.durable_position import DurablePosition
from server.extensions.jetstream.client.api import JetStream
from server.extensions.jetstream.client.reading import StreamMessage
from server.extensions.jetstream.copying.frames import stamp_of
from server.extensions.jetstream.copying.stream_view import find_boundary
from server.extensions.jetstream.records.crossed_positions import acks_outside
from server.extensions.jetstream.records.crossing import Crossing
from server.extensions.jetstream.records.position import NO_ANCHOR, StreamState
from store.entries.operations import MoveMark


async def first_reused(jetstream: JetStream, mark: MoveMark, state: StreamState) -> int:
    """Return the first stream sequence that may not mean what it meant at the move. Raises JetStreamError."""
    last_old, first_new = await find_boundary(jetstream, mark.stream, state, partial(is_unchanged, mark))
    reused = state.last + 1 if first_new == NO_ANCHOR else first_new[0]
    if last_old == NO_ANCHOR and reused < mark.stream_seq:
        return 1  # the messages that the stream has removed may have been new ones too
    return reused


def is_unchanged(mark: MoveMark, message: StreamMessage) -> bool:
    """Return whether a message was stored before the move, or was mirrored again to the same sequence."""
    if message.timestamp_ns <= mark.stream_time_ns:
        return True
    return stamp_of(message.headers).sequence == mark.in_channel(message.sequence)


def recreated_position(
    mark: MoveMark, durable: DurablePosition, reused: int, crossing: Crossing | None
) -> DurablePosition:
    """Return the consumer's position, given the durable's in the channel and the first reused stream sequence."""
    start = min(mark.stream_seq, reused)
    acked = tuple(
        (first, min(last, reused - 1)) for first, last in durable.shifted(mark.offset).acked if first < reused
    )
    if crossing is not None:
        acked = acks_outside(crossing, acked)
    return DurablePosition(start, acked).starting_at(start)
