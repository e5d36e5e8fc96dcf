"""Storage stalls under load, and every publish is still answered.

The stall lasts longer than a NATS server tolerates a client that does not read.
"""

import asyncio
import shutil
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path
from time import monotonic

import pytest

from server.broker.ingest.backpressure import PAUSE_MAX_NS, WAITING_MAX_BYTES
from server.protocol import responses
from server.protocol import stan_pb2 as pb
from tests.support.clients.raw_client import RawClient
from tests.support.cluster.call_faults import WRITE_CALLS, CallFaults
from tests.support.network.nats_process import NatsProcess
from tests.support.servers.server_process import ServerProcess
from tests.support.servers.three_nodes import ThreeNodes
from tests.support.stores.databases import DatabaseServer, created, shared_server

WRITE_DEADLINE_S = 3
CONFIGURATION = f'write_deadline: "{WRITE_DEADLINE_S}s"'
STALL_S = 2.0 * WRITE_DEADLINE_S
DEADLINE_S = 60.0
HANG_MS = 600_000
MESSAGE_BYTES = 32 * 1024
CHUNK = 64
"""Messages that are sent at once."""
CHUNKS_IN_SILENCE = 20
MEMORY_MAX_BYTES = 3 * WAITING_MAX_BYTES
"""The extra memory allowed during a stall: the buffered publishes, and temporary copies of some of them."""

assert PAUSE_MAX_NS / 1e9 < WRITE_DEADLINE_S / 2


