"""The server works with a Python that was built with old system headers, such as conda-forge's."""

import fcntl
import os
import runpy
import sys
import time

import pytest

from server.protocol import stan_pb2 as pb
from store.files import system
from tests.support.clients.raw_client import RawClient
from tests.support.servers.server_process import SIGTERM_STATUS, ServerProcess

pytestmark = pytest.mark.linux

SERVER = """
import fcntl, os, resource, runpy, signal, socket, time

missing = {
    fcntl: "F_GETPIPE_SZ F_OFD_SETLK",
    os: "RWF_NOWAIT SEEK_DATA SEEK_HOLE memfd_create pidfd_open",
    resource: "prlimit",
    signal: "pidfd_send_signal",
    socket: "TCP_USER_TIMEOUT",
    time: "CLOCK_BOOTTIME",
}
for module, names in missing.items():
    for name in names.split():
        vars(module).pop(name, None)
runpy.run_module("server", run_name="__main__", alter_sys=True)
"""


@pytest.mark.parametrize(
    ("module", "name", "constant"),
    [
        (os, "SEEK_DATA", "_SEEK_DATA"),
        (os, "SEEK_HOLE", "_SEEK_HOLE"),
        (fcntl, "F_OFD_SETLK", "_F_OFD_SETLK"),
        (time, "CLOCK_BOOTTIME", "_UPTIME_CLOCK"),
    ],
)
def test_missing_constant_gets_the_value_of_current_headers(monkeypatch, module, name, constant) -> None:
    monkeypatch.delattr(module, name, raising=False)
    assert runpy.run_path(system.__file__)[constant] == getattr(system, constant)


@pytest.mark.slow
@pytest.mark.asyncio
async def test_file_store_replays_a_message_after_a_kill() -> None:
    with ServerProcess(command=(sys.executable, "-c", SERVER), monitoring=True) as server:
        async with await RawClient.connect(server.url, "writer") as client:
            assert (await client.publish("orders", b"kept")).error == ""
        server.restart()
        async with await RawClient.connect(server.url, "reader") as client:
            reader = await client.subscribe("orders", start=pb.First)
            assert (await reader.next()).data == b"kept"
        assert server.stop() == SIGTERM_STATUS
        assert "Traceback" not in server.log
