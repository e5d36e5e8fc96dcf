"""Data types for the status of copying between channels and JetStream streams, for the data API and the metrics."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final, Protocol

from server.protocol.bridge_status import BridgeStatus, Ranges

BINDING_KEY: Final = "jetstream.mirror"
"""The extension state key that every channel has once it has been mirrored."""

SHOWN_RANGES_MAX: Final = 16
"""Number of ranges of lost sequences that a status lists. The log has all of them."""

NOT_CHECKED: Final = "the stream has not been checked yet"
NOT_ATTACHED: Final = "the source has not attached to the stream yet"
STARTING: Final = (NOT_CHECKED, NOT_ATTACHED)
"""The status texts of a mirror and of a source that are still starting. They do not indicate a failure."""


@dataclass(frozen=True, slots=True)
class Losses:
    """The messages that a mirror or source could not copy."""

    count: int = 0
    """The number of lost messages. It exceeds the number in `ranges` once older ranges have been dropped."""
    ranges: Ranges = ()
    """The first and last sequence of the latest `SHOWN_RANGES_MAX` ranges of lost messages, oldest first."""

    def plus(self, first: int, last: int) -> Losses:
        count, ranges = self.count + last - first + 1, self.ranges
        if ranges and ranges[-1][1] == first - 1:
            first, ranges = ranges[-1][0], ranges[:-1]
        return Losses(count, (*ranges, (first, last))[-SHOWN_RANGES_MAX:])

    def before(self, seq: int) -> Losses:
        ranges = tuple((first, min(last, seq - 1)) for first, last in self.ranges if first < seq)
        return Losses(self.count - count_of(self.ranges) + count_of(ranges), ranges)


def ranges_of(bounds: Sequence[int]) -> Ranges:
    """Return the ranges that a record stores as the first and the last sequence of each."""
    return tuple(zip(bounds[::2], bounds[1::2], strict=True))


def count_of(ranges: Ranges) -> int:
    return sum(last + 1 - first for first, last in ranges)


class MirrorOrSource(Protocol):
    """What the data API and monitoring need of a mirror or source."""

    def bridge_status(self) -> BridgeStatus: ...

    async def refresh(self) -> None:
        """Ask JetStream for the stream's state, and return once `bridge_status` reflects it. It may be cancelled."""
