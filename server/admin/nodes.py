"""Queries the status of several nodes concurrently, and chooses the node from which to read listings."""

from collections.abc import Callable, Sequence
from concurrent.futures import as_completed, wait
from dataclasses import dataclass, replace
from functools import partial
from typing import Final, TypeVar

from rich.console import Group
from rich.style import Style
from rich.text import Text

from server.admin import original
from server.admin.columns import Column, Columns
from server.admin.findings import HAS_LEADER, LOAD, SERVING_ROLES, distinct, read_problems, sentence, severity_rank
from server.admin.lost_donors import lost_donor_warnings
from server.admin.monitoring_client import Entry, Monitor, MonitorError, NotFoundError
from server.admin.numbers import short, uptime
from server.admin.output import clean
from server.monitoring.replication import NO_LEADER
from server.monitoring.status.problems import SERVER, UNKNOWN, Problem, other_version, stalled_move, unreachable
from server.runtime.background import map_in_threads, start_in_thread
from server.version import UNKNOWN_COMMIT

Result = TypeVar("Result")

TERM: Final = "stan_raft_term"
COMMITTED: Final = "stan_raft_commit_index"
APPLIED: Final = "stan_raft_applied_index"
BUILD: Final = "stan_build_info"
IS_MEMBER: Final = "stan_raft_is_member"
LEVEL: Final = "stan_feature_level"
LEVEL_USED: Final = "stan_feature_level_used"

STRAGGLER_S: Final = 1.0
"""Seconds to wait for the other nodes once one has responded, so that a hung node does not delay a listing."""

HEALTH_KINDS: Final = ("not_ready", "publishes_refused", "disk_low")
"""The kinds of a node's own problems that `NodeStatus.error` describes."""

GROUP: Final = Column("GROUP")
"""The table column for the name of a node's Raft cluster, shown first if channels are partitioned among clusters."""

COLUMNS: Final = (
    Column("NODE"),
    Column("STATE"),
    Column("TERM", is_number=True, rank=5),
    Column("LAG", is_number=True, rank=1),
    Column("VERSION", rank=7),
    Column("COMMIT", rank=8),
    Column("LEVEL", is_number=True, rank=7),
    Column("UPTIME", is_number=True, rank=6),
    Column("CHANS", is_number=True, rank=3),
    Column("CLIENTS", is_number=True, rank=2),
    Column("MSGS", is_number=True, rank=4),
    Column("LOAD", is_number=True, rank=2),
)
BAD: Final = Style(color="red")


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeStatus:
    """The status of one node. A field is None if the node is unreachable or does not report it."""

    url: str
    health: str
    """`ready`, `degraded` (low on disk space, or a channel has no owner), `no leader`, `not ready` or `unreachable`."""
    error: str = ""
    """The reason why `health` is not `ready`."""
    warning: str = ""
    """The known `problems` that do not affect `health`, such as high load or an unreachable peer, as one text."""
    cluster_id: str | None = None
    cluster_group: str | None = None
    """The name of the node's Raft cluster if channels are partitioned among several clusters, otherwise empty."""
    node_id: str | None = None
    role: str | None = None
    """`leader`, `follower`, `candidate`, `non-member`, or `standalone`."""
    term: int | None = None
    lag: int | None = None
    """Number of log entries between the node's applied index and the highest commit index seen in its cluster."""
    version: str | None = None
    commit: str | None = None
    """Short hash of the commit that the node was built from."""
    feature_level: int | None = None
    """The feature level that is in effect in the node's cluster."""
    feature_level_used: int | None = None
    """The feature level below which no node can be rolled back, or 0."""
    uptime: str | None = None
    channels: int | None = None
    clients: int | None = None
    subscriptions: int | None = None
    messages: int | None = None
    bytes: int | None = None
    load: float | None = None
    """Fraction of the last minute during which the node's event loop was busy, from 0 to 1."""
    problems: Sequence[Problem] = ()
    """The problems that the node knows of, including those elsewhere in its cluster."""
    problems_omitted: int = 0

    @property
    def cluster(self) -> tuple[str | None, str | None]:
        """The identity of the node's Raft cluster: the cluster ID and, with partitioning, the group name."""
        return self.cluster_id, self.cluster_group

    @property
    def is_ready(self) -> bool:
        return self.health == "ready"


def read_nodes(monitors: Sequence[Monitor]) -> list[NodeStatus]:
    """Return the status of each node, in the order of `monitors`."""
    found = map_in_threads(_read, monitors)
    newest: dict[tuple[str | None, str | None], int] = {}
    for node, committed, _, _ in found:
        newest[node.cluster] = max(newest.get(node.cluster, 0), committed)
    with_leader = [node.cluster for node, *_ in found if node.role == "leader" or node.is_ready]
    leaders = {node.cluster: node for node, *_ in found if node.role == "leader"}
    nodes = []
    for node, _, applied, donors in found:
        responding = {group or "" for cluster_id, group in with_leader if cluster_id == node.cluster_id}
        problems = [*node.problems, *_other_version(node, leaders.get(node.cluster))]
        for channel, donor in donors.items():
            texts = lost_donor_warnings(node.cluster_group or "", {channel: donor}, responding)
            problems += (stalled_move(channel, text) for text in texts)
        lag = None if applied is None else max(newest[node.cluster] - applied, 0)
        node = replace(node, lag=lag, problems=distinct(problems))
        nodes.append(replace(node, warning=_warning(node)))
    return nodes


