"""The replicated record of a crossing. Pure.

A *crossing* is a section in which a channel and its stream each got messages that the other lacked. The source copies
the stream's to the channel, and appends the channel's, which are *owed*, to the stream. Only the latest one is kept.

Owed messages stay in the binding's losses until the crossing finishes (O1333). Anything that abandons the crossing, or
does not know this record, therefore reports them.
"""

from collections.abc import Iterable
from dataclasses import dataclass, replace
from itertools import chain
from typing import Final

from server.extensions.jetstream.records import mirror_pb2 as pb
from server.extensions.jetstream.records.binding import Binding, binding_of
from server.extensions.jetstream.records.status import SHOWN_RANGES_MAX, Losses, count_of, ranges_of
from server.protocol.bridge_status import Ranges
from store.entries.ranges import Ranges as SequenceSet
from store.machine.state import Channel

CROSSING_KEY: Final = "jetstream.crossing"

OWED_RANGES_MAX: Final = 32
"""The number of owed ranges with which the record still fits a value of the extension state."""

_SCALARS: Final = tuple(set(pb.Crossing.DESCRIPTOR.fields_by_name) - {"owed", "given_up"})


@dataclass(frozen=True, slots=True)
class Crossing:
    """The messages that a channel owes its stream, and how far the source has appended them."""

    stream: str = ""
    """`Binding.stream` when the crossing began."""
    reversed_at: int = 0
    """`Binding.reversed_at` when the crossing began. An open crossing is void once the binding has another value."""
    owed: Ranges = ()
    """The channel sequences that the stream lacked, as 1 to `OWED_RANGES_MAX` ascending ranges.

    They are the mirror's backlog. In a crossing that 0.16.0 began, displaced messages can precede it.
    """
    next: int = 0
    """The channel sequence below which every owed message has been appended or given up.

    It is never below the first owed message, and falls only if JetStream loses copies (`rewound`).
    """
    given_up: Ranges = ()
    """The owed messages that were too large, or removed from the channel before they could be appended.

    A rewind keeps them. Beyond `SHOWN_RANGES_MAX` ranges, they also include the messages between the closest ones.
    """
    stream_first: int = 0
    """The first stream sequence that another publisher took. The old offset applies only before it."""
    stream_last: int = 0
    """The stream sequence of the last appended copy, or `stream_first - 1` before the first. It is never lower."""
    channel_last: int = 0
    """The channel's last sequence when the crossing finished, or 0 while it is open. A rewind opens it again."""

    @property
    def is_open(self) -> bool:
        return not self.channel_last

    @property
    def remaining(self) -> Ranges:
        """The owed messages that have been neither appended nor given up."""
        return tuple((max(first, self.next), last) for first, last in self.owed if last >= self.next)

    def advanced(self, next_seq: int, given_up: Iterable[tuple[int, int]], stream_last: int) -> Crossing:
        """Return this crossing after the owed messages below `next_seq` have been appended or are in `given_up`."""
        return replace(
            self,
            next=next_seq,
            given_up=_shortened(union(self.given_up, given_up)),
            stream_last=max(self.stream_last, stream_last),
        )

    def rewound(self, next_seq: int, stream_first: int) -> Crossing:
        """Return this crossing, open again, after JetStream has lost copies from the channel sequence `next_seq` on."""
        return replace(self, next=next_seq, stream_first=stream_first, stream_last=stream_first - 1, channel_last=0)

    def without_owed(self, binding: Binding) -> Binding:
        """Return `binding` without the owed messages among its losses, except for those that were given up."""
        displaced, backlog = self._split(binding)
        listed = difference(binding.losses.ranges, displaced)
        losses = Losses(max(binding.losses.count - count_of(displaced), count_of(listed)), listed[-SHOWN_RANGES_MAX:])
        return replace(binding, losses=losses, unmirrored=_shortened(difference(binding.unmirrored, backlog)))

    def with_owed(self, binding: Binding) -> Binding:
        """Return `binding` with all owed messages among its losses, as it was before this crossing finished."""
        if self.is_open:
            return binding
        displaced, backlog = self._split(binding)
        for first, last in displaced:
            binding = binding.with_loss(first, last)
        return replace(binding, unmirrored=_shortened(union(binding.unmirrored, backlog)))

    def _split(self, binding: Binding) -> tuple[Ranges, Ranges]:
        """Return the displaced messages by stream sequence, and the backlog by channel sequence, unless given up."""
        ranges, end, in_stream = difference(self.owed, self.given_up), self.reversed_at, binding.in_stream
        displaced = tuple((in_stream(first), in_stream(min(last, end - 1))) for first, last in ranges if first < end)
        return displaced, tuple((max(first, end), last) for first, last in ranges if last >= end)

    def encode(self) -> bytes:
        record = pb.Crossing(**{name: getattr(self, name) for name in _SCALARS})
        record.owed.extend(chain.from_iterable(self.owed))
        record.given_up.extend(chain.from_iterable(self.given_up))
        return record.SerializeToString()


