"""The event loop of a serving node leaves its files to other threads, because any call can wait for a file server."""

import asyncio
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from server.protocol import stan_pb2 as pb
from server.storage.directory.location import read_record
from tests.support.clients.raw_client import RawClient
from tests.support.monitoring.pages import fetch
from tests.support.servers.server_process import ServerProcess
from tests.support.servers.three_nodes import ThreeNodes

pytestmark = [
    pytest.mark.asyncio,
    pytest.mark.slow,
    pytest.mark.skipif(shutil.which("strace") is None, reason="strace is not installed"),
]

PAGES = ("serverz", "storez", "clientsz", "channelsz?subs=1", "statusz", "historyz", "diskz")
PATHS = ("/healthz", "/metrics", *(f"/streaming/{page}" for page in PAGES))

ROUNDS = 7
"""Each round lasts at least a second, so that the server's periodic tasks run too."""


@contextmanager
def forbidding_calls(server: ServerProcess, directory: Path, trace: Path) -> Iterator[None]:
    """Fail if the server's main thread uses a file in `directory`, other than to read from the page cache."""
    command = ["strace", "-y", "-s0", "-e", "trace=%file,%desc", "-o", str(trace), "-p", str(server.pid)]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as tracer:
        try:
            assert "attached" in tracer.stderr.readline()
            yield
        finally:
            tracer.terminate()
    calls = trace.read_text().splitlines()
    assert any("poll" in call for call in calls), "the traced thread does not run the event loop"
    on_files = [call for call in calls if str(directory) in call]
    assert [call for call in on_files if "RWF_NOWAIT" not in call and not call.startswith("mmap(")] == []


def has_joined(node: ServerProcess) -> bool:
    record = read_record(node.directory)
    return record is not None and record.has_joined


async def use(url: str, servers: list[ServerProcess]) -> None:
    async with await RawClient.connect(url, "client", cluster_id=servers[0].cluster_id) as client:
        for number in range(ROUNDS):
            assert not (await client.publish("orders", bytes(100_000), timeout_s=60)).error
            subscription = await client.subscribe("orders", start=pb.First)
            await subscription.take(number + 1, timeout_s=60)
            for server in servers:
                for path in PATHS:
                    reply = await asyncio.to_thread(fetch, f"{server.monitoring_url}{path}")
                    assert reply.status < 300, reply
            await asyncio.sleep(1)


@pytest.mark.spec("B75")
async def test_event_loop_of_a_standalone_server_does_not_use_its_files(tmp_path: Path) -> None:
    with ServerProcess(monitoring=True) as server, forbidding_calls(server, server.directory, tmp_path / "trace"):
        await use(server.url, [server])


@pytest.mark.full
@pytest.mark.spec("B75")
async def test_event_loops_of_a_cluster_do_not_use_their_files(tmp_path: Path) -> None:
    with ThreeNodes(monitoring=True) as nodes, ExitStack() as stack:
        # A node records once, on its event loop, that it has joined. It responds again only after that write.
        nodes.wait_until(lambda: all(has_joined(nodes[name]) for name in "abc"), "all nodes to join")
        nodes.wait_ready()
        for name in "abc":
            stack.enter_context(forbidding_calls(nodes[name], nodes[name].home, tmp_path / name))
        await use(nodes.url, [nodes[name] for name in "abc"])
