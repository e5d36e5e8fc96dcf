"""Decides whether a node's journal writes stay slow because of its disk (O357). Pure.

The duration of a write includes its thread's waits for the CPU and the GIL, and grows with its size. The rule deducts
an estimate of each, so that it blames the disk only for the rest.
"""

from collections import deque
from statistics import median
from typing import Final, NamedTuple

from raft.journal.writer import WriteTotals

WRITE_MAX_S: Final = 0.02
"""The average duration above which writes are slow. A healthy hard disk stays below it."""

BYTES_PER_S: Final = 10_000_000
"""The throughput that a healthy disk gives the journal even while the store writes the same messages."""

PERIOD_S: Final = 10.0
PERIODS: Final = 6
SLOW_PERIODS_MIN: Final = 4
"""How many of the last PERIODS must be slow. A stall counts only in the period in which it ends."""

WAIT_MIN_S: Final = 0.5
"""The total wait for the disk below which a period is not slow, because the node was nearly idle."""


class DiskSample(NamedTuple):
    """The counters of the journal and the event loop at one moment."""

    at_s: float
    written: WriteTotals
    busy_s: float
    """The total time for which the event loop has been busy, and so may have held the GIL."""
    lag_s: float
    """The delay of the timer that took this sample. The writer's thread waits about as long to be scheduled."""


class SlowDisk:
    """Judges each period of a node's samples, which should be about a second apart."""

    def __init__(self) -> None:
        self._samples: list[DiskSample] = []
        self._periods: deque[float] = deque(maxlen=PERIODS)

    def add(self, sample: DiskSample) -> None:
        self._samples.append(sample)
        if sample.at_s - self._samples[0].at_s >= PERIOD_S:
            self._periods.append(_slow_write_s(self._samples))
            self._samples = [sample]

    @property
    def write_ms(self) -> int:
        """The typical duration of a write if writes stay slow, and otherwise 0."""
        slow = [write_s for write_s in self._periods if write_s]
        return round(1000 * median(slow)) if len(slow) >= SLOW_PERIODS_MIN else 0


def _slow_write_s(samples: list[DiskSample]) -> float:
    """Return the average duration of a period's writes if the disk made them slow, and otherwise 0."""
    first, last = samples[0], samples[-1]
    writes, write_s, size = (after - before for before, after in zip(first.written, last.written, strict=True))
    load = (last.busy_s - first.busy_s) / (last.at_s - first.at_s)
    cpu_wait_s = load * write_s + writes * median(sample.lag_s for sample in samples)
    disk_wait_s = write_s - cpu_wait_s - size / BYTES_PER_S
    return write_s / writes if writes > 0 and disk_wait_s > max(writes * WRITE_MAX_S, WAIT_MIN_S) else 0.0
