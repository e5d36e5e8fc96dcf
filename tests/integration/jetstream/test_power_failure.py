"""Tests that a power failure cannot take a job from both a work queue and the stream to which it is mirrored."""

import asyncio
from contextlib import closing
from pathlib import Path

import pytest

from tests.conformance.steps import publish_numbered
from tests.support.clients.jetstream import stream_of
from tests.support.clients.raw_client import RawClient
from tests.support.cluster import capabilities
from tests.support.cluster.disks import ImageDisk, run_directory
from tests.support.servers.server_process import ServerProcess
from tests.support.servers.work_queues import admin, configure, wait_stored


@pytest.mark.spec("O1301", "O1302")
@pytest.mark.asyncio
async def test_released_jobs_are_in_the_stream_after_a_power_failure(tmp_path: Path) -> None:
    """One durable has moved to the stream, and another acknowledges the jobs in the channel.

    The stream itself is new, so its metadata and directories must have been fsynced too.
    """
    capabilities.require(capabilities.Capability.IMAGE_DISKS)
    options = configure(tmp_path / "stan.conf", "jobs { remove_acked: true }", 'jetstream { mirror: ["jobs"] }')
    with (
        closing(ImageDisk(run_directory())) as disk,
        ServerProcess(directory=disk.path / "data", monitoring=True, options=options) as server,
    ):
        async with await RawClient.connect(server.url, "app") as client:
            async with await RawClient.connect(server.url, "former") as former:
                await former.subscribe("jobs", durable_name="moved")
            await admin(server.url, "jetstream", "move-durable", "jobs", "moved", "--yes")
            await client.subscribe("jobs", durable_name="d")
            for first in (1, 11):
                await publish_numbered(client, "jobs", 10, first=first)
                await wait_stored(server, "jobs", 0, last=first + 9)
            await publish_numbered(client, "other", 1)  # its ack shows that the removal is on disk

        disk.cut_power()
        server.kill()
        await asyncio.to_thread(disk.restore_power)
        server.start()

        await wait_stored(server, "jobs", 0, last=20)
        assert await stream_of(server.url, "jobs", 20) == [(seq, b"%d" % seq) for seq in range(1, 21)]
