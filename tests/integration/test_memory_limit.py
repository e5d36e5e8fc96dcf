"""Runs the server and its embedded NATS server under a memory limit that a cgroup enforces."""

import asyncio
from collections.abc import Iterator
from contextlib import AsyncExitStack

import pytest

from server.protocol import stan_pb2 as pb
from stan_common.memory_budget import LIMIT_MIN_BYTES, LIMIT_VARIABLE, MIB
from tests.support.hosts import Host, create_image, missing_prerequisite, running_host
from tests.support.raw_client import RawClient
from tests.support.server_process import INTERPRETER, ServerProcess

pytestmark = [pytest.mark.skipif(bool(missing_prerequisite()), reason=missing_prerequisite()), pytest.mark.asyncio]

DEADLINE_S = 60
COUNT, WINDOW, PAYLOAD = 2400, 100, bytes(25_000)


@pytest.fixture
def host(request, tmp_path) -> Iterator[Host]:
    """Provide a host whose memory limit is the indirect parameter. Files in a tmpfs would count towards it."""
    create_image(image := tmp_path / "volume.img", 2**33)
    with running_host(image, memory_bytes=request.param) as running:
        yield running


def limited(host: Host) -> ServerProcess:
    command = host.command("env", "-u", LIMIT_VARIABLE, *INTERPRETER)
    return ServerProcess(directory=host.directory / "data", command=command)


def was_killed(host: Host) -> bool:
    return "oom_kill 0" not in (host.cgroups["memory"] / "memory.oom_control").read_text()


async def fill(server: ServerProcess) -> None:
    async with await RawClient.connect(server.url, "publisher") as client, asyncio.timeout(DEADLINE_S):
        for _ in range(COUNT // WINDOW):
            acks = await asyncio.gather(*(client.publish_nowait("orders", PAYLOAD) for _ in range(WINDOW)))
            assert not any(ack.error for ack in acks)


@pytest.mark.parametrize("host", [LIMIT_MIN_BYTES], indirect=True)
async def test_server_that_was_killed_without_a_limit_recovers_under_the_minimum(host):
    """O883."""
    with ServerProcess(directory=host.directory / "data") as unlimited:
        await fill(unlimited)
        unlimited.kill()
    with limited(host) as server:
        async with await RawClient.connect(server.url, "reader") as client:
            newest = await (await client.subscribe("orders", start=pb.LastReceived)).next()
        assert (newest.sequence, newest.data) == (COUNT, PAYLOAD)
    assert not was_killed(host)


@pytest.mark.parametrize("host", [128 * MIB], indirect=True)
async def test_clients_that_stop_reading_neither_exhaust_the_memory_nor_delay_the_others(host):
    """B485: the backlogs of the four clients are twice the limit."""
    with ServerProcess(directory=host.directory / "data") as unlimited:
        await fill(unlimited)
    with limited(host) as server:
        async with AsyncExitStack() as stack:
            clients = [
                await stack.enter_async_context(await RawClient.connect(server.url, f"worker-{number}"))
                for number in range(5)
            ]
            stalled = []
            for client in clients[1:]:
                stalled.append(await client.subscribe("orders", start=pb.First, max_in_flight=COUNT))
                client.nats.set_reading(is_reading=False)
            healthy = await clients[0].subscribe("orders", start=pb.First, max_in_flight=COUNT)
            await healthy.wait_count(COUNT, timeout_s=DEADLINE_S)
            server.wait_for_log("memory is nearly exhausted")
            for client in clients[1:]:
                client.nats.set_reading(is_reading=True)
            for subscription in stalled:
                await subscription.wait_until(
                    lambda one=subscription: COUNT in one.sequences[-1:], timeout_s=DEADLINE_S
                )
    assert not was_killed(host)
