"""Turns a mirrored channel into a sourced one: ends the mirror, and runs the exchange of a crossing.

The source knows it only as its `Changeover`, which it calls at each check and for each batch.
"""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import NamedTuple

from server.broker.loading import read_loaded
from server.errors import RequestError, ServerError
from server.extensions.jetstream.client import streams
from server.extensions.jetstream.client.api import JetStreamError, stream_info
from server.extensions.jetstream.client.reading import ConsumerLostError, ConsumerReader, StreamMessage
from server.extensions.jetstream.client.stream_limits import RESERVATION_REFUSED
from server.extensions.jetstream.client.streams import Info
from server.extensions.jetstream.copying import stream_view
from server.extensions.jetstream.copying.lost_end import checked
from server.extensions.jetstream.copying.runner import Shared
from server.extensions.jetstream.directions.appending import StreamAppender, is_appended
from server.extensions.jetstream.directions.crossing_room import append_room, capacity_of, count_limit
from server.extensions.jetstream.directions.reversal import Reversal
from server.extensions.jetstream.mirrors.mirror import Mirror
from server.extensions.jetstream.records.binding import REMAINS_KEY, remains_of
from server.extensions.jetstream.records.crossing import current_crossing
from server.extensions.jetstream.records.position import SourcePosition
from server.extensions.jetstream.sources.source import Source
from store.errors import CorruptionError
from store.machine.extension_state import values_of
from store.machine.state import Channel


class _Room(NamedTuple):
    """What a source may add to its channel while that still owes messages to the stream."""

    messages: float
    size: float
    must_copy: bool = False
    """Whether the next message is copied even without room, because nothing can be appended before that."""


