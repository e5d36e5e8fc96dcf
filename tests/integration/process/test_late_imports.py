"""A ready server imports nothing, except in a thread for an operator's request (server/node/startup/imports.py)."""

import asyncio
import os
import resource
import signal
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import pytest

from server.protocol import stan_pb2 as pb
from tests.support.clients.raw_client import RawClient
from tests.support.commands.admin_process import stan_admin
from tests.support.disks.volumes import LOW_SPACE, volume
from tests.support.monitoring.pages import fetch
from tests.support.network.nats_process import NatsProcess
from tests.support.servers.import_recorder import COMMAND, IS_RECORDING, late_imports
from tests.support.servers.processes import wait_until
from tests.support.servers.server_process import INTERPRETER, READY_TEXT, SIGTERM_STATUS, ServerProcess
from tests.support.servers.three_nodes import ThreeNodes

ROOT = Path(__file__).parents[3]
TIMEOUT_S = 30


def publish(server: ServerProcess, data: bytes = b"job") -> str:
    """Publish and receive a message, and return the error of the publish."""

    async def session() -> str:
        async with await RawClient.connect(server.url, "client", cluster_id=server.cluster_id) as client:
            if error := (await client.publish("orders", data, timeout_s=TIMEOUT_S)).error:
                return error
            subscription = await client.subscribe("orders", start=pb.LastReceived)
            await subscription.take(1, timeout_s=TIMEOUT_S)
            return ""

    return asyncio.run(session())


@contextmanager
def free_descriptors(server: ServerProcess, count: int) -> Iterator[None]:
    limits = resource.prlimit(server.pid, resource.RLIMIT_NOFILE)
    used = {int(name) for name in os.listdir(f"/proc/{server.pid}/fd")}  # noqa: PTH208
    free = [number for number in range(len(used) + count + 1) if number not in used]
    resource.prlimit(server.pid, resource.RLIMIT_NOFILE, (free[count], limits[1]))
    try:
        yield
    finally:
        resource.prlimit(server.pid, resource.RLIMIT_NOFILE, limits)


@pytest.mark.full
@pytest.mark.spec("O1541")
def test_full_disk_and_stop_import_nothing(tmp_path: Path) -> None:
    with volume(tmp_path / "disk", 64) as disk, ServerProcess(directory=disk / "data", command=COMMAND) as server:
        server.wait_for_log(IS_RECORDING)
        wait_until(lambda: LOW_SPACE in publish(server, bytes(900_000)), "a refusal", server)
        assert server.stop() == SIGTERM_STATUS

    assert late_imports(server) == []


@pytest.mark.spec("O1541")
def test_error_is_logged_with_its_traceback_without_a_free_descriptor() -> None:
    with ServerProcess(store="MEMORY", command=COMMAND) as server:
        server.wait_for_log(IS_RECORDING)
        with free_descriptors(server, 0):
            assert not publish(server)
            os.kill(server.pid, signal.SIGWINCH)
            server.wait_for_log("AttributeError: type object 'Recorder' has no attribute 'find_spek'")

    assert "--- Logging error ---" not in server.log
    assert late_imports(server) == []


@pytest.mark.spec("O1541")
@pytest.mark.full
def test_failover_of_a_cluster_imports_nothing() -> None:
    cluster = ThreeNodes(options=("-encrypt", "-encryption_key", "key", "-file_compress"))
    for node in cluster.nodes.values():
        node.command = COMMAND

    with cluster:
        first = cluster.wait_leader()
        assert not publish(first)
        first.kill()
        assert not publish(cluster.wait_leader())
        for node in cluster.running:
            assert node.stop() == SIGTERM_STATUS

    assert [line for node in cluster.nodes.values() for line in late_imports(node)] == []


