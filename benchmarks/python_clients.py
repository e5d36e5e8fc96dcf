"""Compares the Python client with asyncio-nats-streaming: messages published and received per client CPU second.

usage: .venv/bin/python benchmarks/python_clients.py

The two libraries alternately run the same load against one server: messages of 128 bytes, with at most 512
unacknowledged publishes. Prints one JSON line for each pair of runs.
"""

import json
import os
import subprocess
import sys
from pathlib import Path
from typing import Final

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from tests.support.client_builds import ClientProgram, python_client, stan_client
from tests.support.server_process import ServerProcess

PAIRS: Final = 5
COUNT: Final = 20_000
LOAD: Final = Path(__file__).with_name("python_load.py")


def per_cpu_second(program: ClientProgram, url: str) -> float:
    """Messages published, received and acknowledged."""
    done = subprocess.run(
        [sys.executable, str(LOAD), url, str(COUNT)],
        env={**os.environ, **program.environment},
        capture_output=True,
        text=True,
        check=True,
    )
    return float(done.stdout)


def main() -> None:
    old, new = python_client(), stan_client()
    with ServerProcess(store="FILE") as server:
        for _ in range(PAIRS):
            before, now = per_cpu_second(old, server.url), per_cpu_second(new, server.url)
            row = {"asyncio-nats-streaming": round(before), "stan-client": round(now), "ratio": round(now / before, 2)}
            print(json.dumps(row), flush=True)


if __name__ == "__main__":
    main()
