"""Detecting that the embedded NATS server is ready. The real program is tested in test_supervisor.py."""

import asyncio
import os
import sys
from pathlib import Path

import pytest

from server.nats.embedded.readiness import POLL_S, ChildPorts, cpu_s, is_busy, parse_ports, wait_ready


@pytest.mark.spec("O111")
@pytest.mark.parametrize(
    ("text", "ports"),
    [
        ('{"nats": ["nats://127.0.0.1:38505"], "monitoring": ["http://127.0.0.1:43673"]}', ChildPorts(38505, 43673)),
        ('{"nats": ["nats://[::1]:38505", "nats://10.0.0.1:38505"]}', ChildPorts(38505)),
        ('{"nats": ["tls://h:1"], "monitoring": []}', ChildPorts(1)),
        ("{}", ChildPorts(9)),
        ('{"monitoring": ["http://127.0.0.1:43673"]}', ChildPorts(9, 43673)),
    ],
)
def test_ports_file_is_parsed(text: str, ports: ChildPorts) -> None:
    assert parse_ports(text, 9) == ports


@pytest.mark.parametrize(
    "text", ["", '{"nats": ["nats://127.0', "{}", "[]", "1", '{"nats": []}', '{"nats": ["nats://h"]}', '{"nats": [7]}']
)
def test_incomplete_ports_file_counts_as_absent(text: str) -> None:
    """The NATS server does not write the file atomically."""
    assert parse_ports(text, 0) is None


@pytest.mark.spec("O111")
@pytest.mark.asyncio
async def test_ready_once_the_childs_own_ports_file_is_complete(tmp_path: Path) -> None:
    (tmp_path / "nats-server_8.ports").write_text('{"nats": ["nats://h:1"]}')
    waiting = asyncio.create_task(wait_ready(tmp_path, 7, lambda: 0))
    found = tmp_path / "nats-server_7.ports"
    found.write_text('{"nats": ["na')
    await asyncio.wait((waiting,), timeout=3 * POLL_S)
    assert not waiting.done()
    found.write_text('{"nats": ["nats://h:2"]}')
    assert await asyncio.wait_for(waiting, 10) == ChildPorts(2)


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux tells how long a process has worked")
def test_cpu_time_grows_with_work_and_is_zero_for_an_unknown_process() -> None:
    before_s = cpu_s(os.getpid())
    assert before_s > 0
    while not is_busy(before_s, cpu_s(os.getpid())):
        sum(range(10_000))
    assert not is_busy(before_s, before_s)
    assert cpu_s(2**22 + 1) == 0.0
