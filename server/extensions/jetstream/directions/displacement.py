"""Finds the messages that a mirror of 0.16.0 lost to another publisher.

That release had many writes in flight. If another publisher took a sequence, JetStream rejected the mirror's message,
which was then *displaced*, but accepted those that followed. The binding records only a loss, so the stream must show
which of its losses are of this kind.
"""

from contextlib import aclosing

from server.extensions.jetstream.client.api import JetStream
from server.extensions.jetstream.client.reading import read_batches
from server.extensions.jetstream.copying.frames import stamp_of
from server.extensions.jetstream.records.binding import Binding, binding_of
from server.extensions.jetstream.records.position import position_in
from store.machine.state import Channel


async def displacement_refusal(jetstream: JetStream, channel: Channel) -> str:
    """Return the refusal of a move that would make the loss of displaced messages final (O1387), or ""."""
    if not (count := await count_displaced(jetstream, channel)):
        return ""
    return (
        f"under release 0.16.0, another publisher took the place of {count} of the channel's messages in the stream, so"
        " each side lacks as many of the other's (see `stan-admin jetstream status`): pass --accept-loss to give them"
        " up"
    )


async def count_displaced(jetstream: JetStream, channel: Channel) -> int:
    """Count the listed losses in whose place the stream has an unread message. Raises JetStreamError."""
    binding = binding_of(channel) or Binding()
    losses = binding.losses.before(binding.in_stream(binding.blocked_at)) if binding.blocked_at else binding.losses
    floor = max(position_in(channel.extension_state, binding.stream).passed + 1, binding.in_stream(binding.start))
    count = 0
    for first, last in losses.ranges:
        if last < floor:
            continue
        async with aclosing(read_batches(jetstream, binding.stream, max(first, floor))) as batches:
            async for messages in batches:
                count += sum(one.sequence <= last and stamp_of(one.headers).sequence is None for one in messages)
                if messages[-1].sequence >= last:
                    break
    return count
