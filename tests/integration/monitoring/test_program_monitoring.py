"""What well-known programs assume about the monitoring port of a server that is starting or has restarted (O341)."""

import pytest

from tests.conformance.steps import join, publish_numbered
from tests.support.clients.raw_client import RawClient
from tests.support.monitoring.pages import fetch, page
from tests.support.servers.server_process import ServerProcess


def test_argo_events_finds_its_first_pod_alive_without_peers(tmp_path):
    """Its liveness probe requests `/`, and the other pods may not exist yet."""
    cluster = ("-clustered", "-cluster_node_id", "a", "-cluster_peers", "b,c", "-cluster_log_path", str(tmp_path))
    with ServerProcess(monitoring=True, options=cluster).spawned() as server:
        server.wait_for_log("Server is ready")
        server.wait_for_log("Recovering the state")
        assert fetch(f"{server.monitoring_url}/").status == 200


@pytest.mark.asyncio
async def test_keda_and_the_exporter_find_a_queue_group_without_members_after_a_restart():
    """The exporter splits `queue_name` at its colon, needs unique labels, and uses `start_time` as a label."""
    with ServerProcess(monitoring=True) as server:
        async with await RawClient.connect(server.url, "worker") as worker:
            members = [await join(worker, "jobs", durable_name="d", max_in_flight=1) for _ in range(2)]
            await publish_numbered(worker, "jobs", 5)
            for member in members:
                await member.next()
        server.restart()
        url = f"{server.monitoring_url}/streaming"
        (group,) = page(f"{url}/channelsz?channel=jobs&subs=1")["subscriptions"]
        assert (group["queue_name"], group["last_sent"], group["pending_count"]) == ("d:g", 2, 2)
        assert page(f"{url}/serverz")["start_time"] == page(f"{url}/serverz")["start_time"]
