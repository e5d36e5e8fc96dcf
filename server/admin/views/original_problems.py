"""Finds the problems that `stan-admin status` lists for a node that runs the original (O804). Pure."""

from dataclasses import replace
from typing import Final

from server.admin.access.original import Document, health
from server.monitoring.status.facts import Facts, NodeFacts
from server.monitoring.status.problems.listing import find_problems
from server.monitoring.status.problems.problem import Problem

_UNCHECKED: Final = "not checked, because the original server does not report them"
_NEVER_REPORTED: Final = "disk space, load, lost messages, its connection to NATS"
_NOT_REPORTED_BY_ROLE: Final = {
    "Leader": ", whether its followers are up and up to date",
    "Follower": ", whether it has a leader and is up to date",
    "CLUSTERED": ", its role, whether it has a leader and is up to date",  # its releases before 0.14.0 have no role
    "FT_STANDBY": ", whether another server is active",
}


def original_problems(serverz: Document) -> list[Problem]:
    """Return the problems that the original's `serverz` reveals, and one that lists what could not be checked."""
    verdict, reason = health(serverz)
    own = NodeFacts(
        id=serverz.get("node_id", ""), version=serverz["version"], unready=reason if verdict == "not ready" else ""
    )
    detected, _ = find_problems(Facts(own=own, has_leader=verdict != "no leader", is_partial=True))
    more = _NOT_REPORTED_BY_ROLE.get(serverz.get("role") or serverz["state"], "")
    text = f"{_UNCHECKED}: {_NEVER_REPORTED}{more}"
    advice = "See its log, and pass all nodes to `--monitor`" if more else "See its log"
    return [
        replace(problem, text=text, advice=advice) if problem.kind == "unchecked" else problem for problem in detected
    ]
