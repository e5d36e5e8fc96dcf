"""Runs the server and its embedded NATS server under a memory limit that a cgroup enforces."""

import asyncio
import os
from collections.abc import Iterator
from contextlib import AsyncExitStack

import pytest
import trustme

from server.protocol import stan_pb2 as pb
from stan_common.memory_budget import LIMIT_MIN_BYTES, LIMIT_VARIABLE, MIB
from tests.support.clients.raw_client import RawClient
from tests.support.disks.hosts import Host, create_image, missing_prerequisite, running_host
from tests.support.effort import sized
from tests.support.network.certificates import write_authority, write_certificate
from tests.support.network.ports import HOST, free_port
from tests.support.servers.server_process import INTERPRETER, ServerProcess

pytestmark = [pytest.mark.skipif(bool(missing_prerequisite()), reason=missing_prerequisite()), pytest.mark.asyncio]

DEADLINE_S = 60
COUNT = sized(routine=1400, full=2400)
WINDOW, PAYLOAD = 100, bytes(25_000)


@pytest.fixture
def host(request, tmp_path) -> Iterator[Host]:
    """Provide a host whose memory limit is the indirect parameter. Files in a tmpfs would count towards it."""
    create_image(image := tmp_path / "volume.img", 2**33)
    with running_host(image, memory_bytes=request.param) as running:
        yield running


def limited(host: Host) -> ServerProcess:
    command = host.command("env", "-u", LIMIT_VARIABLE, *INTERPRETER)
    return ServerProcess(directory=host.directory / "data", command=command)


def clustered(server: ServerProcess, node_id: str, route: str, other_route: str) -> tuple[str, ...]:
    node = ("-clustered", "-cluster_node_id", node_id, "-cluster_log_path", str(server.directory.with_name("log")))
    return (*node, "-cluster", route, "-routes", other_route)


def was_killed(host: Host) -> bool:
    return "oom_kill 0" not in (host.cgroups["memory"] / "memory.oom_control").read_text()


async def fill(server: ServerProcess) -> None:
    async with await RawClient.connect(server.url, "publisher") as client, asyncio.timeout(DEADLINE_S):
        for _ in range(COUNT // WINDOW):
            acks = await asyncio.gather(*(client.publish_nowait("orders", PAYLOAD) for _ in range(WINDOW)))
            assert not any(ack.error for ack in acks)


@pytest.mark.spec("O883")
@pytest.mark.parametrize("host", [LIMIT_MIN_BYTES], indirect=True)
async def test_server_that_was_killed_without_a_limit_recovers_under_the_minimum(host):
    with ServerProcess(directory=host.directory / "data") as unlimited:
        await fill(unlimited)
        unlimited.kill()
    with limited(host) as server:
        async with await RawClient.connect(server.url, "reader") as client:
            newest = await (await client.subscribe("orders", start=pb.LastReceived)).next()
        assert (newest.sequence, newest.data) == (COUNT, PAYLOAD)
    assert not was_killed(host)


async def relay(url: str, payload: bytes, *, count: int, clients: int = 1, window: int = 1) -> None:
    """Publish to a new channel, `window` messages at a time, and let each of the clients read all of them."""
    channel = f"size-{len(payload)}"
    async with AsyncExitStack() as stack:
        connected = [
            await stack.enter_async_context(await RawClient.connect(url, f"client-{number}"))
            for number in range(clients)
        ]
        for _ in range(count // window):
            async with asyncio.timeout(DEADLINE_S):
                acks = await asyncio.gather(*(connected[0].publish_nowait(channel, payload) for _ in range(window)))
            assert not any(ack.error for ack in acks)

        subscriptions = [await client.subscribe(channel, start=pb.First) for client in connected]
        for subscription in subscriptions:
            await subscription.wait_count(count, timeout_s=DEADLINE_S)


@pytest.mark.spec("O881")
@pytest.mark.parametrize("host", [LIMIT_MIN_BYTES], indirect=True)
async def test_minimum_is_enough_for_many_clients_and_for_large_messages(host):
    with limited(host) as server:
        await relay(server.url, os.urandom(200), count=20_000, window=500)  # fills the caches
        await relay(server.url, os.urandom(1000), count=20, clients=300)
        await relay(server.url, os.urandom(1_000_000), count=60)
    assert not was_killed(host)


@pytest.mark.spec("O881")
@pytest.mark.parametrize("host", [LIMIT_MIN_BYTES], indirect=True)
async def test_minimum_is_enough_for_encryption_and_tls(host, tmp_path):
    authority = trustme.CA()
    files = write_certificate(authority, tmp_path, "server", HOST)
    config = tmp_path / "tls.conf"
    config.write_text(f'tls {{ cert_file: "{files.cert}", key_file: "{files.key}" }}\nallow_non_tls: true')

    server = limited(host)
    server.options = ("-c", str(config), "-tls_client_cacert", write_authority(authority, tmp_path / "ca.crt"))
    server.options += ("-encrypt", "-encryption_key", "key")
    with server:
        await relay(server.url, bytes(1000), count=100)
    assert not was_killed(host)


async def read_beside_stalled_clients(url: str, leader: ServerProcess) -> None:
    """Check that one client gets all messages while four others do not read, and that they catch up afterwards."""
    async with AsyncExitStack() as stack:
        clients = [
            await stack.enter_async_context(await RawClient.connect(url, f"worker-{number}")) for number in range(5)
        ]
        stalled = []
        for client in clients[1:]:
            stalled.append(await client.subscribe("orders", start=pb.First, max_in_flight=COUNT))
            client.nats.set_reading(is_reading=False)
        healthy = await clients[0].subscribe("orders", start=pb.First, max_in_flight=COUNT)
        await healthy.wait_count(COUNT, timeout_s=DEADLINE_S)
        leader.wait_for_log("memory is nearly exhausted")
        for client in clients[1:]:
            client.nats.set_reading(is_reading=True)
        for subscription in stalled:
            await subscription.wait_until(lambda one=subscription: COUNT in one.sequences[-1:], timeout_s=DEADLINE_S)


@pytest.mark.spec("B485")
@pytest.mark.parametrize("host", [128 * MIB], indirect=True)
async def test_clients_that_stop_reading_neither_exhaust_the_memory_nor_delay_the_others(host):
    """The backlogs of the four clients exceed the limit, and are twice as large at the full size."""
    with ServerProcess(directory=host.directory / "data") as unlimited:
        await fill(unlimited)
    with limited(host) as server:
        await read_beside_stalled_clients(server.url, server)
    assert not was_killed(host)


@pytest.mark.spec("B486")
@pytest.mark.parametrize("host", [128 * MIB], indirect=True)
@pytest.mark.full
async def test_clients_that_stop_reading_do_not_exhaust_the_memory_of_a_follower(host, tmp_path):
    """Only the follower has a limit."""
    leader_route, follower_route = (f"nats://{HOST}:{free_port()}" for _ in range(2))
    leader, follower = ServerProcess(directory=tmp_path / "data"), limited(host)
    leader.options = (*clustered(leader, "a", leader_route, follower_route), "-cluster_bootstrap")
    follower.options = clustered(follower, "b", follower_route, leader_route)
    with leader.spawned(), follower.spawned():
        leader.wait_ready()
        leader.wait_for_log("has caught up and becomes a member")
        await fill(leader)
        await read_beside_stalled_clients(follower.url, leader)
    assert not was_killed(host)
