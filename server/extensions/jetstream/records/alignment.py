"""Translates between the sequences of a channel and its stream, for releasing jobs and for purging. Pure.

Where the records allow no exact translation, the result is too low. A job is then kept longer, but is never lost.
"""

from dataclasses import dataclass
from typing import Self

from server.extensions.jetstream.records.binding import Binding, binding_of
from server.extensions.jetstream.records.crossed_positions import consumer_start, crossing_with, passed_in_channel
from server.extensions.jetstream.records.crossing import Crossing
from server.extensions.jetstream.records.position import SourcePosition, StreamState
from store.entries.operations import MoveMark
from store.entries.stream_offset import HasOffset, Offset
from store.machine.state import Channel


@dataclass(frozen=True, slots=True)
class Alignment:
    """How a channel and its stream corresponded at one moment."""

    stream: str
    last: int
    """The last channel sequence that was copied to or from the stream."""
    offset: int
    """The stream sequence of that message minus `last`."""
    binding: Binding
    """The record of the present or former mirror to this stream, or an empty one."""
    crossing: Crossing | None = None
    position: SourcePosition | None = None
    """The position of the source, or None if the channel is mirrored."""

    @classmethod
    def of(cls, channel: Channel, stream: str, last: int, offset: int, position: SourcePosition | None) -> Self:
        binding = binding_of(channel)
        if binding is None or binding.stream != stream:
            binding = Binding()
        return cls(stream, last, offset, binding, crossing_with(channel, stream), position)

    def in_stream(self, seq: int, earlier: HasOffset | None = None) -> int:
        """Return the stream sequence below which the stream has none of the channel's messages from `seq` on.

        `earlier` applies before the mirror's start, which a restore moves. Without it, the result is 0 there.
        """
        seq = min(seq, self.last + 1)
        if seq < self.binding.start:
            return 0 if earlier is None else earlier.in_stream(seq)
        if self.crossing is not None and seq <= self.crossing.channel_last:
            return consumer_start(self.crossing, seq, self.binding)

        # Each later message that the source has skipped is part of the offset.
        result = Offset(self.offset).in_stream(seq)
        for first, last in reversed(self.position.losses.ranges if self.position else ()):
            if last >= result:
                result -= last + 1 - first
        return result

    def passed_to(self, floor: int, mark: MoveMark) -> int:
        """Return the channel sequence up to which a consumer has passed everything, if it resumes at `floor`."""
        passed = Offset(self.offset).in_channel(floor)
        if passed < self.binding.start:
            passed = min(passed, mark.in_channel(floor))
        if self.crossing is not None:
            crossed = passed_in_channel(self.crossing, floor, Offset(max(self.binding.offset, mark.offset)))
            passed = passed if crossed is None else crossed
        return min(passed - 1, self.last)

    def has_seen(self, stored_ns: int) -> bool:
        """Return False if a source has read nothing as new as `stored_ns`. A recreation or a crash reuses sequences."""
        if self.position is None:
            return True
        _, anchor_ns = self.position.anchor  # `newest_ns` does not include the mirrored messages
        return 0 < stored_ns <= max(self.position.newest_ns, anchor_ns)

    def fits(self, state: StreamState, first_ns: int) -> bool:
        """Return False if the stream has lost its end or was recreated. `first_ns` is the time of its first message."""
        # The creation time alone would not do, because a stream that is restored or edited can get a new one.
        is_same = self.has_seen(state.created_ns) or self.has_seen(first_ns)
        return is_same and state.last >= Offset(self.offset).in_stream(self.last)