class Publisher:
    """Publishes without waiting, and keeps every answer."""

    def __init__(self, client: RawClient, channel: str) -> None:
        self.client = client
        self.channel = channel
        self.answers: list[asyncio.Future[pb.PubAck]] = []

    async def publish(self, count: int) -> None:
        """Publish, and wait until the NATS server has received the messages."""
        for _ in range(count):
            payload = b"%d" % len(self.answers)
            self.answers.append(self.client.publish_nowait(self.channel, payload.ljust(MESSAGE_BYTES)))
        await self.client.nats.flush()

    async def publish_in_stall(self, other: RawClient) -> None:
        """Overfill the server. The refusals wait for the earlier PubAcks, but `other` gets its own during the stall."""
        end = monotonic() + STALL_S
        async with asyncio.timeout(DEADLINE_S):
            for _ in range(3 * WAITING_MAX_BYTES // (2 * CHUNK * MESSAGE_BYTES)):
                await self.publish(CHUNK)
            while True:
                assert (await other.publish_nowait(self.channel, b"refused")).error == responses.ACK_TIMEOUT
                if monotonic() >= end:
                    return
                await self.publish(CHUNK)

    async def acked(self) -> list[int]:
        """Wait for all responses, and return the numbers of the stored messages."""
        async with asyncio.timeout(DEADLINE_S):
            errors = [answer.error for answer in await asyncio.gather(*self.answers)]
        assert set(errors) <= {"", responses.ACK_TIMEOUT}
        await self.client.ping()
        assert self.client.publish_answers == len(errors)
        return [number for number, error in enumerate(errors) if not error]

    async def stored(self, count: int) -> list[int]:
        """Return the first messages of the channel."""
        subscription = await self.client.subscribe(self.channel, start=pb.First)
        return [int(message.data) for message in await subscription.take(count, timeout_s=DEADLINE_S)]


def memory_bytes(pid: int) -> int:
    """Return the peak memory use of a process."""
    status = Path(f"/proc/{pid}/status").read_text(encoding="ascii")
    return int(status.partition("VmHWM:")[2].split()[0]) * 1024


async def check_stall(server: ServerProcess, stall: AbstractContextManager[None], channel: str) -> None:
    """Check that publishes wait or are refused, pings are answered, and acknowledged messages are stored."""
    async with (
        await RawClient.connect(server.url, channel) as client,
        await RawClient.connect(server.url, f"{channel}-other") as other,
    ):
        publisher = Publisher(client, channel)
        await publisher.publish(CHUNK)
        assert len(await publisher.acked()) == CHUNK
        before = memory_bytes(server.pid)
        with stall:
            await publisher.publish_in_stall(other)
            assert (await client.ping()).error == ""
        acked = await publisher.acked()
        assert WAITING_MAX_BYTES < len(acked) * MESSAGE_BYTES < 2 * WAITING_MAX_BYTES
        assert memory_bytes(server.pid) - before < MEMORY_MAX_BYTES
        assert await publisher.stored(len(acked)) == acked
    assert "disconnected" not in server.log


@contextmanager
def killed(database: DatabaseServer) -> Iterator[None]:
    """Keep the database down for a while."""
    database.kill()
    try:
        yield
    finally:
        database.start()


@pytest.mark.spec("B93", "B122", "O565")
@pytest.mark.parametrize(("driver", "stall"), [("postgres", DatabaseServer.paused), ("mysql", killed)])
@pytest.mark.asyncio
async def test_every_publish_is_answered_while_the_database_is_down(
    driver: str, stall: Callable[[DatabaseServer], AbstractContextManager[None]], names: str
) -> None:
    options = ("--sql_driver", driver, "--sql_source", created(driver))
    with (
        NatsProcess(configuration=CONFIGURATION) as nats,
        ServerProcess(store="SQL", nats_url=nats.url, options=options) as server,
    ):
        await check_stall(server, stall(shared_server(driver)), names)


@contextmanager
def hanging_disk(pid: int) -> Iterator[None]:
    """Block the process's disk writes for a while."""
    faults = CallFaults()
    faults.delay(pid, WRITE_CALLS, HANG_MS)
    try:
        yield
    finally:
        faults.detach()


@pytest.mark.spec("B93", "B122")
@pytest.mark.skipif(shutil.which("strace") is None, reason="strace is not installed")
@pytest.mark.asyncio
async def test_every_publish_is_answered_while_the_disk_hangs(names: str) -> None:
    with NatsProcess(configuration=CONFIGURATION) as nats, ServerProcess(nats_url=nats.url) as server:
        await check_stall(server, hanging_disk(server.pid), names)


@pytest.mark.spec("B400", "B401")
@pytest.mark.asyncio
async def test_no_acknowledged_message_is_lost_while_a_quorum_hangs(names: str) -> None:
    """Both followers are paused until the leader steps down, while a client continues to publish.

    After they resume, every acknowledged message must be stored, and no publish may have been answered twice.
    """
    with NatsProcess(configuration=CONFIGURATION) as nats, ThreeNodes(nats=nats) as nodes:
        leader, followers = nodes.wait_leader(), nodes.followers()
        async with await RawClient.connect(nodes.url, names, cluster_id=nodes.cluster_id) as client:
            publisher = Publisher(client, names)
            await publisher.publish(CHUNK)
            assert len(await publisher.acked()) == CHUNK
            for node in followers:
                node.pause()
            for _ in range(CHUNKS_IN_SILENCE):
                await publisher.publish(CHUNK)
            await asyncio.to_thread(nodes.wait_until, lambda: not leader.leads_in, "the end of a leadership")
            for node in followers:
                node.resume()
            await asyncio.to_thread(nodes.wait_leader)
            assert (await client.publish(names, b"-1", timeout_s=DEADLINE_S)).error == ""
            answered = [number for number, answer in enumerate(publisher.answers) if answer.done()]
            assert client.publish_answers == len(answered) + 1
            acked = {number for number in answered if not publisher.answers[number].result().error}
            subscription = await client.subscribe(names, start=pb.First)
            await subscription.wait_until(
                lambda: subscription.received[-1:] and subscription.received[-1].data == b"-1", timeout_s=DEADLINE_S
            )
            stored = {int(message.data) for message in subscription.received}
            assert acked <= stored
        assert "disconnected" not in leader.log
