"""Finds the stream sequences of a durable's backlog in a channel that has a source (O748).

Nothing records them: the source skips some messages of the stream, and clients may publish to the channel. But its
position is committed with the messages, so the channel's end corresponds to that position. That gives the only possible
offset, which is accepted if the stream has each of the durable's unacknowledged messages at that offset. If the
source selects a subject, the comparison is also tried without the other subjects.

The source has read the stream up to that position, and no further. A consumer that starts at the first of those
messages therefore receives the same payloads, in the same order, as the durable would. That normally fails for
a backlog that reaches into a crossing (O1342).
"""

from collections import deque
from collections.abc import AsyncGenerator
from contextlib import aclosing
from typing import Final

from server.config.units import quote
from server.errors import Cause, ServerError
from server.extensions.durable_position import DurablePosition
from server.extensions.jetstream.client.api import JetStream, stream_info
from server.extensions.jetstream.client.reading import PULL_MAX, StreamMessage, read_batches
from server.extensions.jetstream.records.binding import Binding, binding_of
from server.extensions.jetstream.records.crossed_positions import consumer_start, crossing_with
from server.extensions.jetstream.records.crossing import Crossing
from server.extensions.jetstream.records.mirror_pb2 import StoredMessage
from server.extensions.jetstream.records.position import is_marker, position_in
from server.extensions.jetstream.records.states import open_crossing
from server.extensions.jetstream.sources.source import Source
from server.extensions.port import BrokerPort
from server.protocol.bridge_status import Ranges
from server.protocol.responses import FULL_CHANNEL
from store.entries.stream_offset import HasOffset
from store.machine.state import Channel

_PUBLISHES_NOTE: Final = (
    "a later STAN publish to the channel will not reach the consumer, because the channel has a source:"
    " remove refuse_publishes: false to make such a publish fail"
)
_REPEATS_NOTE: Final = (
    "the backlog's place in the stream is uncertain, so the consumer may repeat messages that the durable acknowledged"
)
_CROSSED_NOTE: Final = (
    "the consumer starts before the messages that the channel and the stream have in different orders, so it receives"
    " all that the stream has of them, including those that the durable acknowledged"
)


