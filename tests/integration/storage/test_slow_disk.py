"""Tests what a server reports while its journal writes are slow."""

import asyncio
import sys

import pytest

from tests.support.clients.raw_client import RawClient
from tests.support.commands.admin_process import in_process
from tests.support.monitoring.pages import wait_page
from tests.support.servers.server_process import ServerProcess

SLOW_SERVER = """
import runpy, time
from raft.journal.files import JournalFiles
from server.monitoring.status import slow_disk

slow_disk.PERIOD_S = slow_disk.WAIT_MIN_S = 0.01
write = JournalFiles.write
JournalFiles.write = lambda files, group: (time.sleep(0.3), write(files, group))
runpy.run_module("server", run_name="__main__")
"""


def is_listed(status):
    return any(one["kind"] == "disk_slow" for one in status["problems"])


@pytest.mark.full
@pytest.mark.spec("O357")
def test_status_warns_of_a_slow_disk_and_succeeds():
    """The warning also ends without any further write."""

    async def publish_until_listed(server):
        async with asyncio.timeout(60), await RawClient.connect(server.url, "me") as client:
            while True:
                ack = client.publish_nowait("orders", b"x")
                result = await asyncio.to_thread(in_process, "status", "--json", "-m", server.monitoring_url)
                await ack
                if is_listed(result.document[0]):
                    return result

    with ServerProcess(monitoring=True, command=(sys.executable, "-c", SLOW_SERVER)) as server:
        result = asyncio.run(publish_until_listed(server))
        (node,) = result.document
        assert (result.status, node["health"]) == (0, "ready")
        assert "its disk is slow" in node["warning"]
        wait_page(f"{server.monitoring_url}/streaming/statusz", lambda status: not is_listed(status), timeout_s=60)
