"""Measures what monitoring costs clients, and how long `--version` and `--help` take.

    python benchmarks/operators.py [--channels 10000] [--subscriptions 100000]

Prints one JSON line per measurement. Absolute values hold only for one machine at one time. Compare values from the
same run: PubAcks with and without a concurrent request to an endpoint.
"""

import argparse
import asyncio
import json
import subprocess
import sys
import time
import urllib.request
from pathlib import Path
from statistics import median
from typing import Final

sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from benchmarks.processes import cpu_s, settle
from tests.support.raw_client import RawClient
from tests.support.server_process import ServerProcess

WINDOW: Final = 500
"""Requests under way while the server is filled."""
PUBLISH_S: Final = 0.005
"""Beat of the publisher whose PubAcks are timed, seconds."""
SCRAPED_S: Final = 20.0
STARTS: Final = 7


def figure(name: str, **values: float) -> None:
    """Print one line of output."""
    print(json.dumps({"row": name, **{key: round(value, 5) for key, value in values.items()}}), flush=True)


async def fill(client: RawClient, channels: int, subscriptions: int) -> None:
    """Subscriptions of one client, the same number on each channel."""
    waiting: set[asyncio.Task[object]] = set()
    for number in range(subscriptions):
        waiting.add(asyncio.create_task(client.subscribe(f"orders.{number % channels:05}", timeout_s=120)))
        if len(waiting) >= WINDOW:
            _, waiting = await asyncio.wait(waiting, return_when=asyncio.FIRST_COMPLETED)
    await asyncio.gather(*waiting)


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
    """Milliseconds."""
    return {
        "publishes": len(found),
        "p50_ms": 1e3 * found[len(found) // 2],
        "p99_ms": 1e3 * found[int(len(found) * 0.99)],
        "max_ms": 1e3 * found[-1],
    }


def read(url: str) -> int:
    """Fetch an endpoint and return the response size in bytes."""
    with urllib.request.urlopen(url, timeout=120) as answer:
        size = 0
        while data := answer.read(1 << 16):
            size += len(data)
        return size


async def beside_pages(client: RawClient, url: str, name: str) -> None:
    """Time PubAcks while one reader requests `url` repeatedly."""
    # A process of its own: a reader in this one would take the publisher's time.
    program = (
        "import sys,time,urllib.request\n"
        "end=time.time()+float(sys.argv[2]);n=s=0\n"
        "while time.time()<end:\n"
        " s=len(urllib.request.urlopen(sys.argv[1],timeout=120).read());n+=1\n"
        "print(n,s)"
    )
    process = subprocess.Popen([sys.executable, "-c", program, url, "10"], stdout=subprocess.PIPE, text=True)
    found = await latencies(client, 10)
    count, size = map(int, (await asyncio.to_thread(process.communicate))[0].split())
    figure(name, pages=count, page_bytes=size, **summary(found))


async def monitoring(channels: int, subscriptions: int) -> None:
    """Time the PubAcks of a full server, alone and during requests to its largest endpoints."""
    options = ("-mc", "0", "-msu", "0", "-hbi", "1h")
    with ServerProcess(store="FILE", monitoring=True, options=options) as server:
        async with await RawClient.connect(server.url, "bench") as client:
            begin = time.perf_counter()
            await fill(client, channels, subscriptions)
            figure("fill", seconds=time.perf_counter() - begin, channels=channels, subscriptions=subscriptions)
            settle(server.pid)
            figure("PubAcks alone", **summary(await latencies(client, 10)))
            for path in (
                "/streaming/channelsz?subs=1",
                f"/streaming/channelsz?subs=1&limit={channels}",
                "/streaming/serverz",
                "/metrics?subs=0",
                "/metrics",
            ):
                await beside_pages(client, server.monitoring_url + path, f"PubAcks beside {path}")
            figure("PubAcks alone", **summary(await latencies(client, 10)))


async def scraping(channels: int) -> None:
    """CPU of a server with `channels` channels and subscriptions, idle and scraped once a second."""
    with ServerProcess(store="FILE", monitoring=True, options=("-mc", "0", "-hbi", "1h")) as server:
        async with await RawClient.connect(server.url, "bench") as client:
            await fill(client, channels, channels)
            settle(server.pid)
            for name, path in (
                ("idle", ""),
                ("scraped", "/metrics"),
                ("scraped without subs", "/metrics?subs=0"),
                ("idle", ""),
            ):
                before, sizes = cpu_s(server.pid), []
                for _ in range(int(SCRAPED_S)):
                    if path:
                        begin = time.perf_counter()
                        await asyncio.to_thread(read, server.monitoring_url + path)
                        sizes.append(time.perf_counter() - begin)
                    await asyncio.sleep(1)
                figure(
                    f"{name}, {channels} channels",
                    core_share=(cpu_s(server.pid) - before) / SCRAPED_S,
                    page_ms=1e3 * median(sizes) if sizes else 0.0,
                )


def information() -> None:
    """Median seconds that `--version` and `--help` take. `starts.py` measures the start of a server."""
    for option in ("--version", "--help"):
        found = []
        for _ in range(STARTS):
            begin = time.perf_counter()
            subprocess.run([sys.executable, "-m", "server", option], stdout=subprocess.DEVNULL, check=True)
            found.append(time.perf_counter() - begin)
        figure(option, seconds=median(found))


def main() -> None:
    """Take all measurements."""
    parser = argparse.ArgumentParser(prog="operators.py", description="Measures what monitoring costs.")
    parser.add_argument("--channels", type=int, default=10_000)
    parser.add_argument("--subscriptions", type=int, default=100_000)
    parser.add_argument("--only-pages", action="store_true", help="PubAcks beside pages only")
    arguments = parser.parse_args()
    if not arguments.only_pages:
        information()
        asyncio.run(scraping(1000))
    asyncio.run(monitoring(arguments.channels, arguments.subscriptions))


if __name__ == "__main__":
    main()
