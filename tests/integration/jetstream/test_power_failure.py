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
from tests.support.servers.work_queues import configure, wait_stored


@pytest.mark.spec("O1600")
@pytest.mark.asyncio
async def test_acknowledged_messages_are_in_the_stream_after_a_power_failure(tmp_path: Path) -> None:
    """The channel has removed the mirrored jobs, which were written as a batch and singly.

    The stream itself is new, so its metadata and directories must have been fsynced too.
    """
    capabilities.require(capabilities.Capability.IMAGE_DISKS)
    options = configure(tmp_path / "stan.conf", "jobs { remove_acked: true }", 'jetstream { mirror: ["jobs"] }')
    with (
        closing(ImageDisk(run_directory())) as disk,
        ServerProcess(directory=disk.path / "data", monitoring=True, options=options) as server,
    ):
        async with await RawClient.connect(server.url, "app") as client:
            await client.subscribe("jobs", durable_name="d")
            await asyncio.gather(*(client.publish_nowait("jobs", b"%d" % seq) for seq in range(1, 41)))
            await wait_stored(server, "jobs", 0, last=40)
            await publish_numbered(client, "jobs", 10, first=41)
            await wait_stored(server, "jobs", 0, last=50)
            await publish_numbered(client, "other", 1)  # its ack shows that the removal is on disk

        disk.cut_power()
        server.kill()
        await asyncio.to_thread(disk.restore_power)
        server.start()

        await wait_stored(server, "jobs", 0, last=50)
        assert await stream_of(server.url, "jobs", 50) == [(seq, b"%d" % seq) for seq in range(1, 51)]
