"""Runs a real Prometheus that scrapes the nodes, and queries it."""

import json
import subprocess
import time
import urllib.parse
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.support.monitoring.pages import fetch, page
from tests.support.network.ports import HOST, free_port
from tests.support.servers.three_nodes import ClusterNode

TIMEOUT_S = 25.0
POLL_S = 0.2


def target(node: ClusterNode) -> str:
    """Return the `host:port` of a node's monitoring port."""
    return node.wait_for_log("Starting http monitor on ").rpartition(" ")[2]


@contextmanager
def prometheus(
    folder: Path, targets: list[str], *, scrapes_itself: bool = False
) -> Iterator[Callable[[str], list[dict]]]:
    """Run a Prometheus that scrapes `targets` every second, and yield a function that queries it."""
    port = free_port()
    if scrapes_itself:
        targets = [*targets, f"{HOST}:{port}"]
    config = folder / "prometheus.yml"
    config.write_text(
        json.dumps(
            {
                "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
                "scrape_configs": [{"job_name": "stan", "static_configs": [{"targets": targets}]}],
            }
        )
    )
    command = ["prometheus", f"--config.file={config}", f"--web.listen-address={HOST}:{port}"]
    with (folder / "log").open("w") as log:
        process = subprocess.Popen(
            [*command, f"--storage.tsdb.path={folder / 'data'}"], stdout=log, stderr=subprocess.STDOUT
        )
    try:

        def ask(query: str) -> list[dict]:
            answer = page(f"http://{HOST}:{port}/api/v1/query?query={urllib.parse.quote(query)}")
            return answer["data"]["result"]

        deadline = time.monotonic() + TIMEOUT_S
        while process.poll() is None and time.monotonic() < deadline:
            try:
                if fetch(f"http://{HOST}:{port}/-/ready").status == 200:
                    break
            except OSError:
                pass
            time.sleep(POLL_S)
        yield ask
    finally:
        process.terminate()
        process.wait(30)


def until(ask: Callable[[str], list[dict]], query: str, condition: Callable[[list[dict]], bool]) -> list[dict]:
    """Repeat the query until `condition` holds for its result, and return that result."""
    deadline = time.monotonic() + TIMEOUT_S
    while not condition(found := ask(query)):
        assert time.monotonic() < deadline, (query, found)
        time.sleep(POLL_S)
    return found


def value(result: dict) -> float:
    """Return the value of one series."""
    return float(result["value"][1])
