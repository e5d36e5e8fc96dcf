"""Adjusts a binding so that a mirror continues after the messages that a source has copied to its channel."""

from dataclasses import replace

from server.extensions.jetstream.client.api import JetStream
from server.extensions.jetstream.client.streams import Info
from server.extensions.jetstream.copying import stream_view
from server.extensions.jetstream.copying.lost_end import kept_to
from server.extensions.jetstream.copying.stream_view import state_of
from server.extensions.jetstream.records.binding import Binding
from server.extensions.jetstream.records.crossing import crossing_of, with_losses_unmirrored
from server.extensions.jetstream.records.position import position_in
from store.machine.state import Channel


def reopened(binding: Binding, channel: Channel) -> Binding:
    """Return `binding` switched back to mirroring. Unmirrored ranges that can still be written are no longer losses."""
    copied_to = position_in(channel.extension_state, binding.stream).copied_to
    unmirrored = tuple(span for span in binding.unmirrored if span[1] <= copied_to)
    return replace(binding, reversed_at=0, unmirrored=unmirrored)


async def past_copies(jetstream: JetStream, info: Info, channel: Channel, binding: Binding) -> Binding:
    """Return `binding` with an offset that skips what a source has copied since the mirror last ran.

    If the stream was recreated, those messages are not skipped. Raises JetStreamError.
    """
    stream = info["config"]["name"]
    position = position_in(channel.extension_state, stream)
    if position.copied_to <= binding.copied_to:
        return binding
    crossing, copied_before = crossing_of(channel), binding.copied_to
    binding, state = replace(binding, copied_to=position.copied_to), state_of(info)
    has_newer = max(state.created_ns, state.last_ns) > position.newest_ns
    if has_newer and await stream_view.has_reused_sequences(jetstream, position, state):
        if state.created_ns > position.newest_ns:
            return binding
        kept = await kept_to(jetstream, info, position.passed, position.newest_ns)
        if crossing and crossing.channel_last > copied_before and kept < crossing.stream_last:
            binding = crossing.with_owed(binding)  # JetStream has lost appended copies, which no mirror writes again
        if binding.stream == stream:
            binding = _with_lost_end(binding, kept, min(position.passed, binding.in_stream(position.copied_to)))
        position = replace(position, passed=kept)
    offset, start = position.passed - position.copied_to, position.copied_to + 1
    origin = min(binding.origin, position.passed + 1)
    binding = replace(binding, offset=offset, start=start, origin=origin, blocked_at=0)
    return replace(binding, stream=stream, is_new=False)


def _with_lost_end(binding: Binding, kept: int, end: int) -> Binding:
    """Return `binding` with the stream sequences after `kept`, up to `end`, as losses (O738).

    They can include mirrored messages, which a mirror that continues after the source's copies does not write again.
    """
    first = max(kept + 1, binding.in_stream(binding.start))
    if first > end:
        return binding
    return with_losses_unmirrored(binding.with_loss(first, end), first)
