"""Collects the problems that `stan-admin status` lists, from the nodes' own lists and from their metrics (O350).

The rules are in `server/monitoring/status/problems.py`. A node of a release before 0.5.0 has no list, so this module
gathers the facts from its endpoints, and applies the same rules.
"""

from collections.abc import Iterable, Mapping
from dataclasses import fields
from typing import Final

from server.admin.monitoring_client import Entry, Monitor
from server.monitoring.status.facts import Facts, LeaderFacts, Member, NodeFacts
from server.monitoring.status.problems import SEVERITIES, UNKNOWN, Problem, find_problems

STATUS_PATH: Final = "/streaming/statusz"

LOAD: Final = "stan_event_loop_busy_ratio"
HAS_LEADER: Final = "stan_leader_known"
PEER_UP: Final = "stan_raft_peer_up"
LEVEL_AWAITED: Final = "stan_feature_level_awaited"

SERVING_ROLES: Final = ("leader", "ft_active", "standalone")


def read_problems(
    monitor: Monitor, serverz: Entry, role: str, health: tuple[str, str], metrics: Mapping[str, float]
) -> tuple[list[Problem], int]:
    """Return the problems that a node knows of, and the number of further ones. Raises MonitorError.

    The node's own list is supplemented from the other arguments. They were read at another moment, and decide the exit
    status, which must not be left without its reason.
    """
    status = monitor.get_optional_json(STATUS_PATH)
    peers = monitor.series(PEER_UP) if status is None and role == "leader" else []
    unowned, stale = serverz.get("unowned_channels", ()), serverz.get("stale_channels", ())
    facts = Facts(
        own=NodeFacts(
            id=serverz.get("node_id", ""),
            version=serverz["version"],
            is_serving=role in SERVING_ROLES,
            unready=health[1] if health[0] == "not ready" else "",
            shortage=health[1] if health[0] == "degraded" else "",
            load=metrics.get(LOAD),
        ),
        has_leader=metrics.get(HAS_LEADER) != 0 or role in ("ft_active", "standalone"),
        is_standby=role == "ft_standby",
        leader=LeaderFacts(
            members=[Member(one.labels["peer"], is_up=bool(one.value)) for one in peers],
            awaited=[one.labels["peer"] for one in monitor.series(LEVEL_AWAITED)] if peers else (),
            unowned=unowned,
            stale=stale,
        ),
        is_partial=status is None,
    )
    derived, omitted = find_problems(facts)
    if status is None:
        return derived, omitted
    listed = [Problem(**{field.name: one[field.name] for field in fields(Problem)}) for one in status["problems"]]
    return distinct((*listed, *derived)), status["problems_omitted"]


def distinct(problems: Iterable[Problem]) -> list[Problem]:
    """Return one problem for each kind and place, worst first. Of equally severe ones, the first is kept."""
    found: dict[tuple[str, str], Problem] = {}
    for problem in sorted(problems, key=severity_rank):
        found.setdefault((problem.kind, problem.place), problem)
    return list(found.values())


def severity_rank(problem: Problem) -> int:
    return SEVERITIES.index(problem.severity if problem.severity in SEVERITIES else UNKNOWN)


def sentence(problem: Problem) -> str:
    stop = "" if problem.text.endswith((".", "?", "!")) else "."
    return f"{problem.place}: {problem.text}{stop} {problem.advice}"
