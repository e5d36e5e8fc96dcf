"""Keeps the last hour of the series that the console charts, for `/streaming/historyz` (O353). Pure."""

from collections import deque
from collections.abc import Callable, Generator
from operator import attrgetter
from typing import Final

from server.config.units import SECOND_NS
from server.monitoring.channel_totals import SLICE_SIZE
from server.monitoring.chunks import CHUNK_US, Fragment, Fragments
from server.monitoring.source import MonitoringSource
from store.machine.state import State

from .rates import Counters, rates, read_counters

INTERVAL_S: Final = 10
SAMPLES_MAX: Final = 3600 // INTERVAL_S

SERIES: Final = ("stored_per_s", "out_msgs_per_s", "journal_write_ms")


class History:
    """The rates of this node in each interval between two calls of `sample`."""

    def __init__(self, source: MonitoringSource, monotonic_ns: Callable[[], int]) -> None:
        self._source = source
        self._monotonic_ns = monotonic_ns
        self._last: Counters | None = None
        self._applied: int | None = None
        self._ever_stored = 0
        """The sum over all channels at the log index `_applied`. An idle server need not visit its channels again."""
        self._samples: deque[tuple[int, dict[str, float | None]]] = deque(maxlen=SAMPLES_MAX)
        """The monotonic time and the rates. The wall clock is read only for a response, because it can be set back."""

    def sample(self) -> Fragments:
        """Record the rates since the previous call. The fragments have only a cost, and no text."""
        internals = self._source.internals()
        applied = None if internals.raft is None else internals.raft.last_applied
        if applied is None or applied != self._applied:
            self._ever_stored = yield from _ever_stored(self._source.state() or State())
            self._applied = applied
        now = read_counters(self._source, internals, self._ever_stored, self._monotonic_ns())
        before, self._last = self._last, now
        if before is not None:
            found = rates(before, now)
            self._samples.append((now.at_ns, {name: found[name] for name in SERIES}))

    def document(self) -> dict[str, object]:
        now_ns = self._source.server().now_ns
        offset_ns = now_ns - self._monotonic_ns()
        return {
            "now": round(now_ns / SECOND_NS, 3),
            "interval_s": INTERVAL_S,
            "at": [round((at_ns + offset_ns) / SECOND_NS, 3) for at_ns, _ in self._samples],
            **{name: [values[name] for _, values in self._samples] for name in SERIES},
        }


def _ever_stored(state: State) -> Generator[Fragment, None, int]:
    """Return `Totals.ever_stored`, at a fraction of the cost of all totals."""
    channels, total = list(state.channels.values()), 0
    for start in range(0, len(channels), SLICE_SIZE):
        total += sum(map(attrgetter("last_seq"), channels[start : start + SLICE_SIZE]))
        yield Fragment("", CHUNK_US)
    return total
