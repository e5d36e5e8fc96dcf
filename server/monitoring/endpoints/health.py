"""The endpoint `/healthz`: liveness and readiness checks (O304). Pure.

A node is live unless it has had an error that requires a restart. A node that has no leader or is lagging is still
live, because a restart would not help.

A node is ready if it has recovered its state, is connected to NATS with all the permissions that it needs, and can
write to its store. A cluster node must also be a member and in sync (`raft.consensus.catch_up`), so that stopping one
node never stops the service while all others are ready (O648). With `leader=1`, a node is also not ready during an
election. An FT standby is ready although it has recovered nothing. Without `kind`, the endpoint checks readiness.

A node that is short of disk space is degraded, but stays ready while it is in sync: subscribers and operators must
reach it to drain and delete data. Only `kind=writable` fails for it (O602).
"""

import json
from collections.abc import Callable
from enum import StrEnum
from typing import Final

from server.monitoring.replication import NO_LEADER
from server.monitoring.response import EndpointResponse
from server.monitoring.routes import KIND, parameters
from server.monitoring.source import Health

LAG_MAX_ENTRIES: Final = 1000
"""Maximum number of committed log entries that a ready node may have left to apply.

A node under full load has tens, and a node that is catching up after a restart has many thousands. Applying this many
takes well under a second.
"""

VALUE_SHOWN_MAX: Final = 64
"""Maximum number of characters of an invalid value that the error message repeats."""

NOT_A_MEMBER: Final = "this node is not a member of the cluster: it was removed, or has not finished joining"
NOT_IN_SYNC: Final = "this node has not caught up with the leader"


class ProbeKind(StrEnum):
    """The checks that the `kind` parameter can select."""

    LIVE = "live"
    READY = "ready"
    WRITABLE = "writable"


def respond(query: str, health: Callable[[], Health]) -> EndpointResponse:
    """Return the `/healthz` response for the undecoded query string."""
    params = parameters(query)
    kind = params.get(KIND, ProbeKind.READY)
    if kind not in set(ProbeKind):
        shown = kind[:VALUE_SHOWN_MAX]
        text = f"invalid value {shown!r} for parameter kind: must be one of {', '.join(ProbeKind)}\n"
        return EndpointResponse(400, "text/plain; charset=utf-8", [text], (("X-Content-Type-Options", "nosniff"),))
    status = health()
    reason = live(status) if kind == ProbeKind.LIVE else ready(status, needs_leader=params.get("leader") == "1")
    if kind == ProbeKind.WRITABLE:
        reason = reason or status.space_shortage
    document = {"status": "ok"}
    if reason:
        document = {"status": "unavailable", "error": reason}
    elif status.space_shortage and kind != ProbeKind.LIVE:
        document = {"status": "degraded", "error": status.space_shortage}
    body = json.dumps(document, separators=(",", ":"))
    return EndpointResponse(503 if reason else 200, "application/json", [body], (("Access-Control-Allow-Origin", "*"),))


def is_degraded(health: Health) -> bool:
    """Return whether the node is ready to serve but reports low disk space."""
    return bool(health.space_shortage) and not ready(health, needs_leader=False)


def live(health: Health) -> str:
    """Return the reason why the process should be restarted, or an empty string if it is live."""
    return "the server has failed, or is shutting down" if health.is_failed else ""


def ready(health: Health, *, needs_leader: bool) -> str:
    """Return the reason why clients should not be routed to this node, or an empty string if it is ready."""
    if reason := live(health):
        return reason
    if not (health.is_recovered or health.is_standby):
        return "the state is not recovered yet"
    if reason := _dependency_error(health) or _replication_error(health):
        return reason
    if not (health.is_clustered or health.is_standby or health.is_serving):
        return "the server is not serving clients yet"
    return NO_LEADER if needs_leader and not health.is_leader_known else ""


def _dependency_error(health: Health) -> str:
    """Return the current problem with the store or the NATS server, or an empty string."""
    if health.store_error:
        return health.store_error
    if not health.is_nats_connected:
        return "not connected to the NATS server"
    if health.nats_refusal:
        return f"the NATS server rejected an operation that this server requires: {health.nats_refusal}"
    return ""


def _replication_error(health: Health) -> str:
    """Return the reason why the cluster cannot rely on this node for a quorum, with its cause, or an empty string."""
    if not health.is_member:
        reason = NOT_A_MEMBER
    elif health.lag_entries > LAG_MAX_ENTRIES:
        return f"{health.lag_entries} committed log entries are not applied yet (maximum {LAG_MAX_ENTRIES})"
    elif health.is_in_sync:
        return ""
    elif not health.is_leader_known:
        return NO_LEADER
    else:
        reason = NOT_IN_SYNC
    return "; ".join(filter(None, (health.space_shortage, reason, health.snapshot_status)))
