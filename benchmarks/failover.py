"""Measures how long the clients of a three-node cluster get no PubAck when the leader is killed.

A client publishes every 10 ms, regardless of the outcome of earlier publishes. The outage lasts from the signal to the
first PubAck after the new leader has logged its promotion.
"""

import asyncio
import time
from bisect import bisect_left
from typing import Final

from benchmarks.cluster import CLUSTER_ID, OPENED_TEXT, ThreeNodes
from tests.support.clients.raw_client import RawClient
from tests.support.servers.server_process import ServerProcess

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
            return
        if answer.error:
            return
        self.acked.append(time.monotonic())
        self.newest_acked_sent_s = max(self.newest_acked_sent_s, sent_s)


async def _one_outage(nodes: ThreeNodes, publisher: SteadyPublisher) -> float:
    """Kill the leader and measure the outage in seconds. Return once that node has restarted and caught up."""
    leader = nodes.leader()
    server = nodes.nodes[leader]
    signal_s = time.monotonic()
    async with asyncio.timeout(OUTAGE_MAX_S):
        await asyncio.to_thread(server.kill)
        successor = await asyncio.to_thread(nodes.leader, other_than=leader)
        led_s = time.monotonic()
        while publisher.newest_acked_sent_s <= led_s:
            await asyncio.sleep(INTERVAL_S)
    first_ack_s = publisher.acked[bisect_left(publisher.acked, nodes.leads_since_s(successor))]
    await asyncio.to_thread(_bring_back, nodes, leader, server)
    return first_ack_s - signal_s


def _bring_back(nodes: ThreeNodes, name: str, server: ServerProcess) -> None:
    """Restart a stopped node, and wait until it has the leader's current entries."""
    server.spawn()
    server.wait_for_log(OPENED_TEXT)
    nodes.wait_caught_up(name, nodes.durable_index(nodes.leader()))


async def outages(nodes: ThreeNodes, count: int) -> list[float]:
    """Measure the given number of outages, in seconds."""
    async with await RawClient.connect(nodes.nats.port, "beat", cluster_id=CLUSTER_ID) as client:
        publisher = SteadyPublisher(client)
        beating = asyncio.create_task(publisher.run())
        try:
            await client.publish(CHANNEL, b"first", timeout_s=OUTAGE_MAX_S)
            found = [await _one_outage(nodes, publisher) for _ in range(count)]
        finally:
            beating.cancel()
        await publisher.finish()
    return found
