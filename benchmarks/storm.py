"""Measures redelivery storms in queue groups: the cost of a redelivery, and client latency while workers join.

    python benchmarks/storm.py [--only cost joins cluster] [--checkout DIR]

Prints one JSON line per row. The workers hang: they read and acknowledge nothing, so every message is redelivered
repeatedly.
"""

import argparse
import asyncio
import json
import os
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from benchmarks.cluster import ThreeNodes
from benchmarks.systems import NATS_CONFIGURATION, UNLIMITED, Streaming, checkout_server, prepare_checkout
from benchmarks.uniform_loads import Row
from benchmarks.workloads import fill
from server.protocol.stan_pb2 import SubscriptionRequest, SubscriptionResponse
from server.protocol.tokens import new_token
from tests.support.load_programs import build, cpu_s
from tests.support.nats_process import NatsProcess
from tests.support.pages import page
from tests.support.raw_client import RawClient
from tests.support.server_process import REPOSITORY, ServerProcess

ROWS: Final = ("cost", "joins", "cluster")
CHANNEL: Final = "jobs"
TIMEOUT_S: Final = 30.0

COST_MESSAGES: Final = 50_000
COST_WINDOW_S: Final = 4.0

STORM_MEMBERS: Final = 200
STORM_MESSAGES: Final = 200_000
STORM_ACK_WAIT_S: Final = 5
JOINS: Final = 1000


async def join(workers: RawClient, count: int, ack_wait_s: int) -> None:
    """Add queue members one at a time, waiting for each response. Their inboxes have no subscribers."""
    for _ in range(count):
        request = SubscriptionRequest(
            clientID=workers.identity.client_id,
            subject=CHANNEL,
            qGroup="workers",
            inbox=f"_INBOX.{new_token()}",
            maxInFlight=1024,
            ackWaitInSecs=ack_wait_s,
        )
        answer = await workers.nats.request(
            workers.subjects.subRequests, request.SerializeToString(), timeout_s=TIMEOUT_S
        )
        if error := SubscriptionResponse.FromString(answer.data).error:
            raise RuntimeError(f"a worker could not join: {error}")


async def cost_row(nats: NatsProcess, server: ServerProcess, members: int) -> Row:
    """The server's CPU time per redelivery, while all messages are due once a second."""

    def sample() -> tuple[int, float]:
        return page(f"{server.monitoring_url}/streaming/serverz")["out_msgs"], cpu_s(server.pid)

    async with await RawClient.connect(nats.port, "workers", cluster_id=server.cluster_id) as workers:
        await join(workers, members, 1)
        await asyncio.to_thread(fill, nats, CHANNEL, COST_MESSAGES, cluster_id=server.cluster_id)
        await asyncio.sleep(1)
        sent_before, cpu_before_s = sample()
        await asyncio.sleep(COST_WINDOW_S)
        sent, used_s = sample()
    count = sent - sent_before
    return {
        "row": f"redelivery, {members} members",
        "redeliveries": count,
        "us_each": (used_s - cpu_before_s) / count * 1e6,
    }


async def joins_row(nats: NatsProcess, cluster_id: str) -> Row:
    """Workers join from the moment the first message is due, while another client publishes to another channel."""
    latencies_s: list[float] = []
    async with (
        await RawClient.connect(nats.port, "workers", cluster_id=cluster_id) as workers,
        await RawClient.connect(nats.port, "other", cluster_id=cluster_id) as other,
    ):
        await other.publish("quiet", b"x")
        await join(workers, STORM_MEMBERS, STORM_ACK_WAIT_S)
        due_s = time.monotonic() + STORM_ACK_WAIT_S
        await asyncio.to_thread(fill, nats, CHANNEL, STORM_MESSAGES, cluster_id=cluster_id)
        await asyncio.sleep(due_s + 0.1 - time.monotonic())

        async def timed_joins() -> float:
            started_s = time.monotonic()
            await join(workers, JOINS, STORM_ACK_WAIT_S)
            return time.monotonic() - started_s

        joins = asyncio.create_task(timed_joins())
        while not joins.done() or time.monotonic() < due_s + 2 * STORM_ACK_WAIT_S:  # the second storm has all members
            started_s = time.monotonic()
            if error := (await other.publish("quiet", b"x", timeout_s=TIMEOUT_S)).error:
                raise RuntimeError(f"a publish was refused: {error}")
            latencies_s.append(time.monotonic() - started_s)
            await asyncio.sleep(0.005)
    latencies_s.sort()
    return {
        "joins": JOINS,
        "joins_s": joins.result(),
        "publishes": len(latencies_s),
        "publish_p99_ms": latencies_s[len(latencies_s) * 99 // 100] * 1e3,
        "publish_max_ms": latencies_s[-1] * 1e3,
    }


def rows(nats: NatsProcess, only: Sequence[str], program: Streaming) -> Iterator[Row]:
    """Each row on fresh servers with the FILE store."""
    code: Row = {"command": program.command, "environment": {**os.environ, **program.environment}}
    for members in (50, 1000) if "cost" in only else ():
        with ServerProcess(store="FILE", nats_url=nats.url, options=UNLIMITED, monitoring=True, **code) as server:
            yield asyncio.run(cost_row(nats, server, members))
    if "joins" in only:
        with ServerProcess(store="FILE", nats_url=nats.url, options=UNLIMITED, **code) as server:
            yield {"row": "joins in a storm", **asyncio.run(joins_row(nats, server.cluster_id))}
    if "cluster" in only:
        with (
            tempfile.TemporaryDirectory(prefix="benchmark-") as directory,
            ThreeNodes(nats, Path(directory), options=UNLIMITED, **code) as nodes,
        ):
            before = nodes.leaderships
            row = asyncio.run(joins_row(nats, nodes.cluster_id))
            yield {"row": "joins in a storm, three nodes", **row, "leader_changes": nodes.leaderships - before}


def main() -> None:
    """Run the rows that the command line asks for."""
    parser = argparse.ArgumentParser(prog="storm.py", description="Measures redelivery storms in queue groups.")
    parser.add_argument("--only", nargs="+", choices=ROWS, default=ROWS, help="the rows to run; default: all")
    parser.add_argument("--checkout", type=Path, help="run the server of another checkout")
    options = parser.parse_args()
    if options.checkout is not None:
        options.checkout = options.checkout.resolve()
        try:
            prepare_checkout(options.checkout)
        except ValueError:
            parser.error(f"--checkout: {options.checkout} has no server package")
    build()
    with NatsProcess(configuration=NATS_CONFIGURATION) as nats:
        for row in rows(nats, options.only, checkout_server(options.checkout or REPOSITORY)):
            print(json.dumps(row), flush=True)


if __name__ == "__main__":
    main()