class SourceMatch(HasOffset):
    """The `Counterpart` of a channel that has a source. The methods raise ServerError."""

    def __init__(self, port: BrokerPort, jetstream: JetStream, source: Source, channel: Channel) -> None:
        self._port = port
        self._jetstream = jetstream
        self._channel = channel
        self._source = source
        self.stream = source.stream
        self.subject = "" if source.subject == ">" else source.subject
        self.notes = [] if port.feeds[channel.name].refuses_publishes else [_PUBLISHES_NOTE]
        self.offset = 0
        self.is_offset_recorded = False
        self.start = 1

    async def locate(self) -> int:
        info = await stream_info(self._jetstream, self.stream)
        if (retention := info["config"]["retention"]) != "limits":
            raise self._refusal(
                f'the stream has the retention policy {quote(retention)}, allowed: "limits"', Cause.SETTING
            )
        is_confirmed = await self._source.check_now()  # so that its position refers to the present stream
        # A full work queue leaves the position valid, and moving a durable may be what makes room (O1402).
        trouble = self._source.trouble
        if trouble and not (is_confirmed and trouble == FULL_CHANNEL):
            raise ServerError(
                f"the source of channel {quote(self._channel.name)} is not copying: {trouble}", Cause.PREREQUISITE
            )

        last = self._channel.last_seq
        self.offset = self.present_offset()
        if self.in_stream(last) < ((binding_of(self._channel) or Binding()).mirrored_to(self.stream) or 0):
            raise self._refusal("the source has not passed the mirrored messages yet: try again later", Cause.TRANSIENT)
        return last

    async def align(self) -> int:
        return await self.locate()

    def present_offset(self) -> int:
        return position_in(self._channel.extension_state, self.stream).passed - self._channel.last_seq

    def check_exchanged(self) -> None:
        if open_crossing(self._channel, self.stream):
            raise self._refusal(
                "it is still appending messages that the stream lacks: try again once `stan-admin jetstream status`"
                " shows that it has finished. `move-publishers` waits for that",
                Cause.TRANSIENT,
            )

    def _crossing_at(self, seq: int) -> Crossing | None:
        """Return the crossing if the channel's messages from `seq` on include part of it."""
        crossing = crossing_with(self._channel, self.stream)
        return crossing if crossing is not None and seq <= crossing.channel_last else None

    def check_unchanged(self) -> None:
        self.check_exchanged()
        if self.present_offset() < self.offset:  # the channel has grown by more than the source has read
            raise ServerError(
                "a client has published to the channel in the meantime, and the stream lacks that message",
                Cause.PREREQUISITE,
            )

    def recorded_losses(self) -> Ranges:
        return ()

    def is_copy(self, message: StreamMessage, seq: int, stored: bytes) -> bool:  # noqa: ARG002
        return message.payload == StoredMessage.FromString(stored).data and self._is_selected(message)

    def describe_loss(self, count: int, first: int) -> str:  # noqa: ARG002
        if (crossing := self._crossing_at(first)) is not None:
            return (
                f"channel {quote(self._channel.name)} and stream {quote(self.stream)} both received messages before the"
                " publishers moved, and have them in different orders. The consumer would have to repeat some, and"
                " could only receive those that the stream still has. Let the durable's application pass message"
                f" {crossing.channel_last}"
            )
        return (
            f"channel {quote(self._channel.name)} has a source, and its messages from {first} on are not exactly the"
            f" last ones that the source has read from stream {quote(self.stream)}. The source has skipped some, the"
            " stream has removed some, or a client has published to the channel. Before a move to JetStream, let the"
            " durable's application catch up"
        )

    async def position_after_loss(self, position: DurablePosition, last: int) -> DurablePosition:
        if (crossing := self._crossing_at(position.first)) is None:
            self.notes.append(_REPEATS_NOTE)
            return DurablePosition(await self.counted_back(position, last))

        self.notes.append(_CROSSED_NOTE)
        binding = binding_of(self._channel) or Binding()
        if position.first < binding.start:
            # The binding's offset does not apply there, and no record is left of an earlier crossing (O1342).
            return DurablePosition(1)
        return DurablePosition(consumer_start(crossing, position.first, binding))

    def may_have_gaps(self, position: DurablePosition) -> bool:
        """Return whether other subjects may explain why a backlog differs from the stream."""
        return bool(self.subject) and self._crossing_at(position.first) is None

    async def read_without_gaps(self, start: int, first: int, last: int) -> AsyncGenerator[list[StreamMessage]]:
        """Yield the source's messages from stream sequence `start` on, renumbered as copies of `first` to `last`."""
        seq, end = self.in_stream(first), self.in_stream(last)
        async with aclosing(read_batches(self._jetstream, self.stream, start)) as batches:
            async for messages in batches:
                selected = [one for one in messages if one.sequence <= end and self._is_selected(one)]
                yield [one._replace(sequence=number) for number, one in enumerate(selected, seq)]
                seq += len(selected)
                if messages and messages[-1].sequence >= end:
                    return

    async def counted_back(self, position: DurablePosition, last: int) -> int:
        """Count back as many of the source's messages as the backlog spans, and return that stream sequence.

        Each message that the source has skipped puts the backlog's start further back than the offset suggests.
        """
        remaining = last + 1 - position.first
        start = self.in_stream(last + 1)
        width = max(remaining, PULL_MAX)
        oldest = max((await stream_info(self._jetstream, self.stream))["state"]["first_seq"], 1)
        while remaining > 0 and start > oldest:
            first = max(start - width, oldest)
            copied = await self._last_copied(first, start - 1, remaining)
            remaining -= len(copied)
            start = first if remaining else copied[0]
            width *= 2
        return start

    async def _last_copied(self, first: int, last: int, count: int) -> deque[int]:
        """Return up to `count` of the highest stream sequences from `first` to `last` that the source copies."""
        max_bytes = self._port.data_max_bytes(self._channel.name, 1)
        copied: deque[int] = deque(maxlen=count)
        async with aclosing(read_batches(self._jetstream, self.stream, first)) as batches:
            async for messages in batches:
                for message in messages:
                    if message.sequence > last:
                        return copied
                    if self._is_selected(message) and len(message.payload) <= max_bytes:
                        copied.append(message.sequence)
        return copied

    def _is_selected(self, message: StreamMessage) -> bool:
        return self._source.selects(message.subject) and not is_marker(message)

    def _refusal(self, reason: str, cause: Cause) -> ServerError:
        return ServerError(f"channel {quote(self._channel.name)} has a source, and {reason}", cause)
