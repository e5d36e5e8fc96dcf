"""Asks the leader for the commit index that a backup must reach, by monitoring ports or the local socket (O643)."""

import threading
from collections.abc import Callable, Sequence
from concurrent.futures import as_completed
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final

from raft.journal.identity import JournalIdentity, read_identity
from server.admin.access.monitoring_client import Monitor, MonitorError, split_urls
from server.admin.access.monitors import require_local
from server.admin.terminal.arguments import USAGE_STATUS
from server.admin.terminal.output import fail, warn
from server.config.units import quote
from server.errors import UnavailableError
from server.runtime.background import start_in_thread
from server.storage.directory.location import find_data_paths

SERVING: Final = "stan_serving"
COMMITTED: Final = "stan_raft_commit_index"
BUILD_INFO: Final = "stan_build_info"
PEER_UP: Final = "stan_raft_peer_up"

FOREIGN_TEXT: Final = (
    "warning: the leader at {url} {difference}, so the backup may lack acknowledged messages: pass the monitoring URLs"
    " of this node's cluster to --monitor"
)

LEADER_TIMEOUT_S: Final = 5.0
"""The timeout for finding the leader among the monitoring URLs and reading its commit index, in seconds."""

LEADER_POLLS: Final = 20
"""The maximum number of times that each node is queried while the backup looks for the leader."""


def leader_query(directory: Path, urls: Sequence[str] | None, server: str | None) -> Callable[[], int] | None:
    """Return the function that reads the commit index as `--monitor` or `--server` asks, or None without either."""
    if server is None:
        return partial(_through_ports, directory, urls) if urls else None
    if urls:
        fail("pass either --server or --monitor, not both", USAGE_STATUS)
    require_local(server)
    return partial(_through_socket, directory, server)


def _through_socket(directory: Path, server: str) -> int:
    from server.admin.access.connection import ClusterAddress  # noqa: PLC0415  slow to import
    from server.admin.access.data_requests import DataLink, if_unsupported, run_requests  # noqa: PLC0415
    from server.protocol.data_requests import ReadCommitIndex  # noqa: PLC0415

    identity = read_identity(find_data_paths(directory).journal)
    request = ReadCommitIndex(incarnation="" if identity is None else identity.incarnation)

    async def read(data: DataLink) -> int:
        with if_unsupported("the leader runs release 0.13.0 or earlier: upgrade it, or pass --monitor instead"):
            return await data.request(request)

    return run_requests(ClusterAddress(server), read)


def _through_ports(directory: Path, urls: Sequence[str]) -> int:
    return committed_index(urls, read_identity(find_data_paths(directory).journal))


def committed_index(urls: Sequence[str], node: JournalIdentity | None = None) -> int:
    """Return the leader's commit index, and warn unless it is the leader of `node`.

    Raises UnavailableError if no monitoring URL in `urls` is a leader's.
    """
    finished = threading.Event()

    def poll(url: str) -> tuple[Monitor, int] | str:
        """Return the node and its commit index once it is the leader, or a message that explains the failure.

        All nodes are polled concurrently and repeatedly, because the leader may hang or an election may be in progress.
        """
        try:
            monitor = Monitor(url if "://" in url else f"http://{url}")
            for _ in range(LEADER_POLLS):
                if (index := _leader_index(monitor)) is not None:
                    # Behind a load balancer, further requests could reach a follower.
                    return monitor.pinned_to(monitor.last_server_id), index
                if finished.wait(LEADER_TIMEOUT_S / LEADER_POLLS):
                    break
        except MonitorError as error:
            return str(error)
        return f"{monitor.url}: not the leader"

    futures = [start_in_thread(partial(poll, url)) for url in split_urls(urls)]
    try:
        for future in as_completed(futures):
            if not isinstance(result := future.result(), str):
                leader, index = result
                if node is not None and (difference := _difference(leader, node)):
                    warn(FOREIGN_TEXT.format(url=leader.url, difference=difference))
                return index
    finally:
        finished.set()
    raise UnavailableError(
        f"none of the given nodes is the cluster's leader: {'; '.join(str(future.result()) for future in futures)}"
    )


def _difference(leader: Monitor, node: JournalIdentity) -> str:
    """Return what shows that `leader` is not the leader of `node`, or "" if nothing does."""
    with suppress(MonitorError, KeyError):  # a backup that has its commit index must not fail here
        labels = leader.samples((BUILD_INFO,))[BUILD_INFO].labels
        if labels["cluster_id"] != node.cluster_id:
            return f"belongs to cluster {quote(labels['cluster_id'])}, not {quote(node.cluster_id)}"

        # Cluster groups share a cluster ID, and so do installations that keep the default.
        # A server that is not clustered reports no node ID.
        if labels["node_id"] not in ("", node.node_id):
            peers = {sample.labels["peer"] for sample in leader.series(PEER_UP)}
            if node.node_id not in peers:
                return f"has no cluster member {quote(node.node_id)}"
    return ""


def _leader_index(monitor: Monitor) -> int | None:
    """Return the node's commit index, or None unless it is serving clients. Raises MonitorError.

    A leader that is not serving may have been replaced, or may not have learned its predecessor's commit index yet.
    """
    samples = monitor.samples((SERVING, COMMITTED))
    if SERVING not in samples:
        raise MonitorError(f"{monitor.url}/metrics did not return the metrics of a streaming server")
    return int(samples[COMMITTED].value) if samples[SERVING].value == 1 and COMMITTED in samples else None
