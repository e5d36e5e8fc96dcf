"""Measures what compaction costs publishers, and how much disk space it returns.

    python benchmarks/compaction.py [--gigabytes 10] [--dir PATH]

Fills a server with default compaction options, deletes nine tenths of the messages, and times the PubAcks of a
publisher that sends every 5 ms: before, during and after the compaction. Prints one JSON line per measurement.
"""

import argparse
import asyncio
import json
import os
import sys
import tempfile
import time
from pathlib import Path
from typing import Final

sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from store.files.system import allocated_bytes
from tests.support.load_programs import settle
from tests.support.raw_client import RawClient
from tests.support.server_process import ServerProcess

MESSAGE_BYTES: Final = 50_000
WINDOW: Final = 200
"""Publishes in flight while the server is filled."""

PUBLISH_S: Final = 0.005
USUAL_S: Final = 10.0
COMPACTION_MAX_S: Final = 1800.0


def figure(name: str, **values: float) -> None:
    """Print one line of output."""
    print(json.dumps({"row": name, **{key: round(value, 5) for key, value in values.items()}}), flush=True)


async def latencies(client: RawClient, seconds: float) -> list[float]:
    """The seconds from each publish to its PubAck. Publishes are sent at a fixed interval, without waiting."""
    found: list[float] = []

    async def one() -> None:
        begin = time.perf_counter()
        assert (await client.publish("timed", b"x" * 128, timeout_s=30)).error == ""
        found.append(time.perf_counter() - begin)

    tasks = []
    end = time.perf_counter() + seconds
    while time.perf_counter() < end:
        tasks.append(asyncio.create_task(one()))
        await asyncio.sleep(PUBLISH_S)
    await asyncio.gather(*tasks)
    return sorted(found)


def summary(found: list[float]) -> dict[str, float]:
    return {
        "publishes": len(found),
        "p50_ms": 1e3 * found[len(found) // 2],
        "p99_ms": 1e3 * found[int(len(found) * 0.99)],
        "max_ms": 1e3 * found[-1],
    }


async def fill(client: RawClient, gigabytes: float) -> None:
    """Every tenth message goes to the channel that is kept, so the live data is spread over the whole file."""
    payload = os.urandom(MESSAGE_BYTES)
    for _ in range(round(gigabytes * 1e9 / MESSAGE_BYTES / WINDOW)):
        acks = [client.publish_nowait("deleted" if number % 10 else "kept", payload) for number in range(WINDOW)]
        assert not any(ack.error for ack in await asyncio.gather(*acks))


def disk_gigabytes(directory: Path) -> float:
    """What the files below `directory` occupy."""
    return sum(allocated_bytes(path) for path in directory.rglob("*") if path.is_file()) / 1e9


def holds_old_file(server: ServerProcess) -> bool:
    """Whether the server is still freeing the file that it has replaced."""
    links = Path(f"/proc/{server.pid}/fd").iterdir()
    return any(os.path.realpath(link).endswith("data.mdb (deleted)") for link in links)


async def measure(server: ServerProcess, directory: Path, gigabytes: float) -> None:
    """Take all measurements for one server."""
    async with await RawClient.connect(server.url, "bench") as client:
        await fill(client, gigabytes)
        settle(server.pid)
        figure("filled", disk_gb=disk_gigabytes(directory))
        figure("PubAcks before", **summary(await latencies(client, USUAL_S)))
        delete = [
            sys.executable,
            "-m",
            "server.admin",
            "channels",
            "delete",
            "deleted",
            "--yes",
            "--server",
            server.url,
        ]
        assert await (await asyncio.create_subprocess_exec(*delete, stdout=sys.stderr)).wait() == 0
        begin, during = time.perf_counter(), []
        while "store compacted" not in server.log or holds_old_file(server):
            assert time.perf_counter() - begin < COMPACTION_MAX_S, server.log
            during += await latencies(client, 1)
        seconds = time.perf_counter() - begin
        figure("PubAcks during", seconds=seconds, **summary(sorted(during)))
        figure("PubAcks after", **summary(await latencies(client, USUAL_S)))
        figure("compacted", disk_gb=disk_gigabytes(directory))


def main() -> None:
    """Runs one server in a temporary directory."""
    parser = argparse.ArgumentParser(prog="compaction.py", description="Measures compaction.")
    parser.add_argument("--gigabytes", type=float, default=10.0, help="stored before nine tenths are deleted")
    parser.add_argument("--dir", help="where the data directory is made; default: the temporary directory")
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="benchmark-", dir=arguments.dir) as name:
        options = ("-mm", "0", "-mb", "0", "-allow_data_requests")
        with ServerProcess(store="FILE", directory=Path(name) / "data", options=options) as server:
            asyncio.run(measure(server, Path(name), arguments.gigabytes))


if __name__ == "__main__":
    main()
