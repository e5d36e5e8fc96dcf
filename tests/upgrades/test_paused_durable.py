"""A pause survives the leaders of both releases, although only this one's honours it."""

import asyncio

import pytest

from server.version import VERSION
from tests.support.clients.raw_client import RawClient
from tests.support.commands.admin_process import in_process
from tests.support.servers.releases import NEWEST_VERSION, former
from tests.support.servers.three_nodes import ThreeNodes

__all__ = ["former"]


async def leave_durable(url: str) -> None:
    async with await RawClient.connect(url, "worker") as client:
        await client.close_subscription(await client.subscribe("jobs", durable_name="work"))


@pytest.mark.spec("B500", "O1721", "O1722")
def test_pause_survives_a_leader_of_the_last_release(former):
    options = ("-allow_data_requests", "-cluster_allow_add_remove_node")
    cluster = ThreeNodes(cluster_id="test-cluster", options=options, is_patient=True)
    cluster["c"].fork_host = former.host

    def admin(*words):
        return in_process(*words, "--server", cluster.url)

    def lead(name):
        if cluster.wait_leader() is not cluster[name]:
            done = admin("cluster", "transfer", name, "--yes")
            assert done.status == 0, done
        cluster.wait_until(lambda: cluster.wait_leader() is cluster[name], f"leadership of {name}")

    with cluster:
        lead("c")
        asyncio.run(leave_durable(cluster.url))
        refused = admin("durables", "pause", "jobs", "work")
        assert (refused.status, refused.out) == (1, "")
        assert "the leader runs a release before 0.18.0, which ignores pauses" in refused.err

        lead("a")
        paused = admin("durables", "pause", "jobs", "work")
        assert paused.status == 0, paused
        # Until a new version is set, the nodes of this checkout announce that of the last release.
        assert (f'node "c" runs release {NEWEST_VERSION}' in paused.err) == (VERSION != NEWEST_VERSION)
        cluster["b"].wait_for_log('Pause: channel="jobs" action=pause durable="work" reason=operator')

        lead("c")
        lead("b")
        assert admin("durables", "resume", "jobs", "work").out == 'resumed: durable "work" on channel "jobs"\n'
