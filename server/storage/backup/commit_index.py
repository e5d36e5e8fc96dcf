"""Queries a cluster's monitoring ports for its commit index, which covers every acknowledged operation."""

import re
import threading
import urllib.request
from collections.abc import Sequence
from concurrent.futures import as_completed
from functools import partial
from typing import Final

from server.errors import UnavailableError
from server.runtime.background import start_in_thread
from store.tls import system_context

TIMEOUT_S: Final = 5.0
"""The time that a node is given to respond or to become the leader, in seconds."""

POLLS: Final = 20
"""The number of times that a node that is not the leader is queried within TIMEOUT_S."""

_SAMPLE: Final = re.compile(r"^(stan_serving|stan_raft_commit_index) ([0-9.e+]+)$", re.MULTILINE)


def committed_index(urls: Sequence[str]) -> int:
    """Return the leader's commit index. Raises UnavailableError if no monitoring URL in `urls` is the leader's."""
    # Like the other commands, this one bypasses the proxy that containers often have in their environment.
    opener = urllib.request.build_opener(
        urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=system_context())
    )
    finished = threading.Event()

    def poll(url: str) -> int | str:
        """Return the node's commit index once it is the leader, or a message that explains the failure.

        All nodes are polled concurrently and repeatedly, because the leader may hang or an election may be in progress.
        """
        for _ in range(POLLS):
            try:
                with opener.open(f"{url.rstrip('/')}/metrics?subs=0", timeout=TIMEOUT_S) as response:
                    index = leader_index(response.read().decode())
            except (OSError, ValueError) as error:
                return f"{url}: {error}"
            if index is not None:
                return index
            if finished.wait(TIMEOUT_S / POLLS):
                break
        return f"{url}: not the leader"

    futures = [start_in_thread(partial(poll, url)) for url in urls]
    try:
        for future in as_completed(futures):
            if isinstance(found := future.result(), int):
                return found
    finally:
        finished.set()
    raise UnavailableError(
        f"none of the given nodes is the cluster's leader: {'; '.join(str(one.result()) for one in futures)}"
    )


def leader_index(metrics: str) -> int | None:
    """Return the commit index from a /metrics response, or None unless that node is serving clients.

    A leader that is not serving may have been replaced, or may not have learned its predecessor's commit index yet.
    """
    samples = {name: float(value) for name, value in _SAMPLE.findall(metrics)}
    return int(samples["stan_raft_commit_index"]) if samples.get("stan_serving") == 1 else None
