"""Changes the direction of copying, so that neither side receives its own messages back.

When a stream becomes the source, the mirror may have been behind. It writes the remaining messages if the stream still
ends with the channel's own, and otherwise they are reported. The binding records the result, so this happens once.
When the stream becomes the mirror again, the mirror continues after the messages that the source has copied.
"""

import logging
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, replace
from functools import partial

from server.broker.loading import read_loaded, until_loaded
from server.errors import ServerError
from server.extensions.jetstream import names
from server.extensions.jetstream.api import JetStream, stream_info
from server.extensions.jetstream.binding import BINDING_KEY, Binding, binding_of, checkpoint_of
from server.extensions.jetstream.frames import mark_of
from server.extensions.jetstream.position import Position, position_in
from server.extensions.jetstream.reading import StreamMessage, probe
from server.extensions.jetstream.resume import ChannelView, resume
from server.extensions.jetstream.runner import Shared
from server.extensions.jetstream.status import SHOWN_RANGES_MAX
from server.extensions.jetstream.stream_view import (
    find_boundary,
    has_reused_sequences,
    state_of,
    stored_message,
    view_of,
)
from server.extensions.jetstream.streams import Info, channel_of
from store.entries.message import timestamp_ns
from store.machine.state import Channel
from store.store import Store

logger = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class Reversal:
    """The change from mirror to source for one channel and stream. Its methods raise JetStreamError."""

    shared: Shared
    channel: Channel
    stream: str

    async def complete(self, info: Info, finish: Callable[[int], Awaitable[None]], *, is_first: bool) -> bool:
        """End the mirror, and return whether there was one. `is_first` means that the source has no position yet.

        `finish` writes the channel's messages up to a sequence.
        """
        if (binding := await self._former_binding(info, is_first=is_first)) is None:
            return False
        last = self.channel.last_seq
        first, is_writable = await self._mirrored_end(info, binding)
        end, reason = first, "other messages follow the mirrored ones"
        if first <= last and is_writable:
            await self._commit(binding)
            try:
                await finish(last)
            except ServerError as error:
                reason = reason if (binding_of(self.channel) or binding).blocked_at else str(error)
            binding = binding_of(self.channel) or binding
            end, _ = await self._mirrored_end(await stream_info(self.shared.jetstream, self.stream), binding)
        if end <= last:
            logger.warning(
                'Stream "%s" is missing messages %d to %d of channel "%s", which were not mirrored before the stream '
                "became its source: %s. If the stream's consumers need them, read them from the channel and publish "
                "them to the stream, from which the channel will receive them again",
                self.stream, end, last, self.channel.name, reason,
            )  # fmt: skip
            binding = replace(binding, unmirrored=(*binding.unmirrored, (end, last))[-SHOWN_RANGES_MAX:])
        await self._commit(replace(binding, reversed_at=end, losses=binding.losses.before(end + binding.offset)))
        return True

    async def _former_binding(self, info: Info, *, is_first: bool) -> Binding | None:
        """Return the binding of a mirror that wrote, or was about to write, to the stream and has not been ended."""
        channel, stream, binding = self.channel, self.stream, binding_of(self.channel)
        if binding is not None and (binding.reversed_at or binding.stream not in ("", stream)):
            return None
        if binding is None and not (is_first and channel.last_seq):  # a mirror below feature level 4 leaves none
            return None
        if binding is None or not binding.stream:
            if not await self._is_own(info, was_mirrored=binding is not None):
                return None
            binding = replace(binding or Binding(origin=channel.first_seq), stream=stream)
        if binding.is_new:  # so a deleted channel's mirror wrote all mirrored messages
            state = state_of(info)
            (last_old, _), _ = await find_boundary(
                self.shared.jetstream, stream, state, lambda one: mark_of(one.headers).sequence is not None
            )
            binding = replace(binding, offset=max(last_old, state.removed_to), is_new=False)
        return await past_copies(self.shared.jetstream, info, channel, binding)

    async def _is_own(self, info: Info, *, was_mirrored: bool) -> bool:
        """Return whether the stream is the channel's mirror stream, although no binding names it."""
        if state_of(info).owner not in ("", self.shared.port.options.cluster_id):
            return False
        if owner := channel_of(info["config"]):
            return owner == self.channel.name
        if was_mirrored and self.stream in names.candidates(self.channel.name):
            return True
        oldest = await probe(self.shared.jetstream, self.stream, 1)
        return oldest is not None and await read_loaded(
            self.shared.port.shell,
            partial(is_mirrored_from, self.shared.port.store, self.channel, self.stream, oldest, needs_binding=False),
        )

    async def _mirrored_end(self, info: Info, binding: Binding) -> tuple[int, bool]:
        """Return the first channel sequence after the mirrored ones, and whether the stream has nothing after those."""
        message = partial(stored_message, self.shared.port.store, self.channel)
        stream = view_of(self.shared, info, self.channel, binding.offset)
        last, floors = self.channel.last_seq, checkpoint_of(self.channel).floors.items()
        channel = ChannelView(last, lambda seq: timestamp_ns(message(seq)), last, 0, floors)
        found = await until_loaded(self.shared.port.shell, partial(resume, binding, stream, channel))
        end = found.blocked_at or stream.last_seq + 1 - found.offset
        is_writable = not found.blocked_at and found.offset == binding.offset
        return max(end, binding.start, binding.origin - binding.offset), is_writable

    async def _commit(self, binding: Binding) -> None:
        if binding != binding_of(self.channel):
            await self.shared.record(self.channel.channel_id, BINDING_KEY, binding.encode())