@pytest.mark.full
@pytest.mark.spec("O1541")
def test_failover_of_an_ft_group_imports_nothing(tmp_path: Path) -> None:
    (tmp_path / "stan.conf").write_text("streaming { partitioning: true, store_limits { channels { orders: {} } } }")
    options = ("-ft_group", "ft", "-sc", str(tmp_path / "stan.conf"), "-encrypt", "-encryption_key", "key")
    with NatsProcess() as nats:
        active = ServerProcess(directory=tmp_path / "data", nats_url=nats.url, options=options)
        standby = ServerProcess(directory=tmp_path / "data", nats_url=nats.url, options=options, command=COMMAND)
        with active, standby.spawned():
            standby.wait_for_log(IS_RECORDING)
            active.stop()
            standby.wait_for_log(READY_TEXT)
            assert not publish(standby)

    assert late_imports(standby) == []


@pytest.mark.parametrize("has_port", [False, True])
@pytest.mark.spec("O1541")
def test_requests_of_operators_import_only_in_threads(has_port: bool) -> None:
    with ServerProcess(command=COMMAND, monitoring=has_port) as server:
        server.wait_for_log(IS_RECORDING)
        assert not publish(server)
        for words in ("status", "channels ls", "messages ls orders", "channels purge orders --yes", "disk"):
            done = stan_admin(*words.split(), "--server", f"local://{server.pid}")
            assert done.status == 0, done
        if has_port:
            for path in ("metrics", "streaming/serverz", "streaming/console/"):
                assert fetch(f"{server.monitoring_url}/{path}").status == 200

        os.kill(server.pid, signal.SIGHUP)
        server.wait_for_log("eloaded")

    assert late_imports(server, "on the loop") == []


@pytest.mark.spec("O1541")
def test_first_local_status_survives_exhausted_descriptors() -> None:
    with ServerProcess(store="MEMORY", command=COMMAND) as server, ThreadPoolExecutor() as pool:
        server.wait_for_log(IS_RECORDING)
        with free_descriptors(server, 0):
            status = pool.submit(stan_admin, "status", "--server", f"local://{server.pid}")
            server.wait_for_log("Too many open files")
        assert status.result().status == 0, status.result()


@pytest.mark.spec("O1541")
def test_first_local_data_request_can_be_repeated_after_a_failed_import() -> None:
    with ServerProcess(store="MEMORY", command=COMMAND) as server:
        server.wait_for_log(IS_RECORDING)
        assert not publish(server)
        assert stan_admin("status", "--server", f"local://{server.pid}").status == 0

        purge = ("channels", "purge", "orders", "--yes", "--server", f"local://{server.pid}")
        with free_descriptors(server, 1):  # the request's connection takes it
            failed = stan_admin(*purge)
        assert failed.status == 1
        assert "Too many open files" in failed.err
        assert stan_admin(*purge).status == 0


@pytest.mark.spec("O1236", "O1541")
def test_reload_takes_effect_after_the_installation_is_deleted(tmp_path: Path) -> None:
    installation = tmp_path / "installation"
    installation.symlink_to(ROOT)
    config = tmp_path / "stan.conf"
    config.write_text("streaming { store_limits { max_msgs: 10 } }")
    command = ("env", f"PYTHONPATH={installation}", sys.executable, "-P", "-m", "server")

    with ServerProcess(command=command, options=("-c", str(config))) as server:
        installation.unlink()
        config.write_text("streaming { store_limits { max_msgs: 20 } }")
        reload = (*INTERPRETER, "-sl", f"reload={server.pid}")
        done = subprocess.run(reload, capture_output=True, text=True, timeout=TIMEOUT_S, check=True)
        assert "sent SIGHUP" in done.stderr
        server.wait_for_log("Reloaded: limits")


@pytest.mark.spec("O887")
@pytest.mark.parametrize(
    "program",
    [
        pytest.param(("-c", "import nats_streaming_commands as commands; commands.server()"), id="installed"),
        pytest.param(("-m", "server"), id="module", marks=pytest.mark.full),
    ],
)
def test_server_ignores_an_inherited_mode_of_lazy_imports(program: tuple[str, ...]) -> None:
    with ServerProcess(command=("env", "PYTHON_LAZY_IMPORTS=all", sys.executable, *program)) as server:
        assert not publish(server)