def begun(binding: Binding, owed: Ranges, stream_first: int) -> Crossing:
    """Return a new crossing for the reversed `binding`. `owed` must not be empty.

    Ranges that do not fit the record are not appended, and so remain losses.
    """
    owed = owed[-OWED_RANGES_MAX:]
    return Crossing(binding.stream, binding.reversed_at, owed).rewound(owed[0][0], stream_first)


def stored_crossing(channel: Channel) -> Crossing | None:
    """Return the channel's latest crossing, even if it is void."""
    if (value := channel.extension_state.get(CROSSING_KEY)) is None:
        return None
    record = pb.Crossing.FromString(value)
    scalars = {name: getattr(record, name) for name in _SCALARS}
    return Crossing(owed=ranges_of(record.owed), given_up=ranges_of(record.given_up), **scalars)


def crossing_of(channel: Channel) -> Crossing | None:
    """Return the channel's latest crossing, or None if it has none, or if a new mirror has left that one unfinished."""
    if (crossing := stored_crossing(channel)) is None:
        return None
    binding = binding_of(channel)
    is_void = crossing.is_open and (binding is None or binding.reversed_at != crossing.reversed_at)
    return None if is_void else crossing


def current_crossing(channel: Channel, stream: str) -> Crossing | None:
    """Return the crossing that began when `stream` last became the channel's source, if there was one."""
    crossing, binding = stored_crossing(channel), binding_of(channel)
    if crossing is None or binding is None or not crossing.stream == binding.stream == stream:
        return None
    return crossing if crossing.reversed_at == binding.reversed_at else None


def with_losses_unmirrored(binding: Binding, first: int) -> Binding:
    """Return `binding` with its losses from the stream sequence `first` on recorded by their channel sequences.

    They then survive a change of the offset.
    """
    later = difference(binding.losses.ranges, ((0, first - 1),))
    in_channel = ((binding.in_channel(low), binding.in_channel(high)) for low, high in later)
    unmirrored = _shortened(union(binding.unmirrored, in_channel))
    return replace(binding, losses=binding.losses.before(first), unmirrored=unmirrored)


def union(*parts: Iterable[tuple[int, int]]) -> Ranges:
    """Return the sequences of all `parts` as ascending ranges. A part may contain empty ranges."""
    return tuple(SequenceSet((first, last) for first, last in chain(*parts) if first <= last).ranges())


def difference(ranges: Ranges, removed: Ranges) -> Ranges:
    excluded = SequenceSet(removed)
    return tuple(gap for first, last in ranges for gap in excluded.gaps(first, last))


def _shortened(ranges: Ranges) -> Ranges:
    """Join the closest ranges of losses until a record can hold them. That overstates, where omitting would hide."""
    while len(ranges) > SHOWN_RANGES_MAX:
        gaps = difference(((min(ranges)[0], max(ranges)[1]),), ranges)
        smallest = sorted(gaps, key=lambda gap: gap[1] - gap[0])[: len(ranges) - SHOWN_RANGES_MAX]
        ranges = union(ranges, smallest)
    return ranges
