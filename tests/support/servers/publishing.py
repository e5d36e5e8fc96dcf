"""Gives a server some data, for tests that do not run an event loop."""

import asyncio

from tests.support.clients.raw_client import RawClient


def publish_one(url: str) -> None:
    async def run() -> None:
        async with await RawClient.connect(url, "till", cluster_id="test-cluster") as client:
            assert not (await client.publish("orders", b"one tea")).error

    asyncio.run(run())
