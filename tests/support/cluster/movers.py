"""Simulates operators who keep moving channels between cluster groups, and reverse moves that take long (O476)."""

import asyncio
import random
import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final

from server.admin.access.connection import ClusterAddress, connected
from server.admin.access.data_requests import DataLink
from server.admin.channels.moves import move
from server.errors import ServerError
from tests.support.cluster.sessions import RETRY_PAUSE_S

PATIENCE_S: Final = (0.1, 6.0)
"""The range of times for which an operator waits for a move before reversing it."""

PAUSE_S: Final = (0.0, 2.0)
"""The range of pauses between two moves."""


@dataclass(slots=True)
class Mover:
    urls: Sequence[str]
    cluster_id: str
    channel: str
    groups: Sequence[str]
    chance: random.Random
    moves: int = 0
    """The number of finished moves."""
    timeline: list[tuple[int, str]] = field(default_factory=list)
    """Each action and its result, with the time in monotonic nanoseconds."""

    async def run(self, is_quiet: asyncio.Event) -> None:
        """Move the channel until `is_quiet` is set and the last move has finished. The caller applies the timeout."""
        number = 0
        while not is_quiet.is_set():
            number += 1
            with suppress(TimeoutError):
                async with asyncio.timeout(self.chance.uniform(*PATIENCE_S)):
                    await self._move(self.groups[number % len(self.groups)])
            with suppress(TimeoutError):
                async with asyncio.timeout(self.chance.uniform(*PAUSE_S)):
                    await is_quiet.wait()
        await self._move(self.groups[number % len(self.groups)])

    async def _move(self, group: str) -> None:
        """Move the channel and wait until it has arrived."""
        self._note(f"to {group}")
        while True:
            try:
                async with connected(self.urls, ClusterAddress().security()) as link:
                    await move(DataLink(link, self.cluster_id), self.channel, group, lambda _progress: None)
            except ServerError as error:
                self._note(f"to {group}: {error}")
                await asyncio.sleep(RETRY_PAUSE_S)
            else:
                self.moves += 1
                self._note(f"is in {group}")
                return

    def _note(self, text: str) -> None:
        self.timeline.append((time.monotonic_ns(), f"{self.channel} {text}"))
