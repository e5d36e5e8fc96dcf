"""Builds the events of `/streaming/events`: node status, cluster members, totals, and rates since the last event.

Only the leader has the rates of client traffic, because it serves the clients. Every node has the statistics of stored
messages. Pure.
"""

import json
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Final

from raft.node.statistics import NodeStatistics
from server.config.units import SECOND_NS
from server.monitoring.channel_totals import Totals, totals
from server.monitoring.chunks import Fragment, Fragments, into_chunks
from server.monitoring.endpoints.health import ready
from server.monitoring.endpoints.json_times import uptime
from server.monitoring.source import ROLES, Internals, MonitoringSource, Traffic
from server.version import VERSION
from store.machine.state import State

STALE_NS: Final = 5 * SECOND_NS
"""Maximum age of the previous counter sample from which the console's rates are computed, in nanoseconds.

Samples are taken only while a browser is connected, so an older one is left over from an earlier visit.
"""

EVENT_US: Final = 100
"""Measured cost of building an event, excluding the channel totals, in microseconds."""

NON_MEMBER: Final = "Non-member"
"""Displayed instead of the role of a node that was removed from the cluster or is still joining it (O640)."""

Value = str | int | float | bool | None
Member = dict[str, Value]


@dataclass(frozen=True, slots=True)
class _Counters:
    """Counter values at one instant, from which rates are computed.

    `stored` is None until the node has caught up, because recovery would inflate the rate. `traffic` is None on a node
    that does not serve clients.
    """

    at_ns: int
    stored: int | None
    traffic: Traffic | None
    writes: int
    writing_ns: int


class Overview:
    """Builds the web console's periodic status updates, and remembers the previous counters to compute rates."""

    def __init__(self, source: MonitoringSource, monotonic_ns: Callable[[], int]) -> None:
        self._source = source
        self._monotonic_ns = monotonic_ns
        self._last: _Counters | None = None

    def chunks(self) -> Iterator[str]:
        """Return the web console's next status update, a single-line JSON document, as lazily generated chunks."""
        return into_chunks(self._fragments())

    def _fragments(self) -> Fragments:
        sums = yield from totals(self._source.state() or State())
        yield Fragment(json.dumps(self._document(sums), separators=(",", ":")), EVENT_US)

    def _document(self, sums: Totals) -> dict[str, object]:
        source, options = self._source, self._source.options()
        server, internals, state = source.server(), source.internals(), source.state() or State()
        now, health = self._read_counters(internals, sums), source.health()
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
            **_rates(before, now),
            "nodes": [] if internals.raft is None or not server.node_id else members(internals.raft, server.node_id),
        }

    def _read_counters(self, internals: Internals, sums: Totals) -> _Counters:
        storage = internals.storage
        return _Counters(
            at_ns=self._monotonic_ns(),
            stored=sums.ever_stored if internals.is_caught_up else None,
            traffic=None if internals.delivery is None else self._source.traffic(),
            writes=0 if storage is None else storage.journal_sync_count,
            writing_ns=0 if storage is None else storage.journal_sync_ns,
        )


def members(raft: NodeStatistics, node_id: str) -> list[Member]:
    """Return the role, reachability and lag of each cluster member, as seen from the local node `node_id`.

    The leader has this information for all members. Other nodes have it only for themselves and their leader.
    """
    peers = {peer.node_id: peer for peer in raft.peers}
    nodes: list[Member] = []
    for name in sorted({*raft.members, node_id}):
        role, is_up, lag = "", None, None
        if name == node_id:
            role, is_up = ROLES[raft.role] if raft.is_member else NON_MEMBER, True
            lag = raft.commit_index - raft.last_applied if raft.is_member else None
        elif name in peers:
            role, is_up = "Follower", peers[name].is_up
            lag = raft.last_index - peers[name].match_index
        elif name == raft.leader_id:
            role, is_up = "Leader", True
        nodes.append({"id": name, "role": role, "is_up": is_up, "lag": None if lag is None else max(lag, 0)})
    return nodes


def _rates(before: _Counters | None, now: _Counters) -> dict[str, Value]:
    """Return the rate fields of an event. A field is None if there are no two counter values to compare."""
    span_s = 0 if before is None else (now.at_ns - before.at_ns) / SECOND_NS
    earlier, later = None if before is None else before.traffic, now.traffic

    def rate(first: int | None, last: int | None) -> float | None:
        """Return the increase per second, but at least 0: deleting a channel lowers the totals."""
        return None if first is None or last is None or not span_s else round(max(last - first, 0) / span_s, 1)

    def traffic(read: Callable[[Traffic], int]) -> float | None:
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