def is_mirrored_from(
    store: Store, channel: Channel, stream: str, message: StreamMessage, *, needs_binding: bool
) -> bool:
    """Return whether a mirror of `channel`, or of a deleted channel of that name, wrote `message` to `stream`.

    A mirror of another channel or cluster writes the same headers. With `needs_binding`, only the channel's binding
    can show that it was mirrored to the stream.
    """
    if b"Stan-Sequence" not in message.headers or (mark := mark_of(message.headers)).sequence is None:
        return False
    binding = binding_of(channel)
    offset, is_bound = 0, False  # a mirror that ran below feature level 4 left no binding, and had no offset
    if binding is not None and binding.stream == stream:
        offset, is_bound = binding.offset, True
        if message.sequence < binding.start + offset:
            return True
    if (
        (needs_binding and not is_bound)
        or mark.sequence + offset != message.sequence
        or mark.sequence > channel.last_seq
    ):
        return False
    if mark.timestamp_ns and (stored := stored_message(store, channel, mark.sequence)):
        return timestamp_ns(stored) == mark.timestamp_ns
    if is_bound and binding is not None and 0 < binding.reversed_at <= mark.sequence:
        return False  # the channel was restored, and has reused the sequence
    return is_bound or message.subject.endswith(channel.name.encode())


def reopened(binding: Binding, channel: Channel) -> Binding:
    """Return the binding of a starting mirror, which can still write the messages after the source's last copy."""
    copied_to = position_in(channel.extension_state, binding.stream).copied_to
    return replace(binding, reversed_at=0, unmirrored=tuple(one for one in binding.unmirrored if one[1] <= copied_to))


async def past_copies(jetstream: JetStream, info: Info, channel: Channel, binding: Binding) -> Binding:
    """Return `binding` with an offset that skips what a source has copied since the mirror last ran.

    If the stream has lost those messages, they are not skipped. Raises JetStreamError.
    """
    stream = info["config"]["name"]
    position = position_in(channel.extension_state, stream)
    if position.copied_to <= binding.copied_to:
        return binding
    binding = replace(binding, copied_to=position.copied_to)
    if await has_reused_sequences(jetstream, position, state_of(info)):
        return binding
    offset, start = position.passed - position.copied_to, position.copied_to + 1
    origin = min(binding.origin, position.passed + 1)
    return replace(binding, stream=stream, offset=offset, start=start, origin=origin, is_new=False, blocked_at=0)


def foreign_message_error(channel: Channel, stream: str, seq: int) -> str:
    """Return the error of a mirror whose stream ends with another publisher's message, `seq`."""
    remove = f"remove the message (nats stream rmm {stream} {seq}), and mirroring will continue after it"
    remedy = f"Stop that publisher and {remove}"
    if position_in(channel.extension_state, stream) != Position(stream):
        remedy = (
            f'Stop that publisher, run the source "{channel.name}={stream}" until its lag is 0, and then mirror again. '
            f"Only if nobody needs it, {remove}"
        )
    return f"stream message {seq} does not match the channel: another publisher wrote it. {remedy}"
