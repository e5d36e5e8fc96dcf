"""Tests a work queue in a cluster with nodes of the last release."""

from pathlib import Path

import pytest

from tests.conformance.steps import Clients, publish_numbered
from tests.support.cluster.agreement import all_follow, end_alike
from tests.support.servers.releases import Release, former
from tests.support.servers.three_nodes import PATIENT, ThreeNodes
from tests.support.servers.work_queues import admin, configure

__all__ = ["former"]


async def lead(nodes, nats, name):
    if await all_follow(nodes, nats) is not nodes[name]:
        await admin(nodes.url, "cluster", "transfer", name, "--yes")
    assert await all_follow(nodes, nats) is nodes[name]


@pytest.mark.spec("B476", "B477")
@pytest.mark.asyncio
async def test_jobs_survive_leaders_of_both_releases_in_turn(former: Release, tmp_path: Path) -> None:
    """Older nodes apply a durable's change of client, and an older leader continues from the mark."""
    options = configure(tmp_path / "stan.conf", "jobs { max_msgs: 20, refuse_when_full: true }", PATIENT)
    nodes = ThreeNodes(cluster_id="test-cluster", options=(*options, "-cluster_allow_add_remove_node"))
    nodes["b"].fork_host = nodes["c"].fork_host = former.host
    with nodes:
        async with Clients(nodes.url) as clients:
            nats = await clients.nats()
            first, second, third = [await clients.connect() for _ in range(3)]

            async def work(client, expected, acked):
                jobs = await client.subscribe("jobs", durable_name="d", auto_ack=False)
                assert [job.sequence for job in await jobs.take(len(expected))] == expected
                for seq in acked:
                    jobs.ack(seq)
                return jobs

            await lead(nodes, nats, "b")
            await publish_numbered(first, "jobs", 5)
            await first.close_subscription(await work(first, [1, 2, 3, 4, 5], [1]))
            await lead(nodes, nats, "a")
            await first.unsubscribe(await work(first, [2, 3, 4, 5], [3]))
            await second.unsubscribe(await work(second, [2, 4, 5], [2]))
            await lead(nodes, nats, "b")
            await second.close_subscription(await work(second, [4, 5], [4]))
            await lead(nodes, nats, "a")
            await second.unsubscribe(await work(second, [5], [5]))
            await publish_numbered(first, "jobs", 1)
            await lead(nodes, nats, "b")
            await third.unsubscribe(await work(third, [6], [6]))
            await publish_numbered(first, "jobs", 1)
            await lead(nodes, nats, "a")
            await work(await clients.connect(), [7], [7])
        await end_alike(nodes, tmp_path / "copies")
