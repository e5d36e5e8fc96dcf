"""Translates positions between a channel and its stream where a crossing has ordered them differently (O1342). Pure.

No offset applies to the crossed section, so a position in it is moved to the section's start. That can repeat messages,
but skips none. `mirror` has the offset from before the crossing.
"""

from server.extensions.jetstream.records.crossing import Crossing, crossing_of
from server.protocol.bridge_status import Ranges
from store.entries.stream_offset import HasOffset
from store.machine.state import Channel


def crossing_with(channel: Channel, stream: str) -> Crossing | None:
    crossing = crossing_of(channel)
    return crossing if crossing is not None and crossing.stream == stream else None


def consumer_start(crossing: Crossing, first: int, mirror: HasOffset) -> int:
    """Return the lowest stream sequence that a durable needs whose backlog includes part of the crossed section."""
    return min(crossing.stream_first, mirror.in_stream(first))


def passed_in_channel(crossing: Crossing, floor: int, mirror: HasOffset) -> int | None:
    """Return the channel sequence below which a consumer has passed everything, given that sequence in the stream.

    The result is None if the consumer has left the crossed section, so that the present offset applies.
    """
    if not crossing.is_open and floor > crossing.stream_last:
        return None
    return mirror.in_channel(min(floor, crossing.stream_first))


def acks_outside(crossing: Crossing, acked: Ranges) -> Ranges:
    """Return the parts of the stream sequences `acked` that are not in the crossed section."""
    before = ((first, min(last, crossing.stream_first - 1)) for first, last in acked)
    after = ((max(first, crossing.stream_last + 1), last) for first, last in acked)
    return tuple((first, last) for first, last in (*before, *after) if first <= last)