class DirectionChange:
    """The `Changeover` of one source, where its methods are described. They raise ServerError."""

    def __init__(self, shared: Shared, new_mirror: Callable[[Channel, str], Mirror], source: Source) -> None:
        self._shared = shared
        self._port = shared.port
        self._new_mirror = new_mirror
        self._source = source
        self._stream = source.stream
        self._appender: StreamAppender | None = None
        """The appender of the crossing that the source's last check has found open, until that is finished."""
        self._has_append_failed = False
        """Whether the last failure was that of an append, which leaves the consumer and the position valid."""

    def is_mirrored(self, position: SourcePosition, message: StreamMessage) -> bool:
        assert self._source.seen is not None
        if (channel := self._source.channel) is None:
            return False
        is_strict = position.highest > 0 or self._source.seen.owner not in ("", self._port.options.cluster_id)
        return stream_view.is_mirrored_from(self._port.store, channel, self._stream, message, needs_binding=is_strict)

    def is_appended(self, message: StreamMessage) -> bool:
        channel = self._source.channel
        return channel is not None and is_appended(self._port.store, channel, self._stream, message)

    # ---- during a check

    async def end_mirror(self, info: Info, commit_place: Callable[[], Awaitable[None]], *, is_first: bool) -> Info:
        jetstream, name, stream = self._shared.jetstream, self._source.name, self._stream
        remains = remains_of(values_of(self._port.state, name))
        if (current := await checked(jetstream, info, remains)) != remains:
            await self._shared.record(self._source.channel_id(), REMAINS_KEY, current.SerializeToString())
        if (channel := self._source.channel) is not None:

            async def finish(first: int, last: int) -> None:
                # Applications may publish between the mirror's messages. A search for its last one would skip theirs.
                await commit_place()
                await self._new_mirror(channel, stream).finish(first, last)

            if await Reversal(self._shared, channel, stream).complete(info, finish, is_first=is_first):
                info = await stream_info(jetstream, stream)

        was_mirrored = self._source.binding().stream == stream
        is_known = stream_view.state_of(info).owner or was_mirrored
        with suppress(JetStreamError):  # a source may lack the permission
            if is_known and not self._source.is_switched and streams.channel_of(info["config"]) == name:
                await streams.claim(jetstream, info, self._port.options.cluster_id, releases_limits=True)
            elif was_mirrored:
                info = await streams.forbid_batches(jetstream, info)
        return info

    async def resume(self, info: Info, position: SourcePosition, *, is_recreated: bool) -> None:
        self._appender = None
        self._has_append_failed = False
        if (channel := self._source.channel) is None:
            return
        await Reversal(self._shared, channel, self._stream).check_end(info, position)
        if (crossing := current_crossing(channel, self._stream)) is None:
            return

        # A position falls only if JetStream has lost the stream's end, or if the stream was recreated.
        committed = self._source.position or SourcePosition(self._stream)
        has_lost_copies = position.passed < crossing.stream_last <= committed.passed and not is_recreated
        if crossing.is_open or has_lost_copies:
            self._appender = StreamAppender(self._shared, channel, crossing, self._source.require_channel)
            await self._appender.resume(stream_view.state_of(info), position.passed)

    # ---- a crossing

    @property
    def owes_messages(self) -> bool:
        return self._appender is not None and bool(self._appender.crossing.remaining)

    async def exchange(self, consumer: ConsumerReader) -> bool:
        """Copy and then append one batch, as far as neither evicts what the other side still lacks (O1340)."""
        appender = self._appender
        assert appender is not None
        info = await stream_info(self._shared.jetstream, self._stream)
        self._source.see(info)
        has_unread = self._unread() > 0

        has_copied, refusal = False, None
        if has_unread:
            # Even without room in the channel, the source can pass the channel's own messages.
            room = await self._room(appender, info)
            try:
                has_copied = await self._copy(consumer, room)
            except RequestError as error:  # a full work queue may only get room once its jobs are appended
                refusal = error
        if self._source.state.failures and has_copied and self._unread():
            # An append that keeps failing must not keep the stream's messages from the channel's subscribers.
            return False

        try:
            info = await self._source.keep_limits()
        except JetStreamError as error:
            if error.code not in RESERVATION_REFUSED:
                raise
            # The source warns of the refusal, and the appender respects the size that the stream has.
            info = await stream_info(self._shared.jetstream, self._stream)
        self._source.see(info)
        count = append_room(count_limit(info["config"]), self._unread())  # the appender measures the bytes
        assert self._source.position is not None
        try:
            has_appended = await appender.append(info, consumer, count, self._source.position.passed)
        except JetStreamError as error:
            self._has_append_failed = not isinstance(error, ConsumerLostError)
            raise
        if refusal:
            raise refusal

        if has_unread and not (has_copied or has_appended):
            # Each side is full of what the other lacks. If this evicts a message, that is counted as a loss.
            await self._copy(consumer, _Room(0, 0, must_copy=True))
        return True

    async def use_pause(self, consumer: ConsumerReader, may_continue: Callable[[], bool]) -> None:
        """After a failed append, copy what the channel has room for, so that its subscribers need not wait (O1334)."""
        if not self._has_append_failed or (appender := self._appender) is None:
            return

        with suppress(ServerError, CorruptionError):  # the next attempt reports an error that persists
            while may_continue():
                if not await consumer.wait():
                    continue
                info = await stream_info(self._shared.jetstream, self._stream)
                self._source.see(info)
                has_copied = await self._copy(consumer, await self._room(appender, info))
                if not has_copied and self._unread() and consumer.deliveries.messages:  # the channel is full
                    return

    def _unread(self) -> int:
        """Return the number of stream sequences after the position, as of the stream's last description."""
        assert self._source.position is not None
        assert self._source.seen is not None
        return max(self._source.seen.last - self._source.position.passed, 0)

    async def _room(self, appender: StreamAppender, info: Info) -> _Room:
        size = await read_loaded(self._port.shell, appender.room_bytes)
        capacity = capacity_of(appender.channel, self._port.limits_of(self._source.name), info)
        return _Room(capacity.channel - appender.span, size)

    async def _copy(self, consumer: ConsumerReader, room: _Room) -> bool:
        assert self._source.position is not None
        return await self._source.copy_batch(consumer, partial(self._end_of_room, self._source.position, room))

    def _end_of_room(self, position: SourcePosition, room: _Room, messages: list[StreamMessage]) -> int:
        """Return how many of `messages` fit into `room`. The channel's own messages need none."""
        port, channel = self._port, self._source.channel
        if channel is None:
            raise ConsumerLostError("the channel has moved")
        overhead = port.max_payload - port.data_max_bytes(channel.name, len(messages)) + channel.limits.message_overhead
        count = size = 0
        for index, message in enumerate(messages):
            if self.is_appended(message) or self.is_mirrored(position, message):
                continue
            count += 1
            size += len(message.payload) + overhead
            is_forced = room.must_copy and index == 0
            if (count > room.messages or size > room.size) and not is_forced:
                return index
        return len(messages)

    async def finish_crossing(self, position: SourcePosition) -> SourcePosition:
        if self._appender is not None and position.passed >= self._appender.crossing.stream_last:
            position = await self._appender.finish(position)
            self._appender = None
        return position
