"""The endpoint `/streaming/serverz`: the server's identity, state and totals (O317-O322). Pure."""

import platform
from collections.abc import Iterator
from datetime import tzinfo
from typing import Final

from server.monitoring.counts import totals
from server.monitoring.json_text import (
    FIELD_US,
    INDENT,
    Field,
    close_object,
    more_fields,
    open_object,
    rfc3339,
    string,
    uptime,
)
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
    fields = [
        ("clients", len(state.clients)),
        ("subscriptions", len(state.subscriptions) + sums.offline_groups),
        ("channels", len(state.channels)),
        ("total_msgs", sums.msgs),
        ("total_bytes", sums.counted_bytes),
        ("in_msgs", traffic.in_msgs),
        ("in_bytes", traffic.in_bytes),
        ("out_msgs", traffic.out_msgs),
        ("out_bytes", traffic.out_bytes),
        *((key, number) for key, number in zip(("open_fds", "max_fds"), descriptors, strict=True) if number),
    ]
    texts = [(key, str(number)) for key, number in fields]
    for key, names in (("unowned_channels", state.unowned()), ("stale_channels", sorted(state.stale))):
        if names:
            items = ",".join(f"\n{INDENT * 2}{string(name)}" for name in names)
            texts.append((key, f"[{items}\n{INDENT}]"))
    if state.arriving:
        donors = sorted(state.arriving.items())
        items = ",".join(f"\n{INDENT * 2}{string(name)}: {string(donor)}" for name, donor in donors)
        texts.append(("arriving_channels", f"{{{items}\n{INDENT}}}"))
    yield Fragment(more_fields(texts, "") + close_object(""), _FIELDS * FIELD_US)


def _process(source: MonitoringSource, zone: tzinfo | None) -> Iterator[Field]:
    server, now_ns = source.status(), source.now_ns()
    if server.state is ServerState.FT_STANDBY:
        yield "cluster_id", string("")
    else:
        yield from cluster(source.options())
    yield "server_id", string(server.server_id)
    yield "version", string(VERSION)
    yield "go", string(RUNTIME)
    yield "state", string(server.state)
    if server.role:
        yield "role", string(server.role)
    if server.node_id:
        yield "node_id", string(server.node_id)
    yield "now", string(rfc3339(now_ns, zone))
    yield "start_time", string(rfc3339(server.started_ns, zone))
    yield "uptime", string(uptime(now_ns - server.started_ns))
