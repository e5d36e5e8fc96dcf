"""Limits how many mirrors have a write in flight, and lets them take turns (O1600).

If JetStream fsyncs each write to the store's volume, the store's own fsyncs queue behind those of all mirrors that are
writing. Only one mirror writes then. The longer the others wait, the larger their batches become, so the lag is stable.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import ExitStack, asynccontextmanager, suppress
from typing import Final

SLOTS: Final = 16
"""The limit on mirrors with a write in flight (about 1 MiB each), and separately on those that somebody waits for."""

TURN_MAX_S: Final = 1.0
"""Seconds after which the next mirror may write, so that a stream that does not answer cannot stall the others."""


class WriteTurns:
    """The queue of one leadership's mirrors, which it knows by any object."""

    def __init__(self, *, is_serial: bool) -> None:
        self._regular = asyncio.Semaphore(1 if is_serial else SLOTS)
        self._urgent = asyncio.Semaphore(SLOTS)
        self._waiting: dict[object, asyncio.Timeout] = {}

    @asynccontextmanager
    async def turn(self, mirror: object, *, is_urgent: bool) -> AsyncIterator[None]:
        """Wait until `mirror` may write. An urgent one skips the queue, which can take seconds on a slow volume."""
        slots = self._regular
        if is_urgent or not await self._queue(mirror):
            slots = self._urgent
            await slots.acquire()
        with ExitStack() as turn:
            turn.callback(slots.release)
            turn.callback(asyncio.get_running_loop().call_later(TURN_MAX_S, turn.close).cancel)
            yield

    async def _queue(self, mirror: object) -> bool:
        """Wait for a regular slot, and return False if `hurry` has ended the wait."""
        try:
            with suppress(TimeoutError):
                async with asyncio.timeout(None) as self._waiting[mirror]:
                    return await self._regular.acquire()
            return False
        finally:
            self._waiting.pop(mirror, None)

    def hurry(self, mirror: object) -> None:
        """Make `mirror` urgent if it is waiting for its turn."""
        if (waiting := self._waiting.pop(mirror, None)) is not None:
            waiting.reschedule(0)
