"""Data types for the status of copying between channels and JetStream streams, for the data API and the metrics."""

from dataclasses import dataclass
from typing import Final, Protocol, TypeAlias

Ranges: TypeAlias = tuple[tuple[int, int], ...]

SHOWN_RANGES_MAX: Final = 16
"""Number of ranges of lost sequences that a status lists. The log has all of them."""

NOT_CHECKED: Final = "the stream has not been checked yet"
NOT_ATTACHED: Final = "the source has not attached to the stream yet"
STARTING: Final = (NOT_CHECKED, NOT_ATTACHED)
"""The values of `CopyStatus.trouble` for a mirror and a source that are not known to work, but have not failed."""


@dataclass(frozen=True, slots=True)
class Losses:
    """The messages that a mirror or source could not copy."""

    count: int = 0
    ranges: Ranges = ()
    """The first and last sequence of the most recent ranges, oldest first."""

    def plus(self, first: int, last: int) -> "Losses":
        """Return these losses with the messages `first` to `last` added."""
        count, ranges = self.count + last - first + 1, self.ranges
        if ranges and ranges[-1][1] == first - 1:
            first, ranges = ranges[-1][0], ranges[:-1]
        return Losses(count, (*ranges, (first, last))[-SHOWN_RANGES_MAX:])

    def before(self, seq: int) -> "Losses":
        """Return these losses without the sequences from `seq` on."""
        ranges = tuple((first, min(last, seq - 1)) for first, last in self.ranges if first < seq)
        return Losses(self.count - count_of(self.ranges) + count_of(ranges), ranges)


def count_of(ranges: Ranges) -> int:
    return sum(last + 1 - first for first, last in ranges)


@dataclass(frozen=True, slots=True)
class CopyStatus:
    """The progress of copying between one channel and its JetStream stream. The field names are JSON keys."""

    channel: str
    stream: str
    direction: str
    """`to` for a mirror, which copies to the stream, or `from` for a source, which copies from it."""
    last_sequence: int
    """The stream sequence of the last message that has been copied."""
    lag: int | None
    """The number of messages that have not been copied yet. None until a source has learnt its stream's state."""
    trouble: str
    """The error that currently prevents copying, or "" if copying works."""
    offset: int = 0
    """A mirrored message's sequence in the stream minus its sequence in the channel. It is 0 for a source."""
    lost: int = 0
    """The total of the following four kinds of losses, each of which lists only its most recent ranges."""
    lost_sequences: Ranges = ()
    """The stream sequences that were lost in this direction."""
    unmirrored: Ranges = ()
    """The ranges of channel sequences that had not been mirrored when the stream became the channel's source."""
    opposite_sequences: Ranges = ()
    """The stream sequences that were lost while messages were copied in the other direction."""
    deleted_sequences: Ranges = ()
    """The channel sequences that were lost or unconfirmed when a channel with this name was deleted."""


class MirrorOrSource(Protocol):
    """The status interface of a mirror (which copies a channel to a stream) or a source (a stream to a channel)."""

    def copy_status(self) -> CopyStatus:
        """Return the progress and any current error of this copy between a channel and a JetStream stream."""
        ...

    async def refresh(self) -> None:
        """Ask JetStream for the stream's state, and return once `copy_status` reflects it. It may be cancelled."""
        ...
