"""Measures how soon a server is usable, and whether a script that waits and then connects once succeeds.

    python benchmarks/starts.py [--starts 20] [--poll-ms 2]

Prints one JSON line per row, with medians in seconds from the spawn. `cpu_s` is the CPU time of all the server's
processes until the first connect is answered, which determines the duration of a start under a CPU limit. Each start
uses a new interpreter with compiled modules.
"""

import argparse
import asyncio
import json
import os
import socket
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Callable
from functools import partial
from pathlib import Path
from statistics import median
from typing import Final, NamedTuple

sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from server.nats.embedded.binary import find
from tests.support.load_programs import tree_cpu_s
from tests.support.ports import HOST, free_port
from tests.support.processes import START_TIMEOUT_S
from tests.support.raw_client import RawClient
from tests.support.raw_nats import NoRespondersError
from tests.support.server_process import INTERPRETER, REPOSITORY

CONNECT_TIMEOUT_S: Final = 5.0

ROWS: Final = {
    "default": ("", "client port"),
    "flags of test suites": (
        "-cid test-cluster -SDV -log {directory}/log -st FILE -dir {directory}/data",
        "client port",
    ),
    "configuration file": ("-c {directory}/stan.conf", "client port"),
    "monitoring, client port": ("-m {http}", "client port"),
    "monitoring, its port": ("-m {http}", "monitoring port"),
    "monitoring, /streaming/serverz": ("-m {http}", "/streaming/serverz"),
    "monitoring, /varz": ("-m {http}", "/varz"),
}
"""Options of the server, and what the script waits for."""


class Start(NamedTuple):
    """The seconds until the probe succeeded, and the seconds and CPU seconds until a STAN connect was answered."""

    open_s: float
    connect_s: float | None = None
    cpu_s: float | None = None


def knock(port: int) -> None:
    """Raises OSError unless the port is open."""
    socket.create_connection((HOST, port)).close()


def get(url: str) -> None:
    """Raises OSError unless the endpoint answers."""
    urllib.request.urlopen(url, timeout=START_TIMEOUT_S).close()


async def one_start(command: list[str], probe: Callable[[], None], port: int, poll_s: float) -> Start:
    """Run `command`, wait until `probe` succeeds, and then try one STAN connect to `port`, unless that is 0."""
    environment = {**os.environ, "PYTHONDONTWRITEBYTECODE": ""}
    begin = time.perf_counter()
    with subprocess.Popen(command, cwd=REPOSITORY, env=environment, stderr=subprocess.DEVNULL) as process:
        try:
            wait_for(probe, process, poll_s)
            open_s = time.perf_counter() - begin
            if not port:
                return Start(open_s)
            try:
                async with await RawClient.connect(port, "first", timeout_s=CONNECT_TIMEOUT_S):
                    return Start(open_s, time.perf_counter() - begin, tree_cpu_s(process.pid))
            except (OSError, NoRespondersError):
                return Start(open_s)
        finally:
            process.terminate()


def wait_for(probe: Callable[[], None], process: subprocess.Popen[bytes], poll_s: float) -> None:
    """Poll as a script does."""
    while process.poll() is None:
        try:
            return probe()
        except OSError:
            time.sleep(poll_s)
    raise SystemExit(f"{process.args!r} exited with status {process.returncode}")


def our_start(options: str, awaited: str, poll_s: float) -> Start:
    """`one_start` for a row."""
    port, http = free_port(), free_port()
    probes = {"client port": partial(knock, port), "monitoring port": partial(knock, http)}
    probe = probes.get(awaited, partial(get, f"http://{HOST}:{http}{awaited}"))
    with tempfile.TemporaryDirectory() as directory:
        Path(directory, "stan.conf").write_text("streaming { id: test-cluster }\n")
        words = options.format(directory=directory, http=http).split()
        return asyncio.run(one_start([*INTERPRETER, "-a", HOST, "-p", str(port), *words], probe, port, poll_s))


def nats_start(poll_s: float) -> float:
    """Seconds until the port of nats-server alone is open."""
    port = free_port()
    return asyncio.run(one_start([str(find()), "-a", HOST, "-p", str(port)], partial(knock, port), 0, poll_s)).open_s


def main() -> None:
    """Print all rows."""
    parser = argparse.ArgumentParser(prog="starts.py", description="Measures the start of a server.")
    parser.add_argument("--starts", type=int, default=20, help="starts per row")
    parser.add_argument("--poll-ms", type=float, default=2.0, help="pause between two probes")
    parser.add_argument("--only", choices=ROWS, help="a single row")
    arguments = parser.parse_args()
    poll_s = arguments.poll_ms / 1000
    our_start("-m {http}", "/varz", poll_s)  # compiles the modules
    alone_s = median(nats_start(poll_s) for _ in range(arguments.starts))
    print(json.dumps({"row": "nats-server alone", "open_s": round(alone_s, 3)}), flush=True)
    for name in [arguments.only] if arguments.only else ROWS:
        found = [our_start(*ROWS[name], poll_s) for _ in range(arguments.starts)]
        connects = [start.connect_s for start in found if start.connect_s is not None]
        cpu = [start.cpu_s for start in found if start.cpu_s is not None]
        row = {
            "row": name,
            "open_s": round(median(start.open_s for start in found), 3),
            "first_connect_s": round(median(connects), 3) if connects else None,
            "cpu_s": round(median(cpu), 3) if cpu else None,
            "starts": len(found),
            "lost": len(found) - len(connects),
        }
        print(json.dumps(row), flush=True)


if __name__ == "__main__":
    main()
