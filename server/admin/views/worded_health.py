"""Derives the `Health` of a node of 0.17.0, whose `/streaming/statusz` lacks it, from the wording of its errors.

The texts here are those of that release. Delete this module when 0.17.0 is no longer the previous release.
"""

from collections.abc import Iterable
from typing import Final

from server.monitoring.status.health import Health, HealthCause
from server.monitoring.status.problems.problem import Problem

_CAUSES: Final = {
    "no leader is known": HealthCause.NO_LEADER,
    "this node's history differs from the quorum's": HealthCause.DIVERGED,
}
_DAMAGE_PREFIX: Final = "the store is damaged or unreadable"
_OUTAGE_PREFIXES: Final = ("no leader is known", "no active server is known")


def worded_health(state: str, error: str, problems: Iterable[Problem]) -> Health:
    """Return a node's health, given the result of its `/healthz` and the problems that it lists."""
    cause = HealthCause.DAMAGE if error.startswith(_DAMAGE_PREFIX) else _CAUSES.get(error, "")
    assumes_outage = any(one.kind == "no_quorum" and one.text.startswith(_OUTAGE_PREFIXES) for one in problems)
    return Health(state=state, error=error, cause=cause, assumes_outage=assumes_outage)
