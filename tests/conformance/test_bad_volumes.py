"""Full, unmounted or inaccessible volumes, and unknown names: the log explains what to change."""

import asyncio
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from server.protocol import stan_pb2 as pb
from tests.conformance.steps import Clients, payloads, publish_unless_lost, settle
from tests.support.cluster import capabilities
from tests.support.cluster.capabilities import Capability
from tests.support.disks.volumes import MIB, fill, mount_tmpfs
from tests.support.network.ports import HOST, free_port
from tests.support.servers.failed_starts import fatal_line, refused_start
from tests.support.servers.server_process import REPOSITORY, ServerProcess

pytestmark = pytest.mark.slow

UNKNOWN_HOST = "no-such-host.invalid"
"""RFC 2606 keeps the domain free of hosts."""

BODY = bytes(64 * 1024)
SERVER = (sys.executable, "-m", "server")
OVERRIDES = "-dac_override,-dac_read_search"
AS_A_USER = ("setpriv", f"--bounding-set={OVERRIDES}", f"--inh-caps={OVERRIDES}", *SERVER)
"""The command as a root to whom permissions apply, as to everybody else: other users may not read this checkout."""


@pytest.mark.spec("O22", "O194", "O255", "O1078")
def test_permission_error_names_the_owner_and_the_current_user(tmp_path: Path) -> None:
    if os.geteuid() != 0 or subprocess.run([*AS_A_USER[:3], "true"], capture_output=True, check=False).returncode:
        pytest.skip("giving a folder to another user needs root, and setpriv")
    volume = tmp_path / "volume"
    volume.mkdir(mode=0o755)
    os.chown(volume, 4711, 4711)
    reason = fatal_line(refused_start(ServerProcess(directory=volume, command=AS_A_USER)))
    assert reason == (
        f'"{volume}/store.lock" cannot be written: Permission denied: "{volume}" belongs to user 4711 (mode 755),'
        " this server runs as user 0: change the owner or run the server as that user"
        f"; as root, run chown -R --reference={tmp_path} {volume}"
    )
    done = subprocess.run(
        [*AS_A_USER, "-l", f"{volume}/log"], cwd=REPOSITORY, capture_output=True, text=True, timeout=60, check=False
    )
    assert (done.stderr, done.returncode) == (f"error opening file: open {volume}/log: permission denied\n", 1)


@pytest.mark.spec("O206", "O409")
def test_missing_raft_log_volume_prevents_startup_and_missing_store_volume_logs_a_hint(tmp_path: Path) -> None:
    """The server only logs a hint for an empty store directory, because a first start also has one."""
    data, log, away = tmp_path / "data", tmp_path / "log", tmp_path / "away"
    options = ("-clustered", "-cluster_node_id", "a", "-cluster_peers", "a", "-cluster_log_path", str(log))
    anew = (
        f'"{data}" contained no data, starting as a new node: if you expected data, stop the server and check that'
        " the volume is mounted"
    )
    with ServerProcess(directory=data, options=options) as server:
        assert anew in server.log
    log.rename(away)
    text = refused_start(ServerProcess(directory=data, options=options))
    assert "the cluster log path was the same at the last start: is its volume mounted?" in text
    assert fatal_line(text) == f'streaming state was recovered but cluster log path "{log}" is empty'
    shutil.rmtree(log, ignore_errors=True)
    away.rename(log)
    data.rename(away)
    with ServerProcess(directory=data, options=options) as server:
        text = (
            f'"{data}" contained no store, but this node has a journal in "{log}/test-cluster": is its volume mounted?'
        )
        assert text in server.log


@pytest.mark.spec("O196", "O532", "R8")
@pytest.mark.asyncio
async def test_acked_messages_survive_a_full_volume(tmp_path: Path, channel: str) -> None:
    """Another process fills the volume while the server runs. It is still full at the next start."""
    disk = tmp_path / "disk"
    disk.mkdir()
    mount_tmpfs(disk, "size=600m")
    server = ServerProcess(directory=disk / "data")
    acked: list[bytes] = []
    try:
        server.start()
        async with Clients(server.url) as clients:
            client = await clients.connect()
            for number in range(10_000):
                if number == 50:
                    fill(disk)
                body = b"%d " % number + BODY
                answer = await publish_unless_lost(client, channel, body)
                if answer is None or answer.error:
                    break
                acked.append(body)
            clients.forget()
        assert 50 <= len(acked) < 10_000
        server.kill()
        server.spawn()
        server.wait_for_log("disk space is low, publishes are refused")
        server.kill()
        (disk / "filler").unlink()
        server.start()
        async with Clients(server.url) as clients:
            client = await clients.connect()
            reader = await client.subscribe(channel, start=pb.First)
            await settle(client)
            assert payloads(reader.received)[: len(acked)] == acked
    finally:
        server.kill()
        subprocess.run(["umount", str(disk)], check=True)


