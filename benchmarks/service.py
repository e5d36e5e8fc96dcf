"""A service that publishes at a steady rate without waiting for PubAcks, so that its latency shows every stall."""

import asyncio
import json
import math
import multiprocessing
import os
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager, contextmanager, suppress
from multiprocessing.connection import Connection
from typing import Final

from benchmarks.systems import STREAM
from tests.support.clients.raw_client import RawClient
from tests.support.network.raw_nats import NoRespondersError, RawNats

CHANNEL: Final = "service"
PAYLOAD: Final = os.urandom(1000)

Publish = Callable[[], Awaitable[bool]]
"""Publishes one message, and returns whether it was accepted."""

Publisher = AbstractAsyncContextManager[Publish]


@asynccontextmanager
async def stan_publisher(url: str, timeout_s: float) -> AsyncIterator[Publish]:
    async def publish() -> bool:
        return not (await client.publish(CHANNEL, PAYLOAD, timeout_s=timeout_s)).error

    async with await RawClient.connect(url, "service", timeout_s=timeout_s) as client:
        yield publish


@asynccontextmanager
async def jetstream_publisher(url: str, timeout_s: float) -> AsyncIterator[Publish]:
    async def publish() -> bool:
        reply = await nats.request(f"{STREAM}.{CHANNEL}", PAYLOAD, timeout_s=timeout_s)
        return "error" not in json.loads(reply.data)

    async with await RawNats.connect(url) as nats:
        yield publish


@contextmanager
def service(publisher: Publisher, interval_s: float) -> Iterator[list[tuple[float, float]]]:
    """Publish from another process. Afterwards the list has when each publish was due, and when it was acknowledged.

    The second time is infinite for a publish that was refused or has timed out.
    """
    ours, theirs = multiprocessing.Pipe()
    process = multiprocessing.get_context("fork").Process(
        target=lambda: asyncio.run(_publish_steadily(publisher, interval_s, theirs))
    )
    process.start()
    theirs.close()
    times: list[tuple[float, float]] = []
    try:
        ours.recv()
        yield times
        ours.send("stop")
        times += ours.recv()
    finally:
        process.kill()
        process.join()
        ours.close()


async def _publish_steadily(publisher: Publisher, interval_s: float, parent: Connection) -> None:
    async def record(due_s: float) -> None:
        acked_s = math.inf
        with suppress(TimeoutError, NoRespondersError):
            if await publish():
                acked_s = time.monotonic()
        times.append((due_s, acked_s))

    parent.send("started")
    times: list[tuple[float, float]] = []
    due_s = time.monotonic()  # The time to connect counts too.
    async with publisher as publish:
        async with asyncio.TaskGroup() as tasks:
            while not times or not parent.poll():
                tasks.create_task(record(due_s))
                due_s += interval_s
                await asyncio.sleep(due_s - time.monotonic())
        parent.send(times)
