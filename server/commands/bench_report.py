"""Summarises the results of `stan-bench`, and formats them as the original Go tool does, as text and as CSV. Pure."""

import csv
import io
import statistics
from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Final

from server.config.units import SECOND_NS, format_duration, friendly_bytes

NAME: Final = "NATS Streaming"
NO_CLIENTS_TEXT: Final = "No publisher or subscribers. Nothing to report."

COLUMNS: Final = ("#RunID", "ClientID", "MsgCount", "MsgBytes", "MsgsPerSec", "BytesPerSec", "DurationSecs")
"""The CSV header. `MsgCount` counts all NATS messages that a client sent or received, including acks."""

PERCENTILES: Final = (50, 90, 99)

_PRECISION_BITS: Final = 7


@dataclass(frozen=True, slots=True, kw_only=True)
class BenchSample:
    """The messages and bytes that one client, or several together, transferred between `start_ns` and `end_ns`."""

    count: int
    size_bytes: int
    start_ns: int
    end_ns: int
    nats_message_count: int = 0

    @property
    def seconds(self) -> float:
        """The duration in seconds. It is never 0, so that rates are always defined."""
        return max(self.end_ns - self.start_ns, 1) / SECOND_NS

    @property
    def rate(self) -> int:
        return int(self.count / self.seconds)

    @property
    def throughput(self) -> float:
        """The number of payload bytes per second."""
        return self.size_bytes / self.seconds

    def __str__(self) -> str:
        return f"{self.rate:,} msgs/sec ~ {_format_bytes(self.throughput)}/sec"


class Latencies:
    """A histogram of latencies. Each bucket is at most 1/64 as wide as its value, which bounds the memory use."""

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


def report(publishers: Sequence[BenchSample], subscribers: Sequence[BenchSample]) -> str:
    if not publishers and not subscribers:
        return f"{NO_CLIENTS_TEXT}\n"
    lines = []
    indent = ""
    if publishers and subscribers:
        lines.append(f"{NAME} Pub/Sub stats: {_total((*publishers, *subscribers))}")
        indent = " "
    for title, samples in (("Pub", publishers), ("Sub", subscribers)):
        if samples:
            lines.append(f"{indent}{title} stats: {_total(samples)}")
        if len(samples) > 1:
            lines += [f"{indent} [{number}] {sample} ({sample.count} msgs)" for number, sample in enumerate(samples, 1)]
            lines.append(f"{indent} {_spread([sample.rate for sample in samples])}")
    return "\n".join(lines) + "\n"


def table(run_id: str, publishers: Sequence[BenchSample], subscribers: Sequence[BenchSample]) -> str:
    text = io.StringIO()
    writer = csv.writer(text, lineterminator="\n")
    writer.writerow(COLUMNS)
    for letter, samples in (("S", subscribers), ("P", publishers)):
        for number, sample in enumerate(samples):
            writer.writerow(
                (
                    run_id,
                    f"{letter}{number}",
                    sample.nats_message_count,
                    sample.size_bytes,
                    sample.rate,
                    f"{sample.throughput:f}",
                    f"{sample.seconds:f}",
                )
            )
    return text.getvalue()


def shares(count: int, clients: int) -> list[int]:
    return [count // clients + (number < count % clients) for number in range(clients)]


def _total(samples: Sequence[BenchSample]) -> BenchSample:
    return BenchSample(
        count=sum(sample.count for sample in samples),
        size_bytes=sum(sample.size_bytes for sample in samples),
        start_ns=min(sample.start_ns for sample in samples),
        end_ns=max(sample.end_ns for sample in samples),
    )


def _spread(rates: Sequence[int]) -> str:
    average = sum(rates) // len(rates)
    deviation = int(statistics.pstdev(rates, average))
    return f"min {min(rates):,} | avg {average:,} | max {max(rates):,} | stddev {deviation:,} msgs"


def _format_bytes(size: float) -> str:
    """Format a byte count with two decimals and a 1024-based unit, such as `512.00 B` or `1.50 KB`."""
    return f"{size:.2f} B" if size < 1024 else friendly_bytes(int(size))