@pytest.mark.spec("O532", "B124", "R8")
@pytest.mark.asyncio
@pytest.mark.full
async def test_store_limited_by_ulimit_refuses_publishes_but_keeps_serving(tmp_path: Path, channel: str) -> None:
    limit_mib = 1500  # the manual's minimum, below which the process itself can run out of address space
    limited = ("prlimit", f"--as={limit_mib * MIB}", *SERVER)
    server = ServerProcess(directory=tmp_path / "data", command=limited)
    acked = 0
    try:
        server.start()
        server.wait_for_log(f"data.mdb can grow to only {limit_mib // 2} MiB")
        for _ in range(2):
            async with Clients(server.url) as clients:
                client = await clients.connect()
                errors: set[str] = set()
                while not errors:
                    publishes = (client.publish(channel, bytes(900_000), timeout_s=30) for _ in range(8))
                    answers = [answer.error for answer in await asyncio.gather(*publishes)]
                    acked += answers.count("")
                    errors = {*answers} - {""}
                assert errors == {"stan: publish refused, the store is nearly full"}
                reader = await client.subscribe(channel, start=pb.LastReceived)
                await reader.wait_count(1)
                assert reader.sequences == [acked]
                clients.forget()
            server.kill()
            server.start()
        server.stop()
        server.options = ("-mb", str(100 * MIB))
        server.start()
        server.wait_for_log("the store has free space again, publishes are accepted")
        async with Clients(server.url) as clients:
            client = await clients.connect()
            assert (await client.publish(channel, b"x")).error == ""
    finally:
        server.kill()


@pytest.mark.spec("O532", "B124")
@pytest.mark.asyncio
@pytest.mark.skipif(Capability.NAMESPACES in capabilities.missing(), reason="mounting a small file system needs root")
async def test_full_memory_store_does_not_stop_the_server(tmp_path: Path, channel: str) -> None:
    kept = 200  # half of the volume is left: the reserve, and more than the 64 MiB that may wait for the writer (O600)
    mount = "mount -t tmpfs tmpfs -o"
    small = f'{mount} size=64m /dev/shm && mkdir -p "$TMPDIR" && {mount} size={2 * kept}m "$TMPDIR" && exec'
    command = ("unshare", "-m", "sh", "-c", f'{small} "$@"', "sh", *SERVER)
    server = ServerProcess(
        store="MEMORY", options=("-mm", str(kept)), command=command, environment={**os.environ, "TMPDIR": str(tmp_path)}
    )
    try:
        server.start()
        async with Clients(server.url) as clients:
            client = await clients.connect()

            async def error(subject: str) -> str:
                return (await client.publish(subject, bytes(900_000), timeout_s=30)).error

            for _ in range(3 * kept):  # more than the volume holds, so freed pages must be reused
                assert await error(channel) == ""
            while not (refusal := await error(f"{channel}.other")):
                pass
            assert refusal == "stan: publish refused, the store is nearly full"
            assert (await client.ping()).error == ""
    finally:
        server.kill()


@pytest.mark.spec("O886")
@pytest.mark.skipif(Capability.NAMESPACES in capabilities.missing(), reason="mounting a small file system needs root")
@pytest.mark.parametrize("mib", [64, 512])
def test_memory_store_starts_when_only_dev_shm_is_writable(mib: int) -> None:
    read_only = "for path in /tmp /var/tmp; do mount --rbind $path $path; mount -o remount,bind,ro $path; done"
    inside = f'{read_only}; mount -t tmpfs -o size={mib}m shm /dev/shm; cd /tmp; unset TMPDIR TEMP TMP; exec "$@"'
    command = ("unshare", "-m", "sh", "-ec", inside, "sh", *SERVER)
    environment = {**os.environ, "PYTHONPATH": str(REPOSITORY)}
    with ServerProcess(store="MEMORY", command=command, environment=environment) as server:
        warnings = [line for line in server.lines if "[WRN]" in line and "the MEMORY store" in line]
    assert len(warnings) == (mib == 64)
    assert all('is kept in "/dev/shm", which has only 63 MiB free' in line for line in warnings)


@pytest.mark.spec("O241", "O412")
def test_unresolvable_nats_and_route_hosts_are_named_in_the_log(tmp_path: Path) -> None:
    reason = fatal_line(refused_start(ServerProcess(nats_url=f"nats://{UNKNOWN_HOST}:4222")))
    assert reason.startswith(f'nats: host "{UNKNOWN_HOST}" cannot be found: ')
    routes = ("-cluster", f"nats://{HOST}:{free_port()}", "-routes", f"nats://{UNKNOWN_HOST}:6222")
    peers = ("-clustered", "-cluster_node_id", "a", "-cluster_peers", "a,b,c", "-cluster_log_path", str(tmp_path / "l"))
    server = ServerProcess(directory=tmp_path / "data", options=(*routes, *peers))
    try:
        server.spawn()
        server.wait_for_log(f'Error trying to connect to route (attempt 1): lookup for host "{UNKNOWN_HOST}"')
        server.wait_for_log("waiting for all peers before forming a new cluster; missing: b, c")
    finally:
        server.stop()
