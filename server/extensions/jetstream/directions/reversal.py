"""Changes the direction of copying, so that neither side receives its own messages back.

When a stream becomes the source, the mirror may have been behind. It writes the remaining messages if the stream still
ends with the channel's own. Otherwise a crossing begins (`crossing.py`), in which the source appends them. The binding
records the result, so this happens once.
"""

import logging
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, replace
from functools import partial

from server.broker.loading import read_loaded, until_loaded
from server.errors import ServerError
from server.extensions.jetstream.client import names
from server.extensions.jetstream.client.api import stream_info
from server.extensions.jetstream.client.reading import probe
from server.extensions.jetstream.client.streams import Info, channel_of
from server.extensions.jetstream.copying.lost_end import kept_to
from server.extensions.jetstream.copying.resume import ChannelView, restored_offset, resume
from server.extensions.jetstream.copying.runner import Shared
from server.extensions.jetstream.copying.stream_view import is_mirrored_from, state_of, stored_message, view_of
from server.extensions.jetstream.mirrors.after_source import past_copies
from server.extensions.jetstream.records.binding import Binding, binding_of, checkpoint_of, recreations_of
from server.extensions.jetstream.records.crossing import CROSSING_KEY, Crossing, begun, current_crossing, union
from server.extensions.jetstream.records.position import SourcePosition
from server.extensions.jetstream.records.status import BINDING_KEY
from store.entries.message import timestamp_ns
from store.entries.operations import SetExtensionState
from store.machine.state import Channel

