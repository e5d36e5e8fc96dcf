"""Asks the leader for the commit index that a backup must reach, by monitoring ports or the local socket (O643)."""

import threading
from collections.abc import Callable, Sequence
from concurrent.futures import as_completed
from functools import partial
from pathlib import Path
from typing import Final

from raft.journal.identity import read_identity
from server.admin.arguments import USAGE_STATUS
from server.admin.monitoring_client import Monitor, MonitorError, split_urls
from server.admin.monitors import require_local
from server.admin.output import fail
from server.errors import UnavailableError
from server.runtime.background import start_in_thread
from server.storage.location import find_data_paths

SERVING: Final = "stan_serving"
COMMITTED: Final = "stan_raft_commit_index"

LEADER_TIMEOUT_S: Final = 5.0
"""The timeout for finding the leader among the monitoring URLs and reading its commit index, in seconds."""

LEADER_POLLS: Final = 20
"""The maximum number of times that each node is queried while the backup looks for the leader."""


def leader_query(directory: Path, urls: Sequence[str] | None, server: str | None) -> Callable[[], int] | None:
    """Return the function that reads the commit index as `--monitor` or `--server` asks, or None without either."""
    if server is None:
        return partial(committed_index, urls) if urls else None
    if urls:
        fail("pass either --server or --monitor, not both", USAGE_STATUS)
    require_local(server)
    return partial(_through_socket, directory, server)


def _through_socket(directory: Path, server: str) -> int:
    from server.admin.connection import ClusterAddress  # noqa: PLC0415  slow to import
    from server.admin.data_requests import DataLink, if_unsupported, run_requests  # noqa: PLC0415
    from server.protocol.data_requests import ReadCommitIndex  # noqa: PLC0415

    identity = read_identity(find_data_paths(directory).journal)
    request = ReadCommitIndex(incarnation="" if identity is None else identity.incarnation)

    async def read(data: DataLink) -> int:
        with if_unsupported("the leader runs release 0.13.0 or earlier: upgrade it, or pass --monitor instead"):
            return await data.request(request)

    return run_requests(ClusterAddress(server), read)


def committed_index(urls: Sequence[str]) -> int:
    """Return the leader's commit index. Raises UnavailableError if no monitoring URL in `urls` is the leader's."""
    finished = threading.Event()

    def poll(url: str) -> int | str:
        """Return the node's commit index once it is the leader, or a message that explains the failure.

        All nodes are polled concurrently and repeatedly, because the leader may hang or an election may be in progress.
        """
        try:
            monitor = Monitor(url if "://" in url else f"http://{url}")
            for _ in range(LEADER_POLLS):
                if (index := _leader_index(monitor)) is not None:
                    return index
                if finished.wait(LEADER_TIMEOUT_S / LEADER_POLLS):
                    break
        except MonitorError as error:
            return str(error)
        return f"{monitor.url}: not the leader"

    futures = [start_in_thread(partial(poll, url)) for url in split_urls(urls)]
    try:
        for future in as_completed(futures):
            if isinstance(result := future.result(), int):
                return result
    finally:
        finished.set()
    raise UnavailableError(
        f"none of the given nodes is the cluster's leader: {'; '.join(str(future.result()) for future in futures)}"
    )


def _leader_index(monitor: Monitor) -> int | None:
    """Return the node's commit index, or None unless it is serving clients. Raises MonitorError.

    A leader that is not serving may have been replaced, or may not have learned its predecessor's commit index yet.
    """
    samples = monitor.samples((SERVING, COMMITTED))
    if SERVING not in samples:
        raise MonitorError(f"{monitor.url}/metrics did not return the metrics of a streaming server")
    return int(samples[COMMITTED].value) if samples[SERVING].value == 1 and COMMITTED in samples else None
