"""Appends the messages that a channel owes its stream, once each and in order, and finishes the crossing (O1331).

Progress is committed after JetStream's acks, so the stream may have further copies after a crash or an error. A new
appender therefore searches the stream first. `Nats-Msg-Id` covers the copies that are still in flight at that time.
"""

import logging
import math
import sys
from collections.abc import Callable
from contextlib import aclosing
from dataclasses import replace
from functools import partial
from itertools import islice
from typing import Final

from server.broker.loading import read_loaded
from server.extensions.jetstream.client.api import RECORD_OVERHEAD_BYTES, JetStreamError, stream_info
from server.extensions.jetstream.client.reading import (
    PULL_MAX,
    PULL_MAX_BYTES,
    ConsumerLostError,
    ConsumerReader,
    StreamMessage,
    probe,
    read_batches,
)
from server.extensions.jetstream.client.streams import Info
from server.extensions.jetstream.copying.frames import stamp_of
from server.extensions.jetstream.copying.runner import Shared
from server.extensions.jetstream.copying.stream_view import stored_message
from server.extensions.jetstream.directions import append_frames
from server.extensions.jetstream.directions.append_frames import appended_sequence
from server.extensions.jetstream.directions.crossing_backlogs import ConsumerBacklogs
from server.extensions.jetstream.directions.crossing_room import appended_chunk
from server.extensions.jetstream.directions.crossing_sizes import count_fitting
from server.extensions.jetstream.records.binding import Binding, binding_of
from server.extensions.jetstream.records.crossing import (
    CROSSING_KEY,
    Crossing,
    current_crossing,
    difference,
    stored_crossing,
    union,
)
from server.extensions.jetstream.records.position import POSITION_KEY, SourcePosition, StreamState
from server.extensions.jetstream.records.status import BINDING_KEY, count_of
from store.entries.message import timestamp_ns
from store.entries.operations import SetExtensionState
from store.entries.ranges import Ranges as SequenceSet
from store.machine.state import Channel
from store.store import Store

logger = logging.getLogger(__name__)

BATCH_MAX: Final = 256
BATCH_MAX_BYTES: Final = 64 * 1024


def is_appended(store: Store, channel: Channel, stream: str, message: StreamMessage) -> bool:
    """Return whether `message` is an appended copy of a message that `channel` has, or has removed.

    The header alone is no proof, because the sources of other channels and clusters write it too.
    """
    if b"Stan-Appended" not in message.headers or not (seq := appended_sequence(message.headers)):
        return False
    if stored := stored_message(store, channel, seq):
        return timestamp_ns(stored) == stamp_of(message.headers).timestamp_ns
    crossing = stored_crossing(channel)
    return crossing is not None and crossing.stream == stream and any(low <= seq <= high for low, high in crossing.owed)


