"""Estimates how long messages have been pending, from the watchdog's periodic samples of a dispatcher. Pure.

Sampling costs nothing per message or ack. The times are lower bounds, and restart with each leadership.
"""

from bisect import bisect_left
from dataclasses import dataclass
from typing import Final

SAMPLES_MAX: Final = 16


@dataclass(slots=True)
class PendingAges:
    """The samples of a subscription or queue group that has pending messages. They outlast a durable's reconnects."""

    stalled_ns: int = 0
    """The time spent online since the last ack or in-progress request."""
    _settled: int = -1
    """A count that grows whenever a sent message stops being pending, as of the latest sample."""
    _extensions: int = 0
    """The dispatcher's number of in-progress requests, as of the latest sample."""
    _sampled_ns: int = 0
    _samples: tuple[tuple[int, int], ...] = ()
    """Ascending pairs of the last sent sequence and the time at which it was first seen."""

    def sample(self, window: range, pending: int, extensions: int, online_since_ns: int, now_ns: int) -> None:
        """Record that `pending` messages are unacknowledged, all of whose sequences are in `window`."""
        settled = window.stop - pending
        is_extended = extensions not in (0, self._extensions)  # a new dispatcher counts from 0
        if settled != self._settled or is_extended:
            self.stalled_ns = 0
        else:
            self.stalled_ns += now_ns - max(self._sampled_ns, online_since_ns)
        self._settled = settled
        self._extensions = extensions
        self._sampled_ns = now_ns

        # Discard the samples below the oldest pending message, and add one if more messages have been sent.
        samples = self._samples[bisect_left(self._samples, (window.start,)) :]
        if not samples or samples[-1][0] < window.stop - 1:
            kept = _thinned(samples, now_ns) if len(samples) >= SAMPLES_MAX else samples
            samples = (*kept, (window.stop - 1, now_ns))
        self._samples = samples

    def age_ns(self, seq: int, now_ns: int) -> int:
        """Return the time since the first delivery of the pending message `seq`."""
        index = bisect_left(self._samples, (seq,))
        if index == len(self._samples):
            return 0
        _, seen_ns = self._samples[index]
        return now_ns - seen_ns


def _thinned(samples: tuple[tuple[int, int], ...], now_ns: int) -> tuple[tuple[int, int], ...]:
    """Drop the sample whose loss causes the least relative error. The oldest message keeps its sample."""
    ages = [now_ns - seen_ns for _, seen_ns in samples]
    index = max(range(1, len(ages) - 1), key=lambda at: ages[at + 1] / (ages[at - 1] + 1))
    return samples[:index] + samples[index + 1 :]