def read_from_best(monitors: Sequence[Monitor], read: Callable[[Monitor], Result]) -> Result:
    """Call `read` with the monitoring client of the leader, or else of a ready node, and return the result.

    If that node fails, the call is retried on the best remaining one.
    """
    remaining = list(monitors)
    while True:
        monitor = best(remaining)
        try:
            return read(monitor)
        except MonitorError as error:
            remaining.remove(monitor)
            if not remaining or isinstance(error, NotFoundError):
                raise


def best(monitors: Sequence[Monitor]) -> Monitor:
    """Choose the node to query for lists of channels and clients.

    The order of preference is a leader or active fault tolerance server, the first ready node, and any reachable node.
    Raises MonitorError if no node is reachable, or if the channels are partitioned among several of the nodes' Raft
    clusters, since no single node then has all channels.
    """
    if len(monitors) == 1:
        return monitors[0]
    futures = [start_in_thread(partial(_read_serverz, monitor)) for monitor in monitors]
    if any(future.result() for future in as_completed(futures)):
        wait(futures, STRAGGLER_S)
    documents = [future.result() if future.done() else {} for future in futures]
    groups = sorted({serverz["cluster_group"] for serverz in documents if "cluster_group" in serverz})
    if len(groups) > 1:
        raise MonitorError(
            f"these nodes belong to several cluster groups, {', '.join(groups)}:"
            " pass the nodes of only one to --monitor"
        )
    reached = {monitor: serverz for monitor, serverz in zip(monitors, documents, strict=True) if serverz}
    if not reached:
        raise MonitorError(f"no node can be reached at {', '.join(monitor.url for monitor in monitors)}")
    return max(reached, key=lambda one: (_role_name(reached[one]) in ("leader", "ft_active"), reached[one]["is_ready"]))


def nodes_table(nodes: Sequence[NodeStatus], *, truncate: bool = False) -> Columns:
    """Return a table with one row per node. If channels are partitioned among Raft clusters, sort it by cluster."""
    has_groups = any(node.cluster_group for node in nodes)
    if has_groups:
        nodes = sorted(nodes, key=lambda node: (node.cluster_group is None, node.cluster_group or ""))
    return Columns(
        (GROUP, *COLUMNS) if has_groups else COLUMNS,
        [(node.cluster_group or "-", *_row(node)) if has_groups else _row(node) for node in nodes],
        row_styles={number: BAD for number, node in enumerate(nodes) if not node.is_ready},
        truncate=truncate,
    )


def nodes_text(nodes: Sequence[NodeStatus]) -> Group:
    """Return the table of nodes, followed by the problems of all their clusters."""
    by_scope: dict[tuple[str, str], list[Problem]] = {}
    for node in sorted(nodes, key=lambda one: one.role not in SERVING_ROLES):  # a leader's findings are the newest
        scope = (node.cluster_id or "", node.cluster_group or "") if node.node_id else (node.url, "")
        by_scope.setdefault(scope, []).extend(
            replace(one, place=node.url) if one.place == SERVER else one
            for one in node.problems
            if one.kind != "unchecked" or not _is_covered(node, nodes)
        )
    listed = [(group, one) for (_, group), problems in by_scope.items() for one in distinct(problems)]
    texts = [
        Text(clean(f"{one.severity}: {f'group {group}, ' if group else ''}{sentence(one)}"))
        for group, one in sorted(listed, key=lambda pair: severity_rank(pair[1]))
    ]
    if omitted := max((node.problems_omitted for node in nodes), default=0):
        texts.append(Text(f"Further problems that are not listed: at least {omitted}"))
    return Group(nodes_table(nodes), *texts)


def _is_covered(node: NodeStatus, nodes: Sequence[NodeStatus]) -> bool:
    """Return whether `node` is a follower or a standby whose leader or active server was queried too."""
    if node.role == "ft_standby":  # it reports no cluster ID
        return any(other.role == "ft_active" for other in nodes)
    return node.role != "leader" and any(other.role == "leader" and other.cluster == node.cluster for other in nodes)


def _other_version(node: NodeStatus, leader: NodeStatus | None) -> list[Problem]:
    """Compare two nodes' versions here too, because releases before 0.5.0 do not report theirs to other nodes."""
    if leader is None or not (node.node_id and node.version and leader.version) or node.version == leader.version:
        return []
    return [other_version(node.node_id, node.version, leader.version)]


