"""Writes the fields that JSON responses begin with: server identity, current time and pagination (O325). Pure."""

from datetime import tzinfo
from typing import Final

from server.config.model import Options
from server.monitoring.json_text import Field, rfc3339, string
from server.monitoring.source import MonitoringSource

from .query import Query

SORT_US: Final = 0.2
"""The CPU time of sorting channel names or client IDs, in microseconds per name (measured with 10,000 names)."""


def cluster(options: Options) -> list[Field]:
    """Return the `cluster_id` field, and the `cluster_group` field if a cluster group is configured (O474)."""
    group = [("cluster_group", string(options.cluster_group))] if options.cluster_group else []
    return [("cluster_id", string(options.cluster_id)), *group]


def identity(source: MonitoringSource, zone: tzinfo | None) -> list[Field]:
    return [
        *cluster(source.options()),
        ("server_id", string(source.status().server_id)),
        ("now", string(rfc3339(source.now_ns(), zone))),
    ]


def paging(query: Query, *, count: int, total: int) -> list[Field]:
    """Return the pagination fields: the requested offset and limit, and `count` of `total` entries (O327)."""
    return [
        ("offset", str(query.offset)),
        ("limit", str(query.limit)),
        ("count", str(count)),
        ("total", str(total)),
    ]


def paginate(names: list[str], query: Query) -> list[str]:
    return names[query.offset : query.offset + query.limit]
