"""Writes the fields that JSON responses begin with: server identity, current time and pagination (O325). Pure."""

from datetime import tzinfo
from typing import Final

from server.config.models.model import Options
from server.monitoring.json_text import Fields, rfc3339
from server.monitoring.source import MonitoringSource

from .query import Query

SORT_US: Final = 0.2
"""The CPU time of sorting channel names or client IDs, in microseconds per name (measured with 10,000 names)."""


def cluster(options: Options) -> Fields:
    """Return the `cluster_id` field, and the `cluster_group` field if a cluster group is configured (O474)."""
    fields: Fields = {"cluster_id": options.cluster_id}
    if options.cluster_group:
        fields["cluster_group"] = options.cluster_group
    return fields


def identity(source: MonitoringSource, zone: tzinfo | None) -> Fields:
    return cluster(source.options()) | {"server_id": source.status().server_id, "now": rfc3339(source.now_ns(), zone)}


def paging(query: Query, *, count: int, total: int) -> Fields:
    """Return the pagination fields: the requested offset and limit, and `count` of `total` entries (O327)."""
    return {"offset": query.offset, "limit": query.limit, "count": count, "total": total}


def paginate(names: list[str], query: Query) -> list[str]:
    return names[query.offset : query.offset + query.limit]
