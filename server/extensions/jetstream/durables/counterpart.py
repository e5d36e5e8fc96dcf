"""A channel's *counterpart* is the stream that has the same messages: that of its mirror, or that of its source."""

from typing import Protocol

from server.config.units import quote
from server.errors import Cause, ServerError
from server.extensions.durable_position import DurablePosition
from server.extensions.jetstream.client.api import JetStream
from server.extensions.jetstream.client.reading import StreamMessage
from server.extensions.jetstream.durables.source_match import SourceMatch
from server.extensions.jetstream.leadership.bridge import Bridge
from server.extensions.jetstream.mirrors.comparison import finding_of
from server.extensions.jetstream.mirrors.mirror import Mirror
from server.extensions.jetstream.records.crossing import union
from server.extensions.jetstream.records.mirror_pb2 import StoredMessage
from server.protocol.bridge_status import Ranges
from store.entries.stream_offset import HasOffset
from store.machine.state import Channel


class Counterpart(Protocol):
    """Relates a channel's sequences to its stream's, for one request. The methods raise ServerError."""

    subject: str
    """The subject of the stream's messages that the channel has, or "" for all."""
    notes: list[str]
    """What the operator must know before a durable is moved."""
    offset: int
    """A message's stream sequence minus its channel sequence, as `locate` or `align` has found it."""
    is_offset_recorded: bool
    """Whether `offset` is known to apply from `start` on. Otherwise only a comparison can confirm it."""

    @property
    def stream(self) -> str: ...

    @property
    def start(self) -> int:
        """The first channel sequence to which `offset` may apply."""

    def in_stream(self, channel_seq: int) -> int: ...

    def in_channel(self, stream_seq: int) -> int: ...

    async def locate(self) -> int:
        """Set `stream` and `offset`, and return the last channel sequence that should be in the stream by now."""

    async def align(self) -> int:
        """Do as `locate` does, but first wait until a mirror has reached the channel's present end."""

    def present_offset(self) -> int:
        """Return the offset of the channel's newest messages."""

    def check_exchanged(self) -> None:
        """Refuse while a source appends messages that the stream lacks."""

    def check_unchanged(self) -> None:
        """Refuse if a consumer that was created with `offset` may miss messages of the channel."""

    def recorded_losses(self) -> Ranges:
        """Return the channel sequences that a mirror is known not to have copied."""

    def is_copy(self, message: StreamMessage, seq: int, stored: bytes) -> bool:
        """Return whether the stream's `message` has the content of `stored`, the channel's message `seq`."""

    def describe_loss(self, count: int, first: int) -> str:
        """Return the error for `count` messages without a copy, from the channel sequence `first` on, with advice."""

    async def position_after_loss(self, position: DurablePosition, last: int) -> DurablePosition:
        """Return a consumer's position for a durable at `position`, whose backlog up to `last` differs from the stream.

        The consumer receives those of the durable's messages that the stream has.
        """


def counterpart_of(bridge: Bridge, channel: Channel) -> Counterpart:
    """Return the channel's counterpart, or raise RequestError."""
    if channel.name in bridge.port.feeds:
        return SourceMatch(bridge.port, bridge.jetstream, bridge.runners.source_of(channel), channel)
    return _Mirrored(bridge.jetstream, bridge.runners.mirror_of(channel), channel)


class _Mirrored(HasOffset):
    """The counterpart of a mirrored channel."""

    def __init__(self, jetstream: JetStream, mirror: Mirror, channel: Channel) -> None:
        self._jetstream = jetstream
        self._mirror = mirror
        self._channel = channel
        self.subject = ""
        self.notes: list[str] = []
        self.offset = 0
        self.is_offset_recorded = True

    @property
    def stream(self) -> str:
        return self._mirror.stream

    @property
    def start(self) -> int:
        return self._mirror.start

    async def locate(self) -> int:
        await self._mirror.refresh()
        return self._read_mirror()

    async def align(self) -> int:
        await self._mirror.wait_for_sequence(self._channel.deliverable_seq)
        return self._read_mirror()

    def _read_mirror(self) -> int:
        status = self._mirror.bridge_status()
        if status.trouble:
            raise ServerError(
                f"channel {quote(self._channel.name)} is not being mirrored: {status.trouble}", Cause.PREREQUISITE
            )
        self.offset = status.offset
        return min(self.in_channel(status.last_sequence), self._channel.last_seq)

    def present_offset(self) -> int:
        return self._mirror.offset

    def check_exchanged(self) -> None:
        pass

    def check_unchanged(self) -> None:
        if self._mirror.offset != self.offset:
            raise ServerError("the stream's sequences changed in the meantime: run the command again", Cause.TRANSIENT)

    def recorded_losses(self) -> Ranges:
        status = self._mirror.bridge_status()
        lost = ((self.in_channel(first), self.in_channel(last)) for first, last in status.lost_sequences)
        return union(lost, status.unmirrored)

    def is_copy(self, message: StreamMessage, seq: int, stored: bytes) -> bool:
        finding = finding_of(seq, message.headers, message.payload, stored)
        if finding == "foreign" and seq < self.start:  # a source may have copied it before the publishers moved back
            return message.payload == StoredMessage.FromString(stored).data
        return finding == "equal"

    def describe_loss(self, count: int, first: int) -> str:
        if count == 1:
            lacked = f"message {first}, which the durable has not acknowledged. Let the old application process it"
        else:
            lacked = (
                f"{count} messages that the durable has not acknowledged, the first of which is message {first}."
                " Let the old application process them"
            )
        place = f"the mirror resumed at message {self.start}, and directly before that, " if first < self.start else ""
        return f"{place}stream {quote(self.stream)} lacks {lacked}"

    async def position_after_loss(self, position: DurablePosition, last: int) -> DurablePosition:  # noqa: ARG002
        return position.shifted(self.offset)
