"""Tests that a new cluster can use a feature for the first time while one of its members is down."""

import asyncio
from pathlib import Path

import pytest

from server.protocol import stan_pb2 as pb
from tests.conformance.steps import Clients
from tests.support.clients.jetstream import Application, configure, jetstream_in
from tests.support.clients.message_requests import OK, ask
from tests.support.monitoring.pages import wait_page
from tests.support.servers.processes import wait_until
from tests.support.servers.releases import levels
from tests.support.servers.three_nodes import ClusterNode, ThreeNodes

pytestmark = [pytest.mark.slow, pytest.mark.spec("O691")]


def lose_a_follower(nodes: ThreeNodes) -> ClusterNode:
    """Kill a follower, and return the leader once it has noticed. The cluster has used no feature level so far."""
    leader = nodes.wait_leader()
    nodes.followers()[0].kill()
    url = f"{leader.monitoring_url}/streaming/statusz"
    wait_page(url, lambda status: any(one["kind"] == "node_down" for one in status["problems"]))
    assert not levels(leader)[1]
    return leader


def test_first_source_starts(tmp_path: Path) -> None:
    options = configure(tmp_path / "stan.conf", ["orders"])
    with (
        jetstream_in(tmp_path) as nats,
        ThreeNodes(cluster_id="test-cluster", options=options, nats=nats, monitoring=True) as nodes,
    ):
        lose_a_follower(nodes)
        app = Application(nats.url)
        app.create("orders", "1", "2")
        assert app.copied("orders", 2) == (["1", "2"], [])


@pytest.mark.spec("O697")
def test_first_nak_delay_is_stored() -> None:
    """Only the delay uses level 6, so the follower shows that level once it has applied the delay."""

    async def nak(url: str) -> None:
        async with Clients(url) as clients:
            client = await clients.connect()
            await client.publish("jobs", b"job")
            jobs = await client.subscribe("jobs", start=pb.First, durable_name="d", auto_ack=False)
            await jobs.wait_count(1)
            assert await ask(client, "nak", delay=3600) == OK

    with ThreeNodes(cluster_id="test-cluster", monitoring=True) as nodes:
        leader = lose_a_follower(nodes)
        asyncio.run(nak(nodes.url))
        (follower,) = (node for node in nodes.running if node is not leader)
        wait_until(lambda: levels(follower)[1] == 6, "the delay on the follower")