def _warning(node: NodeStatus) -> str:
    def is_in_error(problem: Problem) -> bool:
        is_health = problem.kind in HEALTH_KINDS and not problem.channel
        is_own = problem.place == node.url or (is_health and problem.node == (node.node_id or ""))
        return bool(node.error) and (is_own or problem.kind in ("no_quorum", "unowned"))

    return "; ".join(sentence(one) for one in node.problems if one.severity != UNKNOWN and not is_in_error(one))


def _read_serverz(monitor: Monitor) -> Entry:
    """Return the node's `serverz` document with `is_ready` added, or an empty one if the node is unreachable."""
    try:
        serverz = monitor.get_json("/streaming/serverz")
        health, _ = original.health(serverz) if original.is_original(serverz) else monitor.health()
    except MonitorError:
        return {}
    return serverz | {"is_ready": health != "not ready"}


def _read(monitor: Monitor) -> tuple[NodeStatus, int, int | None, dict[str, str]]:
    """Return a node's status without `lag`, its commit index, its applied index if known, and its channels' donors."""
    try:
        serverz = monitor.get_json("/streaming/serverz")
        if original.is_original(serverz):
            return _original_status(monitor.url, serverz), 0, None, {}
        health, error = monitor.health()
        samples = monitor.samples((TERM, COMMITTED, APPLIED, LOAD, BUILD, IS_MEMBER, HAS_LEADER, LEVEL, LEVEL_USED))
        values = {name: sample.value for name, sample in samples.items()}
        problems, omitted = read_problems(monitor, serverz, _role_name(serverz), (health, error), values)
    except MonitorError as failure:
        reason = str(failure).removeprefix(f"{monitor.url}: ")
        problems = [unreachable(monitor.url, reason)]
        return NodeStatus(url=monitor.url, health="unreachable", error=reason, problems=problems), 0, None, {}
    commit = samples[BUILD].labels.get("commit") if BUILD in samples else None
    if error == NO_LEADER or (health == "ready" and values.get(HAS_LEADER) == 0):
        health, error = "no leader", NO_LEADER
    if unowned := serverz.get("unowned_channels"):
        text = f"no cluster group owns {_channels(unowned)}: see `stan-admin channels assign`"
        health, error = "degraded" if health == "ready" else health, "; ".join(filter(None, (error, text)))
    applied = values.get(APPLIED)
    node = NodeStatus(
        url=monitor.url,
        health=health,
        error=error,
        cluster_id=serverz["cluster_id"],
        cluster_group=serverz.get("cluster_group", ""),
        node_id=serverz.get("node_id"),
        role="non-member" if values.get(IS_MEMBER) == 0 else _role_name(serverz),
        term=int(values[TERM]) if TERM in values else None,
        version=serverz["version"],
        commit=None if commit == UNKNOWN_COMMIT else commit,
        feature_level=int(values[LEVEL]) if LEVEL in values else None,
        feature_level_used=int(values[LEVEL_USED]) if LEVEL_USED in values else None,
        uptime=serverz["uptime"],
        channels=serverz["channels"],
        clients=serverz["clients"],
        subscriptions=serverz["subscriptions"],
        messages=serverz["total_msgs"],
        bytes=serverz["total_bytes"],
        load=values.get(LOAD),
        problems=problems,
        problems_omitted=omitted,
    )
    donors = serverz.get("arriving_channels", {})
    return node, int(values.get(COMMITTED, 0)), None if applied is None else int(applied), donors


def _original_status(url: str, serverz: Entry) -> NodeStatus:
    """Return the status of a node that runs the original server, which reports nothing but `serverz`."""
    health, error = original.health(serverz)
    totals = serverz if original.has_state(serverz) else {}
    return NodeStatus(
        url=url,
        health=health,
        error=error,
        problems=original.problems(serverz),
        cluster_id=serverz["cluster_id"] or None,
        cluster_group="",
        node_id=serverz.get("node_id"),
        role=_role_name(serverz),
        version=serverz["version"],
        uptime=serverz["uptime"],
        channels=totals.get("channels"),
        clients=totals.get("clients"),
        subscriptions=totals.get("subscriptions"),
        messages=totals.get("total_msgs"),
        bytes=totals.get("total_bytes"),
    )


def _channels(names: Sequence[str]) -> str:
    return f"channel{'s' * (len(names) > 1)} " + ", ".join(f'"{name}"' for name in names)


def _role_name(serverz: Entry) -> str:
    return str(serverz.get("role") or serverz["state"]).lower()


def _row(node: NodeStatus) -> tuple[str, ...]:
    numbers = [("-" if number is None else short(number)) for number in (node.channels, node.clients, node.messages)]
    return (
        node.node_id or node.url.partition("://")[2],
        ", ".join(filter(None, (node.role, "" if node.is_ready else node.health))),
        "-" if node.term is None else str(node.term),
        "-" if node.lag is None else short(node.lag),
        node.version or "-",
        node.commit or "-",
        str(node.feature_level or "-"),
        uptime(node.uptime or "-"),
        *numbers,
        "-" if node.load is None else f"{node.load:.0%}",
    )
