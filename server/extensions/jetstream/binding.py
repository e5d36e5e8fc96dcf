"""The replicated record that ties a channel to the stream to which it is mirrored. Pure.

The record is part of the channel's extension state, so it is deleted, restored and moved with the channel. It does not
hold the mirror's position, which is the stream's last sequence, and so it changes rarely.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from itertools import chain
from typing import Final

from server.extensions.jetstream import mirror_pb2 as pb
from server.extensions.jetstream.status import SHOWN_RANGES_MAX, Losses
from store.machine.state import Channel

BINDING_KEY: Final = "jetstream.mirror"


@dataclass(frozen=True, slots=True)
class Binding:
    """Where a channel's messages belong in its stream. It is committed before any message is written under it."""

    stream: str = ""
    """The stream's name, or "" if the mirror has not reached JetStream yet."""
    offset: int = 0
    """A message's sequence in the stream minus its sequence in the channel. It can be negative after a source."""
    start: int = 1
    """The first channel sequence to which `offset` applies. Earlier messages were mirrored with another offset."""
    origin: int = 1
    """The first stream sequence whose absence is a loss. Earlier messages were gone before mirroring began."""
    is_new: bool = False
    """Whether the channel is known to have no message in any stream. It is False once `stream` is set."""
    blocked_at: int = 0
    """The first channel sequence that is not in the stream because another publisher wrote to it, or 0."""
    losses: Losses = field(default_factory=Losses)
    copied_to: int = 0
    """The source's `Position.copied_to` that the mirror has taken into account."""
    reversed_at: int = 0
    """The first channel sequence that was not mirrored when the stream became the source. It is 0 while mirroring."""
    unmirrored: tuple[tuple[int, int], ...] = ()
    """The ranges of channel sequences that the stream lacks because it became the source too early."""

    def with_loss(self, first: int, last: int) -> "Binding":
        """Return this binding with the stream sequences `first` to `last` recorded as lost.

        Known losses are not counted again: a placeholder is written twice if JetStream loses it.
        """
        count, others = self.losses.count + last - first + 1, []
        low, high = first, last
        for begin, end in self.losses.ranges:
            if begin <= last + 1 and first <= end + 1:
                count -= min(last, end) - max(first, begin) + 1
                low, high = min(low, begin), max(high, end)
            else:
                others.append((begin, end))
        return replace(self, losses=Losses(count, tuple(sorted([*others, (low, high)])[-SHOWN_RANGES_MAX:])))

    def encode(self) -> bytes:
        return pb.Binding(
            stream=self.stream,
            offset=self.offset,
            start=self.start,
            origin=self.origin,
            is_new=self.is_new,
            blocked_at=self.blocked_at,
            lost=self.losses.count,
            lost_ranges=chain.from_iterable(self.losses.ranges),
            copied_to=self.copied_to,
            reversed_at=self.reversed_at,
            unmirrored=chain.from_iterable(self.unmirrored),
        ).SerializeToString()


def binding_of(channel: Channel) -> Binding | None:
    """Return the channel's committed binding, or None if it was never mirrored with feature level 4 in effect."""
    if (value := channel.extension_state.get(BINDING_KEY)) is None:
        return None
    one = pb.Binding.FromString(value)
    losses = Losses(one.lost, _pairs(one.lost_ranges))
    reversal = one.copied_to, one.reversed_at, _pairs(one.unmirrored)
    return Binding(one.stream, one.offset, one.start, one.origin, one.is_new, one.blocked_at, losses, *reversal)


def _pairs(numbers: Sequence[int]) -> tuple[tuple[int, int], ...]:
    return tuple(zip(numbers[::2], numbers[1::2], strict=True))
