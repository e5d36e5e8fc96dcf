"""The replicated record of a crossing. Pure.

A *crossing* is a section in which a channel and its stream each got messages that the other lacked. The source copies
the stream's to the channel, and appends the channel's, which are *owed*, to the stream. Only the latest one is kept.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from itertools import chain
from typing import Final

from server.extensions.jetstream import mirror_pb2 as pb
from server.extensions.jetstream.binding import binding_of
from server.protocol.bridge_status import Ranges
from store.machine.state import Channel

CROSSING_KEY: Final = "jetstream.crossing"

_SCALARS: Final = tuple(set(pb.Crossing.DESCRIPTOR.fields_by_name) - {"owed", "given_up"})


@dataclass(frozen=True, slots=True)
class Crossing:
    """The messages that a channel owes its stream, and how far the source has appended them."""

    stream: str = ""
    reversed_at: int = 0
    """`Binding.reversed_at` when the crossing began. An open crossing is void once the binding has another value."""
    owed: Ranges = ()
    """The channel sequences that the stream lacked, in ascending order: the displaced messages, then the backlog."""
    next: int = 0
    """The channel sequence below which every owed message has been appended or given up."""
    given_up: Ranges = ()
    """The owed messages that were too large, or removed from the channel before they could be appended."""
    stream_first: int = 0
    """The first stream sequence that another publisher took."""
    stream_last: int = 0
    """The stream sequence of the last appended copy, or `stream_first - 1` before the first."""
    channel_last: int = 0
    """The channel's last sequence when the crossing finished, or 0 while it is open."""

    @property
    def is_open(self) -> bool:
        return not self.channel_last

    @property
    def remaining(self) -> Ranges:
        """The owed messages that have been neither appended nor given up."""
        return tuple((max(first, self.next), last) for first, last in self.owed if last >= self.next)

    def encode(self) -> bytes:
        record = pb.Crossing(**{name: getattr(self, name) for name in _SCALARS})
        record.owed.extend(chain.from_iterable(self.owed))
        record.given_up.extend(chain.from_iterable(self.given_up))
        return record.SerializeToString()


def crossing_of(channel: Channel) -> Crossing | None:
    """Return the channel's latest crossing, or None if it has none, or if a new mirror has left that one unfinished."""
    if (value := channel.extension_state.get(CROSSING_KEY)) is None:
        return None
    record = pb.Crossing.FromString(value)
    scalars = {name: getattr(record, name) for name in _SCALARS}
    crossing = Crossing(owed=_pairs(record.owed), given_up=_pairs(record.given_up), **scalars)

    binding = binding_of(channel)
    is_void = crossing.is_open and (binding is None or binding.reversed_at != crossing.reversed_at)
    return None if is_void else crossing


def _pairs(numbers: Sequence[int]) -> Ranges:
    return tuple(zip(numbers[::2], numbers[1::2], strict=True))
