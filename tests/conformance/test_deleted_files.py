"""A cleanup by age does not stop a running node, and a wipe stays a wipe (O920 to O923)."""

import asyncio
import os
import re
import shutil
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest

from server.protocol import responses
from tests.conformance.steps import Clients
from tests.support.disks.volumes import volume
from tests.support.monitoring.pages import wait_page
from tests.support.network.nats_process import NatsProcess
from tests.support.servers.encryption import keys, publish, read
from tests.support.servers.ft_pair import FtPair
from tests.support.servers.server_process import REPOSITORY, SIGTERM_STATUS, ServerProcess
from tests.support.servers.three_nodes import ThreeNodes

pytestmark = [pytest.mark.slow, pytest.mark.asyncio]

KEY = "the operator's key"


def clean_up(directory: Path) -> None:
    """Delete the files that traffic does not modify, as a cleanup by age does."""
    active = max(directory.rglob("*.segment"))
    for file in [file for file in directory.rglob("*") if file.is_file()]:
        if file != active and file.suffix != ".mdb":
            file.unlink(missing_ok=True)


async def refusal(url: str) -> str:
    async with Clients(url) as clients:
        client = await clients.connect()
        return (await client.publish("orders", b"refused")).error


def wait_problems(server: ServerProcess, kind: str, text: str) -> dict:
    def find(status: dict) -> list[dict]:
        return [problem for problem in status["problems"] if problem["kind"] == kind and text in str(problem)]

    return find(wait_page(f"{server.monitoring_url}/streaming/statusz", lambda status: bool(find(status))))[0]


@pytest.mark.spec("O920", "O922")
async def test_encrypted_cluster_survives_a_stop_right_after_a_cleanup() -> None:
    with ThreeNodes(cluster_id="test-cluster", options=("-encrypt", "-encryption_key", KEY)) as nodes:
        await publish(nodes.url, 1, 20)
        for node in nodes.running:
            await asyncio.to_thread(node.wait_for_log, "Store location")
        stopped = nodes.running
        for node in stopped:
            clean_up(node.home)
        await asyncio.gather(*(asyncio.to_thread(node.stop) for node in stopped))
        for node in stopped:
            node.spawn()
        await asyncio.to_thread(nodes.wait_leader)
        await read(nodes.url, 20)


@pytest.mark.spec("O922")
async def test_stop_right_after_the_lock_files_were_deleted_is_orderly(tmp_path: Path) -> None:
    with ServerProcess(directory=tmp_path) as server:
        await publish(server.url, 1, 5)
        server.pause()  # so that the shutdown's check finds the deletion, and not the periodic one
        for file in list(tmp_path.rglob("*.lock")):
            file.unlink()
        assert await asyncio.to_thread(server.stop) == SIGTERM_STATUS, server.log
        assert "rewrote" in server.log
        assert "Traceback" not in server.log

        await asyncio.to_thread(server.start)
        await read(server.url, 5)


@pytest.mark.spec("O920", "O923")
async def test_active_ft_server_keeps_its_lock_and_rewrites_the_files_for_its_standby(tmp_path: Path) -> None:
    with NatsProcess() as nats, FtPair(nats.url, tmp_path, cluster_id="test-cluster") as pair:
        await publish(nats.url, 1, 10)
        clean_up(tmp_path)
        await asyncio.to_thread(pair.active.wait_for_log, "identity.json")
        problem = await asyncio.to_thread(wait_problems, pair.active, "store_repaired", "files that another program")
        assert "cleanup" in problem["advice"]
        await asyncio.to_thread(wait_page, f"{pair.active.monitoring_url}/streaming/statusz", has_no_error)
        await publish(nats.url, 11, 20)
        await asyncio.to_thread(pair.take_over)
        await read(nats.url, 20)


def has_no_error(status: dict) -> bool:
    return all(problem["kind"] != "store_unreadable" for problem in status["problems"])


