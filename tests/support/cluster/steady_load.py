"""An application that publishes while a cluster is being changed, and then reads all messages back."""

import asyncio
import random
from collections.abc import Sequence
from typing import Final

from tests.support.checkers.history import History, Outcome
from tests.support.clients.load import read_channel
from tests.support.cluster.publishers import Publisher
from tests.support.cluster.sessions import Session

CHANNEL: Final = "orders"


class SteadyLoad:
    """Publishes throughout a test, and reads all messages back at the end."""

    def __init__(self, urls: Sequence[str], cluster_id: str) -> None:
        self.history = History()
        self.session = Session(urls, "publisher", cluster_id, random.Random(1))
        self.publisher = Publisher(self.session, [CHANNEL], window=64, rate_per_s=100, history=self.history)
        self._task: asyncio.Task[None] | None = None

    async def start(self) -> None:
        await self.session.open()
        self._task = asyncio.create_task(self.publisher.run())

    async def wait_acked(self, more: int) -> None:
        """Wait until the given number of additional messages has been acknowledged."""
        wanted = self.history.count(Outcome.OK) + more
        while self.history.count(Outcome.OK) < wanted:
            await asyncio.sleep(0.02)

    async def finish(self) -> list[tuple[int, str]]:
        """Stop publishing, and read the channel from its beginning."""
        assert self._task is not None
        self.publisher.stop()
        await self._task
        await self.publisher.finish()
        client = await self.session.wait_connected()
        await self.session.stop_keeping()  # a ping that queues after the messages could time out
        found = await read_channel(client, CHANNEL, self.history, "last", 1)
        await self.session.close()
        return found
