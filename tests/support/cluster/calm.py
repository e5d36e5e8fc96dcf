"""Tracks calm periods, in which no fault is active. Pure.

Strict guarantees are checked only for events that fall entirely within a calm period.
"""

from collections.abc import Iterable
from dataclasses import dataclass, field


@dataclass(slots=True)
class Calm:
    """The disturbed times of a run, monotonic nanoseconds; everything else is calm."""

    disturbed: list[tuple[int, int]] = field(default_factory=list)
    """Begin and end, sorted, without overlap."""

    @classmethod
    def except_for(cls, spans: Iterable[tuple[int, int]], *, before_ns: int, after_ns: int) -> "Calm":
        """Build the calm periods from disturbed spans. Each span is widened for in-flight work and for settling."""
        merged: list[tuple[int, int]] = []
        for start, end in sorted((start - before_ns, end + after_ns) for start, end in spans):
            if merged and start <= merged[-1][1]:
                merged[-1] = (merged[-1][0], max(end, merged[-1][1]))
            else:
                merged.append((start, end))
        return cls(merged)

    def covers(self, start_ns: int, end_ns: int) -> bool:
        """Whether the whole time from `start_ns` to `end_ns` was calm."""
        return all(end < start_ns or start > end_ns for start, end in self.disturbed)
