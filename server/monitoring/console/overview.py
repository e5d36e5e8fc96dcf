"""Builds the events of `/streaming/events`: the node's status, problems, totals, and rates since the last event.

Only the leader has the rates of client traffic, because it serves the clients. Every node has the statistics of stored
messages. Pure.
"""

import json
from collections.abc import Callable, Iterator
from typing import Final

from server.config.units import SECOND_NS
from server.monitoring.channel_totals import Totals, totals
from server.monitoring.chunks import Fragment, Fragments, into_chunks
from server.monitoring.endpoints.health import ready
from server.monitoring.endpoints.json_times import uptime
from server.monitoring.source import MonitoringSource
from server.monitoring.status.view import NON_MEMBER, StatusView
from server.version import VERSION
from store.machine.state import State

from .rates import Counters, rates, read_counters

STALE_NS: Final = 5 * SECOND_NS
"""Maximum age of the previous counter sample from which the console's rates are computed, in nanoseconds.

Samples are taken only while a browser is connected, so an older one is left over from an earlier visit.
"""

EVENT_US: Final = 100
"""Measured cost of building an event, excluding the channel totals, in microseconds."""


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
        server, internals, state = source.server(), source.internals(), source.state() or State()
        now, health = read_counters(source, internals, sums.ever_stored, self._monotonic_ns()), source.health()
        before, self._last = self._last, now
        if before is not None and now.at_ns - before.at_ns > STALE_NS:
            before = None
        return {
            "cluster_id": options.cluster_id,
            **({"cluster_group": options.cluster_group} if options.cluster_group else {}),
            "server_id": server.server_id,
            "version": VERSION,
            "state": server.state,
            "role": server.role if health.is_member else NON_MEMBER,
            "node_id": server.node_id,
            "uptime": uptime(server.now_ns - server.started_ns),
            "problem": ready(health, needs_leader=True) or health.space_shortage,
            "clients": len(state.clients),
            "subscriptions": len(state.subscriptions) + sums.offline_groups,
            "channels": len(state.channels),
            "total_msgs": sums.msgs,
            "total_bytes": sums.counted_bytes,
            "pending": None if internals.delivery is None else internals.delivery.pending,
            "stalled": None if internals.delivery is None else internals.delivery.stalled,
            **rates(before, now),
        }
