"""Computes the console's statistics: the events of `/streaming/events`, and `/streaming/historyz` (O353). Pure.

An event has the node's status, problems, totals, and the rates since the last event. The history has the last hour of
the rates that the console charts. Only the leader has the rates of client traffic, because it serves the clients. Every
node has the statistics of stored messages.
"""

import json
from collections import deque
from collections.abc import Callable, Generator, Iterator
from dataclasses import dataclass
from operator import attrgetter
from typing import Final

from server.config.units import SECOND_NS
from server.monitoring.counts import SLICE_SIZE, Totals, totals
from server.monitoring.json_text import uptime
from server.monitoring.node_status import degradation, ready
from server.monitoring.response import CHUNK_US, Fragment, Fragments, into_chunks
from server.monitoring.source import Internals, MonitoringSource, NodeTraffic
from server.monitoring.status.view import NON_MEMBER, StatusView
from server.version import VERSION
from store.machine.state import State

STALE_NS: Final = 5 * SECOND_NS
"""Maximum age of the previous counter sample from which the console's rates are computed, in nanoseconds.

Samples are taken only while a browser is connected, so an older one is left over from an earlier visit.
"""

EVENT_US: Final = 100
"""The measured CPU time of building one event, without summing the channels' counts, in microseconds."""

HISTORY_INTERVAL_S: Final = 10
SAMPLES_MAX: Final = 3600 // HISTORY_INTERVAL_S

SERIES: Final = ("stored_per_s", "out_msgs_per_s", "journal_write_ms")

TRAFFIC_RATES: Final = ("in_bytes_per_s", "out_msgs_per_s", "out_bytes_per_s", "redelivered_per_s")


@dataclass(frozen=True, slots=True)
class Counters:
    """The node's cumulative counters at one instant. Rates are computed from two such readings.

    `stored` counts the messages ever stored. It is None during recovery, when replaying the log would inflate the rate.
    `traffic` is None on a node that does not serve clients.
    """

    at_ns: int
    stored: int | None
    traffic: NodeTraffic | None
    writes: int
    writing_ns: int


class Overview:
    """Builds the web console's periodic status updates, and remembers the previous counters to compute rates."""

    def __init__(self, source: MonitoringSource, status: StatusView, monotonic_ns: Callable[[], int]) -> None:
        self._source = source
        self._status = status
        self._monotonic_ns = monotonic_ns
        self._last: Counters | None = None

    def chunks(self) -> Iterator[str]:
        """Return the web console's next status update, a single-line JSON document, as lazily generated chunks."""
        return into_chunks(self._fragments())

    def _fragments(self) -> Fragments:
        status = yield from self._status.document(is_fresh=False)
        sums = yield from totals(self._source.state() or State())
        yield Fragment(json.dumps(self._document(sums) | status, separators=(",", ":")), EVENT_US)

    def _document(self, sums: Totals) -> dict[str, object]:
        source, options = self._source, self._source.options()
        server = source.status()
        internals = source.internals()
        state = source.state() or State()
        now = read_counters(source, internals, sums.ever_stored, self._monotonic_ns())
        before, self._last = self._last, now
        if before is not None and now.at_ns - before.at_ns > STALE_NS:
            before = None
        return {
            "cluster_id": options.cluster_id,
            **({"cluster_group": options.cluster_group} if options.cluster_group else {}),
            "server_id": server.server_id,
            "version": VERSION,
            "state": server.state,
            "role": server.role if server.is_member else NON_MEMBER,
            "node_id": server.node_id,
            "uptime": uptime(source.now_ns() - server.started_ns),
            "problem": ready(server, needs_leader=True) or degradation(server),
            "clients": len(state.clients),
            "subscriptions": len(state.subscriptions) + sums.offline_groups,
            "channels": len(state.channels),
            "total_msgs": sums.msgs,
            "total_bytes": sums.counted_bytes,
            "pending": None if internals.delivery is None else internals.delivery.pending,
            "stalled": None if internals.delivery is None else internals.delivery.stalled,
            "is_pending_counted": None if internals.delivery is None else internals.delivery.is_counted,
            "counted_since": _counted_since(internals),
            "leader_report_age_s": self._leader_report_age_s(internals),
            "report_ages_s": self._report_ages_s(),
            "has_mirrors": bool(options.jetstream.mirror),
            **rates(before, now),
        }

    def _report_ages_s(self) -> dict[str, float]:
        """Return the age of each other node's current report, by node ID."""
        reports = self._status.reports
        if reports is None:
            return {}
        now_ns = self._monotonic_ns()
        return {name: round((reports.age_ns(name, now_ns) or 0) / SECOND_NS, 1) for name in reports.current(now_ns)}

    def _leader_report_age_s(self, internals: Internals) -> float | None:
        reports = self._status.reports
        if reports is None or internals.raft is None or not internals.raft.leader_id:
            return None
        age_ns = reports.age_ns(internals.raft.leader_id, self._monotonic_ns())
        return None if age_ns is None else round(age_ns / SECOND_NS, 1)


