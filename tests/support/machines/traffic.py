"""Publishes to a site's servers throughout a test, and then reads every message back."""

import asyncio
import random
from collections.abc import Sequence

from tests.support.checkers.history import History, Outcome
from tests.support.clients.load import read_channel
from tests.support.clients.raw_client import RawClient
from tests.support.cluster.publishers import Publisher
from tests.support.cluster.sessions import Session
from tests.support.machines.guest import TIMEOUT_S
from tests.support.machines.site import CLUSTER_ID, Site


class Traffic:
    """A synchronous and an asynchronous publisher. The constructor waits until a server accepts them."""

    def __init__(self, site: Site, channels: Sequence[str]) -> None:
        self.history = History()
        self._site = site
        self._publishers = [
            Publisher(Session([site.nats_url], name, CLUSTER_ID, random.Random(0)), channels, *pace, self.history)
            for name, *pace in (("sync", 1, 20), ("async", 32, 80))
        ]
        self._tasks: list[asyncio.Task[None]] = []
        site.clients.call(self._start(), timeout_s=TIMEOUT_S)

    @property
    def acknowledged(self) -> int:

        async def count() -> int:
            return self.history.count(Outcome.OK)

        return self._site.clients.call(count(), timeout_s=None)

    def stop(self) -> None:
        """Disconnect the publishers. The outcome of their outstanding publishes stays unknown."""
        self._site.clients.call(self._stop(), timeout_s=TIMEOUT_S)

    def read(self, channel: str) -> list[tuple[int, str]]:
        """Return the sequence and ID of each message in the channel. Raises TimeoutError if the delivery stalls."""

        async def read() -> list[tuple[int, str]]:
            async with await self.connect(f"reader-{channel}") as client:
                return await read_channel(client, channel, self.history, f"last-{channel}", 1)

        return self._site.clients.call(read(), timeout_s=None)

    async def connect(self, client_id: str) -> RawClient:
        """Connect another client. Call this on the site's client loop."""
        return await RawClient.connect(self._site.nats_url, client_id, cluster_id=CLUSTER_ID, timeout_s=TIMEOUT_S)

    async def _start(self) -> None:
        for publisher in self._publishers:
            await publisher.session.open()
            self._tasks.append(asyncio.create_task(publisher.run()))

    async def _stop(self) -> None:
        for publisher, task in zip(self._publishers, self._tasks, strict=True):
            publisher.stop()
            await task
            await publisher.session.crash()