class StreamAppender:
    """Works off one crossing between two checks of its source. Its methods raise JetStreamError, which ends its use."""

    def __init__(
        self, shared: Shared, channel: Channel, crossing: Crossing, require_channel: Callable[[], None]
    ) -> None:
        """`require_channel` must raise an error if the source may no longer change the channel's state."""
        self.channel = channel
        self.crossing = crossing
        """The committed record."""
        self._shared = shared
        self._port = shared.port
        self._require_channel = require_channel
        self._found = SequenceSet()
        """The channel sequences whose copies `resume` has found after `crossing.stream_last`."""
        self._found_last = 0
        """The stream sequence of the last of those copies."""
        self._found_end = 0
        """The channel sequence after the highest of them."""
        self._backlogs = ConsumerBacklogs(shared.jetstream, shared.port.state, channel)

    @property
    def span(self) -> int:
        """The number of the channel's messages from the first one that is yet to be appended, but at least 1."""
        first_seq = self.channel.first_seq
        stored = (max(first, first_seq) for first, last in self.crossing.remaining if last >= first_seq)
        return self.channel.last_seq + 1 - next(stored, self.channel.last_seq)

    def room_bytes(self) -> float:
        """Return a lower bound of the bytes that the channel can take without evicting an owed message.

        A capacity is only an estimate from mean sizes, so this measures the oldest messages. Raises NotLoadedError.
        """
        channel = self.channel
        if not (max_bytes := self._port.limits_of(channel.name).max_bytes):
            return math.inf
        room = max_bytes - channel.counted_bytes
        end = channel.last_seq + 1 - self.span
        if room < PULL_MAX_BYTES and channel.first_seq < end:
            first, oldest = self._read(channel.first_seq, min(end - channel.first_seq, PULL_MAX))
            room += sum(len(message) + channel.limits.message_overhead for message in oldest[: max(end - first, 0)])
        return room

    # ---- resuming

    async def resume(self, state: StreamState, passed: int) -> None:
        """Find the copies that the stream has, and rewind if it has lost any. The source continues after `passed`."""
        crossing = self.crossing
        if crossing.is_open and not await self._has_lost_end(state, passed):
            await self._search(crossing.stream_last + 1)
            return

        stream_first = min(crossing.stream_first, passed + 1)
        await self._search(stream_first)
        next_seq = crossing.owed[0][0]
        if self._found and state.removed_to >= stream_first:  # the stream's limits have removed the earlier copies
            next_seq = min(crossing.next, next(self._found.ranges())[0])
        if crossing.stream_last >= crossing.stream_first:
            logger.warning(
                'Stream "%s" has lost messages that were appended from channel "%s": appending them again',
                crossing.stream, self.channel.name,
            )  # fmt: skip
        binding = crossing.with_owed(binding_of(self.channel) or Binding())
        await self._commit(crossing.rewound(next_seq, stream_first), {BINDING_KEY: binding.encode()})

    async def _has_lost_end(self, state: StreamState, passed: int) -> bool:
        last = self.crossing.stream_last
        if last < self.crossing.stream_first:  # nothing has been appended
            return passed < last
        if last <= state.removed_to:
            return False
        message = await probe(self._shared.jetstream, self.crossing.stream, last)
        if message is None or message.sequence != last:
            return True
        copies = await read_loaded(self._port.shell, partial(self._copies_in, [message]))
        return not 0 < copies.get(last, 0) < self.crossing.next

    async def _search(self, first: int) -> None:
        """Note the copies from the stream sequence `first` to the stream's present end."""
        jetstream, stream = self._shared.jetstream, self.crossing.stream
        end = (await stream_info(jetstream, stream))["state"]["last_seq"]
        if first > end:
            return
        async with aclosing(read_batches(jetstream, stream, first)) as batches:
            async for messages in batches:
                copies = await read_loaded(self._port.shell, partial(self._copies_in, messages))
                for stream_seq, seq in copies.items():
                    self._found.add(seq, seq)
                    self._found_last = stream_seq
                    self._found_end = max(self._found_end, seq + 1)
                if messages[-1].sequence >= end:  # a busy publisher could prolong the search forever
                    break

    def _copies_in(self, messages: list[StreamMessage]) -> dict[int, int]:
        """Return the channel sequences of the appended copies among `messages`, by stream sequence."""
        is_copy = partial(is_appended, self._port.store, self.channel, self.crossing.stream)
        return {message.sequence: appended_sequence(message.headers) for message in filter(is_copy, messages)}

    # ---- appending

    async def append(self, info: Info, consumer: ConsumerReader, room: int, passed: int) -> bool:
        """Append one batch of at most `room` messages, commit the progress, and return whether there was any.

        `consumer` is the source's, and `passed` its position, after which `max_bytes` must not evict any message.
        """
        try:
            crossing = await self._append_batch(self.crossing, info, room, passed)
            # A search begins after `stream_last`, so every copy before it must be below `next` when it is committed.
            while crossing.remaining and crossing.next < self._found_end:
                gap = min(self._found_end - crossing.next, BATCH_MAX)
                crossing = await self._append_batch(crossing, info, gap, info["state"]["last_seq"])
            crossing = crossing.advanced(crossing.next, (), self._found_last)
        except ConsumerLostError:
            raise
        except JetStreamError as error:
            raise JetStreamError(f"cannot append the messages that the stream lacks: {error}", error.code) from error
        if crossing == self.crossing:
            return False

        # A crash of JetStream can lose earlier copies, which these would conceal. It also loses the source's consumer.
        try:
            await self._shared.jetstream.request(f"CONSUMER.INFO.{consumer.name}")
        except JetStreamError as error:
            raise ConsumerLostError(f"cannot find the source's consumer: {error}") from error
        given_up = difference(crossing.given_up, self.crossing.given_up)
        await self._commit(crossing, {})
        if given_up:
            logger.warning(
                'Stream "%s" is missing messages of channel "%s" that the channel no longer has, or that exceed '
                "max_payload or the stream's limits: %s", crossing.stream, self.channel.name,
                ", ".join(f"{first} to {last}" for first, last in given_up),
            )  # fmt: skip
        return True

    async def _append_batch(self, crossing: Crossing, info: Info, room: int, passed: int) -> Crossing:
        """Publish at most `room` of the next messages that the stream lacks, and return `crossing` after them."""
        lacking = (gap for span in crossing.remaining for gap in self._found.gaps(*span))
        if (gap := next(lacking, None)) is None:
            return crossing.advanced(crossing.owed[-1][1] + 1, (), 0)
        first, last = gap

        self._require_current()
        start = max(first, self._port.first_unexpired(self.channel))
        stored: list[bytes] = []
        if room and start <= last:
            count = min(room, BATCH_MAX, last + 1 - start)
            read = partial(self._read, start, count)
            start, stored = await read_loaded(self._port.shell, read)
        start = min(start, last + 1)
        messages = dict(zip(range(start, last + 1), stored, strict=False))
        if messages:
            messages = await self._fitting(info, messages, passed)

        stream_last, too_large = await self._publish(info, messages) if messages else (0, [])
        given_up = union([(first, start - 1)], ((seq, seq) for seq in too_large))
        return crossing.advanced(start + len(messages), given_up, stream_last)

    async def _fitting(self, info: Info, messages: dict[int, bytes], passed: int) -> dict[int, bytes]:
        """Return the first of `messages` that evict nothing that the source or a consumer needs (O1340, O1514)."""
        config = info["config"]
        subject = append_frames.subject_of(config, self._port.options.jetstream.prefix, self.channel.name)
        overhead = RECORD_OVERHEAD_BYTES + len(subject.encode())
        frames = (append_frames.framed(seq, one, config["name"], sys.maxsize) for seq, one in messages.items())
        sizes = [overhead + len(frame or b"") for frame in frames]
        if config["max_bytes"] > 0:
            sizes = sizes[: await count_fitting(self._shared.jetstream, info, passed, sizes)]
        return dict(islice(messages.items(), await self._backlogs.count_harmless(info, sizes)))

    def _read(self, first: int, count: int) -> tuple[int, list[bytes]]:
        self._require_current()
        return self._port.store.reads.read_messages(self.channel, first, count, BATCH_MAX_BYTES)

    async def _publish(self, info: Info, messages: dict[int, bytes]) -> tuple[int, list[int]]:
        port, config = self._port, info["config"]
        size = appended_chunk(self.channel, info, len(messages)).size
        backlog_bytes = appended_chunk(self.channel, info, count_of(self.crossing.remaining)).size
        if backlog_bytes > BATCH_MAX_BYTES and port.disk.stream_shortage("the next batch", size, backlog_bytes):
            # The shortage's numbers would be logged as a new error at each attempt.
            raise JetStreamError("they would take the disk space that publishes need: enlarge the volume")
        port.disk.count_stream_write(size)

        subject = append_frames.subject_of(config, port.options.jetstream.prefix, self.channel.name)
        return await append_frames.publish(self._shared.jetstream.link, config, subject, messages)

    # ---- the records

    async def finish(self, position: SourcePosition) -> SourcePosition:
        """Finish the crossing, which has nothing left to append, and return the source's new position (O1333)."""
        crossing = self.crossing
        binding = crossing.without_owed(binding_of(self.channel) or Binding())
        # A later mirror continues after `copied_to`, with a new offset, and so does not write these messages again.
        copied_to = max(position.copied_to, crossing.owed[-1][1], crossing.reversed_at - 1)
        position = replace(position, copied_to=copied_to)
        others = {BINDING_KEY: binding.encode(), POSITION_KEY: position.encode()}
        await self._commit(replace(crossing, channel_last=self.channel.last_seq), others)
        logger.info(
            'Appended %d messages of channel "%s" to stream "%s"',
            count_of(difference(crossing.owed, crossing.given_up)), self.channel.name, crossing.stream,
        )  # fmt: skip
        return position

    def _require_current(self) -> None:
        self._require_channel()
        if (
            not self._shared.serves(self.channel)
            or current_crossing(self.channel, self.crossing.stream) != self.crossing
        ):
            raise ConsumerLostError("the channel has moved")

    async def _commit(self, crossing: Crossing, others: dict[str, bytes]) -> None:
        """Store `crossing` and other values of the channel's extension state in one log entry."""
        self._require_current()
        for key, value in others.items():
            self._port.propose(SetExtensionState(self.channel.channel_id, key, value))
        await self._shared.record(self.channel.channel_id, CROSSING_KEY, crossing.encode())
        self.crossing = crossing
