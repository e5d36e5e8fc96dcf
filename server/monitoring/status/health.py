"""A node's own health as `/streaming/statusz` reports it, so that `stan-admin status` need not parse any text. Pure."""

from dataclasses import dataclass
from enum import StrEnum

from server.monitoring.node_status import DIVERGED, NO_LEADER, NodeStatus, damage, degradation, ready


class HealthCause(StrEnum):
    """The causes that `stan-admin status` tells apart. The values are JSON strings, and must not change."""

    NO_LEADER = "no_leader"
    DIVERGED = "diverged"
    DAMAGE = "damage"


@dataclass(frozen=True, kw_only=True)
class Health:
    """The result of a node's readiness check. The field names are JSON keys."""

    state: str
    """`ready`, `degraded` or `not ready`."""
    error: str = ""
    """The reason why the node is not `ready`, as in `/healthz`."""
    cause: str = ""
    """The `HealthCause` of `error`, or empty if it has another one."""
    assumes_outage: bool = False
    """Whether the node's problem `no_quorum` only assumes that nobody serves clients, so that it may be cut off."""


def health_of(node: NodeStatus, *, assumes_outage: bool) -> Health:
    if error := ready(node, needs_leader=False):
        causes = {NO_LEADER: HealthCause.NO_LEADER, DIVERGED: HealthCause.DIVERGED, damage(node): HealthCause.DAMAGE}
        return Health(state="not ready", error=error, cause=causes.get(error, ""), assumes_outage=assumes_outage)
    if error := degradation(node):
        cause = HealthCause.DAMAGE if damage(node) else ""
        return Health(state="degraded", error=error, cause=cause, assumes_outage=assumes_outage)
    return Health(state="ready", assumes_outage=assumes_outage)
