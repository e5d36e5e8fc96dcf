"""Tests what the server reports when clients use up the file descriptors of the embedded NATS server."""

import resource
import socket
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.support.monitoring.pages import fetch, page
from tests.support.network.ports import HOST
from tests.support.servers.server_process import ServerProcess


@pytest.mark.spec("O317")
def test_monitoring_reports_that_embedded_nats_is_low_on_file_descriptors():
    """Monitoring shows the descriptors of the server or of NATS, whichever is closer to its open file limit."""
    with ServerProcess(store="MEMORY", monitoring=True) as server, ExitStack() as stack:
        (child,) = Path(f"/proc/{server.pid}/task/{server.pid}/children").read_text().split()
        resource.prlimit(int(child), resource.RLIMIT_NOFILE, (200, 200))
        statusz = f"{server.monitoring_url}/streaming/statusz"
        assert "descriptors_low" not in [one["kind"] for one in page(statusz)["problems"]]
        for _ in range(165):
            client = stack.enter_context(socket.create_connection((HOST, server.port)))
            client.sendall(b'CONNECT {"verbose":false}\r\n')
            assert client.recv(4) == b"INFO"
        shown = page(f"{server.monitoring_url}/streaming/serverz")
        assert 165 < shown["open_fds"] < shown["max_fds"] == 200
        assert "process_max_fds 200\n" in fetch(f"{server.monitoring_url}/metrics").text
        assert "descriptors_low" in [one["kind"] for one in page(statusz)["problems"]]
