"""Tests the record of a work queue's settings after a rollback to a release that does not update it."""

from pathlib import Path

import pytest

from tests.conformance.steps import Clients, publish_numbered, restart
from tests.support.network.nats_process import NatsProcess
from tests.support.servers.releases import Release, former
from tests.support.servers.server_process import ServerProcess
from tests.support.servers.work_queues import BOUNDED, configure, reload, wait_problem, wait_stored

__all__ = ["former"]


@pytest.mark.spec("B478")
@pytest.mark.asyncio
@pytest.mark.parametrize("former", ["8c19e3f"], indirect=True)
async def test_a_stale_record_removes_nothing_from_a_former_queue(former: Release, tmp_path: Path) -> None:
    """`other` remains a queue, and shows when the server has looked for acknowledged messages."""
    path = tmp_path / "stan.conf"
    options = (*configure(path, f"jobs {{ max_msgs: 3, {BOUNDED} }}"), "-ft_group", "pair")
    with NatsProcess() as nats, ServerProcess(nats_url=nats.url, monitoring=True, options=options) as server:
        async with Clients(nats.url) as clients:
            client = await clients.connect()
            reader = await client.subscribe("jobs", durable_name="d")
            await client.subscribe("other", durable_name="d")
            configure(path, f"other {{ {BOUNDED} }}")
            server.fork_host = former.host
            await restart(server, "stop", client)
            assert f"Git commit: [{former.commit}]" in server.log
            await publish_numbered(client, "jobs", 10)
            await reader.wait_count(10)

            server.fork_host = None
            await restart(server, "stop", client)
            await wait_problem(server, "settings_inherited")
            await publish_numbered(client, "other", 1)
            await wait_stored(server, "other", 0, last=1)
            await wait_stored(server, "jobs", 10, last=10)
            await reload(server)
            await wait_problem(server, "settings_inherited", is_listed=False)
