"""Ends a channel's mirror when its stream becomes the channel's source.

The mirror may have been behind. It writes the remaining messages if the stream still ends with the channel's own, and
otherwise they are reported. The binding records the result, so this happens once for each change of direction.
"""

import logging
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, replace
from functools import partial

from server.broker.loading import read_loaded, until_loaded
from server.errors import ServerError
from server.extensions.jetstream import names, stream_search
from server.extensions.jetstream.after_source import past_copies
from server.extensions.jetstream.api import JetStream, JetStreamError, stream_info
from server.extensions.jetstream.binding import BINDING_KEY, Binding, binding_of
from server.extensions.jetstream.frames import mark_of
from server.extensions.jetstream.mirror import Mirror
from server.extensions.jetstream.mirrored import is_mirrored_from
from server.extensions.jetstream.reading import probe
from server.extensions.jetstream.resume import ChannelView, resume
from server.extensions.jetstream.status import SHOWN_RANGES_MAX
from server.extensions.jetstream.stream_view import stored_message, view_of
from server.extensions.jetstream.streams import Info, owner_of
from server.extensions.port import BrokerPort
from store.entries.message import timestamp_ns
from store.entries.operations import SetExtensionState
from store.machine.state import Channel, Refusal

logger = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class Reversal:
    """The change from mirror to source for one channel and stream. Its methods raise JetStreamError."""

    port: BrokerPort
    jetstream: JetStream
    channel: Channel
    stream: str
    new_mirror: Callable[[Channel, str], Mirror]

    async def complete(self, info: Info, keep_place: Callable[[], Awaitable[None]], *, is_first: bool) -> bool:
        """End the mirror, and return whether there was one. `is_first` means that the source has no position yet.

        `keep_place` commits the source's position before the mirror writes, because applications may publish between
        the mirror's messages, and a search for the last of those would skip theirs.
        """
        if (binding := await self._former_binding(info, is_first=is_first)) is None:
            return False
        has_level = not self.port.claim_level(SetExtensionState.level)
        last = self.channel.last_seq
        first, is_writable = await self._mirrored_end(info, binding)
        end, reason = first, "other messages follow the mirrored ones"
        if first <= last and is_writable and has_level:
            await self._commit(binding)
            await keep_place()
            try:
                await self.new_mirror(self.channel, self.stream).run_until(last)
            except ServerError as error:
                reason = reason if (binding_of(self.channel) or binding).blocked_at else str(error)
            binding = binding_of(self.channel) or binding
            end, _ = await self._mirrored_end(await stream_info(self.jetstream, self.stream), binding)
        offset = binding.offset
        missing = [(max(low - offset, first), min(high - offset, end - 1)) for low, high in binding.losses.ranges]
        missing = [(low, high) for low, high in (*missing, (end, last)) if low <= high]
        if end <= last:
            logger.warning(
                'Stream "%s" is missing messages %d to %d of channel "%s", which were not mirrored before the stream '
                "became its source: %s. If the stream's consumers need them, read them from the channel and publish "
                "them to the stream, from which the channel will receive them again",
                self.stream, end, last, self.channel.name, reason,
            )  # fmt: skip
        if has_level:
            unmirrored = (*binding.unmirrored, *missing)[-SHOWN_RANGES_MAX:]
            await self._commit(replace(binding, reversed_at=end, unmirrored=unmirrored))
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
            state = stream_search.state_of(info)
            (last_old, _), _ = await stream_search.find_boundary(
                self.jetstream, stream, state, lambda one: mark_of(one.headers).sequence is not None
            )
            binding = replace(binding, offset=max(last_old, state.removed_to), is_new=False)
        return await past_copies(self.jetstream, info, channel, binding)

    async def _is_own(self, info: Info, *, was_mirrored: bool) -> bool:
        """Return whether the stream is the channel's mirror stream, although no binding names it."""
        if owner := owner_of(info["config"]):
            return owner == self.channel.name
        if was_mirrored and self.stream in names.candidates(self.channel.name):
            return True
        oldest = await probe(self.jetstream, self.stream, 1)
        return oldest is not None and await read_loaded(
            self.port.shell,
            partial(is_mirrored_from, self.port.store, self.channel, self.stream, oldest, has_copied=False),
        )

    async def _mirrored_end(self, info: Info, binding: Binding) -> tuple[int, bool]:
        """Return the first channel sequence after the mirrored ones, and whether the stream has nothing after those."""
        message = partial(stored_message, self.port.store, self.channel)
        stream = view_of(
            self.jetstream, info, self.port.shell.wall_ns(), lambda seq: len(message(seq - binding.offset))
        )
        last = self.channel.last_seq
        channel = ChannelView(last, lambda seq: timestamp_ns(message(seq)), last)
        found = await until_loaded(self.port.shell, partial(resume, binding, stream, channel))
        end = found.blocked_at or stream.last_seq + 1 - found.offset
        is_writable = not found.blocked_at and found.offset == binding.offset
        return max(end, binding.start, binding.origin - binding.offset), is_writable

    async def _commit(self, binding: Binding) -> None:
        if binding != binding_of(self.channel):
            result = await self.port.commit(SetExtensionState(self.channel.channel_id, BINDING_KEY, binding.encode()))
            if isinstance(result, Refusal):
                raise JetStreamError(f"cannot record the mirror's state: {result.text}")