class ClientTraffic:
    """Supplies the fields of an event that only the leader has, for the consoles of its followers (O360)."""

    def __init__(self, source: MonitoringSource, monotonic_ns: Callable[[], int]) -> None:
        self._source = source
        self._monotonic_ns = monotonic_ns
        self._before: Counters | None = None
        self._last: Counters | None = None
        """The latest reading. It is at least a second after `_before`, however many consoles ask."""

    def document(self) -> dict[str, object]:
        internals = self._source.internals()
        if internals.delivery is None:
            return {}

        now = read_counters(self._source, internals, 0, self._monotonic_ns())
        if self._last is None or now.at_ns - self._last.at_ns > STALE_NS:
            self._before = None
            self._last = now
        elif now.at_ns - self._last.at_ns >= SECOND_NS:
            self._before = self._last
            self._last = now

        current = rates(self._before, self._last)
        return {
            "pending": internals.delivery.pending,
            "stalled": internals.delivery.stalled,
            "is_pending_counted": internals.delivery.is_counted,
            "counted_since": _counted_since(internals),
            **{name: current[name] for name in TRAFFIC_RATES},
        }


class RateHistory:
    """The last hour of this node's message rates and journal write times, which the console charts."""

    def __init__(self, source: MonitoringSource, monotonic_ns: Callable[[], int]) -> None:
        self._source = source
        self._monotonic_ns = monotonic_ns
        self._last: Counters | None = None
        self._applied: int | None = None
        self._ever_stored = 0
        """The cached number of messages ever stored. It is recomputed only after new log entries have been applied."""
        self._samples: deque[tuple[int, dict[str, float | None]]] = deque(maxlen=SAMPLES_MAX)
        """The recorded rates by name, each set with its monotonic time, because the wall clock can be set back."""

    def sample(self) -> Fragments:
        """Add the rates since the previous call to the history, in time slices."""
        internals = self._source.internals()
        applied = None if internals.raft is None else internals.raft.last_applied
        if applied is None or applied != self._applied:
            self._ever_stored = yield from _ever_stored(self._source.state() or State())
            self._applied = applied
        now = read_counters(self._source, internals, self._ever_stored, self._monotonic_ns())
        before, self._last = self._last, now
        if before is not None:
            current = rates(before, now)
            self._samples.append((now.at_ns, {name: current[name] for name in SERIES}))

    def document(self) -> dict[str, object]:
        now_ns = self._source.now_ns()
        offset_ns = now_ns - self._monotonic_ns()
        return {
            "now": round(now_ns / SECOND_NS, 3),
            "interval_s": HISTORY_INTERVAL_S,
            "at": [round((at_ns + offset_ns) / SECOND_NS, 3) for at_ns, _ in self._samples],
            **{name: [values[name] for _, values in self._samples] for name in SERIES},
        }


def _counted_since(internals: Internals) -> float | None:
    since_ns = internals.counted_since_ns
    return None if since_ns is None else round(since_ns / SECOND_NS, 3)


def _ever_stored(state: State) -> Generator[Fragment, None, int]:
    """Return the number of messages ever stored in the existing channels, by summing only their last sequences."""
    channels, total = list(state.channels.values()), 0
    for start in range(0, len(channels), SLICE_SIZE):
        total += sum(map(attrgetter("last_seq"), channels[start : start + SLICE_SIZE]))
        yield Fragment("", CHUNK_US)
    return total


def read_counters(source: MonitoringSource, internals: Internals, ever_stored: int, now_ns: int) -> Counters:
    storage = internals.storage
    return Counters(
        at_ns=now_ns,
        stored=ever_stored if internals.is_caught_up else None,
        traffic=None if internals.delivery is None else source.traffic(),
        writes=0 if storage is None else storage.journal_sync_count,
        writing_ns=0 if storage is None else storage.journal_sync_ns,
    )


def rates(before: Counters | None, now: Counters) -> dict[str, float | None]:
    """Return the rates between two counter readings, by JSON key. A rate is None if a reading lacks its counter."""
    span_s = 0 if before is None else (now.at_ns - before.at_ns) / SECOND_NS
    earlier = None if before is None else before.traffic
    later = now.traffic

    def rate(first: int | None, last: int | None) -> float | None:
        """Return the increase per second, but at least 0: deleting a channel lowers the totals."""
        return None if first is None or last is None or not span_s else round(max(last - first, 0) / span_s, 1)

    def traffic(read: Callable[[NodeTraffic], int]) -> float | None:
        return rate(None if earlier is None else read(earlier), None if later is None else read(later))

    writes = 0 if before is None else now.writes - before.writes
    writing_ns = 0 if before is None else now.writing_ns - before.writing_ns
    return {
        "stored_per_s": rate(None if before is None else before.stored, now.stored),
        "in_bytes_per_s": traffic(lambda counters: counters.in_bytes),
        "out_msgs_per_s": traffic(lambda counters: counters.out_msgs),
        "out_bytes_per_s": traffic(lambda counters: counters.out_bytes),
        "redelivered_per_s": traffic(lambda counters: counters.redelivered_msgs),
        "journal_write_ms": round(writing_ns / writes / 1e6, 3) if writes > 0 else None,
    }
