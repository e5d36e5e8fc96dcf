"""Finds the stream sequences that another publisher took between two of a mirror's messages.

JetStream rejects the mirror's message for such a sequence, which is then *displaced*, but accepts those that follow.
The stream lacks the displaced message, and the channel lacks the other publisher's. The binding records only a loss, so
the stream must show which of its losses are of this kind.
"""

from contextlib import aclosing

from server.extensions.jetstream.api import JetStream
from server.extensions.jetstream.binding import Binding
from server.extensions.jetstream.crossing import union
from server.extensions.jetstream.frames import IN_FLIGHT_MAX, stamp_of
from server.extensions.jetstream.position import position_in
from server.extensions.jetstream.reading import read_batches
from server.extensions.jetstream.status import count_of
from store.machine.state import Channel


async def displaced_in(jetstream: JetStream, channel: Channel, binding: Binding) -> list[tuple[int, int]]:
    """Return the ranges of taken stream sequences that no source has passed yet. Raises JetStreamError."""
    losses = binding.losses.before(binding.blocked_at + binding.offset) if binding.blocked_at else binding.losses
    if not losses.ranges:
        return []
    floor = max(position_in(channel.extension_state, binding.stream).passed + 1, binding.start + binding.offset)
    taken: list[int] = []
    for first, last in losses.ranges:
        taken += await _foreign(jetstream, binding.stream, max(first, floor), last)

    # Only the latest ranges are listed. A busy publisher displaces more, at most one send window apart.
    unlisted, last = losses.count - count_of(losses.ranges), losses.ranges[0][0] - 1
    while unlisted > 0:
        earlier = await _foreign(jetstream, binding.stream, max(last + 1 - IN_FLIGHT_MAX, floor), last)
        if not earlier:
            break
        taken += earlier
        unlisted -= len(earlier)
        last = earlier[0] - 1
    return list(union((seq, seq) for seq in taken))


async def _foreign(jetstream: JetStream, stream: str, first: int, last: int) -> list[int]:
    """Return the sequences from `first` to `last` whose messages no mirror wrote."""
    found: list[int] = []
    if first <= last:
        async with aclosing(read_batches(jetstream, stream, first)) as batches:
            async for messages in batches:
                within = (one for one in messages if one.sequence <= last)
                found += (one.sequence for one in within if stamp_of(one.headers).sequence is None)
                if messages[-1].sequence >= last:
                    break
    return found
