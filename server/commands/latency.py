"""A latency histogram with percentiles. Pure.

Memory use does not grow with the number of messages: latencies are counted in buckets, each at most 1/64 as wide as its
value.
"""

from collections import Counter
from collections.abc import Iterable
from typing import Final

from server.config.units import format_duration

PERCENTILES: Final = (50, 90, 99)

_PRECISION_BITS: Final = 7


class Latencies:
    """A histogram of latencies in nanoseconds."""

    def __init__(self) -> None:
        self._counts: Counter[int] = Counter()
        """The number of samples in each bucket, keyed by the bucket's upper bound."""
        self._max_ns = 0

    def add(self, now_ns: int, began_ns: Iterable[int]) -> None:
        """Record one latency for each start time in `began_ns`, all ending at `now_ns`."""
        for began, count in Counter(began_ns).items():  # messages sent together share a start time
            latency_ns = max(now_ns - began, 0)
            shift = max(latency_ns.bit_length() - _PRECISION_BITS, 0)
            self._counts[latency_ns | (1 << shift) - 1] += count
            self._max_ns = max(self._max_ns, latency_ns)

    def percentile(self, percent: int) -> int:
        """Return the latency at this percentile in nanoseconds, or 0 if the histogram is empty."""
        left = -(-self._counts.total() * percent // 100)
        for latency_ns, count in sorted(self._counts.items()):
            left -= count
            if left <= 0:
                return min(latency_ns, self._max_ns)
        return 0

    def __bool__(self) -> bool:
        return bool(self._counts)

    def __str__(self) -> str:
        parts = [f"p{percent} {_rounded(self.percentile(percent))}" for percent in PERCENTILES]
        return " | ".join((*parts, f"max {_rounded(self._max_ns)}"))


def _rounded(latency_ns: int) -> str:
    """Format a latency with three significant digits, since more would overstate the precision."""
    unit = 10 ** max(len(str(latency_ns)) - 3, 0)
    return format_duration(round(latency_ns / unit) * unit)