@pytest.mark.spec("O920")
async def test_cluster_serves_and_restarts_after_a_cleanup_of_old_segments(tmp_path: Path) -> None:
    """Segments have 4 MiB on this volume."""
    with volume(tmp_path / "disk", 512) as disk, ThreeNodes(cluster_id="test-cluster", directory=disk / "n") as nodes:
        async with Clients(nodes.url) as clients:
            client = await clients.connect()
            for _ in range(10):
                assert not (await client.publish("large", bytes(500_000))).error
        await publish(nodes.url, 1, 10)
        everyone = nodes.running
        await asyncio.gather(*(asyncio.to_thread(node.stop) for node in everyone))  # the stores now have every entry
        await start_all(nodes)

        for node in everyone:
            clean_up(node.log_path)
        for node in everyone:
            await asyncio.to_thread(node.wait_for_log, "trimmed the Raft log past")
            await asyncio.to_thread(node.wait_for_log, "identity.json")
        await publish(nodes.url, 11, 20)
        for node in everyone:
            node.kill()
        await start_all(nodes)
        await read(nodes.url, 20)


async def start_all(nodes: ThreeNodes) -> None:
    for node in nodes.nodes.values():
        node.spawn()
    for node in nodes.running:
        await asyncio.to_thread(node.wait_for_log, "Store location")
    await asyncio.to_thread(nodes.wait_leader)


@pytest.mark.spec("O921")
@pytest.mark.parametrize("pattern", ["data.mdb", "*.segment"])
async def test_leader_without_its_data_hands_over_and_is_no_part_of_a_quorum(pattern: str) -> None:
    with ThreeNodes(cluster_id="test-cluster") as nodes:
        await publish(nodes.url, 1, 10)
        damaged = await asyncio.to_thread(nodes.wait_leader)
        next(damaged.home.rglob(pattern)).unlink()
        leader = await asyncio.to_thread(nodes.wait_leader, other_than=damaged)
        await publish(nodes.url, 11, 20)

        (third,) = (node for node in nodes.running if node not in (leader, damaged))
        async with Clients(nodes.url) as clients:
            client = await clients.connect()
            third.kill()
            with suppress(TimeoutError):
                assert (await asyncio.wait_for(client.publish("other", b"no quorum"), 2)).error
            third.spawn()
            await asyncio.to_thread(damaged.stop)
            assert not list(damaged.home.rglob(pattern))
            await asyncio.to_thread(nodes.wait_leader)
        await read(nodes.url, 20)


@pytest.mark.spec("O921", "O922")
async def test_wiped_node_refuses_publishes_stops_and_restarts_empty(tmp_path: Path) -> None:
    """Until it stops, the commands of the manual can save every message."""
    options, environment, directory = ("-encrypt",), keys(KEY), tmp_path / "data"
    with ServerProcess(directory=directory, monitoring=True, options=options, environment=environment) as server:
        await publish(server.url, 1, 20)
        os.kill(server.pid, signal.SIGSTOP)  # or a new spare file could make the removal fail
        shutil.rmtree(directory)
        os.kill(server.pid, signal.SIGCONT)
        problem = await asyncio.to_thread(wait_problems, server, "store_unreadable", "acknowledges no messages")
        assert "repair deleted-files" in problem["advice"]
        assert await refusal(server.url) == responses.DELETED_STORE
        await asyncio.to_thread(save_as_in_the_manual, server, tmp_path)

        os.kill(server.pid, signal.SIGTERM)
        assert await asyncio.to_thread(server.wait_end) == SIGTERM_STATUS
        assert not directory.exists()
        server.start()
        await asyncio.to_thread(server.wait_for_log, "contained no data")
    with ServerProcess(directory=tmp_path / "restored", options=options, environment=environment) as restored:
        await read(restored.url, 20)


def save_as_in_the_manual(server: ServerProcess, directory: Path) -> None:
    section = (REPOSITORY / "docs/operate/repair.md").read_text().partition("## Deleted files")[2]
    script = re.findall(r"```sh\n(.*?)```", section, re.DOTALL)[0] + "stan-admin restore orders.backup --dir restored"
    script = script.replace("stan-admin", f"{sys.executable} -m server.admin")
    environment = {**os.environ, **keys(KEY), "pid": str(server.pid), "PYTHONPATH": str(REPOSITORY)}
    try:
        subprocess.run(["sh", "-ec", script], cwd=directory, env=environment, check=True, capture_output=True)
    finally:
        os.kill(server.pid, signal.SIGCONT)
