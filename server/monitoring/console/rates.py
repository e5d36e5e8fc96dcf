"""Computes the rates that the console shows from two readings of the node's counters. Pure."""

from collections.abc import Callable
from dataclasses import dataclass

from server.config.units import SECOND_NS
from server.monitoring.source import Internals, MonitoringSource, Traffic


@dataclass(frozen=True, slots=True)
class Counters:
    """Counter values at one instant.

    `stored` is None until the node has caught up, because recovery would inflate the rate. `traffic` is None on a node
    that does not serve clients.
    """

    at_ns: int
    stored: int | None
    traffic: Traffic | None
    writes: int
    writing_ns: int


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