logger = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class Reversal:
    """The change from mirror to source for one channel and stream. Its methods raise JetStreamError."""

    shared: Shared
    channel: Channel
    stream: str

    async def complete(self, info: Info, finish: Callable[[int, int], Awaitable[None]], *, is_first: bool) -> bool:
        """End the channel's former mirror, and return whether there was one.

        `finish(first, last)` mirrors the remaining messages. `is_first` means that the source has never run.
        """
        if (binding := await self._former_binding(info, is_first=is_first)) is None:
            return False
        last = self.channel.last_seq
        first, is_writable = await self._mirrored_end(info, binding)
        end, reason = first, "other messages follow the mirrored ones"
        if first <= last and is_writable:
            await self._commit(binding)
            try:
                await finish(first, last)
                end = last + 1
            except ServerError as error:
                binding = binding_of(self.channel) or binding
                reason = reason if binding.blocked_at else str(error)
                info = await stream_info(self.shared.jetstream, self.stream)
                end, _ = await self._mirrored_end(info, binding)
            else:
                binding = binding_of(self.channel) or binding

        binding = binding.ended(end, last)
        if end > last:
            await self._commit(binding)
            return True
        await self._begin(binding, begun(binding, ((end, last),), binding.in_stream(end)))
        logger.info(
            'Stream "%s" has become the source of channel "%s", and lacks %d of its messages, which are now appended: '
            "%s", self.stream, self.channel.name, last + 1 - end, reason,
        )  # fmt: skip
        return True

    async def check_end(self, info: Info, position: SourcePosition) -> None:
        """Begin a crossing for the mirrored messages after `position` that JetStream has lost since the reversal."""
        binding = binding_of(self.channel) or Binding()
        end = binding.mirrored_to(self.stream)
        if end is None or position.passed >= end or state_of(info).created_ns > position.newest_ns:
            return
        if await read_loaded(self.shared.port.shell, partial(self._was_recreated, binding)):
            return
        kept = await kept_to(self.shared.jetstream, info, end, max(position.newest_ns, self.channel.last_timestamp_ns))
        if kept >= end:
            return

        logger.warning('Stream "%s" has lost the mirrored messages %d to %d', self.stream, kept + 1, end)
        first, last = max(binding.in_channel(kept + 1), binding.start), binding.reversed_at - 1
        if kept + 1 < binding.in_stream(first):  # these had an earlier offset, so their channel sequences are unknown
            binding = binding.with_loss(kept + 1, binding.in_stream(first - 1))
        if first > last:
            await self._commit(binding)
            return

        owed, stream_first = union([(first, last)]), kept + 1
        if earlier := current_crossing(self.channel, self.stream):  # its copies followed the lost messages
            binding = earlier.with_owed(binding)
            owed = union(owed, earlier.owed)
            stream_first = min(stream_first, earlier.stream_first)
        binding = binding.ended(first, last)
        await self._begin(binding, begun(binding, owed, stream_first))

    def _was_recreated(self, binding: Binding) -> bool:
        """Return whether the source has found a stream that is newer than the last mirrored message (O1330).

        That stream has not lost the mirrored messages, and its consumers must not receive them a second time.
        """
        created_ns = recreations_of(self.channel.extension_state, self.stream).created_ns
        last = stored_message(self.shared.port.store, self.channel, binding.reversed_at - 1)
        return 0 < timestamp_ns(last) < created_ns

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
        if binding.is_new:
            binding = replace(binding, offset=await self._first_offset(info), is_new=False)
        return await past_copies(self.shared.jetstream, info, channel, binding)

    async def _first_offset(self, info: Info) -> int:
        """Return the offset of a channel whose binding says that it has mirrored nothing.

        A deleted channel's mirror then wrote all mirrored messages, unless the binding is from an earlier backup.
        """
        port = self.shared.port
        channel = ChannelView(self.channel.last_seq, self._timestamp_of, 0, restored_ns=port.state.restored_ns)
        stream = view_of(self.shared, info, self.channel, Binding())
        offset = await until_loaded(port.shell, partial(restored_offset, stream, channel))
        return await kept_to(self.shared.jetstream, info, state_of(info).last, 0) if offset is None else offset

    def _timestamp_of(self, seq: int) -> int:
        return timestamp_ns(stored_message(self.shared.port.store, self.channel, seq))

    async def _is_own(self, info: Info, *, was_mirrored: bool) -> bool:
        """Return whether the stream is the channel's mirror stream, although no binding names it."""
        if state_of(info).owner not in ("", self.shared.port.options.cluster_id):
            return False
        if owner := channel_of(info["config"]):
            return owner == self.channel.name
        if was_mirrored and self.stream in names.candidates(self.channel.name):
            return True
        oldest = await probe(self.shared.jetstream, self.stream, 1)
        is_own = partial(is_mirrored_from, self.shared.port.store, self.channel, self.stream, needs_binding=False)
        return oldest is not None and await read_loaded(self.shared.port.shell, partial(is_own, oldest))

    async def _mirrored_end(self, info: Info, binding: Binding) -> tuple[int, bool]:
        """Return the first channel sequence after the mirrored ones, and whether the stream has nothing after those."""
        stream = view_of(self.shared, info, self.channel, binding)
        saved = checkpoint_of(self.channel.extension_state)
        last, backup_ns = self.channel.last_seq, self.shared.port.state.restored_ns
        is_known = saved.HasField("confirmed") or (binding_of(self.channel) or binding).is_new
        written = saved.confirmed if is_known else last  # a removed message may be an application's
        channel = ChannelView(last, self._timestamp_of, written, 0, saved.floors.items(), backup_ns)
        resumed = await until_loaded(self.shared.port.shell, partial(resume, binding, stream, channel))
        end = resumed.blocked_at or resumed.in_channel(stream.last_seq + 1)
        is_writable = not resumed.blocked_at and resumed.offset == binding.offset
        return max(end, binding.start, binding.in_channel(binding.origin)), is_writable

    async def _commit(self, binding: Binding) -> None:
        if binding != binding_of(self.channel):
            await self.shared.record(self.channel.channel_id, BINDING_KEY, binding.encode())

    async def _begin(self, binding: Binding, crossing: Crossing) -> None:
        """Commit the reversed binding and its crossing in one log entry."""
        self.shared.port.propose(SetExtensionState(self.channel.channel_id, CROSSING_KEY, crossing.encode()))
        await self.shared.record(self.channel.channel_id, BINDING_KEY, binding.encode())
