"""Messages that limits remove reach the archive script, however the server stops (O62, O551 to O553)."""

import os
from pathlib import Path

import pytest

from server.protocol import stan_pb2 as pb
from tests.conformance.steps import Clients, accepted, publish_numbered
from tests.support.servers.server_process import SIGTERM_STATUS, ServerProcess
from tests.support.servers.three_nodes import ThreeNodes
from tests.support.stores.archives import SCRIPT, archived, numbered

KILLS = 3


@pytest.fixture
def script(tmp_path: Path) -> Path:
    """A script that moves its input files to a directory named in the environment."""
    path = tmp_path / "script"
    path.write_text(SCRIPT)
    path.chmod(0o700)
    return path


def options(script: Path, unit: int = 10) -> list[str]:
    """Return the options for a server that archives slices of the given size and keeps two."""
    return ["-mm", f"{2 * unit}", "-file_slice_max_msgs", f"{unit}", "-file_slice_archive_script", str(script)]


async def publish(url: str, first: int, count: int, *channels: str, cluster_id: str = "test-cluster") -> None:
    """Publish numbered messages to each channel."""
    async with Clients(url) as clients:
        client = await clients.connect(cluster_id=cluster_id)
        for channel in channels:
            await publish_numbered(client, channel, count, first=first)


@pytest.mark.spec("O62", "O550-O553")
@pytest.mark.asyncio
async def test_messages_removed_by_limits_reach_the_archive_script_once_across_a_restart(
    tmp_path: Path, script: Path
) -> None:
    """The server passes removed messages in files to a script that the operator configures.

    The test's script fails if it inherits the encryption key from the server's environment.
    """
    target = tmp_path / "target"
    environment = {**os.environ, "TARGET": str(target), "NATS_STREAMING_ENCRYPTION_KEY": "k"}
    long = "c" * 200
    server = ServerProcess(directory=tmp_path / "data", options=options(script), environment=environment)
    with server:
        await publish(server.url, 1, 45, "foo", "ünï.b", long)
        for channel in ("foo", "ünï.b", long):
            files = [f"{tmp_path}/data/archive/{channel}/msgs.11.{kind}.bak" for kind in ("dat", "idx")]
            server.wait_for_log(
                f"[INF] STREAM: Output of archive script for {channel} ({files[0]} and {files[1]}): took {channel}"
            )
        server.restart()  # kill -9
        await publish(server.url, 46, 20, "foo")
        assert server.stop() == SIGTERM_STATUS  # waits for scripts
        assert archived(target / "foo") == numbered(40)
        assert archived(target / "ünï.b") == archived(target / long) == numbered(20)
        assert not [path for path in (tmp_path / "data" / "archive").rglob("*") if path.is_file()]
        assert "slice" not in "".join(line for line in server.log.splitlines() if "[WRN]" in line)


@pytest.mark.spec("O552", "O553")
@pytest.mark.slow
@pytest.mark.asyncio
async def test_acked_messages_are_archived_or_still_stored_after_a_kill(tmp_path: Path, script: Path) -> None:
    target = tmp_path / "target"
    environment = {**os.environ, "TARGET": str(target)}
    with ServerProcess(directory=tmp_path / "data", options=options(script, 200), environment=environment) as server:
        for _ in range(KILLS):
            async with Clients(server.url) as clients:
                client = await clients.connect()
                acks = [client.publish_nowait("foo", b"x") for _ in range(3000)]
                await accepted(acks[:1500])
                server.kill()  # while the rest is stored, removed and archived
                clients.forget()
                acked = sum(ack.done() and not ack.cancelled() and ack.exception() is None for ack in acks)
                for ack in acks:
                    ack.cancel()
            server.start()
            assert acked >= 1500
        async with Clients(server.url) as clients:
            subscription = await (await clients.connect()).subscribe("foo", start=pb.First)
            first = (await subscription.next()).sequence
        assert server.stop() == SIGTERM_STATUS
    assert {seq for seq, _ in archived(target / "foo")} >= set(range(1, first - 200))
    assert first > 1500 * KILLS - 400


@pytest.mark.spec("O552")
@pytest.mark.asyncio
async def test_missing_script_is_logged_and_run_at_the_next_start(tmp_path: Path, script: Path) -> None:
    target = tmp_path / "target"
    environment = {**os.environ, "TARGET": str(target)}
    later = script.rename(tmp_path / "later")
    with ServerProcess(directory=tmp_path / "data", options=options(script), environment=environment) as server:
        server.wait_for_log(f'[WRN] STREAM: archive script "{script}" is not an executable program')
        await publish(server.url, 1, 35, "foo")
        server.wait_for_log(f'[INF] STREAM: Error invoking archive script "{script}": fork/exec {script}: no such file')
        server.stop()
        later.rename(script)
        server.start()
        server.stop()
    assert archived(target / "foo") == numbered(10)


@pytest.mark.spec("O946")
@pytest.mark.slow
@pytest.mark.asyncio
@pytest.mark.parametrize("interpreter", ["/missing/sh", "/usr/bin/env missing-sh"])
async def test_script_without_its_interpreter_is_reported_at_startup_and_loses_no_slice(
    tmp_path: Path, script: Path, interpreter: str
) -> None:
    target = tmp_path / "target"
    environment = {**os.environ, "TARGET": str(target)}
    working = script.read_text()
    script.write_text(f"#!{interpreter}\n")
    with ServerProcess(directory=tmp_path / "data", options=options(script), environment=environment) as server:
        server.wait_for_log(f'[ERR] STREAM: archive script "{script}" cannot run: its interpreter')
        await publish(server.url, 1, 35, "foo")
        server.wait_for_log("Error invoking archive script")
        server.stop()
        script.write_text(working)
        server.start()
        server.stop()
    assert archived(target / "foo") == numbered(10)


@pytest.mark.spec("O552")
@pytest.mark.slow
@pytest.mark.asyncio
async def test_each_cluster_node_runs_the_archive_script(tmp_path: Path, script: Path) -> None:
    script.write_text("#!/bin/sh\n")
    with ThreeNodes(options=options(script)) as nodes:
        await publish(nodes.url, 1, 35, "foo", cluster_id=nodes.cluster_id)
        for node in nodes.nodes.values():
            node.wait_for_log(f"Output of archive script for foo ({node.directory}/archive/foo/msgs.1.dat.bak and ")
