"""Tests unusual environments: a host name with an unreachable address, and a volume without memory maps."""

import socket
from contextlib import ExitStack

import pytest

from server.nats.address import parse
from server.nats.dial import Security, dial
from tests.support.disks.shares import mounted
from tests.support.network.nats_process import NatsProcess
from tests.support.network.ports import HOST
from tests.support.servers.server_process import ServerProcess
from tests.support.servers.warm_python import run


@pytest.mark.asyncio
async def test_a_host_whose_first_address_is_dead(monkeypatch):
    with NatsProcess() as nats, socket.create_server((HOST, 0), backlog=0) as dead, ExitStack() as stack:
        for _ in range(3):  # a listener with a full backlog does not answer
            filler = stack.enter_context(socket.socket())
            filler.setblocking(False)
            filler.connect_ex(dead.getsockname())
        addresses = (dead.getsockname(), (HOST, parse(nats.url).port))
        found = [(socket.AF_INET, socket.SOCK_STREAM, 0, "", address) for address in addresses]
        monkeypatch.setattr(socket, "getaddrinfo", lambda *_: found)
        connection = await dial(parse("nats://bus:4222"), "test", Security())
        stack.callback(monkeypatch.undo)
        assert connection.transport.get_extra_info("peername") == addresses[1]
        await connection.close()


def test_a_volume_without_memory_maps(tmp_path):
    (tmp_path / "behind").mkdir()
    with mounted(tmp_path / "behind", tmp_path / "share", "-o", "direct_io") as share:
        done = run("server", ServerProcess(directory=share).arguments())
    assert (done.returncode, "does not support shared memory maps" in done.stderr) == (1, True)
