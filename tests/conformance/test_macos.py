"""A real server runs without the calls and files that macOS lacks."""

import sys

import pytest

from server.protocol import stan_pb2 as pb
from tests.support.clients.raw_client import RawClient
from tests.support.like_macos import FULL_SYNC_TEXT
from tests.support.monitoring.pages import page
from tests.support.servers.server_process import SIGTERM_STATUS, ServerProcess


@pytest.mark.slow
@pytest.mark.asyncio
async def test_published_message_is_flushed_and_is_replayed_after_a_kill() -> None:
    with ServerProcess(command=(sys.executable, "-m", "tests.support.like_macos"), monitoring=True) as server:
        (segment,) = server.directory.rglob("*.segment")
        async with await RawClient.connect(server.url, "writer") as client:
            mark = server.mark()
            assert (await client.publish("orders", b"kept")).error == ""
            server.wait_for_log(FULL_SYNC_TEXT.format(segment.stat().st_ino), since=mark)
        server.restart()
        async with await RawClient.connect(server.url, "reader") as client:
            reader = await client.subscribe("orders", start=pb.First)
            assert (await reader.next()).data == b"kept"
        assert page(f"{server.monitoring_url}/streaming/serverz")["open_fds"] > 0
        assert server.stop() == SIGTERM_STATUS
        assert "Traceback" not in server.log
