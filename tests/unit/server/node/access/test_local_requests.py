import asyncio
import secrets
from pathlib import Path

import pytest

from server.node.access.local_requests import LocalRequests


@pytest.mark.linux
@pytest.mark.asyncio
@pytest.mark.parametrize("iterations", range(3))
async def test_no_socket_stays_open_if_the_node_stops_while_it_opens_the_second(iterations):
    server_id = secrets.token_hex(8)
    requests = LocalRequests("test", lambda _port: [])
    await requests.open(server_id, "a", lambda: "tag")
    for _ in range(iterations):
        await asyncio.sleep(0)
    assert server_id in Path("/proc/net/unix").read_text(errors="replace")

    requests.close()
    await asyncio.sleep(0)
    assert server_id not in Path("/proc/net/unix").read_text(errors="replace")
