"""The endpoint `/streaming/serverz`: the server's identity, state and totals (O317-O322). Pure."""

import platform
from datetime import tzinfo
from typing import Final

from server.monitoring.counts import totals
from server.monitoring.json_text import FIELD_US, Fields, close_object, more_fields, open_object, rfc3339, uptime
from server.monitoring.node_status import ServerState
from server.monitoring.response import Fragment, Fragments
from server.monitoring.source import MonitoringSource
from server.version import VERSION
from store.machine.state import State

from .envelope import cluster

RUNTIME: Final = f"python{platform.python_version()}"
"""The Python version, reported in the field where the original reports its Go version (O317)."""

_FIELDS: Final = 23


def server_fragments(
    source: MonitoringSource, state: State, descriptors: tuple[int, int], zone: tzinfo | None
) -> Fragments:
    """Generate the `serverz` document. `descriptors` is the number of open files and their limit; 0 if unknown."""
    yield Fragment(open_object(_process(source, zone), ""), _FIELDS * FIELD_US)
    # Summing can take several time slices. The other counts are read right after it, so that they match the sums.
    sums = yield from totals(state)
    traffic = source.traffic()
    fields: Fields = {
        "clients": len(state.clients),
        "subscriptions": len(state.subscriptions) + sums.offline_groups,
        "channels": len(state.channels),
        "total_msgs": sums.msgs,
        "total_bytes": sums.counted_bytes,
        "in_msgs": traffic.in_msgs,
        "in_bytes": traffic.in_bytes,
        "out_msgs": traffic.out_msgs,
        "out_bytes": traffic.out_bytes,
    }
    open_fds, max_fds = descriptors
    optional = {
        "open_fds": open_fds,
        "max_fds": max_fds,
        "unowned_channels": state.unowned(),
        "stale_channels": sorted(state.stale),
        "arriving_channels": dict(sorted(state.arriving.items())),
    }
    fields |= {key: value for key, value in optional.items() if value}
    yield Fragment(more_fields(fields, "") + close_object(""), _FIELDS * FIELD_US)


def _process(source: MonitoringSource, zone: tzinfo | None) -> Fields:
    server, now_ns = source.status(), source.now_ns()
    fields: Fields = {"cluster_id": ""} if server.state is ServerState.FT_STANDBY else cluster(source.options())
    fields |= {"server_id": server.server_id, "version": VERSION, "go": RUNTIME, "state": server.state}
    if server.role:
        fields["role"] = server.role
    if server.node_id:
        fields["node_id"] = server.node_id
    return fields | {
        "now": rfc3339(now_ns, zone),
        "start_time": rfc3339(server.started_ns, zone),
        "uptime": uptime(now_ns - server.started_ns),
    }
