"""Schedules requests to JetStream for the channels that need them, so that an idle channel costs nothing."""

import asyncio
import logging
import math
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from server.config.channel_limits import EffectiveLimits
from server.errors import ServerError
from server.extensions.jetstream.alignment import Alignment
from server.extensions.jetstream.runner import Shared
from store.errors import StoreError
from store.machine.state import Channel

logger = logging.getLogger(__name__)

PAUSE_MIN_S: Final = 0.005
PAUSE_MAX_S: Final = 1.0

type Align = Callable[[Channel], Alignment | None]
"""Returns None while the channel's mirror or source does not know its place in the stream."""


@dataclass(slots=True)
class _Schedule:
    is_due: bool = True
    hurried: asyncio.Event = field(default_factory=asyncio.Event)


class Visits:
    """Calls `visit` for a channel on request, about once a second at most unless it is hurried.

    A visit returns a warning, or "". If it fails, its error is the warning, and it is repeated.
    """

    def __init__(
        self, shared: Shared, purpose: str, align: Align, visit: Callable[[Channel, Alignment], Awaitable[str]]
    ) -> None:
        self._shared = shared
        self._purpose = purpose
        self._align = align
        self._visit = visit
        self._schedules: dict[int, _Schedule] = {}
        """The channels that have a task, by ID."""
        self.warnings: dict[int, str] = {}
        """The warning of each channel's last visit, by channel ID. A channel that has one is visited again."""

    def request(self, channel: Channel, *, is_urgent: bool = False) -> None:
        """Schedule a visit. An urgent one starts at once, and the pauses after it grow back gradually."""
        schedule = self._schedules.get(channel.channel_id)
        if schedule is None:
            schedule = self._schedules[channel.channel_id] = _Schedule()
            name = f'Visiting the stream of channel "{channel.name}"'
            self._shared.port.shell.start(partial(self._run, channel, schedule), name, retry_s=PAUSE_MAX_S)
        schedule.is_due = True
        if is_urgent:
            schedule.hurried.set()

    async def _run(self, channel: Channel, schedule: _Schedule) -> None:
        pause_s = PAUSE_MAX_S
        schedule.is_due = True  # also if the task is restarted
        while schedule.is_due and self._shared.serves(channel):
            pause_s = PAUSE_MIN_S if schedule.hurried.is_set() else min(2 * pause_s, PAUSE_MAX_S)
            schedule.hurried.clear()
            schedule.is_due = False
            if not await self._attempt(channel):
                schedule.is_due = True

            await asyncio.sleep(PAUSE_MIN_S)
            with suppress(TimeoutError):
                async with asyncio.timeout(pause_s - PAUSE_MIN_S):
                    await schedule.hurried.wait()
        del self._schedules[channel.channel_id]
        self.warnings.pop(channel.channel_id, None)

    async def _attempt(self, channel: Channel) -> bool:
        """Visit the channel, and return whether that has worked without a warning."""
        async with self._shared.checking:
            alignment = self._align(channel) if self._shared.serves(channel) else None
            if alignment is None:
                return False
            try:
                warning = await self._visit(channel, alignment)
            except (ServerError, StoreError) as error:
                warning = f"cannot {self._purpose}: {error}"

        if warning and warning != self.warnings.get(channel.channel_id):
            logger.warning('Stream "%s" of channel "%s": %s', alignment.stream, channel.name, warning)
        self.warnings[channel.channel_id] = warning
        return not warning


def capacity(channel: Channel, limits: EffectiveLimits) -> float:
    """Estimate how many messages fit into a channel's limits, from the mean size of those that it has. Pure."""
    by_size = limits.max_bytes * channel.count / max(channel.counted_bytes, 1)
    return min(limits.max_msgs or math.inf, by_size or math.inf)
