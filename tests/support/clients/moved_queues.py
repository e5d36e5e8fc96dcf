"""Moves durables to JetStream as an operator does, and works on their consumers as an application does."""

import asyncio

from tests.support.clients.jetstream import TIMEOUT_S, Application
from tests.support.clients.raw_client import RawClient
from tests.support.commands.admin_process import in_process
from tests.support.network.raw_nats import RawNats
from tests.support.servers.processes import wait_until
from tests.support.servers.server_process import ServerProcess


def create_durables(app: Application, channel: str, *names: str) -> None:
    async def subscribe() -> None:
        async with await RawClient.connect(app.url, "worker") as client:
            for name in names:
                await client.close_subscription(await client.subscribe(channel, durable_name=name))
            await client.close()

    asyncio.run(subscribe())


def run(app: Application, command: str, *, status: int = 0) -> str:
    done = app.admin("jetstream", *command.split(), "--yes")
    assert done.status == status, done
    return done.out + done.err


def work(app: Application, stream: str, consumer: str, count: int, reply: bytes = b"+ACK") -> list[str]:
    """Receive the consumer's next messages, and answer each with `reply`."""

    async def pull() -> list[str]:
        received = []
        async with await RawNats.connect(app.url) as nats:
            messages: asyncio.Queue = asyncio.Queue()
            nats.subscribe("pulled", messages.put_nowait)
            for _ in range(count):
                nats.publish(f"$JS.API.CONSUMER.MSG.NEXT.{stream}.{consumer}", b"1", reply="pulled")
                message = await asyncio.wait_for(messages.get(), TIMEOUT_S)
                await nats.request(message.reply, reply, timeout_s=TIMEOUT_S)
                received.append(message.data.decode())
        return received

    return asyncio.run(pull())


def problems(server: ServerProcess) -> str:
    """Return the output of `stan-admin status` as one line."""
    listed = in_process("status", "--monitor", server.monitoring_url).out
    return " ".join(listed.split())


def wait_for_problem(server: ServerProcess, text: str) -> str:
    """Wait until the status has `text`, and return what follows that."""
    wait_until(lambda: text in problems(server), text, timeout_s=TIMEOUT_S)
    return problems(server).partition(text)[2]
