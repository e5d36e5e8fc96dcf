"""Lets a mirror continue in the stream that was its channel's source, after the messages that the source copied."""

from dataclasses import replace

from server.extensions.jetstream import stream_search
from server.extensions.jetstream.api import JetStream
from server.extensions.jetstream.binding import Binding
from server.extensions.jetstream.position import NO_ANCHOR, POSITION_KEY, Position, decode, is_renumbered
from server.extensions.jetstream.streams import Info
from store.machine.state import Channel


def source_position(channel: Channel, stream: str) -> Position | None:
    """Return the channel's position in `stream`, if that stream was its last source."""
    record = channel.extension_state.get(POSITION_KEY)
    return position if record and (position := decode(record)).stream == stream else None


def reopened(binding: Binding, channel: Channel) -> Binding:
    """Return the binding of a starting mirror, which can still write the messages after the source's last copy."""
    position = source_position(channel, binding.stream)
    copied_to = 0 if position is None else position.copied_to
    return replace(binding, reversed_at=0, unmirrored=tuple(one for one in binding.unmirrored if one[1] <= copied_to))


async def past_copies(jetstream: JetStream, info: Info, channel: Channel, binding: Binding) -> Binding:
    """Return `binding` with an offset that skips what a source has copied since the mirror last ran.

    If the stream has lost those messages, they are not skipped. Raises JetStreamError.
    """
    stream = info["config"]["name"]
    position = source_position(channel, stream)
    if position is None or position.copied_to <= binding.copied_to:
        return binding
    binding, state = replace(binding, copied_to=position.copied_to), stream_search.state_of(info)
    found = await stream_search.anchor_in(jetstream, stream, state, position.anchor)
    if is_renumbered(position, state, NO_ANCHOR if found == position.anchor else found):
        return binding
    offset, start = position.passed - position.copied_to, position.copied_to + 1
    origin = min(binding.origin, position.passed + 1)
    return replace(binding, stream=stream, offset=offset, start=start, origin=origin, is_new=False, blocked_at=0)


def foreign_message_error(channel: Channel, stream: str, seq: int) -> str:
    """Return the error of a mirror whose stream ends with another publisher's message, `seq`."""
    remove = f"remove the message (nats stream rmm {stream} {seq}), and mirroring will continue after it"
    remedy = f"Stop that publisher and {remove}"
    if source_position(channel, stream) is not None:
        remedy = (
            f'Stop that publisher, run the source "{channel.name}={stream}" until its lag is 0, and then mirror again. '
            f"Only if nobody needs it, {remove}"
        )
    return f"stream message {seq} does not match the channel: another publisher wrote it. {remedy}"
