"""Running nodes rewrite the files that another program deletes, and lose no message (O920 to O923)."""

import asyncio
import os
import re
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from server.protocol import responses
from tests.conformance.steps import Clients
from tests.support.encryption import keys, publish, read
from tests.support.ft_pair import FtPair
from tests.support.nats_process import NatsProcess
from tests.support.pages import wait_page
from tests.support.server_process import REPOSITORY, SIGTERM_STATUS, ServerProcess
from tests.support.three_nodes import ThreeNodes
from tests.support.volumes import remount, volume

pytestmark = [pytest.mark.slow, pytest.mark.asyncio]

KEY = "the operator's key"


def delete_files(directory: Path) -> None:
    """Delete the files and keep the directories, as a cleanup job does."""
    for file in [file for file in directory.rglob("*") if file.is_file()]:
        file.unlink(missing_ok=True)


def wait_problems(server: ServerProcess, kind: str, text: str) -> dict:
    def find(status: dict) -> list[dict]:
        return [problem for problem in status["problems"] if problem["kind"] == kind and text in str(problem)]

    return find(wait_page(f"{server.monitoring_url}/streaming/statusz", lambda status: bool(find(status))))[0]


async def test_encrypted_cluster_survives_a_stop_right_after_all_its_files_are_deleted() -> None:
    """O920, O922."""
    with ThreeNodes(cluster_id="test-cluster", options=("-encrypt", "-encryption_key", KEY)) as nodes:
        await publish(nodes.url, 1, 20)
        for node in nodes.running:
            await asyncio.to_thread(node.wait_for_log, "Store location")
        stopped = nodes.running
        for node in stopped:
            delete_files(node.home)
        await asyncio.gather(*(asyncio.to_thread(node.stop) for node in stopped))
        for node in stopped:
            node.spawn()
        await asyncio.to_thread(nodes.wait_leader)
        await read(nodes.url, 20)


async def test_active_ft_server_keeps_its_lock_and_rewrites_the_files_for_its_standby(tmp_path: Path) -> None:
    """O920, O923."""
    with NatsProcess() as nats, FtPair(nats.url, tmp_path, cluster_id="test-cluster") as pair:
        await publish(nats.url, 1, 10)
        delete_files(tmp_path)
        await asyncio.to_thread(pair.active.wait_for_log, "identity.json")
        problem = await asyncio.to_thread(wait_problems, pair.active, "store_repaired", "files that another program")
        assert "cleanup" in problem["advice"]
        await asyncio.to_thread(wait_page, f"{pair.active.monitoring_url}/streaming/statusz", has_no_error)
        await publish(nats.url, 11, 20)
        await asyncio.to_thread(pair.take_over)
        await read(nats.url, 20)


def has_no_error(status: dict) -> bool:
    return all(problem["kind"] != "store_unreadable" for problem in status["problems"])


async def test_node_without_room_refuses_publishes_and_exits_only_after_the_rewrite(tmp_path: Path) -> None:
    """O921, O922: meanwhile, the commands of the manual save every message."""
    options, environment = ("-encrypt",), keys(KEY)
    with volume(tmp_path / "disk", 128) as disk:
        server = ServerProcess(directory=disk / "data", monitoring=True, options=options, environment=environment)
        try:
            server.start()
            await publish(server.url, 1, 20)
            remount(disk, f"nr_inodes={used_inodes(disk)}")  # an open file keeps its inode
            (disk / "data" / "store" / "data.mdb").unlink()
            problem = await asyncio.to_thread(wait_problems, server, "store_unreadable", "cannot rewrite them yet")
            assert "damage deleted-files" in problem["advice"]
            async with Clients(server.url) as clients:
                client = await clients.connect()
                assert (await client.publish("orders", b"refused")).error == responses.DELETED_STORE
            await asyncio.to_thread(save_as_in_the_manual, server, tmp_path)
            os.kill(server.pid, signal.SIGTERM)
            await asyncio.to_thread(server.wait_for_log, "the shutdown waits until the deleted files are rewritten")
            remount(disk, "nr_inodes=1000")
            assert await asyncio.to_thread(server.wait_end) == SIGTERM_STATUS
            server.start()
            await read(server.url, 20)
        finally:
            server.kill()
    with ServerProcess(directory=tmp_path / "restored", options=options, environment=environment) as restored:
        await read(restored.url, 20)


def used_inodes(disk: Path) -> int:
    found = os.statvfs(disk)
    return found.f_files - found.f_ffree


def save_as_in_the_manual(server: ServerProcess, directory: Path) -> None:
    section = (REPOSITORY / "docs/operate/repair.md").read_text().partition("## Deleted files")[2]
    script = re.findall(r"```sh\n(.*?)```", section, re.DOTALL)[0] + "stan-admin restore orders.backup --dir restored"
    script = script.replace("stan-admin", f"{sys.executable} -m server.admin")
    environment = {**os.environ, **keys(KEY), "pid": str(server.pid), "PYTHONPATH": str(REPOSITORY)}
    try:
        subprocess.run(["sh", "-ec", script], cwd=directory, env=environment, check=True, capture_output=True)
    finally:
        os.kill(server.pid, signal.SIGCONT)
