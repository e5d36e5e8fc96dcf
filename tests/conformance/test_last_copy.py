"""A node that has failed does not exit while its open files may be the last copy (O926, O927)."""

import asyncio
import os
import shutil
import signal
import socket
from contextlib import suppress
from pathlib import Path
from urllib.request import urlopen

import pytest

from tests.support.encryption import publish
from tests.support.nats_process import NatsProcess
from tests.support.server_process import ServerProcess

pytestmark = [pytest.mark.slow, pytest.mark.asyncio]

DEADLINE_S = 20


async def test_ft_server_that_has_lost_its_lock_keeps_its_deleted_files_open(tmp_path: Path) -> None:
    """O926, O927: it writes nothing into the directory, and tells its supervisors not to kill it."""
    directory, address = tmp_path / "data", str(tmp_path / "notify")
    with NatsProcess() as nats, socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind(address)
        systemd.settimeout(DEADLINE_S)
        server = ServerProcess(
            directory=directory,
            nats_url=nats.url,
            monitoring=True,
            options=("-ft_group", "pair"),
            environment={**os.environ, "NOTIFY_SOCKET": address},
        )
        try:
            server.start()
            await publish(nats.url, 1, 5)
            os.kill(server.pid, signal.SIGSTOP)
            shutil.rmtree(directory)
            directory.mkdir()
            (directory / "store.lock").touch()
            os.kill(server.pid, signal.SIGCONT)
            await asyncio.to_thread(server.wait_for_log, "save them and then kill it")
            while not systemd.recv(1024).startswith(b"EXTEND_TIMEOUT_USEC="):
                pass
            (await asyncio.to_thread(urlopen, f"{server.monitoring_url}/healthz?kind=live")).close()
            assert {"data.mdb (deleted)", "0000000000000001.segment (deleted)"} <= open_files(server.pid)
            assert [file.name for file in directory.iterdir()] == ["store.lock"]
        finally:
            server.kill()


def open_files(pid: int) -> set[str]:
    names = set()
    for descriptor in Path(f"/proc/{pid}/fd").iterdir():
        with suppress(FileNotFoundError):
            names.add(descriptor.readlink().name)
    return names
