"""Service manager notifications during a reload. tests/integration/test_reload.py covers the reload itself."""

import asyncio
import socket
from collections.abc import Callable
from pathlib import Path

import pytest

from server.config.model import Evaluation, Options
from server.node.reloader import Reloader
from server.runtime.notifications import Notifications

DEADLINE_S = 20


@pytest.mark.asyncio
async def test_only_a_server_that_is_ready_says_so(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """O227: a reload does not report readiness to the service manager while the server is starting or stopping."""
    loop = asyncio.get_running_loop()
    reloads: asyncio.Queue[None] = asyncio.Queue()
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(str(tmp_path / "notify"))
        manager.setblocking(False)
        monkeypatch.setenv("NOTIFY_SOCKET", str(tmp_path / "notify"))
        notifications = Notifications(loop, ports_file_dir="", is_healthy=lambda: True)
        reloader = Reloader(
            lambda: Evaluation(Options(), ()),
            Options(),
            lambda _plan, _identity: reloads.put_nowait(None),
            notifications,
        )

        async def told_by(act: Callable[[], None]) -> list[str]:
            """Return the notifications that the service manager gets from `act` and a subsequent reload."""
            act()
            reloader.request(loop, None)
            async with asyncio.timeout(DEADLINE_S):
                await reloads.get()
            await reloader.stop()
            found = []
            while True:
                try:
                    found.append(manager.recv(4096).decode().partition("\n")[0])
                except BlockingIOError:
                    return found

        assert await told_by(notifications.starting) == []
        assert await told_by(notifications.ready) == ["READY=1", "RELOADING=1", "READY=1"]
        assert await told_by(notifications.stopping) == ["STOPPING=1"]
        notifications.close()
