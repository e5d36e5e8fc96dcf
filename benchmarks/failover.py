"""Measures how long the clients of a three-node cluster get no PubAck when the leader is killed or shut down.

A client publishes every 10 ms, regardless of the outcome of earlier publishes. The outage lasts from the signal to the
next leader's first PubAck. That is the first PubAck after the new leader has logged its promotion, because a leader
that shuts down gracefully keeps answering until the leadership transfer. The silence is the longest interval without a
PubAck, starting just before the signal.
"""

import asyncio
import math
import os
import signal
import time
from bisect import bisect_left
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import pairwise
from typing import Final

from benchmarks.cluster import CLUSTER_ID, OPENED_TEXT, ThreeNodes
from benchmarks.uniform_loads import Row
from tests.support.raw_client import RawClient
from tests.support.server_process import ServerProcess

CHANNEL: Final = "failover"
INTERVAL_S: Final = 0.01
PUBLISH_TIMEOUT_S: Final = 5.0
"""The time in seconds that one publish waits for its PubAck. Other publishes continue meanwhile."""

OUTAGE_MAX_S: Final = 60.0


class SteadyPublisher:
    """Publishes at a fixed interval. `acked` holds the times of successful PubAcks, in monotonic seconds."""

    def __init__(self, client: RawClient) -> None:
        self._client = client
        self._open: set[asyncio.Task[None]] = set()
        self._number = 0
        self.acked: list[float] = []
        self.newest_acked_sent_s = 0.0
        """The send time of the most recently sent publish that was acked."""
        self.unanswered = 0
        self.errors: list[str] = []

    async def run(self) -> None:
        """Until cancelled."""
        due = time.monotonic()
        while True:
            task = asyncio.create_task(self._publish())
            self._open.add(task)
            task.add_done_callback(self._open.discard)
            due += INTERVAL_S
            await asyncio.sleep(max(0.0, due - time.monotonic()))

    async def finish(self) -> None:
        """Wait for the outstanding publishes."""
        await asyncio.gather(*self._open)

    async def _publish(self) -> None:
        self._number += 1
        sent_s = time.monotonic()
        try:
            answer = await self._client.publish(CHANNEL, b"%d" % self._number, timeout_s=PUBLISH_TIMEOUT_S)
        except TimeoutError:
            self.unanswered += 1
            return
        if answer.error:
            self.errors.append(answer.error)
            return
        self.acked.append(time.monotonic())
        self.newest_acked_sent_s = max(self.newest_acked_sent_s, sent_s)


@dataclass(frozen=True, slots=True)
class Outage:
    """What clients notice of one signal, seconds."""

    outage_s: float
    silence_s: float


def outage_of(signal_s: float, leader_s: float, acked: Sequence[float]) -> Outage:
    """Compute the outage from the times of the signal, the next leader's promotion and the PubAcks (sorted)."""
    first, next_acked = bisect_left(acked, leader_s), bisect_left(acked, signal_s)
    moments = [acked[next_acked - 1] if next_acked else signal_s, *acked[next_acked : first + 1]]
    return Outage(acked[first] - signal_s, max(later - earlier for earlier, later in pairwise(moments)))


async def _one_outage(nodes: ThreeNodes, publisher: SteadyPublisher, number: signal.Signals) -> Outage:
    """Stop the leader and measure the outage. Return once that node has restarted and caught up."""
    leader = nodes.leader()
    server = nodes.nodes[leader]
    signal_s = time.monotonic()
    os.kill(server.pid, number)
    async with asyncio.timeout(OUTAGE_MAX_S):
        await asyncio.to_thread(server.kill if number is signal.SIGKILL else server.stop)
        successor = await asyncio.to_thread(nodes.leader, other_than=leader)
        led_s = time.monotonic()
        while publisher.newest_acked_sent_s <= led_s:
            await asyncio.sleep(INTERVAL_S)
    outage = outage_of(signal_s, nodes.leads_since_s(successor), publisher.acked)
    await asyncio.to_thread(_bring_back, nodes, leader, server)
    return outage


def _bring_back(nodes: ThreeNodes, name: str, server: ServerProcess) -> None:
    """Restart a stopped node, and wait until it has the leader's current entries."""
    server.spawn()
    server.wait_for_log(OPENED_TEXT)
    nodes.wait_caught_up(name, nodes.durable_index(nodes.leader()))


async def outages(nodes: ThreeNodes, number: signal.Signals, count: int) -> tuple[list[Outage], SteadyPublisher]:
    """Measure the given number of outages."""
    async with await RawClient.connect(nodes.nats.port, f"beat-{number.name}", cluster_id=CLUSTER_ID) as client:
        publisher = SteadyPublisher(client)
        beating = asyncio.create_task(publisher.run())
        try:
            await client.publish(CHANNEL, b"first", timeout_s=OUTAGE_MAX_S)
            found = [await _one_outage(nodes, publisher, number) for _ in range(count)]
        finally:
            beating.cancel()
        await publisher.finish()
    return found, publisher


def failover_row(nodes: ThreeNodes, number: signal.Signals, count: int) -> Row:
    """Outages by a signal to the leader, as often as `count`."""
    found, publisher = asyncio.run(outages(nodes, number, count))
    return outage_row(f"failover, {number.name}", found, publisher)


def outage_row(name: str, found: Sequence[Outage], publisher: SteadyPublisher) -> Row:
    """Summarise the outages in one row."""
    row: Row = {"row": name, "signals": len(found)}
    for kind, values in (
        ("outage", [one.outage_s for one in found]),
        ("silence", [one.silence_s for one in found]),
    ):
        ordered = sorted(values)
        row |= {
            f"{kind}_p50_s": percentile(ordered, 0.5),
            f"{kind}_p99_s": percentile(ordered, 0.99),
            f"{kind}_max_s": ordered[-1],
            f"{kind}_all_s": values,
        }
    return {
        **row,
        "acked": len(publisher.acked),
        "unanswered": publisher.unanswered,
        "errors": publisher.errors,
        "failed": 0,
    }


def percentile(ordered: list[float], share: float) -> float:
    """The smallest value that at least this share of the values does not exceed (nearest rank)."""
    return ordered[max(0, math.ceil(len(ordered) * share) - 1)]
